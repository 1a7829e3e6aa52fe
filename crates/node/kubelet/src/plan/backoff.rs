//! Exponential backoff for the kubelet's retries.
//!
//! A [`CrashLoop`] counts from the container's exit, as upstream does (the first restart is immediate); a
//! [`Failure`] counts from the failed attempt.

use coracle_objects::pod::reason;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Container;

/// A backoff that starts at `initial_s` and doubles up to `max_s`. It resets after twice `max_s` without a
/// failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackoffPolicy {
    /// First delay, in seconds.
    pub initial_s: i64,
    /// Longest delay, in seconds.
    pub max_s: i64,
}

/// Restarts of a container: 10 s to 5 min, reset after 10 min.
pub const CRASH_LOOP: BackoffPolicy = BackoffPolicy { initial_s: 10, max_s: 300 };
/// Pulls of an image: 10 s to 5 min.
pub const IMAGE_PULL: BackoffPolicy = BackoffPolicy { initial_s: 10, max_s: 300 };
/// Configuration errors, such as a missing ConfigMap: short, so that a fix takes effect soon.
pub const CONFIG: BackoffPolicy = BackoffPolicy { initial_s: 2, max_s: 20 };
/// Containers that the runtime rejects: a broken image rarely recovers.
pub const CREATE: BackoffPolicy = BackoffPolicy { initial_s: 5, max_s: 300 };
/// Polls the runtime while it compiles a module; not a failure.
pub const COMPILE: BackoffPolicy = BackoffPolicy { initial_s: 1, max_s: 1 };
/// Volumes.
pub const MOUNT: BackoffPolicy = BackoffPolicy { initial_s: 1, max_s: 120 };
/// Pod sandboxes.
pub const SANDBOX: BackoffPolicy = BackoffPolicy { initial_s: 1, max_s: 60 };
/// Writes to the API server.
pub const API: BackoffPolicy = BackoffPolicy { initial_s: 1, max_s: 30 };

/// How long `ErrImagePull` is shown before it becomes `ImagePullBackOff`, in seconds.
pub const PULL_ERROR_SHOWN_S: i64 = 2;

/// The smallest backward step of the clock that ends a delay, in seconds.
const CLOCK_STEP_MIN_S: i64 = 60;

/// The backoff policy for a failure reason.
pub fn policy_for(reason: &str) -> BackoffPolicy {
    match reason {
        reason::ERR_IMAGE_PULL | reason::IMAGE_INSPECT_ERROR => IMAGE_PULL,
        reason::CREATE_CONTAINER_ERROR | reason::RUN_CONTAINER_ERROR => CREATE,
        reason::COMPILING => COMPILE,
        reason::FAILED_MOUNT => MOUNT,
        reason::FAILED_CREATE_POD_SANDBOX => SANDBOX,
        _ => CONFIG,
    }
}

impl BackoffPolicy {
    /// The delay that follows a delay of `previous_s` whose failure was at `before`.
    fn next_s(self, previous_s: i64, before: Timestamp, at: Timestamp) -> i64 {
        if seconds_between(before, at) > self.max_s.saturating_mul(2) {
            self.initial_s
        } else {
            previous_s.saturating_mul(2).min(self.max_s)
        }
    }
}

/// A cause of a failed pull or compilation that is not transient.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImageFault {
    /// The image or the credentials are invalid, so a retry cannot help.
    Invalid,
    /// The disk has no space for the image or its compiled code.
    OutOfSpace,
}

/// An attempt that failed, why, and when the next one is due.
#[derive(Debug, Clone, PartialEq)]
pub struct Failure {
    /// A constant of [`reason`].
    pub reason: &'static str,
    /// What went wrong, for the user.
    pub message: String,
    /// The image that could not be pulled, if it belongs to an image volume.
    pub volume_image: Option<String>,
    /// What prevents the pull or the compilation, if that is known.
    pub image_fault: Option<ImageFault>,
    /// When it failed.
    pub failed_at: Timestamp,
    /// The delay before the next attempt, in seconds.
    pub delay_s: i64,
    /// When the next attempt is due.
    pub retry_at: Timestamp,
}

impl Failure {
    /// Records a failure at `at`. The delay grows if `previous` had the same reason.
    pub fn after(
        previous: Option<&Self>,
        policy: BackoffPolicy,
        reason: &'static str,
        message: String,
        at: Timestamp,
    ) -> Self {
        let delay_s = match previous {
            Some(p) if p.reason == reason => policy.next_s(p.delay_s, p.failed_at, at),
            _ => policy.initial_s,
        };
        let retry_at = add_seconds(at, delay_s);
        Self { reason, message, volume_image: None, image_fault: None, failed_at: at, delay_s, retry_at }
    }

    /// The image that failed: the volume's, or else `container`'s.
    pub fn image<'a>(&'a self, container: &'a Container) -> &'a str {
        self.volume_image.as_deref().or(container.image.as_deref()).unwrap_or_default()
    }

