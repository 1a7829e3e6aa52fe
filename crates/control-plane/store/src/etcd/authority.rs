//! Rewrites the `:authority` pseudo-header of requests, which etcd's own clients get wrong.
//!
//! `etcdctl --endpoints=http://host:2379 endpoint status` sends the whole URL as `:authority`, and etcd 3.5.0
//! clients send their endpoint list. Neither is a valid authority (RFC 3986, section 3.2), so h2 rejects such
//! requests before they reach a handler. etcd ignores the field, so it is replaced with a constant here.
//!
//! The field is replaced in raw HEADERS frames (RFC 9113, section 6.2) before h2 reads them. HPACK (RFC 7541)
//! refers to fields by index in a dynamic table that both sides maintain, so the new value must preserve all
//! indices. A shorter entry does, because the server then evicts later than the client. A field that cannot
//! be replaced this way, such as one split across frames, is left unchanged.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::io::poll_read_buf;

/// Length of the HTTP/2 connection preface.
const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
/// h2's default maximum frame size. Longer frames are passed through.
const FRAME_BYTES_MAX: usize = 16 * 1024;
/// Size of each read.
const READ_BYTES: usize = 16 * 1024;
const HEADERS: u8 = 1;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// Indices in HPACK's static table of `:authority` and of the last request pseudo-header.
const AUTHORITY: usize = 1;
const SCHEME_LAST: usize = 7;
/// Number of entries in the static table.
const STATIC_FIELDS: usize = 61;
/// Size of an `:authority` table entry without its value.
const ENTRY_BYTES: usize = 32 + ":authority".len();
/// Initial size of the dynamic table.
const TABLE_BYTES: usize = 4096;
/// The length-prefixed replacement value. No non-empty value is shorter.
const REPLACEMENT: [u8; 2] = [1, b'-'];

/// A connection wrapper that rewrites `:authority` in incoming requests.
pub(super) struct RewriteAuthority<S> {
    stream: S,
    rewriter: Rewriter,
    input: BytesMut,
    out: BytesMut,
}

