//! Asynchronous TCP and UDP sockets.

use std::cell::RefCell;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};

use rustls::ServerConnection;
use wasip2::sockets::instance_network::instance_network;
use wasip2::sockets::ip_name_lookup::resolve_addresses;
use wasip2::sockets::network::{
    ErrorCode, IpAddress, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress, Ipv6SocketAddress,
};
use wasip2::sockets::tcp::{ShutdownType, TcpSocket};
use wasip2::sockets::tcp_create_socket::create_tcp_socket;
use wasip2::sockets::udp::{IncomingDatagramStream, OutgoingDatagram, OutgoingDatagramStream, UdpSocket};
use wasip2::sockets::udp_create_socket::create_udp_socket;
use wstd::io::{AsyncInputStream, AsyncOutputStream};
use wstd::runtime::AsyncPollable;

/// Read buffer size.
const CHUNK_BYTES: usize = 16 << 10;

/// The wildcard address.
pub const ANY: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

fn from_wasi(address: IpSocketAddress) -> SocketAddr {
    match address {
        IpSocketAddress::Ipv4(Ipv4SocketAddress { port, address: (a, b, c, d) }) => {
            SocketAddrV4::new(Ipv4Addr::new(a, b, c, d), port).into()
        }
        IpSocketAddress::Ipv6(Ipv6SocketAddress { port, flow_info, address, scope_id }) => {
            SocketAddrV6::new(ipv6(address), port, flow_info, scope_id).into()
        }
    }
}

type Segments = (u16, u16, u16, u16, u16, u16, u16, u16);

fn ipv6((a, b, c, d, e, f, g, h): Segments) -> Ipv6Addr {
    Ipv6Addr::new(a, b, c, d, e, f, g, h)
}

fn to_wasi(address: SocketAddr) -> IpSocketAddress {
    let port = address.port();
    match address {
        SocketAddr::V4(address) => {
            let [a, b, c, d] = address.ip().octets();
            IpSocketAddress::Ipv4(Ipv4SocketAddress { port, address: (a, b, c, d) })
        }
        SocketAddr::V6(address) => {
            let [a, b, c, d, e, f, g, h] = address.ip().segments();
            let flow_info = address.flowinfo();
            let scope_id = address.scope_id();
            IpSocketAddress::Ipv6(Ipv6SocketAddress {
                port,
                flow_info,
                address: (a, b, c, d, e, f, g, h),
                scope_id,
            })
        }
    }
}

fn family(address: &SocketAddr) -> IpAddressFamily {
    if address.is_ipv4() { IpAddressFamily::Ipv4 } else { IpAddressFamily::Ipv6 }
}

/// Parses an IP address, or resolves a host name to its first address.
pub async fn lookup(name: &str) -> Result<IpAddr, ErrorCode> {
    if let Ok(address) = name.trim_matches(['[', ']']).parse() {
        return Ok(address);
    }
    let found = resolve_addresses(&instance_network(), name)?;
    AsyncPollable::new(found.subscribe()).wait_for().await;
    match found.resolve_next_address()?.ok_or(ErrorCode::NameUnresolvable)? {
        IpAddress::Ipv4((a, b, c, d)) => Ok(Ipv4Addr::new(a, b, c, d).into()),
        IpAddress::Ipv6(segments) => Ok(ipv6(segments).into()),
    }
}

/// Formats a socket error, for example `connection refused`.
pub fn describe_error(code: ErrorCode) -> String {
    code.name().replace('-', " ")
}

/// Splits `HOST:PORT`.
pub fn host_and_port(text: &str) -> Result<(&str, u16), String> {
    let (host, port) =
        text.rsplit_once(':').ok_or_else(|| format!("address {text}: missing port in address"))?;
    let port = port.parse().map_err(|_| format!("address {text}: invalid port"))?;
    Ok((host.trim_matches(['[', ']']), port))
}

