//! `--internal`: the address at which the pods of one cluster reach the API server of another.

use anyhow::{Context as _, Result};
use coracle_cli_support::kubeconfig::Entries;
use coracle_hint::WithHint as _;
use coracle_named_clusters::named::{Named, Record};

/// The name of the host's loopback in pods. The API server's certificate has it.
pub(super) const HOST: &str = "host.coracle.internal";

/// The kubeconfig entries of a cluster, for use in a pod.
pub(super) fn entries(record: &Record) -> Result<Entries> {
    let port = loopback_port(record)
        .context("--internal needs an API server that listens on 127.0.0.1")
        .hint("remove networking.apiServerAddress from the cluster's config")?;
    Ok(record.entries.with_server(&format!("https://{HOST}:{port}")))
}

/// Whether the API server of a running cluster that `kind` created has this port. Blocking.
pub(super) fn is_api_port(port: u16) -> bool {
    let has_port =
        |record: &Record| record.context.starts_with("kind-") && loopback_port(record) == Some(port);
    match Named::find_running(has_port) {
        Ok(record) => record.is_some(),
        Err(error) => {
            tracing::warn!(port, "denied a connection to the host: {error:#}");
            false
        }
    }
}

fn loopback_port(record: &Record) -> Option<u16> {
    record.entries.server().strip_prefix("https://127.0.0.1:")?.parse().ok()
}
