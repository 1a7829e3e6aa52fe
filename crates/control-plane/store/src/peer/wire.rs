//! The wire encoding of peer messages and Raft RPCs.

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest, VoteResponse,
};

use super::PROTOCOL;
use crate::{
    codec::{DecodeError, Reader, put_bytes, put_varint},
    raft::{
        TypeConfig, Vote,
        codec::{self, log_id, put_log_id, put_vote, vote},
    },
};

/// The handshake, sent first by both sides.
pub(super) const HELLO: u8 = 1;
/// Rejects a hello, with a reason.
pub(super) const REFUSED: u8 = 2;
/// A liveness probe, echoed by the receiver.
pub(super) const PING: u8 = 3;
/// Graceful close: unanswered requests have not been processed, and will not be.
pub(super) const GOODBYE: u8 = 4;
/// The response to a request.
pub(super) const RESPONSE: u8 = 5;
/// Append streams: an append, its response, and the end of the stream.
pub(super) const STREAM_APPEND: u8 = 6;
pub(super) const STREAM_RESPONSE: u8 = 7;
pub(super) const STREAM_END: u8 = 8;
/// Snapshots: the header, a batch of rows, and the end.
pub(super) const SNAPSHOT_BEGIN: u8 = 9;
pub(super) const SNAPSHOT_ROWS: u8 = 10;
pub(super) const SNAPSHOT_END: u8 = 11;

/// Requests.
pub(crate) const VOTE: u8 = 32;
pub(crate) const PRE_VOTE: u8 = 33;
pub(crate) const APPEND: u8 = 34;
pub(crate) const TRANSFER_LEADER: u8 = 35;
pub(crate) const REMOVED: u8 = 36;
/// Requests a member's health; see `embedded::health`.
pub(crate) const STATUS: u8 = 37;
/// Requests for the leader; see `embedded::call`.
pub(crate) const CALL: u8 = 48;

/// The purpose of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// Short requests.
    Control,
    /// Streams of appends.
    Log,
    /// One snapshot.
    Snapshot,
}

/// The handshake message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Hello {
    /// The sender's cluster id; 0 while it waits to be added to one.
    pub(super) cluster: u64,
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) lane: Lane,
}

impl Hello {
    pub(super) fn new(cluster: u64, from: u64, to: u64, lane: Lane) -> Self {
        Self { cluster, from, to, lane }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, b"coracle-store");
        let lane = match self.lane {
            Lane::Control => 0,
            Lane::Log => 1,
            Lane::Snapshot => 2,
        };
        for n in [PROTOCOL, self.cluster, self.from, self.to, lane] {
            put_varint(&mut out, n);
        }
        out
    }

    pub(super) fn decode(payload: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("hello", payload);
        if reader.bytes()?.as_ref() != b"coracle-store" {
            return Err(reader.error("the peer is not a Coracle server"));
        }
        if reader.varint()? != PROTOCOL {
            return Err(reader.error("unsupported protocol version"));
        }
        let cluster = reader.varint()?;
        let from = reader.varint()?;
        let to = reader.varint()?;
        let lane = match reader.varint()? {
            0 => Lane::Control,
            1 => Lane::Log,
            2 => Lane::Snapshot,
            _ => return Err(reader.error("unknown peer connection type")),
        };
        // Ignore trailing bytes: later versions may add fields.
        Ok(Self { cluster, from, to, lane })
    }
}

pub(crate) fn encode_vote_request(request: &VoteRequest<TypeConfig>) -> Vec<u8> {
    let mut out = Vec::new();
    put_vote(&mut out, &request.vote);
    put_log_id(&mut out, request.last_log_id.as_ref());
    out.push(u8::from(request.leadership_transfer_from.is_some()));
    out
}

/// Decodes a vote request for a voter whose current vote is `local_vote`.
///
/// The wire format flags a leadership transfer without naming the leader that authorized it. A transfer target
/// campaigns in the next term and each term has one leader, so the voter's leader authorized the transfer only
/// if the terms are consecutive. A delayed transfer from an earlier leader is an ordinary election.
pub(crate) fn decode_vote_request(
    payload: Bytes,
    local_vote: Vote,
) -> Result<VoteRequest<TypeConfig>, DecodeError> {
    let mut reader = Reader::new("vote request", payload);
    let mut request = VoteRequest::<TypeConfig>::new(vote(&mut reader)?, log_id(&mut reader)?);
    let is_next_term = local_vote.leader_id.term.checked_add(1) == Some(request.vote.leader_id.term);
    request.leadership_transfer_from = (reader.bool()? && is_next_term).then_some(local_vote);
    reader.expect_end()?;
    Ok(request)
}

pub(crate) fn encode_vote_response(response: &VoteResponse<TypeConfig>) -> Vec<u8> {
    let mut out = Vec::new();
    put_vote(&mut out, &response.vote);
    out.push(u8::from(response.vote_granted));
    put_log_id(&mut out, response.last_log_id.as_ref());
    out
}

pub(crate) fn decode_vote_response(payload: Bytes) -> Result<VoteResponse<TypeConfig>, DecodeError> {
    let mut reader = Reader::new("vote response", payload);
    let vote = vote(&mut reader)?;
    let granted = reader.bool()?;
    let last = log_id(&mut reader)?;
    reader.expect_end()?;
    Ok(VoteResponse::new(vote, last, granted))
}

