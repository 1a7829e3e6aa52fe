//! A guest that tests `wasi:sockets` from the inside by connecting to itself. It prints each check that
//! passes, and exits at the first failure.
//!
//! `cargo xtask wasm` builds `sockets-within.wasm` from this package.

use std::fmt::Debug;

use wasip2::io::streams::{InputStream, OutputStream, StreamError};
use wasip2::sockets::instance_network::instance_network;
use wasip2::sockets::ip_name_lookup::resolve_addresses;
use wasip2::sockets::network::{
    ErrorCode, IpAddress, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress, Ipv6SocketAddress,
};
use wasip2::sockets::tcp::{ShutdownType, TcpSocket};
use wasip2::sockets::tcp_create_socket::create_tcp_socket;
use wasip2::sockets::udp::{OutgoingDatagram, UdpSocket};
use wasip2::sockets::udp_create_socket::create_udp_socket;

type Checked = Result<(), String>;
/// Destructure this: streams must be dropped before their socket, but a tuple drops its first field first.
type Ends = (TcpSocket, InputStream, OutputStream);

const LOOPBACK: (u8, u8, u8, u8) = (127, 0, 0, 1);
const ANY: (u8, u8, u8, u8) = (0, 0, 0, 0);

fn main() {
    let checks: [(&str, fn() -> Checked); 9] = [
        ("connections", connections),
        ("half a connection", half_a_connection),
        ("options", options),
        ("states", states),
        ("refusals", refusals),
        ("datagrams", datagrams),
        ("connected datagrams", connected_datagrams),
        ("sizes", sizes),
        ("names", names),
    ];
    for (name, check) in checks {
        match check() {
            Ok(()) => println!("{name}"),
            Err(why) => {
                println!("{name}: {why}");
                std::process::exit(1);
            }
        }
    }
}

fn ensure(holds: bool, why: impl Debug) -> Checked {
    if holds { Ok(()) } else { Err(format!("{why:?}")) }
}

fn told<T, E: Debug>(result: Result<T, E>) -> Result<T, String> {
    result.map_err(|error| format!("{error:?}"))
}

/// Checks that `result` is the `expected` error.
fn refused<T>(what: &str, result: Result<T, ErrorCode>, expected: ErrorCode) -> Checked {
    let found = result.err();
    ensure(found == Some(expected), (what, found))
}

fn v4(address: (u8, u8, u8, u8), port: u16) -> IpSocketAddress {
    IpSocketAddress::Ipv4(Ipv4SocketAddress { port, address })
}

fn port_of(address: IpSocketAddress) -> u16 {
    match address {
        IpSocketAddress::Ipv4(address) => address.port,
        IpSocketAddress::Ipv6(address) => address.port,
    }
}

/// A listener on a port that the system chooses, and its port.
fn listener() -> Result<(TcpSocket, u16), String> {
    let socket = told(create_tcp_socket(IpAddressFamily::Ipv4))?;
    told(socket.start_bind(&instance_network(), v4(ANY, 0)))?;
    told(socket.finish_bind())?;
    told(socket.start_listen())?;
    told(socket.finish_listen())?;
    let port = port_of(told(socket.local_address())?);
    ensure(port != 0 && socket.is_listening(), port)?;
    Ok((socket, port))
}

fn connect(port: u16) -> Result<Ends, ErrorCode> {
    let socket = create_tcp_socket(IpAddressFamily::Ipv4)?;
    socket.start_connect(&instance_network(), v4(LOOPBACK, port))?;
    loop {
        match socket.finish_connect() {
            Ok((input, output)) => return Ok((socket, input, output)),
            Err(ErrorCode::WouldBlock) => socket.subscribe().block(),
            Err(error) => return Err(error),
        }
    }
}

/// Returns the client and server ends of a new connection.
fn pair() -> Result<(Ends, Ends), String> {
    let (listener, port) = listener()?;
    let near = told(connect(port))?;
    loop {
        match listener.accept() {
            Ok(far) => return Ok((near, far)),
            Err(ErrorCode::WouldBlock) => listener.subscribe().block(),
            Err(error) => return Err(format!("{error:?}")),
        }
    }
}

fn read(input: &InputStream, length: usize) -> Result<Vec<u8>, String> {
    let mut all = Vec::new();
    while all.len() < length {
        all.extend(told(input.blocking_read((length - all.len()) as u64))?);
    }
    Ok(all)
}