pub struct Listener {
    /// Must be dropped before `socket`.
    readable: AsyncPollable,
    socket: TcpSocket,
}

impl Listener {
    pub async fn bind(address: IpAddr, port: u16) -> Result<Self, String> {
        let address = SocketAddr::new(address, port);
        let failed = |code: ErrorCode| format!("failed to listen on {address}: {}", describe_error(code));
        let socket = create_tcp_socket(family(&address)).map_err(failed)?;
        let readable = AsyncPollable::new(socket.subscribe());
        let listener = Self { readable, socket };
        listener.start(address).await.map_err(failed)?;
        Ok(listener)
    }

    async fn start(&self, address: SocketAddr) -> Result<(), ErrorCode> {
        self.socket.start_bind(&instance_network(), to_wasi(address))?;
        self.readable.wait_for().await;
        self.socket.finish_bind()?;
        self.socket.start_listen()?;
        self.readable.wait_for().await;
        self.socket.finish_listen()
    }

    pub async fn accept(&self) -> Result<Connection, String> {
        loop {
            self.readable.wait_for().await;
            match self.socket.accept() {
                Ok((socket, input, output)) => {
                    let input = AsyncInputStream::new(input);
                    let output = AsyncOutputStream::new(output);
                    return Ok(Connection { input, output, socket, tls: None });
                }
                Err(ErrorCode::WouldBlock | ErrorCode::ConnectionAborted | ErrorCode::ConnectionReset) => {}
                Err(code) => return Err(format!("failed to accept connection: {}", describe_error(code))),
            }
        }
    }
}

/// A TCP connection with optional TLS. The streams must be dropped before the socket.
pub struct Connection {
    input: AsyncInputStream,
    output: AsyncOutputStream,
    socket: TcpSocket,
    tls: Option<RefCell<ServerConnection>>,
}

impl Connection {
    pub async fn to(address: SocketAddr) -> Result<Self, ErrorCode> {
        let socket = create_tcp_socket(family(&address))?;
        socket.start_connect(&instance_network(), to_wasi(address))?;
        let connected = AsyncPollable::new(socket.subscribe());
        connected.wait_for().await;
        let (input, output) = socket.finish_connect()?;
        Ok(Self {
            input: AsyncInputStream::new(input),
            output: AsyncOutputStream::new(output),
            socket,
            tls: None,
        })
    }

    /// Returns the remote address.
    pub fn peer(&self) -> Option<SocketAddr> {
        self.socket.remote_address().ok().map(from_wasi)
    }

    /// Returns the local address.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.socket.local_address().ok().map(from_wasi)
    }

    /// Wraps the connection in server-side TLS.
    pub fn with_tls(self, tls: ServerConnection) -> Self {
        Self { tls: Some(RefCell::new(tls)), ..self }
    }

    /// Appends received data to `bytes`. Returns `false` at EOF.
    pub async fn read(&self, bytes: &mut Vec<u8>) -> io::Result<bool> {
        let mut chunk = [0; CHUNK_BYTES];
        loop {
            if let Some(tls) = &self.tls {
                match tls.borrow_mut().reader().read(&mut chunk) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(false),
                    read => return read.map(|count| add(bytes, &chunk[..count])),
                }
            }
            let count = self.input.read(&mut chunk).await?;
            let Some(tls) = &self.tls else { return Ok(add(bytes, &chunk[..count])) };
            let taken = receive_records(&mut tls.borrow_mut(), &chunk[..count]);
            // Flush first so that the peer receives any TLS alert.
            self.send_records(tls).await?;
            taken?;
        }
    }

    pub async fn write(&self, bytes: &[u8]) -> io::Result<()> {
        let Some(tls) = &self.tls else {
            self.output.write_all(bytes).await?;
            return self.output.flush().await;
        };
        for piece in bytes.chunks(CHUNK_BYTES) {
            tls.borrow_mut().writer().write_all(piece)?;
            self.send_records(tls).await?;
        }
        Ok(())
    }

    async fn send_records(&self, tls: &RefCell<ServerConnection>) -> io::Result<()> {
        let mut records = Vec::new();
        while tls.borrow().wants_write() {
            tls.borrow_mut().write_tls(&mut records)?;
        }
        if records.is_empty() {
            return Ok(());
        }
        self.output.write_all(&records).await?;
        self.output.flush().await
    }

    /// Shuts down the write half of the connection.
    pub async fn finish(&self) {
        if let Some(tls) = &self.tls {
            tls.borrow_mut().send_close_notify();
            // The peer may have disconnected already.
            let _ = self.send_records(tls).await;
        }
        let _ = self.socket.shutdown(ShutdownType::Send);
    }
}

