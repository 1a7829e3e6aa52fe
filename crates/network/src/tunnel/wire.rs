//! What one stream of a tunnel carries. The opening side sends a header:
//!
//! | bytes | meaning |
//! |---|---|
//! | 1 | version: 1, or 3 where a client follows |
//! | 1 | family of the source, 4 or 6 |
//! | 4 or 16 | address of the source |
//! | 2 | port of the source, big endian |
//! | 1, 4 or 16, 2 | the destination, likewise |
//! | 1, 4 or 16 | with version 3, the address of the client that came to a port of the source, a node |
//!
//! The other side answers with one byte, a [`Verdict`]. Then both send frames: a length of
//! two bytes, big endian, and as many bytes; a length of 0 is a half-close. A stream that
//! ends without one was reset.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::stream::Stream;

/// The version of a header that ends with the destination.
const VERSION: u8 = 1;
/// The version of one that ends with a client.
const VERSION_WITH_CLIENT: u8 = 3;
/// Bytes of the largest frame; a longer one is a protocol error and resets the stream.
const FRAME_BYTES_MAX: usize = 8 * 1024;
/// Bytes that a stream reads at once, in each direction: at first, and at most.
const BATCH_BYTES_MIN: usize = 2 * 1024;
pub(super) const BATCH_BYTES_MAX: usize = 64 * 1024;
/// Bytes before a frame's content.
const LENGTH_BYTES: usize = 2;

/// Who is connected to whom.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) source: SocketAddr,
    pub(crate) destination: SocketAddr,
    /// For whom the source speaks, which is then a node.
    pub(crate) client: Option<IpAddr>,
}

/// How the other node answers a header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Verdict {
    Connected = 0,
    Refused = 1,
    Unreachable = 2,
    TimedOut = 3,
    Denied = 4,
}

impl Header {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![if self.client.is_some() { VERSION_WITH_CLIENT } else { VERSION }];
        for address in [self.source, self.destination] {
            push_ip(&mut bytes, address.ip());
            bytes.extend(address.port().to_be_bytes());
        }
        if let Some(client) = self.client {
            push_ip(&mut bytes, client);
        }
        bytes
    }

    /// The address that NetworkPolicies judge.
    pub(crate) fn speaker(&self) -> IpAddr {
        self.client.unwrap_or(self.source.ip())
    }

    pub(crate) async fn read<R: AsyncRead + Unpin>(reader: &mut R) -> io::Result<Self> {
        let version = reader.read_u8().await?;
        Self::read_after(version, reader).await
    }

    /// The rest of a header whose first byte has been read.
    pub(crate) async fn read_after<R: AsyncRead + Unpin>(version: u8, reader: &mut R) -> io::Result<Self> {
        if ![VERSION, VERSION_WITH_CLIENT].contains(&version) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let source = read_address(reader).await?;
        let destination = read_address(reader).await?;
        let client = if version == VERSION_WITH_CLIENT { Some(read_ip(reader).await?) } else { None };
        Ok(Self { source, destination, client })
    }
}

fn push_ip(bytes: &mut Vec<u8>, ip: IpAddr) {
    match ip {
        IpAddr::V4(v4) => {
            bytes.push(4);
            bytes.extend(v4.octets());
        }
        IpAddr::V6(v6) => {
            bytes.push(6);
            bytes.extend(v6.octets());
        }
    }
}

