//! Leader-only operations. A call runs locally on the leader; other members forward it there.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::{ReadPolicy, async_runtime::watch::WatchReceiver};
use tokio::{
    sync::{Notify, futures::Notified},
    time::Instant,
};

use super::{
    Embedded, LEADER_WAIT, MemberInfo, REQUEST_TIMEOUT, RETRY_DELAY, change::MembershipChange,
    read::LeaderError,
};
use crate::{
    codec::{DecodeError, Reader, put_bytes, put_i64, put_varint},
    command::{Command, Proposal, Reply},
    kv::{Error, Lease},
    peer::{pool::CallError, reply, wire::CALL},
};

/// How often a pending proposal checks the disk's health and its deadline.
const TICK: Duration = Duration::from_millis(50);

const PROPOSE: u8 = CALL;
const READ_INDEX: u8 = CALL + 1;
const KEEP_ALIVE: u8 = CALL + 2;
const TIME_TO_LIVE: u8 = CALL + 3;
const CHANGE: u8 = CALL + 4;

/// Wakes pending proposals so that they check their deadline and the disk's health. They share one timer,
/// because a timer per proposal would cost more than the operation it guards.
#[derive(Default)]
pub(super) struct ProposalWaker {
    awaited: Notify,
    tick: Notify,
}

impl ProposalWaker {
    /// Wakes all waiters, at most two [`TICK`]s after one started waiting.
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            self.awaited.notified().await;
            tokio::time::sleep(TICK).await;
            self.tick.notify_waiters();
        }
    }

    fn next_tick(&self) -> Notified<'_> {
        let next = self.tick.notified();
        self.awaited.notify_one();
        next
    }
}

/// A request for the leader.
#[derive(Debug, Clone)]
pub(crate) enum Call {
    /// Proposes a command and waits until it is applied.
    Propose(Proposal),
    /// Gets the log index that must be applied before a linearizable read.
    ReadIndex,
    /// Renews a lease.
    KeepAlive(i64),
    /// Gets a lease's remaining TTL.
    TimeToLive(i64),
    /// Changes the membership or transfers leadership.
    MembershipChange(MembershipChange),
}

/// The response to a `Call`.
#[derive(Debug)]
pub(crate) enum CallResponse {
    Reply(Reply),
    Index(u64),
    Lease(Lease),
    /// The granted and the remaining TTL, in seconds.
    TimeToLive(i64, i64),
    Member(MemberInfo),
}

impl Call {
    /// Whether the call is safe to retry when its outcome is unknown.
    fn is_idempotent(&self) -> bool {
        matches!(self, Self::ReadIndex | Self::KeepAlive(_) | Self::TimeToLive(_))
    }

    fn encode(&self) -> (u8, Vec<u8>) {
        let mut out = Vec::new();
        let kind = match self {
            Self::Propose(proposal) => {
                proposal.command().encode(&mut out);
                PROPOSE
            }
            Self::ReadIndex => READ_INDEX,
            Self::KeepAlive(id) => {
                put_i64(&mut out, *id);
                KEEP_ALIVE
            }
            Self::TimeToLive(id) => {
                put_i64(&mut out, *id);
                TIME_TO_LIVE
            }
            Self::MembershipChange(change) => {
                change.encode(&mut out);
                CHANGE
            }
        };
        (kind, out)
    }

    pub(super) fn decode(kind: u8, payload: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("call", payload);
        let call = match kind {
            PROPOSE => Self::Propose(Proposal::new(Command::decode(&mut reader)?)),
            READ_INDEX => Self::ReadIndex,
            KEEP_ALIVE => Self::KeepAlive(reader.i64()?),
            TIME_TO_LIVE => Self::TimeToLive(reader.i64()?),
            CHANGE => Self::MembershipChange(MembershipChange::decode(&mut reader)?),
            _ => return Err(reader.error("unknown datastore request type")),
        };
        reader.expect_end()?;
        Ok(call)
    }
}

