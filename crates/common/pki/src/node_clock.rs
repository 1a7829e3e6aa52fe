//! The time by which a node checks and renews certificates, given that its own clock may be wrong by years.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use rustls::pki_types::UnixTime;

use crate::tls::Identity;
use crate::validity::verify_from;

/// How long an observed time is used. The monotonic clock that advances it stops while a device is suspended.
const OBSERVATION_AGE_MAX: Duration = Duration::from_secs(600);

/// Returns the last server's time, and whether that server is still connected.
type TimeSource = Box<dyn Fn() -> Option<(SystemTime, bool)> + Send + Sync>;

/// A node's knowledge of the time. By default, this is the local clock.
#[derive(Default)]
pub struct NodeClock {
    server: OnceLock<TimeSource>,
    observed: Mutex<Option<(SystemTime, Instant)>>,
    own_certificate: OnceLock<Arc<Identity>>,
    may_be_ahead: AtomicBool,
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

    /// Sets the node's certificate, whose start of validity is a time that has passed.
    pub fn set_own_certificate(&self, own_certificate: Arc<Identity>) {
        self.own_certificate.get_or_init(|| own_certificate);
    }

    /// Allows for a local clock that is far ahead: it alone no longer proves that a certificate has expired.
    pub fn distrust_local_clock(&self) {
        self.may_be_ahead.store(true, Ordering::Relaxed);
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
        let connected = self.last_reported().and_then(|(time, is_connected)| is_connected.then_some(time));
        connected.or_else(observed).map(unix_time)
    }

    /// Accepts a chain that is valid by the `local` clock, since a server's clock can be wrong too, or that has not
    /// expired at the earliest plausible time.
    pub(crate) fn verify<T>(
        &self,
        local: UnixTime,
        verify: impl Fn(UnixTime) -> Result<T, rustls::Error>,
    ) -> Result<T, rustls::Error> {
        verify(local)
            .or_else(|_| verify_from(self.server_time().unwrap_or_else(|| self.earliest(local)), &verify))
    }

    fn last_reported(&self) -> Option<(SystemTime, bool)> {
        self.server.get().and_then(|server| server())
    }

    /// The earliest plausible time while disconnected. An attacker who cuts the link cannot turn it back.
    fn earliest(&self, local: UnixTime) -> UnixTime {
        let issued = || {
            let seconds = u64::try_from(self.own_certificate.get()?.not_before()?).ok()?;
            Some(UnixTime::since_unix_epoch(Duration::from_secs(seconds)))
        };
        let passed = self.last_reported().map(|(time, _)| unix_time(time)).or_else(issued).unwrap_or(local);
        if self.may_be_ahead.load(Ordering::Relaxed) { passed } else { passed.max(local) }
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
