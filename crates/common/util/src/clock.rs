//! A cluster's clock: system time plus an offset that tests can advance.
//!
//! Each component is given a [`Clock`], since several clusters may share a process. It only moves forward. Do
//! not use it for anything verified outside the cluster (TLS, tokens), or for request and election timeouts.

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use tokio::sync::watch;

/// Maximum offset from system time: five years, well within the validity of the cluster CA.
const OFFSET_MAX: Duration = Duration::from_secs(5 * 365 * 24 * 3600);
/// Maximum number of jumps. Each is recorded, to convert earlier timestamps.
const JUMPS_MAX: usize = 100_000;

/// A cluster's clock. The default is the system clock, which cannot be advanced. Clones share the same time.
#[derive(Debug, Clone, Default)]
pub struct Clock(Option<Arc<watch::Sender<Vec<Jump>>>>);

#[derive(Debug, Clone, Copy)]
struct Jump {
    /// The system time of the jump.
    at: Timestamp,
    /// The total offset after the jump.
    offset: Duration,
}

/// Why a clock was not advanced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AdvanceError {
    /// The system clock cannot be advanced.
    #[error("only the clock of an ephemeral cluster can be advanced")]
    Fixed,
    /// It would be too far ahead.
    #[error("the clock can be advanced by at most five years")]
    TooFar,
    /// It was advanced too often.
    #[error("the clock can be advanced at most {JUMPS_MAX} times")]
    TooOften,
}

/// A subscription to a clock's jumps.
#[derive(Debug)]
pub struct Jumps(Option<watch::Receiver<Vec<Jump>>>);

impl Clock {
    /// Creates a clock that can be advanced, starting at system time.
    #[must_use]
    pub fn movable() -> Self {
        Self(Some(Arc::default()))
    }

    /// The time now.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        Timestamp::now() + self.offset()
    }

    /// The offset from system time.
    #[must_use]
    pub fn offset(&self) -> Duration {
        self.last().map_or(Duration::ZERO, |jump| jump.offset)
    }

    /// Converts a system time to this clock's time at that moment.
    #[must_use]
    pub fn convert_system_time(&self, time: Timestamp) -> Timestamp {
        let Some(jumps) = self.0.as_ref().map(|jumps| jumps.borrow()) else { return time };
        let before = &jumps[..jumps.partition_point(|jump| jump.at <= time)];
        before.last().and_then(|jump| time.checked_add(jump.offset).ok()).unwrap_or(time)
    }

    /// This clock's time immediately after its last jump.
    #[must_use]
    pub fn last_jump(&self) -> Option<Timestamp> {
        self.last().map(|jump| jump.at + jump.offset)
    }

    /// How long it is until `time`; zero if that has passed.
    #[must_use]
    pub fn until(&self, time: Timestamp) -> Duration {
        time.duration_since(self.now()).max(SignedDuration::ZERO).unsigned_abs()
    }

    /// Advances the clock and wakes all sleepers.
    ///
    /// # Errors
    /// See [`AdvanceError`]; the clock is unchanged then.
    pub fn advance(&self, by: Duration) -> Result<(), AdvanceError> {
        let mut outcome = Ok(());
        self.0.as_ref().ok_or(AdvanceError::Fixed)?.send_if_modified(|jumps| {
            let offset = jumps.last().map_or(by, |last| last.offset.saturating_add(by));
            if offset > OFFSET_MAX {
                outcome = Err(AdvanceError::TooFar);
            } else if jumps.len() >= JUMPS_MAX {
                outcome = Err(AdvanceError::TooOften);
            } else {
                jumps.push(Jump { at: Timestamp::now(), offset });
            }
            outcome.is_ok()
        });
        outcome
    }

    /// Subscribes to future jumps.
    #[must_use]
    pub fn jumps(&self) -> Jumps {
        Jumps(self.0.as_ref().map(|jumps| jumps.subscribe()))
    }

    /// Sleeps until the clock reaches `time`, whether by elapsed time or by a jump.
    pub async fn sleep_until(&self, time: Timestamp) {
        let mut jumps = self.jumps();
        while self.now() < time {
            tokio::select! {
                () = tokio::time::sleep(self.until(time)) => {}
                () = jumps.next() => {}
            }
        }
    }

    fn last(&self) -> Option<Jump> {
        self.0.as_ref()?.borrow().last().copied()
    }
}

impl Jumps {
    /// Waits for an unseen jump. Several jumps may be coalesced into one. Cancel safe.
    pub async fn next(&mut self) {
        if let Some(jumps) = &mut self.0
            && jumps.changed().await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3600);

    #[tokio::test]
    async fn advance_wakes_sleepers_and_preserves_past_times() {
        let clock = Clock::movable();
        let other = Clock::movable();
        let before = Timestamp::now() - Duration::from_millis(1);
        tokio::join!(clock.sleep_until(before + DAY), async { clock.advance(DAY).unwrap() });
        let after = Timestamp::now();
        assert_eq!(
            (clock.convert_system_time(before), clock.convert_system_time(after)),
            (before, after + DAY)
        );
        assert_eq!(other.offset(), Duration::ZERO);
    }

    #[test]
    fn rejected_advance_leaves_clock_unchanged() {
        assert_eq!(Clock::default().advance(DAY), Err(AdvanceError::Fixed));
        let clock = Clock::movable();
        clock.advance(DAY).unwrap();
        assert_eq!(clock.advance(Duration::MAX), Err(AdvanceError::TooFar));
        assert_eq!(clock.offset(), DAY);
    }
}
