//! Connections from other members: what they ask is answered, in any order; what they
//! stream is appended in order; what they send whole is installed.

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
    APPENDS_IN_FLIGHT_MAX, CONNECTIONS_MAX, DIAL_TIMEOUT, GOODBYE_TIMEOUT, IDLE_MAX, PeerStream,
    QUEUE_MESSAGES_MAX, REQUESTS_IN_FLIGHT_MAX,
    frame::{FrameReader, FrameWriter, Message, framed},
    pool::Peers,
    snapshot,
    wire::{self, Hello, Lane},
};
use crate::{mvcc::store::Store, state_machine::RaftHandle};

/// How long to wait after connections could not be accepted.
const ACCEPT_RETRY: Duration = Duration::from_secs(1);

type Append = openraft::raft::AppendEntriesRequest<crate::raft::TypeConfig>;

/// The member that others connect to; etcd's `rafthttp` calls it `Raft`.
pub(crate) trait RaftNode: Send + Sync + 'static {
    /// Consensus, which takes streamed appends and snapshots.
    fn raft(&self) -> &RaftHandle;

    /// The keyspace that snapshots are received into.
    fn store(&self) -> &Arc<Store>;

    /// Whether a member is known not to be one.
    fn is_outsider(&self, id: u64) -> bool;

    /// Answers a request of another member.
    fn answer(&self, from: u64, kind: u8, payload: Bytes) -> impl Future<Output = Vec<u8>> + Send;

    /// Notes how much of a snapshot has arrived.
    fn note_snapshot(&self, bytes: u64, total: u64);
}

/// Accepts connections for as long as it runs.
pub(crate) async fn serve(peers: Peers, node: Weak<impl RaftNode>) {
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        match peers.net().accept().await {
            Ok(stream) => {
                let Ok(place) = room.clone().try_acquire_owned() else {
                    tracing::warn!("too many connections from members; one more is closed");
                    continue;
                };
                let (node, cut, of) = (node.clone(), peers.closing().clone(), peers.clone());
                peers.connections().spawn(async move {
                    let _place = place;
                    tokio::select! {
                        biased;
                        () = cut.cancelled() => {}
                        result = connection(of, node, stream) => if let Err(e) = result {
                            tracing::debug!(error = %e, "a connection from a member ended");
                        }
                    }
                });
            }
            Err(e) => {
                tracing::error!(error = %e, "connections from members cannot be accepted");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

async fn connection(
    peers: Peers,
    node: Weak<impl RaftNode>,
    stream: Box<dyn PeerStream>,
) -> std::io::Result<()> {
    let (mut reading, mut writing) = framed(stream);
    let first = timeout(DIAL_TIMEOUT, reading.next()).await??;
    let hello = first.filter(|message| message.kind == wire::HELLO);
    let Some(hello) = hello else { return Err(std::io::Error::other("no hello")) };
    let hello = Hello::decode(hello.payload).map_err(std::io::Error::other)?;
    let outsider = |from| node.upgrade().is_some_and(|node| node.is_outsider(from));
    match peers.answer_hello(&hello, outsider) {
        Ok(answer) => writing.send(&answer).await?,
        Err(refusal) => {
            writing.send(&refusal).await?;
            return writing.close().await;
        }
    }
    if hello.lane == Lane::Snapshot {
        return snapshot::receive(&node, reading, writing).await;
    }
    let (out, queue) = mpsc::channel(QUEUE_MESSAGES_MAX);
    let written = CancellationToken::new();
    let writer = tokio::spawn(write(writing, queue, written.clone()));
    let abort = writer.abort_handle();
    let _writer = AbortOnDrop(abort);
    let conversation = Conversation {
        node,
        from: hello.from,
        out,
        working: TaskTracker::new(),
        room: Arc::new(Semaphore::new(REQUESTS_IN_FLIGHT_MAX)),
        streams: BTreeMap::new(),
    };
    tokio::select! {
        biased;
        () = written.cancelled() => return Ok(()),
        result = conversation.run(reading, peers.leaving().clone()) => result?,
    }
    // The writer ends when everything that has an answer to give is gone.
    writer.await.map_err(std::io::Error::other)
}

struct AbortOnDrop(tokio::task::AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn write(mut writing: FrameWriter, mut queue: mpsc::Receiver<Message>, written: CancellationToken) {
    let work = async {
        while let Some(message) = queue.recv().await {
            writing.feed(&message).await?;
            while let Ok(message) = queue.try_recv() {
                writing.feed(&message).await?;
            }
            writing.flush().await?;
        }
        writing.close().await
    };
    if let Err(e) = work.await {
        tracing::debug!(error = %e, "a connection from a member broke");
    }
    written.cancel();
}

/// One connection after the hellos.
struct Conversation<N> {
    node: Weak<N>,
    from: u64,
    out: mpsc::Sender<Message>,
    working: TaskTracker,
    room: Arc<Semaphore>,
    streams: BTreeMap<u64, mpsc::Sender<Append>>,
}

impl<N: RaftNode> Conversation<N> {
    async fn run(mut self, mut reading: FrameReader, leaving: CancellationToken) -> std::io::Result<()> {
        loop {
            let message = tokio::select! {
                biased;
                () = leaving.cancelled() => break,
                message = timeout(IDLE_MAX, reading.next()) => message??,
            };
            let Some(message) = message else { return Ok(()) };
            self.take(message).await?;
        }
        // What is being worked on gets its answer before the goodbye, so that whoever has
        // none by then knows that nothing was done.
        self.streams.clear();
        self.working.close();
        if timeout(GOODBYE_TIMEOUT, self.working.wait()).await.is_ok() {
            let _ = self.out.send(Message::new(wire::GOODBYE, 0, Bytes::new())).await;
        }
        Ok(())
    }

    async fn take(&mut self, message: Message) -> std::io::Result<()> {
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
                    self.working.spawn(stream);
                }
                if let Some(stream) = self.streams.get(&id)
                    && stream.send(append).await.is_err()
                {
                    self.streams.remove(&id);
                }
            }
            wire::STREAM_END => drop(self.streams.remove(&message.id)),
            kind => {
                let place = self.room.clone().acquire_owned().await.map_err(std::io::Error::other)?;
                let (node, out, from) = (self.node.clone(), self.out.clone(), self.from);
                self.working.spawn(async move {
                    let _place = place;
                    let Some(node) = node.upgrade() else { return };
                    let answer = node.answer(from, kind, message.payload).await;
                    drop(node);
                    let _ = out.send(Message::new(wire::ANSWER, message.id, answer)).await;
                });
            }
        }
        Ok(())
    }
}

/// Hands appends to consensus as they come, and its answers back.
async fn append_stream(
    raft: RaftHandle,
    id: u64,
    appends: mpsc::Receiver<Append>,
    out: mpsc::Sender<Message>,
) {
    let mut results = std::pin::pin!(raft.stream_append(ReceiverStream::new(appends)));
    while let Some(result) = results.next().await {
        let Ok(result) = result else { break };
        let answer = Message::new(wire::STREAM_ANSWER, id, wire::encode_append_result(&result));
        if out.send(answer).await.is_err() {
            return;
        }
    }
    let _ = out.send(Message::new(wire::STREAM_END, id, Bytes::new())).await;
}