fn connections() -> Checked {
    let ((near, input, output), (far, far_input, far_output)) = pair()?;
    let near_local = told(near.local_address())?;
    let far_remote = told(far.remote_address())?;
    ensure(port_of(near_local) == port_of(far_remote), (near_local, far_remote))?;
    ensure(port_of(told(near.remote_address())?) == port_of(told(far.local_address())?), "the other end")?;
    told(output.blocking_write_and_flush(b"there"))?;
    ensure(read(&far_input, 5)? == b"there", "there")?;
    told(far_output.blocking_write_and_flush(b"and back"))?;
    ensure(read(&input, 8)? == b"and back", "and back")?;
    ensure(matches!(input.read(10), Ok(nothing) if nothing.is_empty()), "something that nobody sent")
}

/// After a half-close, a socket can still receive.
fn half_a_connection() -> Checked {
    let ((near, input, output), (_far, far_input, far_output)) = pair()?;
    told(output.blocking_write_and_flush(b"last"))?;
    told(near.shutdown(ShutdownType::Send))?;
    ensure(read(&far_input, 4)? == b"last", "last")?;
    ensure(matches!(far_input.blocking_read(1), Err(StreamError::Closed)), "the end is not heard")?;
    ensure(output.blocking_write_and_flush(b"more").is_err(), "more after the end")?;
    told(far_output.blocking_write_and_flush(b"still"))?;
    ensure(read(&input, 5)? == b"still", "still")
}

fn options() -> Checked {
    let ((near, _input, _output), (_far, _far_input, _far_output)) = pair()?;
    ensure(near.address_family() == IpAddressFamily::Ipv4, near.address_family())?;
    told(near.set_keep_alive_enabled(true))?;
    ensure(told(near.keep_alive_enabled())?, "keep-alive stays off")?;
    told(near.set_keep_alive_idle_time(7_000_000_000))?;
    ensure(told(near.keep_alive_idle_time())? == 7_000_000_000, near.keep_alive_idle_time())?;
    told(near.set_hop_limit(9))?;
    ensure(told(near.hop_limit())? == 9, near.hop_limit())?;
    told(near.set_receive_buffer_size(64 * 1024))?;
    ensure(told(near.receive_buffer_size())? > 0, "no buffer")?;
    refused("no hops", near.set_hop_limit(0), ErrorCode::InvalidArgument)?;
    refused("no buffer", near.set_send_buffer_size(0), ErrorCode::InvalidArgument)?;
    refused("no idle time", near.set_keep_alive_idle_time(0), ErrorCode::InvalidArgument)
}

/// Operations in the wrong socket state.
fn states() -> Checked {
    let network = instance_network();
    let socket = told(create_tcp_socket(IpAddressFamily::Ipv4))?;
    refused("an address without one", socket.local_address(), ErrorCode::InvalidState)?;
    refused("a peer without one", socket.remote_address(), ErrorCode::InvalidState)?;
    refused("listening unbound", socket.start_listen(), ErrorCode::InvalidState)?;
    refused("accepting unbound", socket.accept(), ErrorCode::InvalidState)?;
    refused("ending what has not begun", socket.finish_bind(), ErrorCode::NotInProgress)?;
    refused("connecting what has not begun", socket.finish_connect(), ErrorCode::NotInProgress)?;
    refused("closing what is not open", socket.shutdown(ShutdownType::Both), ErrorCode::InvalidState)?;
    let (listener, port) = listener()?;
    refused("binding twice", listener.start_bind(&network, v4(ANY, 0)), ErrorCode::InvalidState)?;
    refused(
        "connecting a listener",
        listener.start_connect(&network, v4(LOOPBACK, port)),
        ErrorCode::InvalidState,
    )?;
    refused("nobody there yet", listener.accept(), ErrorCode::WouldBlock)
}

fn refusals() -> Checked {
    let network = instance_network();
    let (listener, port) = listener()?;
    let second = told(create_tcp_socket(IpAddressFamily::Ipv4))?;
    let bound = second.start_bind(&network, v4(ANY, port)).and_then(|()| second.finish_bind());
    refused("a port that is taken", bound, ErrorCode::AddressInUse)?;
    drop(listener);
    refused("a port where nobody listens", connect(port), ErrorCode::ConnectionRefused)?;
    let third = told(create_tcp_socket(IpAddressFamily::Ipv4))?;
    let v6 = IpSocketAddress::Ipv6(Ipv6SocketAddress {
        port: 80,
        flow_info: 0,
        address: (0, 0, 0, 0, 0, 0, 0, 1),
        scope_id: 0,
    });
    refused("another family", third.start_bind(&network, v6), ErrorCode::InvalidArgument)?;
    refused("port 0", third.start_connect(&network, v4(LOOPBACK, 0)), ErrorCode::InvalidArgument)?;
    refused("no address", third.start_connect(&network, v4(ANY, 80)), ErrorCode::InvalidArgument)
}