impl CallResponse {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Reply(reply) => {
                out.push(0);
                reply::put_reply(out, reply);
            }
            Self::Index(index) => {
                out.push(1);
                put_varint(out, *index);
            }
            Self::Lease(lease) => {
                out.push(2);
                reply::put_lease(out, lease);
            }
            Self::TimeToLive(granted_s, remaining_s) => {
                out.push(3);
                put_i64(out, *granted_s);
                put_i64(out, *remaining_s);
            }
            Self::Member(member) => {
                out.push(4);
                put_varint(out, member.id);
                put_bytes(out, member.name.as_bytes());
                put_bytes(out, member.peer_address.as_bytes());
                out.extend([u8::from(member.is_learner), u8::from(member.is_voter)]);
                put_varint(out, member.client_urls.len() as u64);
                for url in &member.client_urls {
                    put_bytes(out, url.as_bytes());
                }
            }
        }
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let text = |bytes: Bytes| String::from_utf8_lossy(&bytes).into_owned();
        Ok(match reader.u8()? {
            0 => Self::Reply(reply::decode_reply(reader)?),
            1 => Self::Index(reader.varint()?),
            2 => Self::Lease(reply::decode_lease(reader)?),
            3 => Self::TimeToLive(reader.i64()?, reader.i64()?),
            4 => {
                let id = reader.varint()?;
                let name = text(reader.bytes()?);
                let peer_address = text(reader.bytes()?);
                let is_learner = reader.bool()?;
                let is_voter = reader.bool()?;
                let count = reader.count()?;
                let urls = (0..count).map(|_| Ok(text(reader.bytes()?)));
                let client_urls = urls.collect::<Result<_, DecodeError>>()?;
                Self::Member(MemberInfo { id, name, peer_address, client_urls, is_learner, is_voter })
            }
            _ => return Err(reader.error("unknown response")),
        })
    }
}

/// The status byte that starts the response to a forwarded call.
pub(super) const DONE: u8 = 0;
pub(super) const FAILED: u8 = 1;
/// The call was not executed because the member is not the leader.
pub(super) const NOT_LEADER: u8 = 2;

impl Embedded {
    /// Runs a call on the leader. If there is none, waits up to [`LEADER_WAIT`] for one.
    pub(crate) async fn call(&self, call: Call) -> Result<CallResponse, Error> {
        let started_at = Instant::now();
        let deadline = started_at + REQUEST_TIMEOUT;
        let mut encoded: Option<(u8, Bytes)> = None;
        let is_proposal = matches!(call, Call::Propose(_));
        let _pending = is_proposal.then(|| self.consensus_metrics.proposals_pending.with([]).track());

        // The leader is looked up in each round, because it may have changed since the last attempt.
        let error = loop {
            self.check_open()?;
            let leader = self.metrics.borrow_watched().current_leader;
            let attempt = match leader {
                Some(id) if id == self.settings.node_id => self.call_as_leader(&call, deadline).await,
                Some(id) => {
                    let (kind, payload) = encoded.get_or_insert_with(|| {
                        let (kind, payload) = call.encode();
                        (kind, payload.into())
                    });
                    let timeout = deadline.saturating_duration_since(Instant::now());
                    Box::pin(self.forward(id, *kind, payload.clone(), timeout, call.is_idempotent())).await
                }
                None => Err(LeaderError::Retryable),
            };

            match attempt {
                Ok(response) => return Ok(response),
                Err(LeaderError::Failed(e)) => break e,
                Err(LeaderError::Retryable) if started_at.elapsed() >= LEADER_WAIT => break Error::NoLeader,
                Err(LeaderError::Retryable) => tokio::time::sleep(RETRY_DELAY).await,
            }
        };

        if is_proposal {
            self.consensus_metrics.proposals_failed.with([]).inc();
        }
        Err(error)
    }

