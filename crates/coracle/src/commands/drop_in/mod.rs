//! Drop-in replacements selected by the program name: `etcd` and `kube-apiserver` for envtest; `k3s`, `ctr`
//! and `cat` for Testcontainers; and `kind`. Each accepts the original's command line.

mod etcd;
mod flags;
mod k3s;
pub(super) mod kind;
mod kube_apiserver;

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use super::shutdown_signal;

/// How often an envtest server checks that its parent test process is still alive.
const PARENT_POLL: Duration = Duration::from_millis(200);

/// Dispatches on the program name in `arguments[0]`. Returns `None` if invoked as Coracle itself.
#[must_use]
pub fn run(arguments: &[OsString]) -> Option<Result<()>> {
    let (program, rest) = arguments.split_first()?;
    match Path::new(program).file_name()?.to_str()? {
        "etcd" => Some(etcd::run(rest)),
        "kube-apiserver" => Some(kube_apiserver::run(rest)),
        "k3s" => Some(k3s::run(rest)),
        "ctr" => Some(k3s::ctr::run(rest)),
        "cat" => Some(k3s::cat(rest)),
        name if kind::matches_name(name) => Some(kind::run(rest)),
        // The entry point of an image is `coracle`, whatever arguments it gets.
        _ if k3s::matches_arguments(rest) => Some(k3s::run(rest)),
        _ => None,
    }
}

/// Waits for a shutdown signal or for the current parent process to exit. envtest puts its servers in their
/// own process groups, so they get no signal when a test is killed.
fn shutdown_signal_or_orphaned() -> impl Future<Output = Result<()>> {
    let parent = rustix::process::getppid();
    async move {
        let orphaned = async {
            while rustix::process::getppid() == parent {
                tokio::time::sleep(PARENT_POLL).await;
            }
        };
        tokio::select! {
            signaled = shutdown_signal() => signaled,
            () = orphaned => Ok(()),
        }
    }
}
