//! What all guests do with a request.

use std::io::Write as _;
use std::sync::atomic::{AtomicU32, Ordering};

/// Records the request ID, if any, and splits the path into an action and its argument.
pub fn parse(target: &str) -> (&str, &str) {
    let (path, id) = target.split_once('?').unwrap_or((target, ""));
    if !id.is_empty() {
        let mut ids = std::fs::OpenOptions::new().append(true).open("/executions/ids").unwrap();
        ids.write_all(format!("{id}\n").as_bytes()).unwrap();
    }
    path[1..].split_once('/').unwrap_or((&path[1..], "0"))
}

pub fn describe(scheme: impl std::fmt::Debug) -> String {
    static REQUESTS: AtomicU32 = AtomicU32::new(0);
    format!("{scheme:?} request {}\n", REQUESTS.fetch_add(1, Ordering::Relaxed) + 1)
}