impl<S> RewriteAuthority<S> {
    /// Wraps a connection from which nothing has been read yet.
    pub(super) fn new(stream: S) -> Self {
        Self { stream, rewriter: Rewriter::default(), input: BytesMut::new(), out: BytesMut::new() }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RewriteAuthority<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while this.out.is_empty() {
            this.input.reserve(READ_BYTES);
            if ready!(poll_read_buf(Pin::new(&mut this.stream), cx, &mut this.input))? == 0 {
                // EOF: pass any incomplete frame to h2 unchanged.
                this.out.unsplit(this.input.split());
                break;
            }
            this.rewriter.rewrite(&mut this.input, &mut this.out);
        }
        let count = this.out.len().min(buffer.remaining());
        buffer.put_slice(&this.out[..count]);
        this.out.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RewriteAuthority<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

/// The frame parser's state for one connection.
struct Rewriter {
    /// Bytes to pass through unchanged before the next frame starts.
    passthrough_bytes: usize,
    /// Size of the client's dynamic table.
    table_bytes: usize,
}

impl Default for Rewriter {
    fn default() -> Self {
        Self { passthrough_bytes: PREFACE_BYTES, table_bytes: TABLE_BYTES }
    }
}

impl Rewriter {
    /// Moves bytes from `input` to `out`, rewriting them. An incomplete frame may remain in `input`.
    fn rewrite(&mut self, input: &mut BytesMut, out: &mut BytesMut) {
        while !input.is_empty() {
            if self.passthrough_bytes > 0 {
                let part = input.split_to(self.passthrough_bytes.min(input.len()));
                self.passthrough_bytes -= part.len();
                out.unsplit(part);
                continue;
            }
            let Some(&[a, b, c, kind, flags]) = input.first_chunk::<5>() else { return };
            if input.len() < FRAME_HEADER_BYTES {
                return;
            }
            let length = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
            if kind != HEADERS || length > FRAME_BYTES_MAX {
                self.passthrough_bytes = FRAME_HEADER_BYTES + length;
                continue;
            }
            if input.len() < FRAME_HEADER_BYTES + length {
                return;
            }
            let mut frame = input.split_to(FRAME_HEADER_BYTES + length);
            self.replace(&mut frame, flags);
            out.unsplit(frame);
        }
    }

    /// Replaces the authority in a HEADERS frame, if it is there.
    fn replace(&mut self, frame: &mut BytesMut, flags: u8) {
        let has = |flag: u8| flags & flag != 0;
        let padding = if has(PADDED) {
            frame.get(FRAME_HEADER_BYTES).map_or(0, |length| usize::from(*length))
        } else {
            0
        };
        let begin =
            FRAME_HEADER_BYTES + usize::from(has(PADDED)) + if has(PRIORITY) { PRIORITY_BYTES } else { 0 };
        let Some(end) = frame.len().checked_sub(padding).filter(|end| begin <= *end) else { return };
        let Some((at, length)) = self.find_authority(&frame[begin..end]) else { return };
        let at = begin + at;
        let after = at + length;
        let rest = frame.split_off(after);
        frame.truncate(at);
        frame.put_slice(&REPLACEMENT);
        frame.unsplit(rest);
        // Update the 24-bit length of the shortened frame.
        let length = (frame.len() - FRAME_HEADER_BYTES) as u32;
        frame[..3].copy_from_slice(&length.to_be_bytes()[1..]);
    }

    /// Returns the offset and length of the authority value in a header block, including its length prefix.
    /// `None` if it is not a literal, is truncated, or must not be replaced.
    fn find_authority(&mut self, block: &[u8]) -> Option<(usize, usize)> {
        let mut fields = HpackReader { block, offset: 0 };
        loop {
            let first = *block.get(fields.offset)?;
            let (bits, is_literal) = match first {
                0x80.. => (7, false),
                0x40.. => (6, true),
                0x20.. => {
                    self.table_bytes = fields.integer(5)?;
                    continue;
                }
                _ => (4, true),
            };
            let name = fields.integer(bits)?;
            // Pseudo-header fields come first: after any other there is no authority.
            if (SCHEME_LAST + 1..=STATIC_FIELDS).contains(&name) {
                return None;
            }
            if !is_literal {
                continue;
            }
            if name == 0 {
                fields.skip_string()?;
            }
            let begin = fields.offset;
            let decoded_max = fields.skip_string()?;
            if name == AUTHORITY {
                // An entry too large for the client's table must not be shortened to fit into ours.
                let is_kept =
                    ENTRY_BYTES + decoded_max <= self.table_bytes || self.table_bytes <= ENTRY_BYTES;
                let is_replaced = decoded_max > 0 && (is_kept || bits != 6);
                return is_replaced.then_some((begin, fields.offset - begin));
            }
        }
    }
}

/// A reader for HPACK field representations.
struct HpackReader<'b> {
    block: &'b [u8],
    offset: usize,
}

impl HpackReader<'_> {
    /// Reads an integer with a prefix of `bits` bits (RFC 7541, section 5.1).
    fn integer(&mut self, bits: u32) -> Option<usize> {
        let mask = (1_usize << bits) - 1;
        let mut value = usize::from(self.next()?) & mask;
        if value < mask {
            return Some(value);
        }
        // Three continuation bytes cover any length that fits into a frame.
        for shift in [0, 7, 14] {
            let byte = self.next()?;
            value += usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    /// Skips a string literal and returns an upper bound on its decoded length. The shortest Huffman code has
    /// five bits.
    fn skip_string(&mut self) -> Option<usize> {
        let is_huffman = self.block.get(self.offset)? & 0x80 != 0;
        let length = self.integer(7)?;
        self.offset = self.offset.checked_add(length).filter(|end| *end <= self.block.len())?;
        Some(if is_huffman { length * 8 / 5 } else { length })
    }

    fn next(&mut self) -> Option<u8> {
        let byte = self.block.get(self.offset).copied();
        self.offset += 1;
        byte
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// A literal field whose name is indexed in the static table.
    fn field(first: u8, value: &str) -> Vec<u8> {
        [&[first, value.len() as u8], value.as_bytes()].concat()
    }

    /// The bytes that h2 receives for these frames, however the input is chunked.
    async fn read(frames: &[Vec<u8>]) -> Vec<u8> {
        let sent = [vec![b'P'; PREFACE_BYTES], frames.concat()].concat();
        let mut results = Vec::new();
        for part in [1, 7, sent.len()] {
            let (mut client, server) = tokio::io::duplex(part);
            let sent = sent.clone();
            let sending = tokio::spawn(async move { client.write_all(&sent).await.unwrap() });
            let mut got = Vec::new();
            RewriteAuthority::new(server).read_to_end(&mut got).await.unwrap();
            sending.await.unwrap();
            results.push(got.split_off(PREFACE_BYTES));
        }
        assert!(results.windows(2).all(|pair| pair[0] == pair[1]));
        results.remove(0)
    }

    #[tokio::test]
    async fn rewrites_only_the_authority_header() {
        let method = vec![0x83];
        let scheme = vec![0x86];
        let path = field(0x44, "/etcdserverpb.KV/Range");
        let block = |authority: Vec<u8>| {
            [method.clone(), scheme.clone(), path.clone(), authority, field(0x5f, "a")].concat()
        };
        let wrong = block(field(0x41, "http://127.0.0.1:2379"));
        let right = block(field(0x41, "-"));
        let put = frame(0, 0, &[7; 300]);
        assert_eq!(
            read(&[frame(1, 4, &wrong), put.clone(), frame(1, 4, &wrong)]).await,
            [frame(1, 4, &right), put, frame(1, 4, &right)].concat()
        );
        // With padding and priority, without indexing, and with a table too small for any entry.
        let around = |block: &[u8]| [&[2, 0, 0, 0, 0, 9][..], block, &[0, 0]].concat();
        assert_eq!(read(&[frame(1, 0x2c, &around(&wrong))]).await, frame(1, 0x2c, &around(&right)));
        for first in [0x01, 0x11] {
            let sent = frame(1, 4, &block(field(first, "#initially=[a;b]")));
            assert_eq!(read(&[sent]).await, frame(1, 4, &block(field(first, "-"))));
        }
        let without_table = |block: &[u8]| frame(1, 4, &[&[0x20], block].concat());
        assert_eq!(read(&[without_table(&wrong)]).await, without_table(&right));
    }

    #[tokio::test]
    async fn passes_through_frames_that_cannot_be_rewritten() {
        let long = "a".repeat(100);
        let table = [
            // An indexed field, no authority, an authority after a regular field, an empty authority.
            vec![0xbe],
            vec![0x83, 0x86],
            [vec![0x90], field(0x41, "http://a")].concat(),
            field(0x41, ""),
            // A 100-byte table, too small for the client's entry.
            [vec![0x3f, 69], field(0x41, &long)].concat(),
            // Truncated or invalid HPACK.
            field(0x41, "http://a")[..5].to_vec(),
            vec![0x41, 0xff, 0xff, 0xff, 0xff, 0xff],
            vec![],
        ];
        for block in table {
            let sent = frame(1, 4, &block);
            assert_eq!(read(std::slice::from_ref(&sent)).await, sent, "{block:?}");
        }
        let padded_with_more_than_there_is = frame(1, 8, &[9, 0x41]);
        assert_eq!(
            read(std::slice::from_ref(&padded_with_more_than_there_is)).await,
            padded_with_more_than_there_is
        );
        let unfinished = frame(1, 4, &field(0x41, "http://a"))[..12].to_vec();
        assert_eq!(read(std::slice::from_ref(&unfinished)).await, unfinished);
    }
}
