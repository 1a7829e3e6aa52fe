//! Snapshot transfer to a member that is too far behind to catch up from the log.
//!
//! A snapshot uses its own connection and is sent as batches of rows from a view of the state file, so
//! neither side holds more than a few batches in memory. The receiver stages them alongside its own state and
//! switches over in one commit at the end.

use std::{io, sync::Weak, time::Duration};

use bytes::Bytes;
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use tokio::time::timeout;

use super::{
    IDLE_TIMEOUT,
    frame::{FrameReader, FrameWriter, Message},
    pool::Peers,
    server::RaftNode,
    wire::{self, Lane},
};
use crate::{
    codec::{DecodeError, Reader, put_bytes, put_varint},
    db::blocking,
    mvcc::image::{Cursor, Image, ROWS_BYTES_MAX},
    raft::{
        TypeConfig, Vote,
        codec::{decode_stored_membership, encode_stored_membership, log_id, put_log_id, put_vote, vote},
    },
};

/// Timeout for the receiver to install a fully transferred snapshot.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(300);
/// Bytes of rows that the receiver collects before it commits them.
const COMMIT_BYTES: usize = 4 * ROWS_BYTES_MAX;

struct Header {
    vote: Vote,
    meta: SnapshotMetaOf<TypeConfig>,
    /// The size of the sender's file, as an estimate of the transfer size.
    bytes: u64,
}

impl Header {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_vote(&mut out, &self.vote);
        put_log_id(&mut out, self.meta.last_log_id.as_ref());
        put_bytes(&mut out, &encode_stored_membership(&self.meta.last_membership));
        put_varint(&mut out, self.bytes);
        out
    }

    fn decode(payload: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("snapshot header", payload);
        let vote = vote(&mut reader)?;
        let last_log_id = log_id(&mut reader)?;
        let last_membership = decode_stored_membership(&reader.bytes()?)?;
        let bytes = reader.varint()?;
        reader.expect_end()?;
        let meta = SnapshotMetaOf::<TypeConfig> { last_log_id, last_membership };
        Ok(Self { vote, meta, bytes })
    }
}

/// Sends a snapshot, waits until it is installed, and returns the receiver's vote. Fails with `NotConnected`
/// if the member is unreachable.
pub(crate) async fn send(
    peers: &Peers,
    member: u64,
    vote: Vote,
    snapshot: SnapshotOf<TypeConfig, Image>,
    inline: bool,
) -> io::Result<Vote> {
    let Image::View { view, bytes } = snapshot.snapshot else {
        return Err(io::Error::other("cannot forward a received snapshot"));
    };
    let dialled = peers.dial(member, Lane::Snapshot).await;
    let (mut frame_reader, mut frame_writer) =
        dialled.map_err(|error| io::Error::new(io::ErrorKind::NotConnected, error))?;
    let header = Header { vote, meta: snapshot.meta, bytes };
    frame_writer.send(&Message::new(wire::SNAPSHOT_BEGIN, 0, header.encode())).await?;
    let mut cursor = Cursor::default();
    loop {
        let view = view.clone();
        let (rows, at) = blocking(inline, move || {
            let rows = view.next_rows(&mut cursor);
            (rows, cursor)
        })
        .await?;
        cursor = at;
        let Some(rows) = rows? else { break };
        let rows = Message::new(wire::SNAPSHOT_ROWS, 0, rows);
        timeout(IDLE_TIMEOUT, frame_writer.send(&rows)).await??;
    }
    frame_writer.send(&Message::new(wire::SNAPSHOT_END, 0, Bytes::new())).await?;
    let response =
        timeout(INSTALL_TIMEOUT, frame_reader.next()).await??.ok_or(io::ErrorKind::UnexpectedEof)?;
    let mut reader = Reader::new("snapshot response", response.payload);
    let vote = crate::raft::codec::vote(&mut reader).map_err(io::Error::other)?;
    Ok(vote)
}

/// Receives a snapshot and installs it.
pub(super) async fn receive(
    node: &Weak<impl RaftNode>,
    mut frame_reader: FrameReader,
    mut frame_writer: FrameWriter,
) -> io::Result<()> {
    let begin = read_message(&mut frame_reader).await?;
    if begin.kind != wire::SNAPSHOT_BEGIN {
        return Err(io::Error::other("expected the start of a snapshot"));
    }
    let header = Header::decode(begin.payload).map_err(io::Error::other)?;
    let node = node.upgrade().ok_or(io::ErrorKind::NotConnected)?;
    let result = receive_and_install(&*node, &mut frame_reader, header).await;
    node.report_snapshot_progress(0, 0);
    let vote = result?;
    let mut response = Vec::new();
    put_vote(&mut response, &vote);
    frame_writer.send(&Message::new(wire::RESPONSE, 0, response)).await
}

async fn read_message(frame_reader: &mut FrameReader) -> io::Result<Message> {
    timeout(IDLE_TIMEOUT, frame_reader.next()).await??.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

async fn receive_and_install(
    node: &impl RaftNode,
    frame_reader: &mut FrameReader,
    header: Header,
) -> io::Result<Vote> {
    let store = node.store().clone();
    let inline = store.is_inline();
    let mut incoming = blocking(inline, move || store.receive_snapshot()).await??;
    let mut collected = Vec::new();
    let mut collected_bytes = 0;
    let mut bytes = 0;
    loop {
        let message = read_message(frame_reader).await?;
        let is_last = match message.kind {
            wire::SNAPSHOT_ROWS => {
                collected_bytes += message.payload.len();
                collected.push(message.payload);
                false
            }
            wire::SNAPSHOT_END => true,
            _ => return Err(io::Error::other("unexpected message during snapshot transfer")),
        };
        if is_last || collected_bytes >= COMMIT_BYTES {
            bytes += collected_bytes as u64;
            collected_bytes = 0;
            let rows = std::mem::take(&mut collected);
            incoming = blocking(inline, move || incoming.write(rows).map(|()| incoming)).await??;
            node.report_snapshot_progress(bytes, header.bytes);
        }
        if is_last {
            break;
        }
    }
    let incoming = blocking(inline, move || incoming.complete()).await??;
    let snapshot = SnapshotOf::<TypeConfig, Image> { meta: header.meta, snapshot: Image::Received(incoming) };
    let installed = node.raft().install_full_snapshot(header.vote, snapshot).await;
    Ok(installed.map_err(io::Error::other)?.vote)
}
