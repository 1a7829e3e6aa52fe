//! A container's idle connections. Spin applications open one for each request.
//!
//! Each idle session belongs to a task, which resets it and then waits for a claim. The task closes the session if
//! none arrives in time, or if the pool drops its entry.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;

use super::address::Key;
use super::session::Session;

/// Maximum connections in use, which is below PostgreSQL's default limit of 100. Opening another waits.
const IN_USE_MAX: usize = 64;
/// Maximum idle connections. Beyond that, the oldest is closed.
const IDLE_MAX: usize = 16;
/// How long an idle connection stays open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time to reset a session. It is then closed.
const RESET_TIMEOUT: Duration = Duration::from_secs(2);

/// Where to send a session.
type Claim = oneshot::Sender<Session>;

pub(crate) struct Pool {
    /// The oldest is first.
    idle: Mutex<VecDeque<Idle>>,
    permits: Arc<Semaphore>,
}

struct Idle {
    key: Arc<Key>,
    claim: oneshot::Sender<Claim>,
}

impl Default for Pool {
    fn default() -> Self {
        Self { idle: Mutex::default(), permits: Arc::new(Semaphore::new(IN_USE_MAX)) }
    }
}

impl Pool {
    /// Waits until another connection may be used.
    pub(super) async fn permit(&self) -> Result<OwnedSemaphorePermit, AcquireError> {
        Arc::clone(&self.permits).acquire_owned().await
    }

    /// Returns the most recently used session for `key` that is still usable.
    pub(super) async fn take(&self, key: &Key) -> Option<Session> {
        loop {
            let entry = self.remove(key)?;
            let (claim, session) = oneshot::channel();
            // If the task has ended, this drops the claim.
            drop(entry.claim.send(claim));
            if let Ok(session) = session.await
                && !session.is_closed()
            {
                return Some(session);
            }
        }
    }

    fn remove(&self, key: &Key) -> Option<Idle> {
        let mut idle = self.idle.lock();
        let index = idle.iter().rposition(|entry| *entry.key == *key)?;
        idle.remove(index)
    }

    /// Offers a session for reuse.
    pub(super) fn put(&self, session: Session) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let (claim, claimed) = oneshot::channel();
        let mut idle = self.idle.lock();
        idle.retain(|entry| !entry.claim.is_closed());
        if idle.len() == IDLE_MAX {
            idle.pop_front();
        }
        idle.push_back(Idle { key: Arc::clone(&session.key), claim });
        drop(runtime.spawn(hold(session, claimed)));
    }
}

async fn hold(session: Session, claimed: oneshot::Receiver<Claim>) {
    if !timeout(RESET_TIMEOUT, session.reset()).await.unwrap_or(false) {
        return;
    }
    if let Ok(Ok(claim)) = timeout(IDLE_TIMEOUT, claimed).await {
        drop(claim.send(session));
    }
}
