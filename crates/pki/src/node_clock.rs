//! The time by which a node checks and renews certificates, given that its own clock may be wrong by years.

use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use rustls::pki_types::UnixTime;

use crate::tls::Identity;

/// How long an observed time is used. The monotonic clock that advances it stops while a device is suspended.
const OBSERVATION_AGE_MAX: Duration = Duration::from_secs(600);

type TimeSource = Box<dyn Fn() -> Option<SystemTime> + Send + Sync>;

/// A node's knowledge of the time. By default, this is the local clock.
#[derive(Default)]
pub struct NodeClock {
    server: OnceLock<TimeSource>,
    observed: Mutex<Option<(SystemTime, Instant)>>,
    own_certificate: OnceLock<Arc<Identity>>,
}

impl NodeClock {
    /// Prefers the time that `server` returns. Only the first call has an effect.
    pub fn follow(&self, server: TimeSource) {
        self.server.get_or_init(|| server);
    }

    /// Records the time in a response from an authenticated server.
    pub fn observe(&self, time: SystemTime) {
        *self.observed.lock().unwrap_or_else(PoisonError::into_inner) = Some((time, Instant::now()));
    }

    /// Allows for a local clock that is far ahead: without a server's time, the certificates of servers and other
    /// nodes count as expired only if they expired before `own_certificate` became valid.
    pub fn distrust_local_clock(&self, own_certificate: Arc<Identity>) {
        self.own_certificate.get_or_init(|| own_certificate);
    }

    /// The server's time if it is known, or else the local time, in Unix seconds.
    #[must_use]
    pub fn now_s(&self) -> i64 {
        let now = self.server_time().unwrap_or_else(|| unix_time(SystemTime::now()));
        i64::try_from(now.as_secs()).unwrap_or(i64::MAX)
    }

    pub(crate) fn server_time(&self) -> Option<UnixTime> {
        let observed = || {
            let (time, at) = (*self.observed.lock().unwrap_or_else(PoisonError::into_inner))?;
            time.checked_add(at.elapsed()).filter(|_| at.elapsed() < OBSERVATION_AGE_MAX)
        };
        self.server.get().and_then(|server| server()).or_else(observed).map(unix_time)
    }

    /// The earliest plausible time. It is never after `local`, since a server's clock can be wrong too.
    pub(crate) fn earliest(&self, local: UnixTime) -> UnixTime {
        let issued = || {
            let seconds = u64::try_from(self.own_certificate.get()?.not_before()?).ok()?;
            Some(UnixTime::since_unix_epoch(Duration::from_secs(seconds)))
        };
        self.server_time().or_else(issued).map_or(local, |time| time.min(local))
    }
}

impl fmt::Debug for NodeClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeClock").finish_non_exhaustive()
    }
}

fn unix_time(time: SystemTime) -> UnixTime {
    UnixTime::since_unix_epoch(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}
