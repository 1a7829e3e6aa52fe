//! `nc`: connects stdin and stdout to a TCP or UDP socket.

use std::io::{IsTerminal as _, Read as _, Write as _};

use wasip2::sockets::instance_network::instance_network;
use wasip2::sockets::network::{ErrorCode, IpAddressFamily, IpSocketAddress};
use wasip2::sockets::tcp::ShutdownType;
use wasip2::sockets::tcp_create_socket::create_tcp_socket;

use super::{CHUNK_BYTES, Connection, DatagramSocket, at, connect, lookup, seconds, wait, wait_for_any};
use crate::CommandResult;
use crate::io::{Input, Io};

/// Maximum size of a datagram sent by `nc -u`.
const DATAGRAM_BYTES: usize = 1400;

/// Parsed `nc` options.
#[derive(Default)]
struct Options<'a> {
    /// Options without a value.
    letters: String,
    timeout_s: Option<u64>,
    /// The value of `-p`.
    local_port: Option<&'a str>,
    /// Host and port.
    words: Vec<&'a str>,
}

impl<'a> Options<'a> {
    fn new(args: &'a [String]) -> Result<Self, String> {
        let mut options = Self::default();
        let mut args = args.iter().map(String::as_str);
        while let Some(arg) = args.next() {
            let Some(flags) = arg.strip_prefix('-') else {
                options.words.push(arg);
                continue;
            };
            let (letters, valued) = flags.split_at(flags.find(['w', 'p']).unwrap_or(flags.len()));
            // `-n` has no effect, because reverse lookups are never performed.
            if let Some(other) = letters.chars().find(|letter| !"lntuvz".contains(*letter)) {
                return Err(format!("invalid option -- '{other}'"));
            }
            options.letters.push_str(letters);
            let Some((letter, joined)) = valued.split_at_checked(1) else { continue };
            let value = Some(joined).filter(|value| !value.is_empty()).or_else(|| args.next());
            match (letter, value.ok_or(format!("-{letter} requires a number"))?) {
                ("w", limit) => options.timeout_s = Some(seconds(limit)?),
                (_, port) => options.local_port = Some(port),
            }
        }
        Ok(options)
    }

    fn has(&self, letter: char) -> bool {
        self.letters.contains(letter)
    }
}

/// `nc [-t] [-u] [-v] [-z] [-w SECONDS] HOST PORT`, `nc -u -p LOCAL_PORT HOST PORT`, `nc -l [-u] [-p] PORT`
pub fn nc(args: &[String], io: &mut Io) -> CommandResult {
    let options = Options::new(args)?;
    let port = |text: &str| text.parse().map_err(|_| format!("bad port '{text}'"));
    let (host, number, local) = match (options.has('l'), options.words.as_slice(), options.local_port) {
        (true, &[number], None) | (true, &[], Some(number)) => (None, port(number)?, port(number)?),
        (false, &[host, number], None) => (Some(host), port(number)?, 0),
        (false, &[host, number], Some(local)) if options.has('u') => {
            (Some(host), port(number)?, port(local)?)
        }
        _ => return Err("usage: nc [-u [-p PORT]] HOST PORT, or nc -l PORT".to_owned()),
    };
    if options.has('u') && options.has('z') {
        return Err("-z cannot be used with -u: closed UDP ports cannot be detected".to_owned());
    }
    if options.has('u') {
        return exchange(host, number, local, options.timeout_s, io).map(|()| 0);
    }
    let connection = match host {
        None => accept(number)?,
        Some(host) => connect(host, number, options.timeout_s)?,
    };
    if options.has('v') {
        io.eprintln(&format!("{}{number} open", host.map(|host| format!("{host}:")).unwrap_or_default()));
    }
    if !options.has('z') {
        join(&connection, options.timeout_s.filter(|_| host.is_some()), options.has('t'), io)?;
    }
    Ok(0)
}

