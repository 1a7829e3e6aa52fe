//! A file that follows changing state, for a start without an API server.
//!
//! It is replaced as a whole, only when it would differ, and at a bounded rate: devices have flash that wears
//! out.

use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::{corruption, durable};

/// Average write rate. In a large, busy cluster the file lags by minutes.
const WRITE_BYTES_PER_S: u64 = 1024;
/// How far writes may run ahead of that rate, so that the few changes of a rollout are saved promptly.
const BURST: Duration = Duration::from_secs(60);
/// Changes within this time are written together.
const DEBOUNCE: Duration = Duration::from_millis(200);
/// The delay after a failed write, for example to a full disk. The next update may be weeks away.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// A checkpoint file and its latest desired content.
#[derive(Debug)]
pub struct Checkpoint {
    path: PathBuf,
    /// Empty until the first update.
    latest: watch::Sender<Vec<u8>>,
}

impl Checkpoint {
    /// Uses the file at `path`, without accessing it yet.
    #[must_use]
    pub fn new(path: PathBuf) -> Self {
        Self { path, latest: watch::Sender::default() }
    }

    /// Reads the file with `decode`. Returns `None` if it is missing, and also logs if it is unusable.
    pub fn load<T>(&self, decode: impl FnOnce(&[u8]) -> Option<T>) -> Option<T> {
        corruption::load(&self.path, corruption::NEEDS_SERVER, decode)
    }

    /// Sets the content to save.
    pub fn update(&self, content: Vec<u8>) {
        self.latest.send_replace(content);
    }

    /// Saves updates at a limited rate; never returns.
    pub async fn save_loop(&self) {
        let mut changes = self.latest.subscribe();
        changes.mark_changed();
        // When all writes so far would have happened at the average rate.
        let mut due = Instant::now();
        while changes.changed().await.is_ok() {
            tokio::time::sleep(DEBOUNCE).await;
            changes.mark_unchanged();
            let Some(written_bytes) = self.try_save().await else {
                tokio::time::sleep(RETRY_DELAY).await;
                changes.mark_changed();
                continue;
            };
            let now = Instant::now();
            due = due.max(now) + Duration::from_millis(written_bytes * 1000 / WRITE_BYTES_PER_S);
            tokio::time::sleep((due - now).saturating_sub(BURST)).await;
        }
    }

    /// Saves the latest content if it changed. Returns the size of the write in bytes. A failure is logged.
    pub async fn save(&self) -> u64 {
        self.try_save().await.unwrap_or(0)
    }

    async fn try_save(&self) -> Option<u64> {
        let path = self.path.clone();
        let bytes = self.latest.borrow().clone();
        let task = tokio::task::spawn_blocking(move || {
            if bytes.is_empty() || std::fs::read(&path).is_ok_and(|saved| saved == bytes) {
                return Some(0);
            }
            if let Err(error) = durable::write(&path, &bytes) {
                tracing::warn!(path = %path.display(), %error, "failed to save checkpoint");
                return None;
            }
            Some(bytes.len() as u64)
        });
        task.await.ok()?
    }
}
