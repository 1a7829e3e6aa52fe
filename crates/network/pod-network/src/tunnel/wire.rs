//! The wire format of a tunnel stream. The opening side sends a header:
//!
//! | bytes | meaning |
//! |---|---|
//! | 1 | version: 1, or 3 if a client address follows |
//! | 1 | family of the source, 4 or 6 |
//! | 4 or 16 | address of the source |
//! | 2 | port of the source, big endian |
//! | 1, 4 or 16, 2 | the destination, likewise |
//! | 1, 4 or 16 | version 3 only: the address of the client that connected to a port of the source node |
//!
//! The other side responds with one byte, a [`Verdict`]. Then both send frames: a length of
//! two bytes, big endian, and as many bytes; a length of 0 is a half-close. A stream that
//! ends without one was reset.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::task::Poll;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

use crate::stream::Stream;

/// The version of a header that ends with the destination.
const VERSION: u8 = 1;
/// The version of a header that ends with a client address.
const VERSION_WITH_CLIENT: u8 = 3;
/// Bytes of the largest frame; a longer one is a protocol error and resets the stream.
const FRAME_BYTES_MAX: usize = 8 * 1024;
/// Size of a frame's length prefix.
const LENGTH_BYTES: usize = 2;
/// Initial and maximum batch size, per stream and direction. With the lower layers' overhead, the maximum
/// still fits the 64 KiB that TLS and a relay take in one write.
const BATCH_BYTES_MIN: usize = 2 * 1024;
pub(super) const BATCH_BYTES_MAX: usize = 7 * (LENGTH_BYTES + FRAME_BYTES_MAX);

/// The addresses of a tunneled connection or datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) source: SocketAddr,
    pub(crate) destination: SocketAddr,
    /// The original client, when the source is a node that forwards on its behalf.
    pub(crate) client: Option<IpAddr>,
}

/// The peer's reply to a header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Verdict {
    Connected = 0,
    Refused = 1,
    Unreachable = 2,
    TimedOut = 3,
    Denied = 4,
    DeniedByPolicy = 5,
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

    /// The address that NetworkPolicies are evaluated against.
    pub(crate) fn originator(&self) -> IpAddr {
        self.client.unwrap_or(self.source.ip())
    }

    pub(crate) async fn read<R: AsyncRead + Unpin>(reader: &mut R) -> io::Result<Self> {
        let version = reader.read_u8().await?;
        Self::read_after_version(version, reader).await
    }

    /// The rest of a header whose first byte has been read.
    pub(crate) async fn read_after_version<R: AsyncRead + Unpin>(
        version: u8,
        reader: &mut R,
    ) -> io::Result<Self> {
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
        // Canonicalize: an IPv4-mapped address would not match any known address.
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
            5 => Ok(Self::DeniedByPolicy),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

/// Carries a connected stream over a tunnel until both sides have finished; a failure on
/// either side resets the other.
pub(crate) async fn splice<T: AsyncRead + AsyncWrite>(local: Stream, tunnel: T) {
    let (mut local_read, mut local_write) = tokio::io::split(local);
    let (mut tunnel_read, mut tunnel_write) = tokio::io::split(tunnel);
    let result = tokio::try_join!(
        copy_to_tunnel(&mut local_read, &mut tunnel_write),
        copy_from_tunnel(&mut tunnel_read, &mut local_write),
    );
    if result.is_err() {
        local_read.unsplit(local_write).abort();
    }
}

async fn copy_to_tunnel<R, W>(local: &mut R, tunnel: &mut W) -> io::Result<()>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let mut batch = Batch::default();
    loop {
        let (frames, has_ended) = batch.read_into_frames(local).await;
        tunnel.write_all(frames).await?;
        if has_ended? {
            return tunnel.flush().await;
        }
    }
}

async fn copy_from_tunnel<R, W>(tunnel: &mut R, local: &mut W) -> io::Result<()>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let mut batch = Batch::default();
    let mut decoder = Decoder::default();
    loop {
        let bytes = batch.read(tunnel).await?;
        if bytes.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (mut contents, has_ended) = decoder.decode(bytes)?;
        let mut unwritten = &mut contents[..];
        while !unwritten.is_empty() {
            match local.write_vectored(unwritten).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                count => IoSlice::advance_slices(&mut unwritten, count),
            }
        }
        if has_ended {
            return local.shutdown().await;
        }
    }
}

/// A buffer that doubles whenever it fills up, so bulk streams use few large writes and thousands of idle
/// ones use little memory.
#[derive(Default)]
struct Batch {
    buffer: Vec<u8>,
    filled: usize,
}

impl Batch {
    async fn read<R: AsyncRead + Unpin>(&mut self, reader: &mut R) -> io::Result<&[u8]> {
        self.reset();
        self.filled = reader.read(&mut self.buffer).await?;
        Ok(&self.buffer[..self.filled])
    }

