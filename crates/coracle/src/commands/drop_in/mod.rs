//! The program under the names of others: `etcd` and `kube-apiserver` for envtest, `k3s`, `ctr` and `cat` for
//! Testcontainers. Each takes the command line of the program that it stands in for.

mod etcd;
mod flags;
mod k3s;
mod kube_apiserver;

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use super::shutdown_signal;

/// How often a server of envtest checks that the test which started it still lives.
const PARENT_POLL: Duration = Duration::from_millis(200);

/// Runs the program that `arguments` ask for by their first, the name; `None` if that is Coracle itself.
#[must_use]
pub fn run(arguments: &[OsString]) -> Option<Result<()>> {
    let (program, rest) = arguments.split_first()?;
    match Path::new(program).file_name()?.to_str()? {
        "etcd" => Some(etcd::run(rest)),
        "kube-apiserver" => Some(kube_apiserver::run(rest)),
        "k3s" => Some(k3s::run(rest)),
        "ctr" => Some(k3s::ctr::run(rest)),
        "cat" => Some(k3s::cat(rest)),
        // The entry point of an image is `coracle`, whatever arguments it gets.
        _ if k3s::matches_arguments(rest) => Some(k3s::run(rest)),
        _ => None,
    }
}

/// Waits for a signal, or until the process that is the parent now has ended. envtest gives its servers process
/// groups of their own, so nothing else tells them when a test is killed.
fn shutdown_signal_or_orphaned() -> impl Future<Output = Result<()>> {
    let parent = rustix::process::getppid();
    async move {
        let orphaned = async {
            while rustix::process::getppid() == parent {
                tokio::time::sleep(PARENT_POLL).await;
            }
        };
        tokio::select! {
            signalled = shutdown_signal() => signalled,
            () = orphaned => Ok(()),
        }
    }
}
