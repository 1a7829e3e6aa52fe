//! Network tools and shared socket helpers.
//!
//! | Module | Tools |
//! |---|---|
//! | [`wget`] | `wget`, using the host's HTTP client |
//! | [`nc`] | `nc` |
//! | [`names`] | `dig` and `nslookup`, using [`resolver`]; `getent` |
//! | [`ip`], [`netstat`] | `ip`; `netstat` |

pub mod ip;
pub mod names;
pub mod nc;
pub mod netstat;
mod resolver;
pub mod wget;

use wasip2::clocks::monotonic_clock::subscribe_duration;
use wasip2::io::poll::{Pollable, poll};
use wasip2::io::streams::{InputStream, OutputStream};
use wasip2::sockets::instance_network::instance_network;
use wasip2::sockets::ip_name_lookup::resolve_addresses;
use wasip2::sockets::network::{ErrorCode, IpAddress, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress};
use wasip2::sockets::tcp::TcpSocket;
use wasip2::sockets::tcp_create_socket::create_tcp_socket;
use wasip2::sockets::udp::{IncomingDatagramStream, OutgoingDatagram, OutgoingDatagramStream, UdpSocket};
use wasip2::sockets::udp_create_socket::create_udp_socket;

/// Read buffer size.
const CHUNK_BYTES: u64 = 32 << 10;
/// Maximum size of one blocking WASI write.
const WRITE_BYTES: usize = 4096;

/// A TCP connection. The streams must be dropped before the socket.
struct Connection {
    input: InputStream,
    output: OutputStream,
    socket: TcpSocket,
}

type Address = (u8, u8, u8, u8);

fn lookup(name: &str) -> Result<Vec<Address>, String> {
    let unknown = |_: ErrorCode| format!("bad address '{name}'");
    let found = resolve_addresses(&instance_network(), name).map_err(unknown)?;
    let mut addresses = Vec::new();
    loop {
        found.subscribe().block();
        match found.resolve_next_address().map_err(unknown)? {
            Some(IpAddress::Ipv4(address)) => addresses.push(address),
            Some(IpAddress::Ipv6(_)) => {}
            None if addresses.is_empty() => return Err(format!("bad address '{name}'")),
            None => return Ok(addresses),
        }
    }
}

fn dotted((a, b, c, d): Address) -> String {
    format!("{a}.{b}.{c}.{d}")
}

fn at(address: Address, port: u16) -> IpSocketAddress {
    IpSocketAddress::Ipv4(Ipv4SocketAddress { port, address })
}

/// Waits for a pollable, with an optional timeout in seconds.
fn wait(pollable: &Pollable, timeout_s: Option<u64>) -> Result<(), String> {
    wait_for_any(&[pollable], timeout_s).map(drop)
}

/// Waits for any of several pollables and returns the indices of the ready ones.
fn wait_for_any(all: &[&Pollable], timeout_s: Option<u64>) -> Result<Vec<u32>, String> {
    let timer = timeout_s.map(|timeout_s| subscribe_duration(timeout_s.saturating_mul(1_000_000_000)));
    let mut ready = poll(&all.iter().copied().chain(&timer).collect::<Vec<_>>());
    ready.retain(|index| (*index as usize) < all.len());
    if ready.is_empty() { Err("timed out".to_owned()) } else { Ok(ready) }
}

fn connect(host: &str, port: u16, timeout_s: Option<u64>) -> Result<Connection, String> {
    let address = lookup(host)?[0];
    let failed = |code: ErrorCode| {
        let reason = match code {
            ErrorCode::ConnectionRefused => "Connection refused".to_owned(),
            ErrorCode::Timeout => "Connection timed out".to_owned(),
            ErrorCode::RemoteUnreachable => "No route to host".to_owned(),
            other => format!("{other:?}"),
        };
        format!("can't connect to {host}:{port}: {reason}")
    };
    let socket = create_tcp_socket(IpAddressFamily::Ipv4).map_err(failed)?;
    socket.start_connect(&instance_network(), at(address, port)).map_err(failed)?;
    wait(&socket.subscribe(), timeout_s)
        .map_err(|reason| format!("can't connect to {host}:{port}: {reason}"))?;
    let (input, output) = socket.finish_connect().map_err(failed)?;
    Ok(Connection { input, output, socket })
}

impl Connection {
    fn send(&self, bytes: &[u8]) -> Result<(), String> {
        let mut pieces = bytes.chunks(WRITE_BYTES);
        pieces.try_for_each(|piece| self.output.blocking_write_and_flush(piece)).map_err(|e| e.to_string())
    }
}

/// A UDP socket. The streams must be dropped before the socket.
struct DatagramSocket {
    incoming: IncomingDatagramStream,
    outgoing: OutgoingDatagramStream,
    _socket: UdpSocket,
}

impl DatagramSocket {
    /// Binds to `port`, or to an ephemeral port if it is 0.
    fn bind(port: u16) -> Result<Self, ErrorCode> {
        let socket = create_udp_socket(IpAddressFamily::Ipv4)?;
        socket.start_bind(&instance_network(), at((0, 0, 0, 0), port))?;
        socket.subscribe().block();
        socket.finish_bind()?;
        let (incoming, outgoing) = socket.stream(None)?;
        Ok(Self { incoming, outgoing, _socket: socket })
    }

    fn send(&self, to: IpSocketAddress, data: &[u8]) -> Result<(), ErrorCode> {
        self.outgoing.subscribe().block();
        self.outgoing.check_send()?;
        self.outgoing.send(&[OutgoingDatagram { data: data.to_vec(), remote_address: Some(to) }]).map(drop)
    }
}

fn seconds(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("invalid number '{text}'"))
}
