//! A server's wall clock as its agents know it: one reading, advanced by the monotonic clock.

use std::time::{Duration, SystemTime};

use tokio::time::Instant;

/// A new reading is sent when the last one is off by more than this...
const ERROR_MAX: Duration = Duration::from_secs(5);
/// ...or is this old, since the agent's monotonic clock drifts too.
const AGE_MAX: Duration = Duration::from_secs(3600);

/// The server's time at some instant.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reading {
    pub(crate) unix_seconds: u64,
    at: Instant,
}

impl Reading {
    /// A reading that was just received.
    pub(crate) fn new(unix_seconds: u64) -> Self {
        Self { unix_seconds, at: Instant::now() }
    }

    /// Reads this machine's clock.
    pub(crate) fn take() -> Self {
        Self::new(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs())
    }

    /// The server's time now; `None` if it is out of range.
    pub(crate) fn extrapolate(self) -> Option<SystemTime> {
        SystemTime::UNIX_EPOCH
            .checked_add(Duration::from_secs(self.unix_seconds))?
            .checked_add(self.at.elapsed())
    }

    /// On the server: whether an agent that has this reading needs a new one.
    pub(crate) fn is_outdated(self) -> bool {
        let error = self.extrapolate().map(|time| time.elapsed().unwrap_or_else(|ahead| ahead.duration()));
        self.at.elapsed() > AGE_MAX || error.is_none_or(|error| error > ERROR_MAX)
    }
}