async fn read_ip<R: AsyncRead + Unpin>(reader: &mut R) -> io::Result<IpAddr> {
    match reader.read_u8().await? {
        4 => Ok(Ipv4Addr::from(reader.read_u32().await?).into()),
        // An IPv4 address in the form of the other family would be nobody's that is known.
        6 => Ok(Ipv6Addr::from(reader.read_u128().await?).to_canonical()),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

async fn read_address<R: AsyncRead + Unpin>(reader: &mut R) -> io::Result<SocketAddr> {
    let ip = read_ip(reader).await?;
    Ok(SocketAddr::new(ip, reader.read_u16().await?))
}

impl Verdict {
    pub(crate) async fn read<R: AsyncRead + Unpin>(reader: &mut R) -> io::Result<Self> {
        match reader.read_u8().await? {
            0 => Ok(Self::Connected),
            1 => Ok(Self::Refused),
            2 => Ok(Self::Unreachable),
            3 => Ok(Self::TimedOut),
            4 => Ok(Self::Denied),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

/// Carries a connected stream over a tunnel until both sides have finished; a failure on
/// either side resets the other.
pub(crate) async fn splice<T: AsyncRead + AsyncWrite>(local: Stream, tunnel: T) {
    let (mut local_read, mut local_write) = tokio::io::split(local);
    let (mut tunnel_read, mut tunnel_write) = tokio::io::split(tunnel);
    let carried = tokio::try_join!(
        outward(&mut local_read, &mut tunnel_write),
        inward(&mut tunnel_read, &mut local_write),
    );
    if carried.is_err() {
        local_read.unsplit(local_write).abort();
    }
}

async fn outward<R, W>(local: &mut R, tunnel: &mut W) -> io::Result<()>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let (mut batch, mut frames) = (Batch::default(), Vec::new());
    loop {
        let bytes = batch.read(local).await?;
        if bytes.is_empty() {
            tunnel.write_all(&[0; LENGTH_BYTES]).await?;
            return tunnel.flush().await;
        }
        frames.clear();
        for content in bytes.chunks(FRAME_BYTES_MAX) {
            // At most FRAME_BYTES_MAX, which two bytes can say.
            frames.extend((content.len() as u16).to_be_bytes());
            frames.extend_from_slice(content);
        }
        tunnel.write_all(&frames).await?;
    }
}

async fn inward<R, W>(tunnel: &mut R, local: &mut W) -> io::Result<()>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let (mut batch, mut decoder) = (Batch::default(), Decoder::default());
    loop {
        let bytes = batch.read(tunnel).await?;
        if bytes.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (count, has_ended) = decoder.unframe(bytes)?;
        local.write_all(&bytes[..count]).await?;
        if has_ended {
            return local.shutdown().await;
        }
    }
}

/// A buffer that doubles whenever a read fills it: a stream in bulk moves in few large steps, and thousands of quiet
/// ones hold little.
#[derive(Default)]
struct Batch {
    buffer: Vec<u8>,
    filled: usize,
}

impl Batch {
    async fn read<R: AsyncRead + Unpin>(&mut self, reader: &mut R) -> io::Result<&mut [u8]> {
        if self.filled == self.buffer.len() {
            self.buffer.resize((self.filled * 2).clamp(BATCH_BYTES_MIN, BATCH_BYTES_MAX), 0);
        }
        self.filled = reader.read(&mut self.buffer).await?;
        Ok(&mut self.buffer[..self.filled])
    }
}

/// Where a stream is between its frames.
#[derive(Default)]
struct Decoder {
    /// Bytes of the present frame that are still to come.
    left: usize,
    /// The first byte of a length whose second is still to come.
    high: Option<u8>,
}

impl Decoder {
    /// Moves the frames' content to the front. Gives its length, and whether the half-close follows it.
    fn unframe(&mut self, bytes: &mut [u8]) -> io::Result<(usize, bool)> {
        let (mut read, mut kept) = (0, 0);
        while let Some(&byte) = bytes.get(read) {
            if self.left > 0 {
                let count = self.left.min(bytes.len() - read);
                bytes.copy_within(read..read + count, kept);
                (read, kept, self.left) = (read + count, kept + count, self.left - count);
                continue;
            }
            read += 1;
            match self.high.take().map(|high| usize::from(u16::from_be_bytes([high, byte]))) {
                None => self.high = Some(byte),
                Some(0) => return Ok((kept, true)),
                Some(length @ ..=FRAME_BYTES_MAX) => self.left = length,
                Some(_) => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
        Ok((kept, false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_address_has_one_form() {
        let header = Header {
            source: "[::ffff:10.128.0.2]:40000".parse().unwrap(),
            destination: "10.128.64.9:80".parse().unwrap(),
            client: None,
        };
        let bytes = header.encode();
        let read = Header::read(&mut bytes.as_slice()).await.unwrap();
        assert_eq!(read.source, "10.128.0.2:40000".parse().unwrap());
    }

    #[tokio::test]
    async fn headers_survive_the_wire() {
        for (source, destination, client) in [
            ("10.128.0.2:40000", "10.128.64.9:80", None),
            ("[fd00::2]:1", "[fd00::ffff]:65535", None),
            ("10.128.0.2:40000", "[fd00::3]:80", Some("192.0.2.7")),
        ] {
            let header = Header {
                source: source.parse().unwrap(),
                destination: destination.parse().unwrap(),
                client: client.map(|text| text.parse().unwrap()),
            };
            let bytes = header.encode();
            assert_eq!(Header::read(&mut bytes.as_slice()).await.unwrap(), header);
            for cut in 0..bytes.len() {
                assert!(Header::read(&mut &bytes[..cut]).await.is_err());
            }
        }
    }

    #[test]
    fn frames_are_read_however_they_are_cut() {
        let wire = b"\0\x02ab\0\x03cde\0\0after";
        for size in 1..=wire.len() {
            let (mut decoder, mut content) = (Decoder::default(), Vec::new());
            let has_ended = wire.to_vec().chunks_mut(size).any(|piece| {
                let (count, has_ended) = decoder.unframe(piece).unwrap();
                content.extend_from_slice(&piece[..count]);
                has_ended
            });
            assert_eq!((content.as_slice(), has_ended), (&b"abcde"[..], true), "{size}");
        }
        assert!(Decoder::default().unframe(&mut [0x20, 1]).is_err());
    }

    #[tokio::test]
    async fn other_versions_and_families_are_refused() {
        assert!(Header::read(&mut &[2, 4, 1, 1, 1, 1, 0, 1][..]).await.is_err());
        assert!(Header::read(&mut &[1, 5, 1, 1, 1, 1, 0, 1][..]).await.is_err());
        assert!(Verdict::read(&mut &[9][..]).await.is_err());
    }
}
