//! Dedicated loopback addresses and network namespaces.

use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

use coracle_cluster::LoopbackBlock;
use coracle_test_support::tool;

use super::Process;

/// Set when a test runs in its own network namespace.
const INSIDE: &str = "CORACLE_TEST_OWN_NETWORK";

/// Reserves a block of loopback addresses until the test process exits, and returns the first one.
pub(crate) fn unique_ip() -> Ipv4Addr {
    Box::leak(Box::new(LoopbackBlock::reserve().unwrap())).first()
}

/// Reruns the test `name` in its own network and mount namespaces. Returns whether this is the inner run. Skips the test
/// if the machine does not allow that.
pub(crate) fn in_own_network(name: &str) -> bool {
    if std::env::var_os(INSIDE).is_some() {
        assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
        return true;
    }
    let (Some(unshare), Some(_), Some(_)) = (tool("unshare"), tool("ip"), tool("nft")) else { return false };
    if !Command::new(&unshare).args(["-Urnm", "true"]).status().is_ok_and(|status| status.success()) {
        coracle_test_support::skip("unshare", "this user cannot create network namespaces");
        return false;
    }
    let program = std::env::current_exe().unwrap();
    let mut inside = Command::new(unshare);
    inside.arg("-Urnm").arg(program).args([name, "--exact", "--nocapture"]).env(INSIDE, "1");
    // The test can take longer than the timeout of `Process::wait`.
    assert!(Process::spawn(inside.stderr(Stdio::piped())).child.wait().unwrap().success());
    false
}
