//! The last hour of requests that a gateway has served, by route.
//!
//! The gateway records requests in a [`History`], and the node API serves it as a [`Report`] at `/traffic`. Servers add
//! up the reports of all gateways when a user requests them, so nothing is sent or stored otherwise.
//!
//! # Invariants
//!
//! - A route uses memory only for the hour after a request, and the amount does not depend on the request rate.
//! - Routes are identified by UID, so a new object never inherits the history of a deleted one.
//! - Query strings, headers, bodies and client addresses are not recorded.
//!
//! This crate does no I/O. Callers pass the time, in Unix seconds.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod counts;
mod history;
mod report;

pub use counts::{Counts, LATENCY_BOUNDS, QUANTILES};
pub use history::{History, Request};
pub use report::{Failure, Minute, Report, Route, RouteReport, Selection};

/// The length of the intervals in which requests are counted, in seconds.
pub const MINUTE_S: i64 = 60;
/// The number of minutes in the history, including the current one. Older ones are dropped.
pub const MINUTES: u8 = 60;
/// Failed requests that are retained for each route. The oldest one is dropped for a new one.
pub const FAILURES_MAX: usize = 10;

/// The start of the minute that contains `time`.
#[must_use]
pub fn minute_of(time: i64) -> i64 {
    time.saturating_sub(time.rem_euclid(MINUTE_S))
}

/// The start of the last `minutes` minutes, of which the last one contains `now`.
#[must_use]
pub fn window_start(now: i64, minutes: u8) -> i64 {
    minute_of(now).saturating_sub((i64::from(minutes) - 1) * MINUTE_S)
}
