//! Operations that wait for Raft (proposals and linearizable reads), and their error mapping.

use openraft::{
    ReadPolicy,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, Fatal, LinearizableReadError, RaftError},
};

use super::{
    Embedded, REQUEST_TIMEOUT,
    call::{Call, CallResponse},
};
use crate::{
    command::{Command, Proposal, Reply},
    kv::{Error, Lease},
    raft::TypeConfig,
    state_machine::RaftHandle,
};

/// The error of a leader-only call.
#[derive(Debug)]
pub(crate) enum LeaderError {
    /// Not executed, usually because this member is not the leader. Safe to retry.
    Retryable,
    /// The call failed and is not retried.
    Failed(Error),
}

impl From<Error> for LeaderError {
    fn from(e: Error) -> Self {
        Self::Failed(e)
    }
}

impl From<RaftError<TypeConfig, ClientWriteError<TypeConfig>>> for LeaderError {
    fn from(e: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> Self {
        match e {
            RaftError::Fatal(fatal) => Self::Failed(fatal_error(fatal)),
            RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => Self::Retryable,
            RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => Self::Failed(Error::LeaderChanged),
            RaftError::APIError(other) => Self::Failed(Error::Io(other.to_string())),
        }
    }
}

impl From<RaftError<TypeConfig, LinearizableReadError<TypeConfig>>> for LeaderError {
    fn from(e: RaftError<TypeConfig, LinearizableReadError<TypeConfig>>) -> Self {
        match e {
            RaftError::Fatal(fatal) => Self::Failed(fatal_error(fatal)),
            RaftError::APIError(_) => Self::Retryable,
        }
    }
}

impl Embedded {
    /// Waits until this member has applied everything that was acknowledged before the
    /// call. Writes no log entry; asks the leader if that is another member.
    pub(crate) async fn linearize(&self) -> Result<(), Error> {
        if self.is_sole_member() {
            // Writes are applied before they are acknowledged.
            return Ok(());
        }
        let CallResponse::Index(index) = self.call(Call::ReadIndex).await? else {
            return Err(unexpected_response());
        };
        self.await_applied(index).await
    }

    async fn await_applied(&self, index: u64) -> Result<(), Error> {
        if self.store.applied_index() >= index {
            return Ok(());
        }
        let mut metrics = self.raft.metrics();
        let applied = metrics.wait_until(|metrics| metrics.last_applied.is_some_and(|id| id.index >= index));
        match tokio::time::timeout(REQUEST_TIMEOUT, applied).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(raft_stopped(&self.raft).await),
            Err(_) => Err(Error::Timeout),
        }
    }

    /// Waits until this member has applied all entries of earlier terms. Fails if it is not the leader.
    pub(super) async fn catch_up_as_leader(&self) -> Result<(), LeaderError> {
        let linearizer = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await?;
        match linearizer.try_await_ready(&self.raft, Some(REQUEST_TIMEOUT)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(LeaderError::Failed(Error::Timeout)),
            Err(fatal) => Err(LeaderError::Failed(fatal_error(fatal))),
        }
    }

    /// Waits until this member stops serving and returns the cause: [`Error::Closed`] after a shutdown,
    /// otherwise the storage error. Reopening the store may help.
    pub async fn wait_until_stopped(&self) -> Error {
        tokio::select! {
            biased;
            error = self.disk_health.corrupted() => error,
            error = raft_stopped(&self.raft) => error,
        }
    }

    /// Whether a read found one of the files corrupt. Reopening the store verifies them.
    #[must_use]
    pub fn is_corrupt(&self) -> bool {
        self.disk_health.is_corrupt()
    }

    /// Proposes a command through the leader and waits until it is applied.
    ///
    /// # Errors
    /// If Raft fails to commit the command.
    pub(super) async fn propose(&self, command: Command) -> Result<Reply, Error> {
        match self.call(Call::Propose(Proposal::new(command))).await? {
            CallResponse::Reply(reply) => Ok(reply),
            _ => Err(unexpected_response()),
        }
    }

    /// Renews a lease at the leader.
    pub(crate) async fn keep_alive(&self, id: i64) -> Result<Lease, Error> {
        match self.call(Call::KeepAlive(id)).await? {
            CallResponse::Lease(lease) => Ok(lease),
            _ => Err(unexpected_response()),
        }
    }

    /// Gets a lease's granted and remaining TTL from the leader, in seconds.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`], or a Raft error.
    pub async fn lease_remaining(&self, id: i64) -> Result<(i64, i64), Error> {
        self.check_open()?;
        match self.call(Call::TimeToLive(id)).await? {
            CallResponse::TimeToLive(granted_s, remaining_s) => Ok((granted_s, remaining_s)),
            _ => Err(unexpected_response()),
        }
    }
}

/// Proposes a command without forwarding. Fails if this member is not the leader.
pub(super) async fn propose(raft: &RaftHandle, command: Command) -> Result<Reply, Error> {
    let written = tokio::time::timeout(REQUEST_TIMEOUT, raft.client_write(Proposal::new(command))).await;
    match written.map_err(|_| Error::Timeout)?.map_err(LeaderError::from) {
        Ok(written) => Ok(written.data),
        Err(LeaderError::Retryable) => Err(Error::NoLeader),
        Err(LeaderError::Failed(e)) => Err(e),
    }
}

/// Waits until the local Raft node has stopped and returns the cause.
pub(super) async fn raft_stopped(raft: &RaftHandle) -> Error {
    let mut metrics = raft.server_metrics();
    while metrics.changed().await.is_ok() {}
    match &raft.metrics().borrow_watched().running_state {
        Ok(()) => Error::Closed,
        Err(fatal) => fatal_error(fatal.clone()),
    }
}

pub(super) fn fatal_error(fatal: Fatal<TypeConfig>) -> Error {
    match fatal {
        Fatal::Stopped => Error::Closed,
        Fatal::StorageError(e) => Error::Io(e.to_string()),
        Fatal::Panicked => Error::Io("the Raft task panicked".into()),
    }
}

pub(super) fn unexpected_response() -> Error {
    Error::Io("unexpected response type for a datastore request".into())
}
