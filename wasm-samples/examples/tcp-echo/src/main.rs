//! `tcp-echo`: TCP and UDP with `wasi:sockets` (WASI 0.2).
//!
//! - `tcp-echo [PORT]` runs a concurrent TCP echo server. The port defaults to `$PORT`, or 7.
//! - `tcp-echo call HOST PORT TEXT` sends the text over TCP and prints the reply.
//! - `tcp-echo udp PORT` runs a UDP echo server.
//! - `tcp-echo ask HOST PORT TEXT` sends a datagram and prints the first reply and its sender.

use std::process::exit;

use wasip2::io::poll::{Pollable, poll};
use wasip2::io::streams::{InputStream, OutputStream, StreamError};
use wasip2::sockets::instance_network::instance_network;
use wasip2::sockets::ip_name_lookup::resolve_addresses;
use wasip2::sockets::network::{ErrorCode, IpAddress, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress};
use wasip2::sockets::tcp::{ShutdownType, TcpSocket};
use wasip2::sockets::tcp_create_socket::create_tcp_socket;
use wasip2::sockets::udp::{OutgoingDatagram, UdpSocket};
use wasip2::sockets::udp_create_socket::create_udp_socket;

/// Maximum number of concurrent connections. Additional connections wait in the listen backlog.
const CONNECTIONS_MAX: usize = 64;

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let done = match words.as_slice() {
        ["call", host, port, text] => call(host, port.parse().unwrap_or(7), text),
        ["udp", port] => serve_datagrams(port.parse().unwrap_or(7)),
        ["ask", host, port, text] => call_udp(host, port.parse().unwrap_or(7), text),
        rest => serve(port(rest.first().copied())),
    };
    if let Err(error) = done {
        eprintln!("tcp-echo: {error}");
        exit(1);
    }
}

fn port(argument: Option<&str>) -> u16 {
    let variable = std::env::var("PORT").ok();
    argument.or(variable.as_deref()).and_then(|text| text.parse().ok()).unwrap_or(7)
}

fn serve(port: u16) -> Result<(), ErrorCode> {
    let network = instance_network();
    let listener = create_tcp_socket(IpAddressFamily::Ipv4)?;
    listener.start_bind(&network, socket_address((0, 0, 0, 0), port))?;
    listener.finish_bind()?;
    listener.start_listen()?;
    listener.finish_listen()?;
    println!("listening on port {port}");

    let incoming = listener.subscribe();
    let mut connections: Vec<Connection> = Vec::new();
    loop {
        let mut waiting: Vec<&Pollable> = connections.iter().map(|c| &c.readable).collect();
        if connections.len() < CONNECTIONS_MAX {
            waiting.push(&incoming);
        }
        let mut ready = poll(&waiting);
        ready.sort_unstable();
        for index in ready.into_iter().rev() {
            let index = index as usize;
            if index == connections.len() {
                accept(&listener, &mut connections)?;
            } else if !connections[index].echo() {
                connections.swap_remove(index);
            }
        }
    }
}

fn accept(listener: &TcpSocket, connections: &mut Vec<Connection>) -> Result<(), ErrorCode> {
    match listener.accept() {
        Ok((socket, input, output)) => {
            let readable = input.subscribe();
            connections.push(Connection { readable, input, output, _socket: socket });
            Ok(())
        }
        Err(ErrorCode::WouldBlock | ErrorCode::ConnectionAborted) => Ok(()),
        Err(error) => Err(error),
    }
}

/// An accepted connection. Field order matters: WASI child resources must be dropped before their socket.
struct Connection {
    readable: Pollable,
    input: InputStream,
    output: OutputStream,
    _socket: TcpSocket,
}

impl Connection {
    /// Echoes the available data. Returns `false` once the connection is closed.
    fn echo(&self) -> bool {
        match self.input.read(4096) {
            Ok(bytes) => bytes.is_empty() || self.output.blocking_write_and_flush(&bytes).is_ok(),
            Err(_) => false,
        }
    }
}

fn datagram_socket(port: u16) -> Result<UdpSocket, ErrorCode> {
    let socket = create_udp_socket(IpAddressFamily::Ipv4)?;
    socket.start_bind(&instance_network(), socket_address((0, 0, 0, 0), port))?;
    socket.finish_bind()?;
    Ok(socket)
}

fn serve_datagrams(port: u16) -> Result<(), ErrorCode> {
    let socket = datagram_socket(port)?;
    let (incoming, outgoing) = socket.stream(None)?;
    println!("waiting on port {port}");
    let readable = incoming.subscribe();
    loop {
        readable.block();
        for datagram in incoming.receive(1)? {
            let reply =
                OutgoingDatagram { data: datagram.data, remote_address: Some(datagram.remote_address) };
            outgoing.check_send()?;
            outgoing.send(&[reply])?;
        }
    }
}

fn call_udp(host: &str, port: u16, text: &str) -> Result<(), ErrorCode> {
    let address = resolve(host)?;
    let socket = datagram_socket(0)?;
    let (incoming, outgoing) = socket.stream(Some(socket_address(address, port)))?;
    outgoing.check_send()?;
    let request = OutgoingDatagram { data: text.as_bytes().to_vec(), remote_address: None };
    outgoing.send(&[request])?;
    incoming.subscribe().block();
    for reply in incoming.receive(1)? {
        let IpSocketAddress::Ipv4(from) = reply.remote_address else {
            continue;
        };
        let (a, b, c, d) = from.address;
        let text = String::from_utf8_lossy(&reply.data);
        println!("{text} from {a}.{b}.{c}.{d}:{}", from.port);
    }
    Ok(())
}

fn resolve(host: &str) -> Result<(u8, u8, u8, u8), ErrorCode> {
    let names = resolve_addresses(&instance_network(), host)?;
    names.subscribe().block();
    match names.resolve_next_address()? {
        Some(IpAddress::Ipv4(address)) => Ok(address),
        _ => Err(ErrorCode::NameUnresolvable),
    }
}

fn call(host: &str, port: u16, text: &str) -> Result<(), ErrorCode> {
    let network = instance_network();
    let address = resolve(host)?;
    println!("{host} is {}.{}.{}.{}", address.0, address.1, address.2, address.3);
    let socket = create_tcp_socket(IpAddressFamily::Ipv4)?;
    socket.start_connect(&network, socket_address(address, port))?;
    socket.subscribe().block();
    let (input, output) = socket.finish_connect()?;
    let broken = |_| ErrorCode::ConnectionReset;
    output.blocking_write_and_flush(text.as_bytes()).map_err(broken)?;
    socket.shutdown(ShutdownType::Send)?;
    let mut reply = Vec::new();
    loop {
        match input.blocking_read(4096) {
            Ok(bytes) => reply.extend_from_slice(&bytes),
            Err(StreamError::Closed) => break,
            Err(error) => return Err(broken(error)),
        }
    }
    println!("{}", String::from_utf8_lossy(&reply));
    Ok(())
}

fn socket_address(address: (u8, u8, u8, u8), port: u16) -> IpSocketAddress {
    IpSocketAddress::Ipv4(Ipv4SocketAddress { port, address })
}
