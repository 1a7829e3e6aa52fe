//! Detects a server that keeps crashing soon after it starts, and points the administrator to safe mode.
//!
//! A file in the data directory counts the starts since the server last stopped cleanly or stayed up for a
//! while. The count only affects the log, so failures to read or write it are not errors.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use coracle_util::durable;
use tokio_util::sync::CancellationToken;

const FILE: &str = "unstable-starts";
/// A crash after this time does not count.
const STABLE_AFTER: Duration = Duration::from_secs(5 * 60);
/// The number of consecutive crashes from which the hint is logged.
const CRASHES_MIN: u32 = 2;

/// The record of this start.
#[derive(Debug, Clone)]
pub(crate) struct StartRecord(PathBuf);

impl StartRecord {
    /// Counts this start, and logs the hint if the previous ones crashed.
    pub(crate) fn begin(dir: &Path) -> Self {
        let path = dir.join(FILE);
        let crashes: u32 =
            std::fs::read_to_string(&path).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
        if crashes >= CRASHES_MIN {
            tracing::warn!(
                crashes,
                "the server crashed repeatedly soon after starting; if a workload is the cause, start with \
                 --safe-mode and delete it (see {})",
                coracle_hint::DocPage("operations/safe-mode")
            );
        }
        if let Err(error) = durable::write(&path, crashes.saturating_add(1).to_string()) {
            tracing::debug!(%error, "failed to record the start");
        }
        Self(path)
    }

    /// Resets the count once the server has been up for a while. Returns on `stop`.
    pub(crate) async fn clear_when_stable(self, stop: CancellationToken) -> Result<(), Infallible> {
        if tokio::time::timeout(STABLE_AFTER, stop.cancelled()).await.is_err() {
            self.clear();
            stop.cancelled().await;
        }
        Ok(())
    }

    /// Resets the count.
    pub(crate) fn clear(&self) {
        match std::fs::remove_file(&self.0) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                tracing::debug!(%error, "failed to reset the count of crashes");
            }
            _ => {}
        }
    }
}