/// Sends the input as datagrams and prints received ones. `limit_s` is an optional idle timeout.
fn exchange(
    host: Option<&str>,
    port: u16,
    local: u16,
    timeout_s: Option<u64>,
    io: &mut Io,
) -> Result<(), String> {
    let failed = |code: ErrorCode| format!("port {port}: {code:?}");
    let socket = DatagramSocket::bind(local).map_err(failed)?;
    let mut remote = host.map(|host| Ok::<_, String>(at(lookup(host)?[0], port))).transpose()?;
    let send = |remote: IpSocketAddress, data: &[u8]| {
        data.chunks(DATAGRAM_BYTES).try_for_each(|piece| socket.send(remote, piece)).map_err(failed)
    };
    if let Some(remote) = remote {
        let mut line = String::new();
        while io.input.read_line(&mut line) > 0 {
            send(remote, line.as_bytes())?;
            line.clear();
        }
    }
    while wait(&socket.incoming.subscribe(), timeout_s).is_ok() {
        for datagram in socket.incoming.receive(16).map_err(failed)? {
            io.output.write_all(&datagram.data).map_err(|error| error.to_string())?;
            io.flush();
            // In listen mode, reply to the first sender.
            if remote.is_none() {
                remote = Some(datagram.remote_address);
                let mut all = Vec::new();
                if !matches!(io.input, Input::Standard) {
                    io.input.read_to_end(&mut all).map_err(|error| error.to_string())?;
                }
                send(datagram.remote_address, &all)?;
            }
        }
    }
    Ok(())
}

/// Listens on `port` and accepts one connection.
fn accept(port: u16) -> Result<Connection, String> {
    let failed = |code: ErrorCode| format!("can't listen on port {port}: {code:?}");
    let listener = create_tcp_socket(IpAddressFamily::Ipv4).map_err(failed)?;
    listener.start_bind(&instance_network(), at((0, 0, 0, 0), port)).map_err(failed)?;
    listener.finish_bind().map_err(failed)?;
    listener.start_listen().map_err(failed)?;
    listener.finish_listen().map_err(failed)?;
    loop {
        listener.subscribe().block();
        match listener.accept() {
            Ok((socket, input, output)) => return Ok(Connection { input, output, socket }),
            Err(ErrorCode::WouldBlock | ErrorCode::ConnectionAborted) => {}
            Err(code) => return Err(failed(code)),
        }
    }
}

/// Relays data in both directions until the peer closes the connection or it is idle for `limit_s` seconds.
fn join(connection: &Connection, timeout_s: Option<u64>, is_telnet: bool, io: &mut Io) -> Result<(), String> {
    // If the shutdown fails, the peer still sees EOF when the connection closes.
    let half_close = || {
        let _ = connection.socket.shutdown(ShutdownType::Send);
    };
    let standard = match &mut io.input {
        Input::Standard => Some(wasip2::cli::stdin::get_stdin()),
        other => {
            let mut all = Vec::new();
            other.read_to_end(&mut all).map_err(|error| error.to_string())?;
            connection.send(&all)?;
            half_close();
            None
        }
    };
    let mut stdin_source = standard.as_ref().map(|input| (input, input.subscribe()));
    let readable = connection.input.subscribe();
    loop {
        let Ok(ready) = (match &stdin_source {
            Some((_, stdin_ready)) => wait_for_any(&[&readable, stdin_ready], timeout_s),
            None => wait_for_any(&[&readable], timeout_s),
        }) else {
            return Ok(());
        };
        if ready.contains(&0) {
            let Ok(bytes) = connection.input.read(CHUNK_BYTES) else {
                // The peer may have only half-closed. Send the remaining input, unless stdin is a terminal.
                let rest = stdin_source.filter(|_| !std::io::stdin().is_terminal());
                while let Some((input, stdin_ready)) = &rest
                    && wait(stdin_ready, timeout_s).is_ok()
                    && input.read(CHUNK_BYTES).is_ok_and(|bytes| connection.send(&bytes).is_ok())
                {
                }
                return Ok(());
            };
            if is_telnet {
                // This fails harmlessly once the write half is shut down.
                let _ = connection.send(&telnet_refusals(&bytes));
            }
            io.output.write_all(&bytes).map_err(|error| error.to_string())?;
            io.flush();
        }
        if ready.contains(&1)
            && let Some((input, _)) = &stdin_source
        {
            match input.read(CHUNK_BYTES) {
                Ok(bytes) => connection.send(&bytes)?,
                Err(_) => {
                    half_close();
                    stdin_source = None;
                }
            }
        }
    }
}

/// Builds replies that reject every Telnet option negotiated in `bytes` (RFC 854).
fn telnet_refusals(bytes: &[u8]) -> Vec<u8> {
    const IAC: u8 = 255;
    const DONT: u8 = 254;
    const DO: u8 = 253;
    const WONT: u8 = 252;
    const WILL: u8 = 251;
    let refusal = |command: &[u8]| match *command {
        [IAC, DO, option] => Some([IAC, WONT, option]),
        [IAC, WILL, option] => Some([IAC, DONT, option]),
        _ => None,
    };
    bytes.windows(3).filter_map(refusal).flatten().collect()
}