pub(crate) fn encode_append(request: &AppendEntriesRequest<TypeConfig>) -> Vec<u8> {
    let mut out = Vec::new();
    put_vote(&mut out, &request.vote);
    put_log_id(&mut out, request.prev_log_id.as_ref());
    put_log_id(&mut out, request.leader_commit.as_ref());
    put_varint(&mut out, request.entries.len() as u64);
    let mut row = Vec::new();
    for entry in &request.entries {
        row.clear();
        codec::encode_entry(entry, &mut row);
        put_varint(&mut out, entry.log_id.index);
        put_bytes(&mut out, &row);
    }
    out
}

pub(crate) fn decode_append(payload: Bytes) -> Result<AppendEntriesRequest<TypeConfig>, DecodeError> {
    let mut reader = Reader::new("append request", payload);
    let vote = vote(&mut reader)?;
    let prev_log_id = log_id(&mut reader)?;
    let leader_commit = log_id(&mut reader)?;
    let count = reader.count()?;
    let mut entries = Vec::with_capacity(count.min(1_024));
    for _ in 0..count {
        let index = reader.varint()?;
        entries.push(codec::decode_entry(index, &reader.bytes()?)?);
    }
    reader.expect_end()?;
    Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
}

pub(crate) fn encode_append_result(result: &AppendResult<TypeConfig>) -> Vec<u8> {
    let mut out = Vec::new();
    match result {
        Ok(matching) => {
            out.push(0);
            put_log_id(&mut out, matching.as_ref());
        }
        Err(AppendError::Conflict { log_id: id, .. }) => {
            out.push(1);
            put_log_id(&mut out, Some(id));
        }
        Err(AppendError::HigherVote(vote)) => {
            out.push(2);
            put_vote(&mut out, vote);
        }
    }
    out
}

pub(crate) fn decode_append_result(payload: Bytes) -> Result<AppendResult<TypeConfig>, DecodeError> {
    let mut reader = Reader::new("append response", payload);
    let result = match reader.u8()? {
        0 => Ok(log_id(&mut reader)?),
        1 => {
            let id =
                log_id(&mut reader)?.ok_or_else(|| reader.error("Raft conflict response has no log ID"))?;
            Err(AppendError::Conflict { log_id: id, hint: None })
        }
        2 => Err(AppendError::HigherVote(vote(&mut reader)?)),
        _ => return Err(reader.error("unknown result")),
    };
    reader.expect_end()?;
    Ok(result)
}

pub(crate) fn encode_transfer(request: &TransferLeaderRequest<TypeConfig>) -> Vec<u8> {
    let mut out = Vec::new();
    put_vote(&mut out, request.from_leader());
    put_varint(&mut out, *request.to_node_id());
    put_log_id(&mut out, request.last_log_id());
    out
}

pub(crate) fn decode_transfer(payload: Bytes) -> Result<TransferLeaderRequest<TypeConfig>, DecodeError> {
    let mut reader = Reader::new("transfer request", payload);
    let from = vote(&mut reader)?;
    let to = reader.varint()?;
    let last = log_id(&mut reader)?;
    reader.expect_end()?;
    Ok(TransferLeaderRequest::new(from, to, last))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{Command, Proposal},
        raft::{Entry, LogId, Payload},
    };

    #[test]
    fn messages_round_trip() {
        let hello = Hello::new(1 << 60, 1, 2, Lane::Snapshot);
        assert_eq!(Hello::decode(hello.encode().into()).unwrap(), hello);
        let id = Some(LogId::new_term_index(3, 300));
        let mut request = VoteRequest::new(Vote::new(4, 2), id);
        let leader = Vote::new_committed(3, 1);
        request.leadership_transfer_from = Some(leader);
        let decode =
            |local_vote| decode_vote_request(encode_vote_request(&request).into(), local_vote).unwrap();
        assert_eq!(decode(leader), request);
        assert_eq!(
            decode(Vote::new_committed(4, 3)).leadership_transfer_from,
            None,
            "a newer leader keeps its lease"
        );
        let response = VoteResponse::new(Vote::new_committed(4, 2), None, true);
        assert_eq!(decode_vote_response(encode_vote_response(&response).into()).unwrap(), response);
        let transfer = TransferLeaderRequest::new(Vote::new_committed(4, 2), 9, id);
        assert_eq!(decode_transfer(encode_transfer(&transfer).into()).unwrap(), transfer);
        for result in [
            Ok(None),
            Ok(id),
            Err(AppendError::Conflict { log_id: LogId::new_term_index(1, 2), hint: None }),
            Err(AppendError::HigherVote(Vote::new(9, 9))),
        ] {
            assert_eq!(decode_append_result(encode_append_result(&result).into()).unwrap(), result);
        }
    }

    #[test]
    fn appends_round_trip_and_corruption_is_rejected() {
        let entry = |index, payload| Entry { log_id: LogId::new_term_index(5, index), payload };
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(5, 1),
            prev_log_id: Some(LogId::new_term_index(4, 9)),
            entries: vec![
                entry(10, Payload::Blank),
                entry(11, Payload::Normal(Proposal::new(Command::Compact { revision: 5 }))),
            ],
            leader_commit: None,
        };
        let bytes = encode_append(&request);
        let decoded = decode_append(bytes.clone().into()).unwrap();
        assert_eq!(format!("{decoded:?}"), format!("{request:?}"));
        for cut in 0..bytes.len() {
            assert!(decode_append(Bytes::copy_from_slice(&bytes[..cut])).is_err(), "truncated at {cut}");
        }
    }
}