/// Appends `more` to `bytes`. Returns `false` if `more` is empty (EOF).
fn add(bytes: &mut Vec<u8>, more: &[u8]) -> bool {
    bytes.extend_from_slice(more);
    !more.is_empty()
}

/// Feeds received bytes to the TLS session. An empty slice signals EOF.
fn receive_records(tls: &mut ServerConnection, mut bytes: &[u8]) -> io::Result<()> {
    loop {
        tls.read_tls(&mut bytes)?;
        tls.process_new_packets().map_err(io::Error::other)?;
        if bytes.is_empty() {
            return Ok(());
        }
    }
}

/// A UDP socket. The fields must be dropped in declaration order.
pub struct DatagramSocket {
    readable: AsyncPollable,
    writable: AsyncPollable,
    incoming: IncomingDatagramStream,
    outgoing: OutgoingDatagramStream,
    _socket: UdpSocket,
}

impl DatagramSocket {
    /// Binds to `address`, and connects the socket to `peer` if it is set.
    pub async fn bind(address: SocketAddr, peer: Option<SocketAddr>) -> Result<Self, ErrorCode> {
        let socket = create_udp_socket(family(&address))?;
        socket.start_bind(&instance_network(), to_wasi(address))?;
        AsyncPollable::new(socket.subscribe()).wait_for().await;
        socket.finish_bind()?;
        let (incoming, outgoing) = socket.stream(peer.map(to_wasi))?;
        let readable = AsyncPollable::new(incoming.subscribe());
        let writable = AsyncPollable::new(outgoing.subscribe());
        Ok(Self { readable, writable, incoming, outgoing, _socket: socket })
    }

    pub async fn receive(&self) -> Result<(Vec<u8>, SocketAddr), ErrorCode> {
        loop {
            self.readable.wait_for().await;
            if let Some(datagram) = self.incoming.receive(1)?.pop() {
                return Ok((datagram.data, from_wasi(datagram.remote_address)));
            }
        }
    }

    /// Sends a datagram. `to` is `None` for a connected socket.
    pub async fn send(&self, data: &[u8], to: Option<SocketAddr>) -> Result<(), ErrorCode> {
        while self.outgoing.check_send()? == 0 {
            self.writable.wait_for().await;
        }
        let datagram = OutgoingDatagram { data: data.to_vec(), remote_address: to.map(to_wasi) };
        self.outgoing.send(&[datagram]).map(|_| ())
    }
}

/// Replies to each datagram with the result of `handler`, until the socket fails.
pub async fn serve_datagrams(
    address: IpAddr,
    port: u16,
    ready: impl FnOnce(),
    mut handler: impl FnMut(&[u8], SocketAddr) -> Option<Vec<u8>>,
) -> Result<u8, String> {
    let failed = |code: ErrorCode| format!("UDP port {port}: {}", describe_error(code));
    let socket = DatagramSocket::bind(SocketAddr::new(address, port), None).await.map_err(failed)?;
    ready();
    loop {
        let (data, from) = socket.receive().await.map_err(failed)?;
        if let Some(data) = handler(&data, from)
            && let Err(code) = socket.send(&data, Some(from)).await
        {
            crate::log::log!("failed to reply to {from}: {}", describe_error(code));
        }
    }
}
