//! Tracks the runs that execute before they are stored.

use std::collections::HashMap;
use std::time::Duration;

use coracle_apps_types::Run;
use coracle_client::ObjectKey;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::requests::namespace;

/// The answered runs that are not stored yet. Beyond that, a run is stored before its response.
const ANSWERED_MAX: usize = 256;
/// How long the runs of a namespace are stored first, after the API server has rejected a record.
const REJECTION_TIME: Duration = Duration::from_secs(600);

/// The runs that this server has to store.
#[derive(Default)]
pub(crate) struct Unrecorded {
    /// Those that have been answered, each with a token that is canceled once it is stored.
    answered: Mutex<HashMap<ObjectKey, CancellationToken>>,
    /// The tasks of all of them. It is closed when the server stops.
    pub(crate) tasks: TaskTracker,
    /// When a record of each namespace was last rejected.
    rejected_at: Mutex<HashMap<String, Instant>>,
}

impl Unrecorded {
    /// Whether a run of the namespace can be expected to be stored after it has executed.
    pub(crate) fn accepts(&self, namespace: &str) -> bool {
        let mut rejected_at = self.rejected_at.lock();
        rejected_at.retain(|_, time| time.elapsed() < REJECTION_TIME);
        !self.tasks.is_closed() && !rejected_at.contains_key(namespace)
    }

    /// Waits until the runs that have been answered so far are stored.
    pub(crate) async fn flush(&self, namespace: &str) {
        let mut tokens = self.answered.lock().clone();
        tokens.retain(|key, _| key.namespace == namespace);
        for token in tokens.into_values() {
            token.cancelled().await;
        }
    }

    /// Returns `false` if the run has to be stored before its response.
    pub(crate) fn try_add(&self, run: &Run) -> bool {
        let mut runs = self.answered.lock();
        runs.len() < ANSWERED_MAX && runs.insert(ObjectKey::of(run), CancellationToken::new()).is_none()
    }

    pub(crate) fn note_rejection(&self, run: &Run) {
        self.rejected_at.lock().insert(namespace(run).to_owned(), Instant::now());
    }

    pub(crate) fn remove(&self, run: &Run) {
        self.answered.lock().remove(&ObjectKey::of(run)).inspect(|token| token.cancel());
    }
}