    /// Runs a call locally until `deadline`. Fails if this member is not the leader.
    pub(super) async fn call_as_leader(
        &self,
        call: &Call,
        deadline: Instant,
    ) -> Result<CallResponse, LeaderError> {
        // The other calls are boxed to keep the future small for writes.
        let pending: BoxFuture<'_, Result<CallResponse, LeaderError>> = match call {
            Call::Propose(proposal) => {
                let _token = self.proposals.token();
                return self.propose_as_leader(proposal, deadline).await;
            }
            Call::ReadIndex => Box::pin(async {
                let linearizer = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await?;
                Ok(CallResponse::Index(linearizer.read_log_id().index()))
            }),
            Call::KeepAlive(id) => {
                Box::pin(async { Ok(CallResponse::Lease(self.keep_alive_as_leader(*id).await?)) })
            }
            Call::TimeToLive(id) => Box::pin(async {
                drop(self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await?);
                let (granted_s, remaining_s) = self.lessor.time_to_live(*id).map_err(lessor_error)?;
                Ok(CallResponse::TimeToLive(granted_s, remaining_s))
            }),
            Call::MembershipChange(change) => {
                Box::pin(async { Ok(CallResponse::Member(self.change_membership(change).await?)) })
            }
        };
        tokio::time::timeout_at(deadline, pending).await.unwrap_or(Err(LeaderError::Failed(Error::Timeout)))
    }

    /// Proposes a command and waits until it is applied. Rejects it if the disk is failing.
    async fn propose_as_leader(
        &self,
        proposal: &Proposal,
        deadline: Instant,
    ) -> Result<CallResponse, LeaderError> {
        if let Some(e) = self.disk_health.error() {
            return Err(e.into());
        }
        if self.disk_health.is_nearly_full()
            && let Command::Txn(request) = proposal.command()
            && self.adds_data(request)?
        {
            return Err(Error::NoSpace.into());
        }

        // The permits limit the bytes of pending proposals, since the log writer's queue has no limit.
        let kib = u32::try_from(proposal.bytes().div_ceil(1024)).unwrap_or(u32::MAX).max(1);
        let Ok(_permit) = self.write_permits.try_acquire_many(kib) else {
            return Err(Error::TooManyRequests.into());
        };

        // Returning early only stops the wait. Raft may still commit and apply the proposal.
        let mut write = pin!(self.raft.client_write(proposal.clone()));
        loop {
            tokio::select! {
                biased;
                written = &mut write => return Ok(CallResponse::Reply(written?.data)),
                () = self.proposal_waker.next_tick() => {}
            }

            if let Some(e) = self.disk_health.error() {
                return Err(
                    Error::Io(format!("{e}; the write was in flight and may still be applied")).into()
                );
            }
            if Instant::now() >= deadline {
                return Err(Error::Timeout.into());
            }
        }
    }

    async fn keep_alive_as_leader(&self, id: i64) -> Result<Lease, LeaderError> {
        // Confirm leadership first: a deposed leader must not extend a lease.
        drop(self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await?);
        let lease = self.lessor.keep_alive(id).map_err(lessor_error)?;
        if self.store.lease_checkpoint(id) > 0 {
            // Reset the checkpoint, or a restart would restore its shorter TTL.
            let full = Command::LeaseCheckpoint { remaining: vec![(id, 0)] };
            self.raft.client_write(Proposal::new(full)).await?;
        }
        Ok(lease)
    }

    async fn forward(
        &self,
        leader: u64,
        kind: u8,
        payload: Bytes,
        timeout: Duration,
        is_idempotent: bool,
    ) -> Result<CallResponse, LeaderError> {
        let Some(peers) = &self.peers else { return Err(LeaderError::Retryable) };
        match peers.request(leader, kind, payload, timeout).await {
            Ok(response) => decode_response(response),
            Err(CallError::NotSent(_)) => Err(LeaderError::Retryable),
            // The leader may have executed a call whose response was lost, so a write is not sent again.
            Err(CallError::Lost) if is_idempotent => Err(LeaderError::Retryable),
            Err(CallError::Lost) => Err(LeaderError::Failed(Error::LeaderChanged)),
            Err(CallError::Timeout) => Err(LeaderError::Failed(Error::Timeout)),
        }
    }
}

/// Makes the lessor's `NoLeader` retryable: the lessor learns of leadership after Raft does.
fn lessor_error(e: Error) -> LeaderError {
    if e == Error::NoLeader { LeaderError::Retryable } else { LeaderError::Failed(e) }
}

fn decode_response(payload: Bytes) -> Result<CallResponse, LeaderError> {
    let decode_failed = |e: DecodeError| LeaderError::Failed(Error::Io(e.to_string()));
    let mut reader = Reader::new("answer", payload);
    match reader.u8().map_err(decode_failed)? {
        DONE => CallResponse::decode(&mut reader).map_err(decode_failed),
        FAILED => Err(LeaderError::Failed(reply::decode_error(&mut reader).map_err(decode_failed)?)),
        _ => Err(LeaderError::Retryable),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_and_responses_round_trip() {
        let member = MemberInfo {
            id: 7,
            name: "seven".into(),
            peer_address: "a:1".into(),
            client_urls: vec!["https://a:2".into()],
            is_learner: true,
            is_voter: false,
        };
        let calls = [
            Call::Propose(Proposal::new(Command::Compact { revision: 3 })),
            Call::ReadIndex,
            Call::KeepAlive(-1),
            Call::TimeToLive(1 << 50),
            Call::MembershipChange(MembershipChange::Promote(9)),
        ];
        for call in calls {
            let (kind, payload) = call.encode();
            assert_eq!(format!("{:?}", Call::decode(kind, payload.into()).unwrap()), format!("{call:?}"));
        }
        for response in [
            CallResponse::Index(4),
            CallResponse::Lease(Lease { id: 1, ttl_s: 2 }),
            CallResponse::TimeToLive(3, 4),
            CallResponse::Member(member),
        ] {
            let mut out = vec![DONE];
            response.encode(&mut out);
            let Ok(decoded) = decode_response(out.into()) else { panic!("failed to decode response") };
            assert_eq!(format!("{decoded:?}"), format!("{response:?}"));
        }
        assert!(matches!(decode_response(vec![NOT_LEADER].into()), Err(LeaderError::Retryable)));
    }
}
