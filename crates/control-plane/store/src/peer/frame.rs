//! Message framing for peer connections.
//!
//! A frame is a length (`u32`, big-endian), a kind (one byte, with the top bit set if the message continues
//! in the next frame), the request id (varint), and the payload.

use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use coracle_metrics::{Counter, Family};
use futures::{SinkExt, StreamExt};
use tokio::io::{ReadHalf, WriteHalf};
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};

use super::{FRAME_BYTES_MAX, MESSAGE_BYTES_MAX, PeerStream};
use crate::{
    codec::{Reader, put_varint},
    metrics::{PeerMetrics, member_label},
};

/// Flag: the message continues in the next frame.
const MORE: u8 = 0x80;
/// Maximum encoded size of kind and id.
const HEAD_BYTES_MAX: usize = 11;

/// A message between two members.
#[derive(Debug, Clone)]
pub(super) struct Message {
    pub(super) kind: u8,
    /// The id of the request or stream that it belongs to.
    pub(super) id: u64,
    pub(super) payload: Bytes,
}

impl Message {
    pub(super) fn new(kind: u8, id: u64, payload: impl Into<Bytes>) -> Self {
        Self { kind, id, payload: payload.into() }
    }
}

fn codec() -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder().max_frame_length(FRAME_BYTES_MAX).new_codec()
}

/// Splits a stream into framed read and write halves.
pub(super) fn framed(stream: Box<dyn PeerStream>) -> (FrameReader, FrameWriter) {
    let (read, write) = tokio::io::split(stream);
    let reading = FrameReader { frames: FramedRead::new(read, codec()), partial: None, meter: None };
    (reading, FrameWriter { frames: FramedWrite::new(write, codec()), meter: None })
}

/// Records a connection's further traffic as that of `member`.
pub(super) fn record_traffic(
    reader: &mut FrameReader,
    writer: &mut FrameWriter,
    metrics: &PeerMetrics,
    member: u64,
) {
    let meter = |bytes: &Family<Counter, 1>, failures: &Family<Counter, 1>| {
        Some(Meter { member: member_label(member), bytes: bytes.clone(), failures: failures.clone() })
    };
    reader.meter = meter(&metrics.received_bytes, &metrics.receive_failures);
    writer.meter = meter(&metrics.sent_bytes, &metrics.send_failures);
}

/// Counts one direction of a connection. The series are looked up each time, because a scrape removes them
/// while the peer is not yet in this member's copy of the membership.
struct Meter {
    member: String,
    bytes: Family<Counter, 1>,
    failures: Family<Counter, 1>,
}

impl Meter {
    /// Records the outcome of transferring a number of bytes.
    fn record(&self, outcome: Result<usize, &io::Error>) {
        match outcome {
            Ok(0) => {}
            Ok(bytes) => self.bytes.with([&self.member]).add(bytes),
            Err(_) => self.failures.with([&self.member]).inc(),
        }
    }
}

/// The receiving half of a connection.
pub(super) struct FrameReader {
    frames: FramedRead<ReadHalf<Box<dyn PeerStream>>, LengthDelimitedCodec>,
    /// The kind, id and payload so far of an incomplete multi-frame message.
    partial: Option<(u8, u64, BytesMut)>,
    meter: Option<Meter>,
}

impl FrameReader {
    /// Reads the next message, or `None` at EOF. Cancel safe.
    pub(super) async fn next(&mut self) -> io::Result<Option<Message>> {
        loop {
            let Some(frame) = self.frames.next().await else { return Ok(None) };
            if let Some(meter) = &self.meter {
                meter.record(frame.as_ref().map(BytesMut::len));
            }
            if let Some(message) = self.add(frame?)? {
                return Ok(Some(message));
            }
        }
    }

