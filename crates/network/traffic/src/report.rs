//! The request and response formats of `/traffic` in the node API. Times are Unix seconds on the node's clock.

use serde::{Deserialize, Serialize};

use crate::counts::Counts;
use crate::{MINUTE_S, minute_of};

/// Maximum length of a failure's method, in bytes. A longer one is truncated.
const METHOD_BYTES_MAX: usize = 16;
/// Maximum length of a failure's path and of its message, in bytes. Longer ones are truncated.
const TEXT_BYTES_MAX: usize = 128;

/// The query parameters that select a part of the history.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Selection {
    /// Selects only the routes in this namespace.
    pub namespace: Option<String>,
    /// Selects only the route object with this UID, and includes its failed requests.
    pub uid: Option<String>,
    /// Selects only this many of the latest minutes. Routes without requests in them are still listed.
    pub minutes: Option<u8>,
}

/// A part of one gateway's history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// When the report was created.
    pub time: i64,
    /// When the gateway started. Earlier requests are unknown.
    pub started_at: i64,
    /// Whether requests to the selected namespace were not recorded, because too many routes were active.
    pub has_overflowed: bool,
    /// The routes that had requests in the last hour.
    pub routes: Vec<RouteReport>,
}

/// An Ingress or a Gateway API route, and one of its backends. `S` is a borrowed or an owned string.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route<S> {
    /// The object's kind.
    pub kind: S,
    /// The object's namespace.
    pub namespace: S,
    /// The object's name.
    pub name: S,
    /// The object's UID.
    pub uid: S,
    /// The backend Service. Empty for requests that ended before a backend was chosen.
    pub service: S,
}

/// The requests to one route.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteReport {
    /// The route.
    pub route: Route<String>,
    /// The minutes that had requests, oldest first.
    pub minutes: Vec<Minute>,
    /// The latest failed requests, oldest first.
    pub failures: Vec<Failure>,
}

/// The requests that were completed in one minute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Minute {
    /// The start of the minute.
    pub start: i64,
    /// Its requests.
    pub counts: Counts,
}

/// A request that got a 5xx response, or whose response was interrupted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Failure {
    /// When the request ended.
    pub time: i64,
    /// The HTTP method.
    pub method: String,
    /// The path, without parameters and the query string.
    pub path: String,
    /// The HTTP status.
    pub status: u16,
    /// The time until the request ended, in milliseconds.
    pub duration_ms: u32,
    /// The gateway's explanation. `None` if the backend sent the response.
    pub message: Option<String>,
}

impl Report {
    /// The seconds to add to the report's times to convert them to a clock that now shows `now`. The result is a whole
    /// number of minutes, so that the minutes of all gateways stay aligned.
    #[must_use]
    pub fn clock_offset(&self, now: i64) -> i64 {
        minute_of(now.saturating_sub(self.time).saturating_add(MINUTE_S / 2))
    }
}

impl Failure {
    /// Limits the length of the texts, and removes the parts of the path that often carry credentials.
    #[must_use]
    pub fn sanitized(self) -> Self {
        let path = self.path.split(['?', '#', ';']).next().unwrap_or_default();
        Self {
            method: truncate(&self.method, METHOD_BYTES_MAX),
            path: truncate(path, TEXT_BYTES_MAX),
            message: self.message.as_deref().map(|message| truncate(message, TEXT_BYTES_MAX)),
            ..self
        }
    }
}

fn truncate(text: &str, bytes_max: usize) -> String {
    text[..text.floor_char_boundary(bytes_max)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Traffic records
    #[test]
    fn failures_are_bounded_and_omit_parameters() {
        for (path, expected) in [("/a?token=b", "/a"), ("/a;jsessionid=b/c", "/a"), ("/a#b", "/a"), ("", "")]
        {
            assert_eq!(Failure { path: path.into(), ..Failure::default() }.sanitized().path, expected);
        }

        let long = "€".repeat(1000);
        let failure =
            Failure { method: long.clone(), path: long.clone(), message: Some(long), ..Failure::default() };
        let failure = failure.sanitized();
        assert_eq!(
            [failure.method.len(), failure.path.len(), failure.message.unwrap().len()],
            [15, 126, 126]
        );
    }

    #[test]
    fn clock_offset_ignores_small_differences() {
        let report = Report { time: 1000, ..Report::default() };
        assert_eq!([998, 1002, 1100, 400].map(|now| report.clock_offset(now)), [0, 0, 120, -600]);
    }
}
