//! Records requests in the history of the last hour, and frees them when they expire. While the history is empty,
//! there is no timer.

use std::sync::Arc;
use std::time::Duration;

use coracle_traffic::{History, Request, Route};
use http::Method;
use http::request::Parts;
use smallvec::SmallVec;
use tokio::sync::Notify;

use super::RequestOutcome;

/// How much of a path is copied for each request, in bytes. The rest is not recorded.
const PATH_BYTES_MAX: usize = 128;
/// How often expired requests are freed.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

/// The writer of a gateway's history.
#[derive(Debug)]
pub(crate) struct Traffic {
    pub(crate) history: Arc<History>,
    /// Notified when the history is no longer empty.
    activated: Notify,
}

/// The method and the start of the path. They are copied, so that a long response does not retain the request's buffer.
#[derive(Debug)]
pub(crate) struct RequestLine {
    method: Method,
    path: SmallVec<u8, PATH_BYTES_MAX>,
}

impl Traffic {
    pub(super) fn new() -> Self {
        Self { history: Arc::new(History::new(now())), activated: Notify::new() }
    }

    /// Records a request, unless it matched no route.
    pub(crate) fn record(&self, line: &RequestLine, outcome: &RequestOutcome<'_>, is_interrupted: bool) {
        let Some(source) = outcome.source else { return };
        let request = Request {
            route: Route {
                kind: source.kind,
                namespace: &source.namespace,
                name: &source.name,
                uid: &source.uid,
                service: outcome.service,
            },
            method: line.method.as_str(),
            path: &line.path,
            status: outcome.status,
            duration: outcome.duration,
            error: outcome.error,
            is_interrupted,
        };
        if self.history.record(&request, now()) {
            self.activated.notify_one();
        }
    }

    /// Frees expired requests. Never returns.
    pub(crate) async fn expire(&self) {
        loop {
            self.activated.notified().await;
            while self.history.expire(now()) {
                tokio::time::sleep(EXPIRY_INTERVAL).await;
            }
        }
    }
}

impl RequestLine {
    pub(crate) fn of(head: &Parts) -> Self {
        let path = head.uri.path().as_bytes();
        let path = SmallVec::from(path.get(..PATH_BYTES_MAX).unwrap_or(path));
        Self { method: head.method.clone(), path }
    }
}

fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}