    fn add(&mut self, frame: BytesMut) -> io::Result<Option<Message>> {
        let mut reader = Reader::new("peer frame", frame.freeze());
        let kind = reader.u8();
        let id = reader.varint();
        let (Ok(kind), Ok(id)) = (kind, id) else { return Err(invalid("missing frame header")) };
        let bytes = reader.rest();
        let more = kind & MORE != 0;
        let kind = kind & !MORE;
        let Some((first_kind, first_id, mut partial)) = self.partial.take() else {
            if more {
                self.partial = Some((kind, id, BytesMut::from(bytes.as_ref())));
                return Ok(None);
            }
            return Ok(Some(Message { kind, id, payload: bytes }));
        };
        if (first_kind, first_id) != (kind, id) {
            return Err(invalid("interleaved message frames"));
        }
        if partial.len() + bytes.len() > MESSAGE_BYTES_MAX {
            return Err(invalid("message too large"));
        }
        partial.extend_from_slice(&bytes);
        if more {
            self.partial = Some((kind, id, partial));
            return Ok(None);
        }
        Ok(Some(Message { kind, id, payload: partial.freeze() }))
    }
}

fn invalid(reason: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// The sending half of a connection.
pub(super) struct FrameWriter {
    frames: FramedWrite<WriteHalf<Box<dyn PeerStream>>, LengthDelimitedCodec>,
    meter: Option<Meter>,
}

impl FrameWriter {
    /// Buffers a message, flushing if the buffer is full.
    pub(super) async fn feed(&mut self, message: &Message) -> io::Result<()> {
        let mut rest = message.payload.clone();
        loop {
            let part = rest.split_to(rest.len().min(FRAME_BYTES_MAX - HEAD_BYTES_MAX));
            let more = if rest.is_empty() { 0 } else { MORE };
            let mut head = vec![message.kind | more];
            put_varint(&mut head, message.id);
            let mut frame = BytesMut::with_capacity(head.len() + part.len());
            frame.put_slice(&head);
            frame.put_slice(&part);
            let bytes = frame.len();
            let fed = self.frames.feed(frame.freeze()).await;
            self.record(fed, bytes)?;
            if more == 0 {
                return Ok(());
            }
        }
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        let flushed = SinkExt::<Bytes>::flush(&mut self.frames).await;
        self.record(flushed, 0)
    }

    /// Writes a message and flushes.
    pub(super) async fn send(&mut self, message: &Message) -> io::Result<()> {
        self.feed(message).await?;
        self.flush().await
    }

    /// Flushes and shuts down the write half.
    pub(super) async fn close(&mut self) -> io::Result<()> {
        SinkExt::<Bytes>::close(&mut self.frames).await
    }

    fn record(&self, written: io::Result<()>, bytes: usize) -> io::Result<()> {
        if let Some(meter) = &self.meter {
            meter.record(written.as_ref().map(|()| bytes));
        }
        written
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn messages_of_any_size_round_trip() {
        let (here, there) = tokio::io::duplex(1 << 16);
        let (_, mut writing) = framed(Box::new(here));
        let (mut reading, _) = framed(Box::new(there));
        let sizes = [0, 1, FRAME_BYTES_MAX - HEAD_BYTES_MAX, FRAME_BYTES_MAX, 3 * FRAME_BYTES_MAX + 5];
        let sender = tokio::spawn(async move {
            for (id, size) in sizes.into_iter().enumerate() {
                let message = Message::new(7, id as u64 * 1_000, vec![id as u8; size]);
                writing.send(&message).await.unwrap();
            }
            writing.close().await.unwrap();
        });
        for (id, size) in sizes.into_iter().enumerate() {
            let message = reading.next().await.unwrap().unwrap();
            assert_eq!((message.kind, message.id), (7, id as u64 * 1_000));
            assert!(message.payload.len() == size && message.payload.iter().all(|byte| *byte == id as u8));
        }
        assert!(reading.next().await.unwrap().is_none());
        sender.await.unwrap();
    }

    #[tokio::test]
    async fn rejects_oversized_frames() {
        let (mut here, there) = tokio::io::duplex(1 << 10);
        let (mut reading, _) = framed(Box::new(there));
        here.write_all(&u32::MAX.to_be_bytes()).await.unwrap();
        assert!(reading.next().await.is_err());
    }
}
