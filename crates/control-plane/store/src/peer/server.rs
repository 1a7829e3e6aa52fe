//! Serves connections from other members: handles requests concurrently, appends streamed entries in order,
//! and installs snapshots.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures::StreamExt;
use tokio::{
    sync::{Semaphore, mpsc},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    APPENDS_IN_FLIGHT_MAX, CONNECTIONS_MAX, DIAL_TIMEOUT, GOODBYE_TIMEOUT, IDLE_TIMEOUT, PeerStream,
    QUEUE_MESSAGES_MAX, REQUESTS_IN_FLIGHT_MAX,
    frame::{FrameReader, FrameWriter, Message, framed, record_traffic},
    pool::Peers,
    snapshot,
    wire::{self, Hello, Lane},
};
use crate::{mvcc::store::Store, state_machine::RaftHandle};

/// Delay after a failed `accept`.
const ACCEPT_RETRY: Duration = Duration::from_secs(1);
/// How long to wait for the peer to close a connection after the last response.
const LINGER: Duration = Duration::from_millis(500);

type Append = openraft::raft::AppendEntriesRequest<crate::raft::TypeConfig>;

/// The member that others connect to; etcd's `rafthttp` calls it `Raft`.
pub(crate) trait RaftNode: Send + Sync + 'static {
    /// The Raft node, which receives streamed appends and snapshots.
    fn raft(&self) -> &RaftHandle;

    /// The keyspace that snapshots are received into.
    fn store(&self) -> &Arc<Store>;

    /// Whether `id` is known not to be in the cluster.
    fn is_non_member(&self, id: u64) -> bool;

    /// Handles a request from another member and returns the encoded response.
    fn handle_request(&self, from: u64, kind: u8, payload: Bytes) -> impl Future<Output = Vec<u8>> + Send;

    /// Reports how much of a snapshot has been received.
    fn report_snapshot_progress(&self, bytes: u64, total: u64);
}

