//! `nc`: the standard streams, joined to a connection or to datagrams.

use std::io::{Read as _, Write as _};

use wasip2::sockets::instance_network::instance_network;
use wasip2::sockets::network::{ErrorCode, IpAddressFamily, IpSocketAddress};
use wasip2::sockets::tcp::ShutdownType;
use wasip2::sockets::tcp_create_socket::create_tcp_socket;

use super::{CHUNK_BYTES, Connection, Datagrams, at, connect, lookup, seconds, wait, wait_for_any};
use crate::Outcome;
use crate::io::{Input, Io};

/// Bytes of a datagram that `nc -u` sends.
const DATAGRAM_BYTES: usize = 1400;

/// `nc [-t] [-u] [-v] [-z] [-w SECONDS] HOST PORT`, `nc -l [-u] [-p] PORT`
pub fn nc(args: &[String], io: &mut Io) -> Outcome {
    let (mut only_connect, mut listen, mut verbose, mut datagrams, mut rest) =
        (false, false, false, false, Vec::new());
    let (mut limit_s, mut is_telnet) = (None, false);
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        match arg.strip_prefix('-') {
            None => rest.push(arg.as_str()),
            Some(letters) => {
                for letter in letters.chars() {
                    match letter {
                        'z' => only_connect = true,
                        'l' => listen = true,
                        'v' => verbose = true,
                        'u' => datagrams = true,
                        't' => is_telnet = true,
                        // Its number is the one that is left over; names are never asked for.
                        'p' | 'n' => {}
                        'w' => limit_s = Some(seconds(args.next().ok_or("-w needs a number")?)?),
                        other => return Err(format!("invalid option -- '{other}'")),
                    }
                }
            }
        }
    }
    let port = |text: &str| text.parse().map_err(|_| format!("bad port '{text}'"));
    let (host, number) = match (listen, rest.as_slice()) {
        (true, [number]) => (None, port(number)?),
        (false, [host, number]) => (Some(*host), port(number)?),
        _ => return Err("usage: nc HOST PORT, or nc -l PORT".to_owned()),
    };
    if datagrams {
        return exchange(host, number, limit_s, io).map(|()| 0);
    }
    let connection = match host {
        None => accept(number)?,
        Some(host) => connect(host, number, limit_s)?,
    };
    if verbose {
        io.complain(&format!("{} open", rest.join(":")));
    }
    if !only_connect {
        join(&connection, limit_s.filter(|_| !listen), is_telnet, io)?;
    }
    Ok(0)
}

/// Sends the input as datagrams, and shows those that come: for `limit_s` seconds after the last, for ever without.
fn exchange(host: Option<&str>, port: u16, limit_s: Option<u64>, io: &mut Io) -> Result<(), String> {
    let failed = |code: ErrorCode| format!("port {port}: {code:?}");
    let socket = Datagrams::bind(if host.is_none() { port } else { 0 }).map_err(failed)?;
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
    while wait(&socket.incoming.subscribe(), limit_s).is_ok() {
        for datagram in socket.incoming.receive(16).map_err(failed)? {
            io.output.write_all(&datagram.data).map_err(|error| error.to_string())?;
            io.flush();
            // Whoever listens, answers the first one who comes.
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

/// One connection to a port of the pod.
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

/// Sends the input and shows what comes, at the same time, until the other side is done or nothing has happened for
/// `limit_s` seconds.
fn join(connection: &Connection, limit_s: Option<u64>, is_telnet: bool, io: &mut Io) -> Result<(), String> {
    // Where that fails, the other side sees the end with the connection.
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
    let mut typed = standard.as_ref().map(|input| (input, input.subscribe()));
    let comes = connection.input.subscribe();
    loop {
        let Ok(ready) = (match &typed {
            Some((_, typing)) => wait_for_any(&[&comes, typing], limit_s),
            None => wait_for_any(&[&comes], limit_s),
        }) else {
            return Ok(());
        };
        if ready.contains(&0) {
            let Ok(bytes) = connection.input.read(CHUNK_BYTES) else { return Ok(()) };
            if is_telnet {
                // After the end of the input nobody can be answered.
                let _ = connection.send(&telnet_refusals(&bytes));
            }
            io.output.write_all(&bytes).map_err(|error| error.to_string())?;
            io.flush();
        }
        if ready.contains(&1)
            && let Some((input, _)) = &typed
        {
            match input.read(CHUNK_BYTES) {
                Ok(bytes) => connection.send(&bytes)?,
                Err(_) => {
                    half_close();
                    typed = None;
                }
            }
        }
    }
}

/// The answers that refuse every option which a Telnet server offers or asks for in `bytes` (RFC 854).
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
