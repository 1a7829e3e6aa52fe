//! Handles requests from other members.

use std::sync::Arc;

use bytes::Bytes;
use openraft::{Instant as _, ServerState, async_runtime::watch::WatchReceiver};
use tokio::time::Instant;

use super::{
    Embedded,
    call::{Call, DONE, FAILED, NOT_LEADER},
    read::{LeaderError, fatal_error},
};
use crate::{
    kv::Error,
    mvcc::store::Store,
    peer::{MESSAGE_BYTES_MAX, reply::put_error, server::RaftNode, wire},
    raft::TypeConfig,
    state_machine::RaftHandle,
};

/// Space reserved for a response's framing.
const ENVELOPE_BYTES: usize = 64;

type RaftResult<T> = Result<T, openraft::errors::RaftError<TypeConfig>>;

impl RaftNode for Embedded {
    fn raft(&self) -> &RaftHandle {
        &self.raft
    }

    fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Only a leader with a valid leader lease can be sure; other members return `false`.
    fn is_non_member(&self, id: u64) -> bool {
        let metrics = self.metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        if metrics.state != ServerState::Leader || membership.get_node(&id).is_some() {
            return false;
        }
        let alone = membership.voter_ids().all(|voter| voter == self.settings.node_id);
        let quorum_acked = metrics.last_quorum_acked.as_ref();
        alone || quorum_acked.is_some_and(|at| at.elapsed() < self.settings.leader_lease)
    }

    async fn handle_request(&self, from: u64, kind: u8, payload: Bytes) -> Vec<u8> {
        let result = match kind {
            wire::VOTE | wire::PRE_VOTE | wire::APPEND | wire::TRANSFER_LEADER => {
                self.handle_raft(from, kind, payload).await
            }
            wire::REMOVED => {
                // Only the leader sends this, and only a member can be the leader.
                if let Some(peers) = &self.peers {
                    peers.mark_removed();
                }
                Ok(Vec::new())
            }
            wire::STATUS => Ok(self.own_status().encode()),
            _ => self.handle_call(kind, payload).await,
        };
        match result {
            Ok(content) if content.len() + ENVELOPE_BYTES <= MESSAGE_BYTES_MAX => {
                let mut out = Vec::with_capacity(content.len() + 1);
                out.push(DONE);
                out.extend(content);
                out
            }
            Ok(_) => encode_error(&Error::RequestTooLarge),
            Err(LeaderError::Failed(e)) => encode_error(&e),
            Err(LeaderError::Retryable) => vec![NOT_LEADER],
        }
    }

    fn report_snapshot_progress(&self, bytes: u64, total: u64) {
        self.progress.send_modify(|progress| {
            progress.snapshot_bytes = bytes;
            progress.snapshot_bytes_total = total;
        });
    }
}

impl Embedded {
    async fn handle_call(&self, kind: u8, payload: Bytes) -> Result<Vec<u8>, LeaderError> {
        let call = Call::decode(kind, payload).map_err(|e| Error::Io(e.to_string()))?;
        if self.check_open().is_err() {
            return Err(LeaderError::Retryable);
        }
        let mut out = Vec::new();
        self.call_as_leader(&call, Instant::now() + super::REQUEST_TIMEOUT).await?.encode(&mut out);
        Ok(out)
    }

    async fn handle_raft(&self, from: u64, kind: u8, payload: Bytes) -> Result<Vec<u8>, LeaderError> {
        let decode_failed = |e: crate::codec::DecodeError| LeaderError::Failed(Error::Io(e.to_string()));
        match kind {
            wire::VOTE | wire::PRE_VOTE => {
                if self.is_non_member(from) {
                    return Err(Error::MemberRemoved.into());
                }
                let local_vote = self.raft.metrics().borrow_watched().vote;
                let request = wire::decode_vote_request(payload, local_vote).map_err(decode_failed)?;
                let response = match kind {
                    wire::VOTE => self.raft.vote(request).await,
                    _ => self.raft.pre_vote(request).await,
                };
                Ok(wire::encode_vote_response(&map_fatal(response)?))
            }
            wire::APPEND => {
                let request = wire::decode_append(payload).map_err(decode_failed)?;
                let result = map_fatal(self.raft.append_entries(request).await)?;
                Ok(wire::encode_append_result(&result))
            }
            _ => {
                let request = wire::decode_transfer(payload).map_err(decode_failed)?;
                let handled = self.raft.handle_transfer_leader(request).await;
                if let Err(e) = handled.map_err(|e| LeaderError::Failed(fatal_error(e)))? {
                    tracing::warn!(error = %e, "failed to accept leadership transfer");
                }
                Ok(Vec::new())
            }
        }
    }
}

fn map_fatal<T>(response: RaftResult<T>) -> Result<T, LeaderError> {
    response.map_err(|e| match e {
        openraft::errors::RaftError::Fatal(fatal) => LeaderError::Failed(fatal_error(fatal)),
        openraft::errors::RaftError::APIError(e) => match e {},
    })
}

fn encode_error(e: &Error) -> Vec<u8> {
    let mut out = vec![FAILED];
    put_error(&mut out, e);
    out
}