    /// Waits for data and reads all that is available directly into frames. Also returns `Ok(true)` at EOF
    /// (the last frame is then the half-close), `Ok(false)` if more may follow, or the read error.
    async fn read_into_frames<R: AsyncRead + Unpin>(&mut self, reader: &mut R) -> (&[u8], io::Result<bool>) {
        self.reset();
        let has_ended = poll_fn(|cx| {
            while let Some((length, spare)) =
                self.buffer[self.filled..].split_first_chunk_mut::<LENGTH_BYTES>()
                && !spare.is_empty()
            {
                let end = spare.len().min(FRAME_BYTES_MAX);
                let mut content = ReadBuf::new(&mut spare[..end]);
                match Pin::new(&mut *reader).poll_read(cx, &mut content)? {
                    Poll::Pending if self.filled == 0 => return Poll::Pending,
                    Poll::Pending => break,
                    Poll::Ready(()) => {}
                }
                let count = content.filled().len();
                // At most FRAME_BYTES_MAX, which fits in a `u16`.
                *length = (count as u16).to_be_bytes();
                self.filled += LENGTH_BYTES + count;
                if count == 0 {
                    return Poll::Ready(Ok(true));
                }
            }
            Poll::Ready(Ok(false))
        });
        let has_ended = has_ended.await;
        (&self.buffer[..self.filled], has_ended)
    }

    fn reset(&mut self) {
        if std::mem::take(&mut self.filled) + LENGTH_BYTES >= self.buffer.len() {
            self.buffer.resize((self.buffer.len() * 2).clamp(BATCH_BYTES_MIN, BATCH_BYTES_MAX), 0);
        }
    }
}

/// An incremental frame decoder.
#[derive(Default)]
struct Decoder {
    /// Bytes of the present frame that are still to come.
    remaining: usize,
    /// The first byte of a length whose second is still to come.
    high: Option<u8>,
}

impl Decoder {
    /// Returns the non-empty payloads in `bytes`, and whether a half-close follows them.
    fn decode<'a>(&mut self, mut bytes: &'a [u8]) -> io::Result<(Vec<IoSlice<'a>>, bool)> {
        let mut contents = Vec::new();
        while let Some((&byte, rest)) = bytes.split_first() {
            if self.remaining > 0 {
                let (content, rest) = bytes.split_at(self.remaining.min(bytes.len()));
                contents.push(IoSlice::new(content));
                (bytes, self.remaining) = (rest, self.remaining - content.len());
                continue;
            }
            bytes = rest;
            match self.high.take().map(|high| usize::from(u16::from_be_bytes([high, byte]))) {
                None => self.high = Some(byte),
                Some(0) => return Ok((contents, true)),
                Some(length @ ..=FRAME_BYTES_MAX) => self.remaining = length,
                Some(_) => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
        Ok((contents, false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn canonicalizes_ipv4_mapped_addresses() {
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
    async fn headers_round_trip() {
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
    fn reads_fragmented_frames() {
        let wire = b"\0\x02ab\0\x03cde\0\0after";
        for size in 1..=wire.len() {
            let mut decoder = Decoder::default();
            let mut content = Vec::new();
            let has_ended = wire.chunks(size).any(|piece| {
                let (contents, has_ended) = decoder.decode(piece).unwrap();
                contents.iter().for_each(|part| content.extend_from_slice(part));
                has_ended
            });
            assert_eq!((content.as_slice(), has_ended), (&b"abcde"[..], true), "{size}");
        }
        assert!(Decoder::default().decode(&[0x20, 1]).is_err());
    }

    #[tokio::test]
    async fn rejects_unknown_versions_and_address_families() {
        assert!(Header::read(&mut &[2, 4, 1, 1, 1, 1, 0, 1][..]).await.is_err());
        assert!(Header::read(&mut &[1, 5, 1, 1, 1, 1, 0, 1][..]).await.is_err());
        assert!(Verdict::read(&mut &[9][..]).await.is_err());
    }

    #[tokio::test]
    async fn payloads_of_any_length_round_trip() {
        for length in [0, 1, BATCH_BYTES_MIN - 3, BATCH_BYTES_MIN - 2, FRAME_BYTES_MAX, 5 * BATCH_BYTES_MAX] {
            let sent: Vec<u8> = (0..length).map(|index| (index % 251) as u8).collect();
            let mut wire = Vec::new();
            let mut received = Vec::new();
            copy_to_tunnel(&mut &sent[..], &mut wire).await.unwrap();
            copy_from_tunnel(&mut &wire[..], &mut received).await.unwrap();
            assert!(received == sent, "{length}");
        }
    }
}
