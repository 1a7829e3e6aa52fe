//! A command that has printed that it is ready shuts down cleanly on SIGTERM.

use std::process::Command;

use crate::harness::{coracle, spawn_until_line};

/// A late handler loses the race only in some runs.
const ATTEMPTS: usize = 20;

fn assert_stops_cleanly(command: impl Fn() -> Command, ready: &str) {
    for _ in 0..ATTEMPTS {
        let status = spawn_until_line(command(), ready).0.stop();
        assert!(status.success(), "{status}");
    }
}

#[test]
fn the_store_handles_sigterm_once_it_is_ready() {
    let dir = tempfile::tempdir().unwrap();
    assert_stops_cleanly(
        || coracle(dir.path(), &["server", "store", "--etcd-listen", "127.0.0.1:0"]),
        "etcd API: ",
    );
}

#[test]
fn the_runtime_handles_sigterm_once_it_is_ready() {
    let dir = tempfile::tempdir().unwrap();
    assert_stops_cleanly(|| coracle(dir.path(), &["agent", "runtime", "--node-name", "n"]), "CRI: ");
}