    /// Whether the next attempt is still ahead.
    pub fn is_backing_off(&self, now: Timestamp) -> bool {
        is_waiting(now, self.retry_at, self.delay_s)
    }
}

/// Whether a delay of `delay_s` that ends at `until` is still running. If much more than the delay remains,
/// the clock was set back, and waiting could take years.
pub fn is_waiting(now: Timestamp, until: Timestamp, delay_s: i64) -> bool {
    now < until && seconds_between(now, until) <= delay_s.saturating_add(CLOCK_STEP_MIN_S)
}

/// The crash loop backoff of one container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CrashLoop {
    /// The delay after the container's next exit, in seconds.
    pub delay_s: i64,
    /// When the container was last restarted.
    pub restarted_at: Timestamp,
}

impl CrashLoop {
    /// The state after a restart at `now` of a container that exited at `finished`.
    pub fn restarted(previous: Option<&Self>, finished: Timestamp, now: Timestamp) -> Self {
        let delay_s = match previous {
            Some(p) => CRASH_LOOP.next_s(p.delay_s, p.restarted_at, finished),
            None => CRASH_LOOP.initial_s,
        };
        Self { delay_s, restarted_at: now }
    }

    /// When a container that exited at `finished` may start again; `None` means immediately.
    pub fn restart_at(&self, finished: Timestamp) -> Option<Timestamp> {
        let healthy_s = seconds_between(self.restarted_at, finished);
        (healthy_s <= CRASH_LOOP.max_s * 2).then(|| add_seconds(finished, self.delay_s))
    }
}

/// Whole seconds from `a` to `b`, negative when `b` is earlier.
pub fn seconds_between(a: Timestamp, b: Timestamp) -> i64 {
    b.as_second().saturating_sub(a.as_second())
}

/// `at` plus whole seconds; `Timestamp::MAX` on overflow.
pub fn add_seconds(at: Timestamp, seconds: i64) -> Timestamp {
    at.checked_add(SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX)
}

/// `at` plus milliseconds; `Timestamp::MAX` on overflow.
pub fn add_millis(at: Timestamp, millis: i64) -> Timestamp {
    at.checked_add(SignedDuration::from_millis(millis)).unwrap_or(Timestamp::MAX)
}

/// Seconds as Go prints a duration (`10s`, `1m20s`, `5m0s`), which is what users know from
/// these messages.
pub fn go_duration(seconds: i64) -> String {
    let hours = seconds / 3600;
    let minutes = seconds / 60 % 60;
    let rest = seconds % 60;
    match (hours, minutes) {
        (0, 0) => format!("{rest}s"),
        (0, _) => format!("{minutes}m{rest}s"),
        _ => format!("{hours}h{minutes}m{rest}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_ends_when_the_clock_is_set_back() {
        let failed_at = Timestamp::from_second(1_000_000).unwrap();
        let failure = Failure::after(None, CREATE, "reason", String::new(), failed_at);
        assert!(failure.is_backing_off(failed_at));
        assert!(!failure.is_backing_off(add_seconds(failed_at, -3600)));
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn crash_loops_double_to_five_minutes_and_reset_after_ten() {
        let mut now = at(0);
        let mut state: Option<CrashLoop> = None;
        let mut delays = Vec::new();
        for _ in 0..7 {
            let next = CrashLoop::restarted(state.as_ref(), now, now);
            delays.push(next.delay_s);
            now = next.restart_at(now).unwrap();
            state = Some(next);
        }
        assert_eq!(delays, [10, 20, 40, 80, 160, 300, 300]);
        let calm = add_seconds(now, 601);
        assert_eq!(state.unwrap().restart_at(calm), None);
        assert_eq!(CrashLoop::restarted(state.as_ref(), calm, calm).delay_s, 10);
    }

    #[test]
    fn different_failure_kind_resets_backoff() {
        let first = Failure::after(None, IMAGE_PULL, reason::ERR_IMAGE_PULL, "x".into(), at(0));
        assert_eq!((first.delay_s, first.retry_at), (10, at(10)));
        let second = Failure::after(Some(&first), IMAGE_PULL, reason::ERR_IMAGE_PULL, "x".into(), at(10));
        assert_eq!(second.delay_s, 20);
        assert!(second.is_backing_off(at(29)) && !second.is_backing_off(at(30)));
        let other = Failure::after(Some(&second), CREATE, reason::CREATE_CONTAINER_ERROR, "x".into(), at(30));
        assert_eq!(other.delay_s, CREATE.initial_s);
    }

    #[test]
    fn duration_format_matches_go() {
        for (seconds, text) in [(10, "10s"), (80, "1m20s"), (300, "5m0s"), (3661, "1h1m1s")] {
            assert_eq!(go_duration(seconds), text);
        }
    }
}
