//! The time of a request: the clock of the server that answers it.
//!
//! It is task-local, since objects are stamped at many depths and several servers may share a process. Outside of
//! a request it is the machine's. Credentials and the audit log never use it.

use coracle_clock::Clock;
use jiff::Timestamp;

tokio::task_local! {
    static CLOCK: Clock;
}

/// Answers a request by this clock.
pub(crate) fn scope<F: Future>(clock: Clock, request: F) -> impl Future<Output = F::Output> {
    CLOCK.scope(clock, request)
}

/// The time that objects are stamped with.
pub(crate) fn now() -> Timestamp {
    CLOCK.try_with(Clock::now).unwrap_or_else(|_| Timestamp::now())
}