/// Accepts connections until the future is dropped.
pub(crate) async fn serve(peers: Peers, node: Weak<impl RaftNode>) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        match peers.net().accept().await {
            Ok(stream) => {
                let Ok(permit) = permits.clone().try_acquire_owned() else {
                    tracing::warn!("too many peer connections; rejecting new connection");
                    continue;
                };
                let node = node.clone();
                let closing = peers.closing().clone();
                let pool = peers.clone();
                peers.connections().spawn(async move {
                    let _permit = permit;
                    tokio::select! {
                        biased;
                        () = closing.cancelled() => {}
                        result = serve_connection(pool, node, stream) => if let Err(e) = result {
                            tracing::debug!(error = %e, "inbound peer connection closed");
                        }
                    }
                });
            }
            Err(e) => {
                tracing::error!(error = %e, "failed to accept peer connection");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

async fn serve_connection(
    peers: Peers,
    node: Weak<impl RaftNode>,
    stream: Box<dyn PeerStream>,
) -> std::io::Result<()> {
    let (mut reader, mut frame_writer) = framed(stream);
    let first = timeout(DIAL_TIMEOUT, reader.next()).await??;
    let hello = first.filter(|message| message.kind == wire::HELLO);
    let Some(hello) = hello else {
        return Err(std::io::Error::other("expected a hello message at the start of the peer handshake"));
    };
    let hello = Hello::decode(hello.payload).map_err(std::io::Error::other)?;
    let is_non_member = |from| node.upgrade().is_some_and(|node| node.is_non_member(from));
    let is_retired = node.upgrade().is_some_and(|node| {
        node.store().read_state(|state| state.meta.retired_clusters.contains(&hello.cluster))
    });
    match peers.accept_hello(&hello, is_non_member, is_retired) {
        Ok(response) => frame_writer.send(&response).await?,
        Err(refusal) => {
            frame_writer.send(&refusal).await?;
            return frame_writer.close().await;
        }
    }
    record_traffic(&mut reader, &mut frame_writer, peers.metrics(), hello.from);
    if hello.lane == Lane::Snapshot {
        return snapshot::receive(&node, reader, frame_writer).await;
    }
    let (out, queue) = mpsc::channel(QUEUE_MESSAGES_MAX);
    let writer_done = CancellationToken::new();
    let writer = tokio::spawn(write_loop(frame_writer, queue, writer_done.clone()));
    let abort = writer.abort_handle();
    let _writer = AbortOnDrop(abort);
    let session = Session {
        node,
        from: hello.from,
        out,
        handlers: TaskTracker::new(),
        permits: Arc::new(Semaphore::new(REQUESTS_IN_FLIGHT_MAX)),
        streams: BTreeMap::new(),
    };
    tokio::select! {
        biased;
        () = writer_done.cancelled() => return Ok(()),
        result = session.run(&mut reader, peers.draining().clone()) => result?,
    }
    // The writer exits once all response senders are dropped.
    writer.await.map_err(std::io::Error::other)?;
    // Closing a socket that has unread data resets the connection, which discards undelivered responses.
    let _ = timeout(LINGER, async { while let Ok(Some(_)) = reader.next().await {} }).await;
    Ok(())
}

struct AbortOnDrop(tokio::task::AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn write_loop(
    mut frame_writer: FrameWriter,
    mut queue: mpsc::Receiver<Message>,
    writer_done: CancellationToken,
) {
    let work = async {
        while let Some(message) = queue.recv().await {
            frame_writer.feed(&message).await?;
            while let Ok(message) = queue.try_recv() {
                frame_writer.feed(&message).await?;
            }
            frame_writer.flush().await?;
        }
        frame_writer.close().await
    };
    if let Err(e) = work.await {
        tracing::debug!(error = %e, "inbound peer connection failed");
    }
    writer_done.cancel();
}

/// An incoming connection after its handshake.
struct Session<N> {
    node: Weak<N>,
    from: u64,
    out: mpsc::Sender<Message>,
    handlers: TaskTracker,
    permits: Arc<Semaphore>,
    streams: BTreeMap<u64, mpsc::Sender<Append>>,
}

impl<N: RaftNode> Session<N> {
    async fn run(mut self, reader: &mut FrameReader, draining: CancellationToken) -> std::io::Result<()> {
        loop {
            let message = tokio::select! {
                biased;
                () = draining.cancelled() => break,
                message = timeout(IDLE_TIMEOUT, reader.next()) => message??,
            };
            let Some(message) = message else { return Ok(()) };
            self.dispatch(message).await?;
        }
        // Finish the requests in progress before sending `GOODBYE`, so that the peer knows that unanswered
        // ones were not executed.
        self.streams.clear();
        self.handlers.close();
        if timeout(GOODBYE_TIMEOUT, self.handlers.wait()).await.is_ok() {
            let _ = self.out.send(Message::new(wire::GOODBYE, 0, Bytes::new())).await;
        }
        Ok(())
    }

    async fn dispatch(&mut self, message: Message) -> std::io::Result<()> {
        match message.kind {
            wire::PING => {
                let _ = self.out.send(message).await;
            }
            wire::STREAM_APPEND => {
                let append = wire::decode_append(message.payload).map_err(std::io::Error::other)?;
                let id = message.id;
                if !self.streams.contains_key(&id) {
                    let Some(node) = self.node.upgrade() else { return Ok(()) };
                    let (sender, receiver) = mpsc::channel(APPENDS_IN_FLIGHT_MAX);
                    self.streams.retain(|_, stream| !stream.is_closed());
                    self.streams.insert(id, sender);
                    let stream = append_stream(node.raft().clone(), id, receiver, self.out.clone());
                    self.handlers.spawn(stream);
                }
                if let Some(stream) = self.streams.get(&id)
                    && stream.send(append).await.is_err()
                {
                    self.streams.remove(&id);
                }
            }
            wire::STREAM_END => drop(self.streams.remove(&message.id)),
            kind => {
                let permit = self.permits.clone().acquire_owned().await.map_err(std::io::Error::other)?;
                let node = self.node.clone();
                let out = self.out.clone();
                let from = self.from;
                self.handlers.spawn(async move {
                    let _permit = permit;
                    let Some(node) = node.upgrade() else { return };
                    let response = node.handle_request(from, kind, message.payload).await;
                    drop(node);
                    let _ = out.send(Message::new(wire::RESPONSE, message.id, response)).await;
                });
            }
        }
        Ok(())
    }
}

/// Feeds appends to Raft as they arrive and sends back the results.
async fn append_stream(
    raft: RaftHandle,
    id: u64,
    appends: mpsc::Receiver<Append>,
    out: mpsc::Sender<Message>,
) {
    let mut results = std::pin::pin!(raft.stream_append(ReceiverStream::new(appends)));
    while let Some(result) = results.next().await {
        let Ok(result) = result else { break };
        let response = Message::new(wire::STREAM_RESPONSE, id, wire::encode_append_result(&result));
        if out.send(response).await.is_err() {
            return;
        }
    }
    let _ = out.send(Message::new(wire::STREAM_END, id, Bytes::new())).await;
}
