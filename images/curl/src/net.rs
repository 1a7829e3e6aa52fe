//! Blocking TCP connections with a deadline.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use wasip2::clocks::monotonic_clock::{now, subscribe_instant};
use wasip2::io::poll::{Pollable, poll};
use wasip2::io::streams::{InputStream, OutputStream, StreamError};
use wasip2::sockets::instance_network::instance_network;
use wasip2::sockets::ip_name_lookup::resolve_addresses;
use wasip2::sockets::network::{
    ErrorCode, IpAddress, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress, Ipv6SocketAddress,
};
use wasip2::sockets::tcp::TcpSocket;
use wasip2::sockets::tcp_create_socket::create_tcp_socket;

/// Stands in for "no timeout" without overflowing the clock.
const FOREVER: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// A time on the monotonic clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline(u64);

impl Deadline {
    pub fn after(limit: Option<Duration>) -> Self {
        Self(now() + limit.unwrap_or(FOREVER).min(FOREVER).as_nanos() as u64)
    }

    fn wait(self, event: &Pollable) -> Result<(), ErrorCode> {
        let is_ready = now() < self.0 && poll(&[event, &subscribe_instant(self.0)]).contains(&0);
        if is_ready { Ok(()) } else { Err(ErrorCode::Timeout) }
    }
}

/// Parses an IP address, or resolves a host name.
pub fn lookup(host: &str, deadline: Deadline) -> Result<Vec<IpAddr>, ErrorCode> {
    if let Ok(address) = host.parse() {
        return Ok(vec![address]);
    }
    let found = resolve_addresses(&instance_network(), host)?;
    let mut addresses = Vec::new();
    deadline.wait(&found.subscribe())?;
    while let Some(address) = found.resolve_next_address()? {
        addresses.push(match address {
            IpAddress::Ipv4((a, b, c, d)) => Ipv4Addr::new(a, b, c, d).into(),
            IpAddress::Ipv6(segments) => <[u16; 8]>::from(segments).into(),
        });
    }
    Ok(addresses)
}

/// The streams must be dropped before the socket.
pub struct Connection {
    input: InputStream,
    output: OutputStream,
    _socket: TcpSocket,
    pub deadline: Deadline,
}

impl Connection {
    /// Connects to `ip`, binding to `source` first if it is set.
    pub fn open(
        source: Option<IpAddr>,
        ip: IpAddr,
        port: u16,
        deadline: Deadline,
    ) -> Result<Self, ErrorCode> {
        let socket =
            create_tcp_socket(if ip.is_ipv4() { IpAddressFamily::Ipv4 } else { IpAddressFamily::Ipv6 })?;
        if let Some(source) = source {
            socket.start_bind(&instance_network(), to_wasi(source, 0))?;
            deadline.wait(&socket.subscribe())?;
            socket.finish_bind()?;
        }
        socket.start_connect(&instance_network(), to_wasi(ip, port))?;
        deadline.wait(&socket.subscribe())?;
        let (input, output) = socket.finish_connect()?;
        Ok(Self { input, output, _socket: socket, deadline })
    }

    fn wait(&self, event: &Pollable) -> io::Result<()> {
        self.deadline.wait(event).map_err(|_| io::ErrorKind::TimedOut.into())
    }
}

impl Read for Connection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            self.wait(&self.input.subscribe())?;
            match self.input.read(buffer.len() as u64) {
                Ok(bytes) if bytes.is_empty() && !buffer.is_empty() => {}
                Ok(bytes) => return bytes.as_slice().read(buffer),
                Err(StreamError::Closed) => return Ok(0),
                Err(error) => return Err(to_io(error)),
            }
        }
    }
}

impl Write for Connection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.wait(&self.output.subscribe())?;
        let count = self.output.check_write().map_err(to_io)?.min(bytes.len() as u64) as usize;
        self.output.write(&bytes[..count]).map_err(to_io)?;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush().map_err(to_io)?;
        self.wait(&self.output.subscribe())
    }
}

fn to_io(error: StreamError) -> io::Error {
    match error {
        StreamError::Closed => io::ErrorKind::BrokenPipe.into(),
        StreamError::LastOperationFailed(error) => {
            io::Error::other(error.to_debug_string().lines().next().unwrap_or_default())
        }
    }
}

fn to_wasi(ip: IpAddr, port: u16) -> IpSocketAddress {
    match ip {
        IpAddr::V4(ip) => IpSocketAddress::Ipv4(Ipv4SocketAddress { port, address: ip.octets().into() }),
        IpAddr::V6(ip) => {
            let address = ip.segments().into();
            IpSocketAddress::Ipv6(Ipv6SocketAddress { port, address, flow_info: 0, scope_id: 0 })
        }
    }
}
