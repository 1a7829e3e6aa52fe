//! Client for the node's name servers, which resolve names outside the cluster.
//!
//! Each query gets its own socket and a random transaction id, to prevent off-path spoofing. No state is kept
//! between queries: no socket, no cache, no task.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Header, MessageType, Query, ResponseCode};
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};

use crate::datagram::DATAGRAM_BYTES_MAX;

/// Lists the name servers; see resolv.conf(5).
const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The default port of a name server.
pub(crate) const DNS_PORT: u16 = 53;
/// As in other resolvers, further `nameserver` entries are ignored.
const SERVERS_MAX: usize = 3;
/// Attempts per server, since a datagram may be lost.
const ATTEMPTS_MAX: usize = 2;
/// How long to wait for one server before trying the next.
pub(crate) const SERVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for all attempts together: resolvers retry after five seconds.
const QUERY_TIMEOUT: Duration = Duration::from_millis(4500);

/// The upstream name servers.
#[derive(Debug, Clone, Default)]
pub(crate) struct Upstream {
    /// If empty, [`RESOLV_CONF`] is read for each query, since the machine may change networks.
    servers: Vec<SocketAddr>,
}

impl Upstream {
    pub(crate) fn new(servers: Vec<SocketAddr>) -> Self {
        Self { servers }
    }

    /// Returns the first response, or `None` if none arrives in time. With `tcp_fallback`, a truncated
    /// response is retried over TCP.
    pub(crate) async fn query(&self, query: &[u8], tcp_fallback: bool) -> Option<Vec<u8>> {
        let mut query = query.to_owned();
        query.get_mut(..2)?.copy_from_slice(&rand::random::<u16>().to_be_bytes());
        let servers = self.servers().await;
        let attempts = async {
            for server in servers.iter().cycle().take(servers.len() * ATTEMPTS_MAX) {
                let response = tokio::time::timeout(SERVER_TIMEOUT, exchange(*server, &query, tcp_fallback));
                if let Ok(Ok(response)) = response.await {
                    return Some(response);
                }
            }
            None
        };
        tokio::time::timeout(QUERY_TIMEOUT, attempts).await.ok().flatten()
    }

    async fn servers(&self) -> Vec<SocketAddr> {
        if !self.servers.is_empty() {
            return self.servers.clone();
        }
        parse_resolv_conf(&tokio::fs::read_to_string(RESOLV_CONF).await.unwrap_or_default())
    }
}

/// Returns the name servers in a resolv.conf, or localhost if it lists none.
fn parse_resolv_conf(text: &str) -> Vec<SocketAddr> {
    let named = text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        let address: IpAddr =
            words.next().filter(|word| *word == "nameserver").and(words.next())?.parse().ok()?;
        Some(SocketAddr::new(address, DNS_PORT))
    });
    let servers: Vec<SocketAddr> = named.take(SERVERS_MAX).collect();
    if servers.is_empty() { vec![(Ipv4Addr::LOCALHOST, DNS_PORT).into()] } else { servers }
}

async fn exchange(server: SocketAddr, query: &[u8], tcp_fallback: bool) -> io::Result<Vec<u8>> {
    let response = exchange_udp(server, query).await?;
    if !(tcp_fallback && is_truncated(&response)) {
        return Ok(response);
    }
    // A truncated response is better than none.
    Ok(exchange_tcp(server, query).await.unwrap_or(response))
}

async fn exchange_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    // A connected socket receives only from this server.
    socket.connect(server).await?;
    socket.send(query).await?;
    loop {
        // Allocate the buffer only once a datagram has arrived.
        socket.readable().await?;
        let mut response = Vec::with_capacity(DATAGRAM_BYTES_MAX);
        match socket.try_recv_buf(&mut response) {
            Ok(_) if is_response_to(&response, query) => {
                response.shrink_to_fit();
                return Ok(response);
            }
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}

async fn exchange_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    exchange_on_stream(TcpStream::connect(server).await?, query).await
}

/// Sends a query on a TCP connection, and returns its response.
pub(crate) async fn exchange_on_stream(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    query: &[u8],
) -> io::Result<Vec<u8>> {
    stream.write_all(&with_length_prefix(query)).await?;
    let length = stream.read_u16().await?;
    let mut response = Vec::new();
    stream.take(length.into()).read_to_end(&mut response).await?;
    if is_response_to(&response, query) { Ok(response) } else { Err(io::ErrorKind::InvalidData.into()) }
}

/// Adds the two-byte length prefix of DNS over TCP.
pub(crate) fn with_length_prefix(message: &[u8]) -> Vec<u8> {
    let length = u16::try_from(message.len()).unwrap_or(u16::MAX);
    let mut bytes = length.to_be_bytes().to_vec();
    bytes.extend_from_slice(&message[..length.into()]);
    bytes
}

/// Whether `response` matches `query` in id and question. An error response may omit the question.
pub(crate) fn is_response_to(response: &[u8], query: &[u8]) -> bool {
    let Some((Header { metadata, counts }, echoed)) = read_head(response) else { return false };
    let Some((sent, question)) = read_head(query) else { return false };
    let question_matches = match counts.queries {
        0 => metadata.response_code != ResponseCode::NoError,
        _ => echoed.is_some() && echoed == question,
    };
    metadata.id == sent.metadata.id && metadata.message_type == MessageType::Response && question_matches
}

pub(crate) fn is_truncated(response: &[u8]) -> bool {
    read_head(response).is_some_and(|(header, _)| header.metadata.truncation)
}

/// Reads the header and the first question. The rest of a truncated message may be invalid.
fn read_head(message: &[u8]) -> Option<(Header, Option<Query>)> {
    let mut decoder = BinDecoder::new(message);
    let header = Header::read(&mut decoder).ok()?;
    Some((header, Query::read(&mut decoder).ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_name_servers_from_resolv_conf() {
        let text = "# none\nsearch a\nnameserver 10.1.1.1 # first\nnameserver\tfe80::1\nnameserver fe80::1%eth0\n\
                    options rotate\nnameserver 10.1.1.2\nnameserver 10.1.1.3\n";
        let named: Vec<String> = parse_resolv_conf(text).iter().map(ToString::to_string).collect();
        assert_eq!(named, ["10.1.1.1:53", "[fe80::1]:53", "10.1.1.2:53"]);
        assert_eq!(parse_resolv_conf("search a\n"), ["127.0.0.1:53".parse().unwrap()]);
    }

    #[test]
    fn accepts_only_responses_that_match_the_query() {
        let message = |id: u8, flags: u8, code: u8, rest: &[u8]| [&[0, id, flags, code], rest].concat();
        let asks = |name: &[u8]| [&[0, 1, 0, 0, 0, 0, 0, 0, 1], name, &[0, 0, 1, 0, 1]].concat();
        let query = message(7, 1, 0, &asks(b"a"));
        for (response, expected) in [
            (message(7, 0x81, 0, &asks(b"A")), true),
            (message(8, 0x81, 0, &asks(b"a")), false),
            (message(7, 0x01, 0, &asks(b"a")), false),
            (message(7, 0x81, 0, &asks(b"b")), false),
            (message(7, 0x81, 1, &[0; 8]), true),
            (message(7, 0x81, 0, &[0; 8]), false),
            (vec![0, 7, 0x81], false),
            (message(7, 0x81, 0, &[0, 1, 0, 0, 0, 0, 0, 0, 200, 1]), false),
        ] {
            assert_eq!(is_response_to(&response, &query), expected, "{response:?}");
        }
    }
}