fn udp() -> Result<(UdpSocket, u16), String> {
    let socket = told(create_udp_socket(IpAddressFamily::Ipv4))?;
    told(socket.start_bind(&instance_network(), v4(ANY, 0)))?;
    told(socket.finish_bind())?;
    let port = port_of(told(socket.local_address())?);
    ensure(port != 0, "no port")?;
    Ok((socket, port))
}

fn datagrams() -> Checked {
    let (near, near_port) = udp()?;
    let (far, far_port) = udp()?;
    let (incoming, _) = told(far.stream(None))?;
    let (_, outgoing) = told(near.stream(None))?;
    let to =
        |text: &[u8]| OutgoingDatagram { data: text.to_vec(), remote_address: Some(v4(LOOPBACK, far_port)) };
    ensure(told(incoming.receive(1))?.is_empty(), "something that nobody sent")?;
    ensure(told(outgoing.check_send())? >= 2, "no room for two")?;
    ensure(told(outgoing.send(&[to(b"one"), to(b"")]))? == 2, "two were to be sent")?;
    let mut found = Vec::new();
    while found.len() < 2 {
        incoming.subscribe().block();
        found.extend(told(incoming.receive(5))?);
    }
    ensure(found[0].data == b"one" && found[1].data.is_empty(), "they are not what was sent")?;
    ensure(port_of(found[0].remote_address) == near_port, found[0].remote_address)?;
    told(outgoing.check_send())?;
    let nowhere = OutgoingDatagram { data: b"x".to_vec(), remote_address: None };
    refused("a datagram to nobody", outgoing.send(&[nowhere]), ErrorCode::InvalidArgument)
}

/// A connected socket receives only from its peer, and sends without an address.
fn connected_datagrams() -> Checked {
    let (near, near_port) = udp()?;
    let (far, far_port) = udp()?;
    let (other, _) = udp()?;
    let (incoming, outgoing) = told(near.stream(Some(v4(LOOPBACK, far_port))))?;
    ensure(port_of(told(near.remote_address())?) == far_port, near.remote_address())?;
    let (far_incoming, far_outgoing) = told(far.stream(None))?;
    let (_, other_outgoing) = told(other.stream(None))?;
    let back =
        |text: &[u8]| OutgoingDatagram { data: text.to_vec(), remote_address: Some(v4(LOOPBACK, near_port)) };
    told(other_outgoing.check_send())?;
    told(other_outgoing.send(&[back(b"stranger")]))?;
    told(outgoing.check_send())?;
    told(outgoing.send(&[OutgoingDatagram { data: b"ask".to_vec(), remote_address: None }]))?;
    far_incoming.subscribe().block();
    ensure(told(far_incoming.receive(1))?.iter().any(|one| one.data == b"ask"), "ask")?;
    told(far_outgoing.check_send())?;
    told(far_outgoing.send(&[back(b"answer")]))?;
    incoming.subscribe().block();
    let found = told(incoming.receive(5))?;
    ensure(found.len() == 1 && found[0].data == b"answer", found.len())
}

fn sizes() -> Checked {
    let (near, _) = udp()?;
    let (_far, far_port) = udp()?;
    let (_, outgoing) = told(near.stream(Some(v4(LOOPBACK, far_port))))?;
    told(outgoing.check_send())?;
    let large = OutgoingDatagram { data: vec![0; 70_000], remote_address: None };
    refused("more than a datagram holds", outgoing.send(&[large]), ErrorCode::DatagramTooLarge)
}

fn names() -> Checked {
    let network = instance_network();
    let first = |name: &str| {
        let stream = resolve_addresses(&network, name)?;
        loop {
            match stream.resolve_next_address() {
                Err(ErrorCode::WouldBlock) => stream.subscribe().block(),
                other => return other,
            }
        }
    };
    let address = told(first("10.9.8.7"))?;
    ensure(matches!(address, Some(IpAddress::Ipv4((10, 9, 8, 7)))), address)?;
    let address = told(first("localhost"))?;
    ensure(matches!(address, Some(IpAddress::Ipv4(LOOPBACK))), address)?;
    refused("a name that nobody has", first("nobody.invalid"), ErrorCode::NameUnresolvable)?;
    refused("no name", first("not a name"), ErrorCode::InvalidArgument)
}
