//! The event loop: one thread polls the listeners, the connections and the stop request.

use std::collections::BTreeSet;

use wasip2::io::poll::{Pollable, poll};
use wasip2::sockets::instance_network::instance_network;
use wasip2::sockets::network::{ErrorCode, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress};
use wasip2::sockets::tcp::TcpSocket;
use wasip2::sockets::tcp_create_socket::create_tcp_socket;

use crate::connection::Connection;
use crate::coracle::lifecycle::stop;
use crate::site::Site;

/// Maximum open connections, to bound memory. A new one beyond that replaces the oldest.
const CONNECTIONS_MAX: usize = 512;

/// Serves until the container stops, and then finishes the responses in flight.
pub fn run(ports: &BTreeSet<u16>, site: &mut Site) -> Result<(), String> {
    let stop = stop::subscribe();
    let mut listeners = Vec::new();
    for port in ports {
        listeners.push(listen(*port).map_err(|code| format!("failed to listen on port {port}: {code}"))?);
        eprintln!("{}: listening on port {port}", crate::VERSION);
    }
    let mut connections = Vec::new();
    while !stop.ready() {
        wait(&listeners, &connections, Some(&stop));
        for accepted in listeners.iter().filter_map(|listener| listener.accept().ok()) {
            if connections.len() == CONNECTIONS_MAX {
                connections.remove(0);
            }
            connections.push(Connection::new(accepted));
        }
        connections.retain_mut(|connection| connection.advance(site));
    }
    drop(listeners);
    loop {
        connections.retain_mut(|connection| connection.advance(site) && connection.is_responding());
        if connections.is_empty() {
            return Ok(());
        }
        wait(&[], &connections, None);
    }
}

fn listen(port: u16) -> Result<TcpSocket, ErrorCode> {
    let socket = create_tcp_socket(IpAddressFamily::Ipv4)?;
    let address = IpSocketAddress::Ipv4(Ipv4SocketAddress { port, address: (0, 0, 0, 0) });
    socket.start_bind(&instance_network(), address)?;
    socket.subscribe().block();
    socket.finish_bind()?;
    socket.start_listen()?;
    socket.subscribe().block();
    socket.finish_listen()?;
    Ok(socket)
}

/// Blocks until any of the arguments is ready.
fn wait(listeners: &[TcpSocket], connections: &[Connection], stop: Option<&Pollable>) {
    let listeners = listeners.iter().map(TcpSocket::subscribe);
    let sockets: Vec<Pollable> = listeners.chain(connections.iter().map(Connection::subscribe)).collect();
    poll(&sockets.iter().chain(stop).collect::<Vec<_>>());
}
