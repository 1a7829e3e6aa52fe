//! An HTTP/1.1 server with keep-alive on port 8080, for `/`, `/sleep/MS` and `/stream/MS`. It does not handle signals.

#[path = "../routes.rs"]
mod routes;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use wasip2::clocks::monotonic_clock::subscribe_duration;
use wasip2::io::poll::poll;
use wasip2::io::streams::{InputStream, OutputStream, StreamError};
use wasip2::sockets::instance_network::instance_network;
use wasip2::sockets::network::{ErrorCode, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress};
use wasip2::sockets::tcp::TcpSocket;
use wasip2::sockets::tcp_create_socket::create_tcp_socket;

const HEAD: &str = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";
const TICK_NS: u64 = 50_000_000;

struct Connection {
    reader: InputStream,
    writer: OutputStream,
    _socket: TcpSocket,
    input: Vec<u8>,
    /// Parts of responses, and when each is due.
    output: VecDeque<(Instant, String)>,
}

fn main() -> Result<(), ErrorCode> {
    let listener = create_tcp_socket(IpAddressFamily::Ipv4)?;
    let address = IpSocketAddress::Ipv4(Ipv4SocketAddress { address: (0, 0, 0, 0), port: 8080 });
    listener.start_bind(&instance_network(), address)?;
    listener.finish_bind()?;
    listener.start_listen()?;
    listener.finish_listen()?;
    let mut connections = Vec::new();
    loop {
        while let Ok((_socket, reader, writer)) = listener.accept() {
            connections.push(Connection {
                reader,
                writer,
                _socket,
                input: Vec::new(),
                output: VecDeque::new(),
            });
        }
        connections.retain_mut(|connection| connection.receive().and_then(|()| connection.send()).is_ok());
        let mut events = vec![listener.subscribe(), subscribe_duration(TICK_NS)];
        events.extend(connections.iter().map(|connection| connection.reader.subscribe()));
        poll(&events.iter().collect::<Vec<_>>());
    }
}

impl Connection {
    fn receive(&mut self) -> Result<(), StreamError> {
        self.input.extend(self.reader.read(64 << 10)?);
        let Some(end) = self.input.windows(4).position(|bytes| bytes == b"\r\n\r\n") else { return Ok(()) };
        let head = String::from_utf8_lossy(&self.input[..end]).into_owned();
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        if self.input.len() < end + 4 + length.unwrap_or(0) {
            return Ok(());
        }
        self.input.clear();
        let (action, argument) = routes::parse(head.split(' ').nth(1).unwrap_or("/"));
        let now = Instant::now();
        let due = now + Duration::from_millis(argument.parse().unwrap_or(0));
        let text = routes::describe(());
        self.output.push_back((if action == "stream" { now } else { due }, HEAD.into()));
        self.output.push_back((due, format!("{:x}\r\n{text}\r\n0\r\n\r\n", text.len())));
        Ok(())
    }

    fn send(&mut self) -> Result<(), StreamError> {
        while let Some((_, text)) = self.output.pop_front_if(|(due, _)| *due <= Instant::now()) {
            self.writer.blocking_write_and_flush(text.as_bytes())?;
        }
        Ok(())
    }
}
