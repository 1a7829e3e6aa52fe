//! HAProxy's PROXY protocol, versions 1 and 2, with which a load balancer passes on the client's address.

use std::io;
use std::net::IpAddr;

use bytes::{Buf as _, Bytes, BytesMut};
use coracle_util::io::BoxIo;
use ppp::{HeaderResult, PartialResult as _, v1, v2};
use tokio::io::AsyncReadExt as _;

/// Maximum header size, including extensions.
const HEADER_BYTES_MAX: usize = 4096;

/// Reads the header. Returns the client's address (`None` for the balancer's own connections) and any bytes
/// read past it.
///
/// # Errors
/// If reading fails, or the header is missing, invalid or too long.
pub async fn read(io: &mut BoxIo) -> io::Result<(Option<IpAddr>, Bytes)> {
    let mut buffer = BytesMut::with_capacity(512);
    while buffer.len() < HEADER_BYTES_MAX && io.read_buf(&mut buffer).await? > 0 {
        if let Some((source, length)) = parse(&buffer)? {
            buffer.advance(length);
            return Ok((source.map(|address| address.to_canonical()), buffer.freeze()));
        }
    }
    Err(io::Error::other("incomplete PROXY protocol header"))
}

/// The source and the header's length; `None` while it is incomplete.
fn parse(bytes: &[u8]) -> io::Result<Option<(Option<IpAddr>, usize)>> {
    // The parser rejects a partial line that ends in the middle of a field.
    if b"PROXY ".starts_with(&bytes[..bytes.len().min(6)]) && !bytes.contains(&b'\n') {
        return Ok(None);
    }
    Ok(Some(match HeaderResult::parse(bytes) {
        // The parser accepts stray line breaks and a missing line feed after `UNKNOWN`.
        HeaderResult::V1(Ok(header)) if is_one_line(&header.header) => match header.addresses {
            v1::Addresses::Tcp4(addresses) => (Some(addresses.source_address.into()), header.header.len()),
            v1::Addresses::Tcp6(addresses) => (Some(addresses.source_address.into()), header.header.len()),
            v1::Addresses::Unknown => (None, header.header.len()),
        },
        HeaderResult::V2(Ok(header)) => match (header.command, header.addresses) {
            (v2::Command::Proxy, v2::Addresses::IPv4(addresses)) => {
                (Some(addresses.source_address.into()), header.len())
            }
            (v2::Command::Proxy, v2::Addresses::IPv6(addresses)) => {
                (Some(addresses.source_address.into()), header.len())
            }
            _ => (None, header.len()),
        },
        partial @ HeaderResult::V2(_) if partial.is_incomplete() => return Ok(None),
        _ => return Err(io::Error::other("missing or invalid PROXY protocol header")),
    }))
}

fn is_one_line(text: &str) -> bool {
    text.strip_suffix("\r\n").is_some_and(|line| !line.contains(['\r', '\n']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_v1_and_v2_headers_from_partial_reads() {
        let text = b"PROXY TCP4 192.0.2.7 192.0.2.1 5000 443\r\n".to_vec();
        let binary =
            [&b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c"[..], &[192, 0, 2, 7, 192, 0, 2, 1, 19, 136, 1, 187]]
                .concat();
        for header in [text, binary] {
            assert!((1..header.len()).all(|end| parse(&header[..end]).unwrap().is_none()));
            let followed = [&header[..], b"\x16\x03\x01\xff"].concat();
            assert_eq!(parse(&followed).unwrap(), Some((Some([192, 0, 2, 7].into()), header.len())));
        }
        assert!(parse(b"GET / HTTP/1.1\r\n").is_err());
    }

    #[test]
    fn v1_header_must_be_one_line() {
        assert_eq!(parse(b"PROXY UNKNOWN a\r\nb").unwrap(), Some((None, 17)));
        for header in ["PROXY UNKNOWN \na\r", "PROXY UNKNOWN \na\r\n", "PROXY UNKNOWN a\rb\r\n"] {
            assert!(parse(header.as_bytes()).is_err(), "{header:?}");
        }
    }
}
