//! openraft's network layer: votes and heartbeats are single requests, appends are a pipelined stream, and
//! snapshots use their own connections.

use std::{collections::VecDeque, future::Future, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{
    StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream, Stream},
};
use openraft::{
    RaftNetworkFactory, RaftNetworkV2,
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{Backoff, RPCOption},
    raft::{
        AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
        VoteResponse,
    },
    type_config::alias::SnapshotOf,
};
use parking_lot::Mutex;
use tokio::{
    sync::{AcquireError, OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

use super::{
    pool::{AppendStream, CallError, Peers},
    snapshot,
    wire::{self, Lane},
};
use crate::{
    codec::DecodeError,
    mvcc::image::Image,
    raft::{Member, TypeConfig, Vote},
};

/// Maximum bytes of in-flight appends per member. Further ones wait to be sent.
const APPEND_BYTES_IN_FLIGHT_MAX: usize = 16 * 1024 * 1024;
/// Maximum in-flight appends per member. Further ones wait to be sent.
const APPENDS_IN_FLIGHT_MAX: usize = 48;
/// Timeout for a vote request, which the member must persist before it responds.
const VOTE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a member to persist an append, after which it is resent.
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Replication backoff for an unreachable member.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Makes connections to members.
pub(crate) struct Network {
    /// `None` if peer networking is not configured.
    pub(crate) peers: Option<Peers>,
    /// Read files on the calling thread.
    pub(crate) inline: bool,
    /// How long to wait for the response to a heartbeat: the duration of the lease that it renews.
    ///
    /// openraft suggests the heartbeat interval, but accepts later responses. With the interval as the timeout, a longer
    /// round trip would let the lease expire, and the leader would reject all writes.
    pub(crate) heartbeat_timeout: Duration,
}

/// openraft's RPC client for one member.
pub(crate) struct Connection {
    target: u64,
    peers: Option<Peers>,
    inline: bool,
    /// Set if this client sends only heartbeats, without pipelining.
    heartbeat_timeout: Option<Duration>,
}

type Rpc<T> = Result<T, RPCError<TypeConfig>>;
type AppendResult = Rpc<openraft::raft::AppendResult<TypeConfig>>;

impl Network {
    fn connection(&self, target: u64, member: &Member, heartbeat_timeout: Option<Duration>) -> Connection {
        if let Some(peers) = &self.peers {
            peers.set_address(target, &member.peer_address);
        }
        Connection { target, peers: self.peers.clone(), inline: self.inline, heartbeat_timeout }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, member: &Member) -> Connection {
        self.connection(target, member, None)
    }

    async fn new_heartbeat_client(&mut self, target: u64, member: &Member) -> Connection {
        self.connection(target, member, Some(self.heartbeat_timeout))
    }
}

fn rpc_error(e: &CallError) -> RPCError<TypeConfig> {
    match e {
        CallError::NotSent(reason) => Unreachable::from_string(reason).into(),
        CallError::Lost | CallError::Timeout => NetworkError::from_string(e).into(),
    }
}

fn decode_error(e: &DecodeError) -> RPCError<TypeConfig> {
    Unreachable::from_string(e).into()
}

impl Connection {
    fn peers(&self) -> Rpc<&Peers> {
        let unreachable = || {
            Unreachable::from_string(format!("no peer network is configured to reach member {}", self.target))
        };
        self.peers.as_ref().ok_or_else(|| unreachable().into())
    }

    /// Sends a request, then checks and strips the response's status byte.
    async fn request(&self, kind: u8, payload: Vec<u8>, timeout: Duration) -> Rpc<Bytes> {
        let mut response =
            self.peers()?.request(self.target, kind, payload, timeout).await.map_err(|e| rpc_error(&e))?;
        match response.split_to(response.len().min(1)).first() {
            Some(0) => Ok(response),
            _ => {
                Err(Unreachable::from_string(format!("member {} is not serving requests", self.target))
                    .into())
            }
        }
    }

    async fn append(&self, rpc: &AppendEntriesRequest<TypeConfig>, timeout: Duration) -> AppendResult {
        let response = self.request(wire::APPEND, wire::encode_append(rpc), timeout).await?;
        wire::decode_append_result(response).map_err(|e| decode_error(&e))
    }
}

impl RaftNetworkV2<TypeConfig> for Connection {
    type SnapshotData = Image;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> AppendResult {
        self.append(&rpc, option.hard_ttl()).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, AppendResult>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            if let Some(timeout) = self.heartbeat_timeout {
                let Some(rpc) = input.next().await else { return Ok(stream::empty().boxed()) };
                let appended = self.append(&rpc, timeout).await;
                return Ok(stream::once(std::future::ready(appended)).boxed());
            }
            // Poll `input` before connecting: openraft applies its backoff there.
            let Some(first) = input.next().await else { return Ok(stream::empty().boxed()) };
            let link = self.peers()?.link(self.target, Lane::Log).await.map_err(|e| rpc_error(&e))?;
            let appends = link.open_append_stream().map_err(|e| rpc_error(&e))?;
            let input = stream::once(std::future::ready(first)).chain(input);
            Ok(pipeline(input, appends).boxed())
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        let response = self.request(wire::VOTE, wire::encode_vote_request(&rpc), VOTE_TIMEOUT).await?;
        wire::decode_vote_response(response).map_err(|e| decode_error(&e))
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        let response = self.request(wire::PRE_VOTE, wire::encode_vote_request(&rpc), VOTE_TIMEOUT).await?;
        wire::decode_vote_response(response).map_err(|e| decode_error(&e))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, Image>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let peers =
            self.peers.clone().ok_or_else(|| Unreachable::from_string("no peer network is configured"))?;
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = snapshot::send(&peers, self.target, vote, snapshot, self.inline) => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(e) => {
                    // Do not log an unreachable member: it is retried twenty times a second.
                    if e.kind() != std::io::ErrorKind::NotConnected {
                        tracing::warn!(member = self.target, error = %e, "failed to send snapshot");
                    }
                    Err(Unreachable::from_string(e).into())
                }
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        let payload = wire::encode_transfer(&request);
        self.request(wire::TRANSFER_LEADER, payload, option.hard_ttl()).await?;
        Ok(Ok(()))
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_AFTER)))
    }
}

