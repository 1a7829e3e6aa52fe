//! What test clusters offer in addition to Kubernetes: the proxy, custom DNS names, the stand-in for cert-manager,
//! and the objects that kind has.

mod cert_manager;
mod custom_dns;
mod kind_compat;
mod proxy;

use coracle_test_support::tool;

use crate::harness::Cluster;

/// Starts an ephemeral cluster. Returns `None` if `kubectl` or one of the `tools` is missing.
fn start(flags: &[&str], tools: &[&str]) -> Option<Cluster> {
    ["kubectl"].iter().chain(tools).try_for_each(|name| tool(name).map(drop))?;
    let mut cluster = Cluster::start().ephemeral_defaults().flags(flags).launch().unwrap();
    cluster.shell.inherits_environment = false;
    for (name, field) in [("PROXY", "proxy"), ("SERVER", "server")] {
        cluster.shell.export(name, cluster.ready_json[field].as_str().unwrap_or_default());
    }
    Some(cluster)
}
