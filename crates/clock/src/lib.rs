//! The time of a cluster: that of the machine, plus what a test has skipped.
//!
//! A [`Clock`] is handed to each component, since several clusters may share a process. It only moves forward.
//! Whatever is checked by somebody outside the cluster (TLS, tokens) must not use it, nor must time limits of
//! requests and elections.

#![cfg_attr(test, allow(clippy::unwrap_used))]

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use tokio::sync::watch;

/// How far a clock can be ahead of the machine: five years, well within the life of a cluster's authority.
const OFFSET_MAX: Duration = Duration::from_secs(5 * 365 * 24 * 3600);
/// How often a clock can be advanced. Every jump is remembered, to convert earlier times.
const JUMPS_MAX: usize = 100_000;

/// A cluster's clock; by default the machine's, which cannot be advanced. Clones show the same time.
#[derive(Debug, Clone, Default)]
pub struct Clock(Option<Arc<watch::Sender<Vec<Jump>>>>);

#[derive(Debug, Clone, Copy)]
struct Jump {
    /// When it happened, by the machine's clock.
    at: Timestamp,
    /// The sum of it and all before.
    offset: Duration,
}

/// Why a clock was not advanced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AdvanceError {
    /// It is the machine's.
    #[error("only the clock of an ephemeral cluster can be advanced")]
    Fixed,
    /// It would be too far ahead.
    #[error("a clock can be at most five years ahead")]
    TooFar,
    /// It was advanced too often.
    #[error("a clock can be advanced at most {JUMPS_MAX} times")]
    TooOften,
}

/// Tells when a clock was advanced.
#[derive(Debug)]
pub struct Jumps(Option<watch::Receiver<Vec<Jump>>>);

impl Clock {
    /// A clock that shows the machine's time until it is advanced.
    #[must_use]
    pub fn movable() -> Self {
        Self(Some(Arc::default()))
    }

    /// The time now.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        Timestamp::now() + self.offset()
    }

    /// How far it is ahead of the machine.
    #[must_use]
    pub fn offset(&self) -> Duration {
        self.last().map_or(Duration::ZERO, |jump| jump.offset)
    }

    /// What it showed when the machine's clock showed `time`.
    #[must_use]
    pub fn at(&self, time: Timestamp) -> Timestamp {
        let Some(jumps) = self.0.as_ref().map(|jumps| jumps.borrow()) else { return time };
        let before = &jumps[..jumps.partition_point(|jump| jump.at <= time)];
        before.last().and_then(|jump| time.checked_add(jump.offset).ok()).unwrap_or(time)
    }

    /// What it showed right after it was last advanced.
    #[must_use]
    pub fn last_jump(&self) -> Option<Timestamp> {
        self.last().map(|jump| jump.at + jump.offset)
    }

    /// How long it is until `time`; zero if that has passed.
    #[must_use]
    pub fn until(&self, time: Timestamp) -> Duration {
        time.duration_since(self.now()).max(SignedDuration::ZERO).unsigned_abs()
    }

    /// Skips time, and wakes everybody who waits.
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

    /// The jumps from now on.
    #[must_use]
    pub fn jumps(&self) -> Jumps {
        Jumps(self.0.as_ref().map(|jumps| jumps.subscribe()))
    }

    /// Waits until it shows `time`, by running or by a jump.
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
    /// Waits for a jump that was not told yet; several may be told as one. Cancel safe.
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
    async fn a_jump_wakes_sleepers_and_leaves_the_past_alone() {
        let (clock, other) = (Clock::movable(), Clock::movable());
        let before = Timestamp::now() - Duration::from_millis(1);
        tokio::join!(clock.sleep_until(before + DAY), async { clock.advance(DAY).unwrap() });
        let after = Timestamp::now();
        assert_eq!((clock.at(before), clock.at(after)), (before, after + DAY));
        assert_eq!(other.offset(), Duration::ZERO);
    }

    #[test]
    fn what_is_refused_changes_nothing() {
        assert_eq!(Clock::default().advance(DAY), Err(AdvanceError::Fixed));
        let clock = Clock::movable();
        clock.advance(DAY).unwrap();
        assert_eq!(clock.advance(Duration::MAX), Err(AdvanceError::TooFar));
        assert_eq!(clock.offset(), DAY);
    }
}