/// Sends appends without waiting for earlier responses, and yields the responses in order. Ends after the
/// first failure, which invalidates the appends behind it.
fn pipeline<S>(mut input: S, stream: AppendStream) -> impl Stream<Item = AppendResult> + Send
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    let in_flight = Arc::new(InFlight {
        bytes: Arc::new(Semaphore::new(APPEND_BYTES_IN_FLIGHT_MAX)),
        count: Arc::new(Semaphore::new(APPENDS_IN_FLIGHT_MAX)),
        sent: Mutex::default(),
    });
    let sender = stream.sender();
    let pump_in_flight = in_flight.clone();
    let pump: BoxFuture<'static, ()> = Box::pin(async move {
        while let Some(rpc) = input.next().await {
            let payload = wire::encode_append(&rpc);
            if pump_in_flight.reserve(payload.len()).await.is_err() || sender.send(payload).await.is_err() {
                return;
            }
        }
    });
    let pipeline = Pipeline { stream, in_flight, pump, pump_done: false };
    stream::unfold(Some(pipeline), |pipeline| async move {
        let mut pipeline = pipeline?;
        let appended = pipeline.next().await?;
        let succeeded = matches!(appended, Ok(Ok(_)));
        Some((appended, succeeded.then_some(pipeline)))
    })
}

/// Appends that were sent and not yet acknowledged.
struct InFlight {
    bytes: Arc<Semaphore>,
    count: Arc<Semaphore>,
    sent: Mutex<VecDeque<Sent>>,
}

struct Sent {
    at: Instant,
    _bytes: OwnedSemaphorePermit,
    _count: OwnedSemaphorePermit,
}

impl InFlight {
    async fn reserve(&self, bytes: usize) -> Result<(), AcquireError> {
        let cost = bytes.clamp(1, APPEND_BYTES_IN_FLIGHT_MAX) as u32;
        let _count = self.count.clone().acquire_owned().await?;
        let _bytes = self.bytes.clone().acquire_many_owned(cost).await?;
        self.sent.lock().push_back(Sent { at: Instant::now(), _bytes, _count });
        Ok(())
    }

    fn is_empty(&self) -> bool {
        self.sent.lock().is_empty()
    }

    fn is_overdue(&self) -> bool {
        self.sent.lock().front().is_some_and(|sent| sent.at.elapsed() > APPEND_TIMEOUT)
    }
}

struct Pipeline {
    stream: AppendStream,
    in_flight: Arc<InFlight>,
    pump: BoxFuture<'static, ()>,
    pump_done: bool,
}

impl Pipeline {
    async fn next(&mut self) -> Option<AppendResult> {
        loop {
            if self.pump_done && self.in_flight.is_empty() {
                return None;
            }
            tokio::select! {
                biased;
                response = self.stream.recv() => {
                    let Some(response) = response else { return Some(Err(rpc_error(&CallError::Lost))) };
                    self.in_flight.sent.lock().pop_front();
                    return Some(wire::decode_append_result(response).map_err(|e| decode_error(&e)));
                }
                () = &mut self.pump, if !self.pump_done => self.pump_done = true,
                () = tokio::time::sleep(APPEND_TIMEOUT / 4) => if self.in_flight.is_overdue() {
                    return Some(Err(rpc_error(&CallError::Timeout)));
                }
            }
        }
    }
}
