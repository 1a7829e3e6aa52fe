//! `coracle admin rollout status`.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_client::Api;
use coracle_device_rollout::status::{RolloutStatus, label_selector};
use coracle_hint::WithHint as _;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet};
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;

use super::output;
use super::target::Target;
use crate::cli::RolloutStatusArgs;
use crate::terminal;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long `--wait` tolerates an unavailable server, such as one that is restarting.
const OUTAGE_MAX: Duration = Duration::from_secs(120);

pub(super) async fn status(arguments: RolloutStatusArgs) -> Result<()> {
    let RolloutStatusArgs { name, namespace, wait, timeout, output, cluster } = arguments;
    let client = Target::resolve(&cluster)?.check("rollout").await?;
    let namespace = namespace.as_deref().unwrap_or(client.default_namespace());
    let fetch = async || {
        fetch(&client, namespace, &name)
            .await
            .with_context(|| format!("failed to get the rollout of DaemonSet {name}"))
    };
    let must_wait =
        |status: &RolloutStatus| wait && status.failed == 0 && (!status.observed || status.pending > 0);

    let mut status = fetch().await?;
    let started_at = Instant::now();
    let spinner = terminal::spinner(String::new());
    let has_time = || timeout.is_none_or(|timeout| started_at.elapsed() < timeout);
    let mut fetched_at = started_at;
    while must_wait(&status) && has_time() {
        spinner.set_message(summary(&status));
        tokio::time::sleep(POLL_INTERVAL).await;
        match fetch().await {
            Ok(latest) => (status, fetched_at) = (latest, Instant::now()),
            Err(error) if has_time() && should_retry(&error, fetched_at.elapsed()) => {}
            Err(error) => return Err(error),
        }
    }
    drop(spinner);

    let rows =
        status.nodes.iter().map(|node| vec![node.name.clone(), node.state.to_owned(), node.message.clone()]);
    let table = output::table(&["NODE", "STATE", "MESSAGE"], rows);
    output::print(output, &status, &format!("{table}\n\n{}", summary(&status)))?;
    ensure!(
        status.failed == 0,
        anyhow!("the rollout of DaemonSet {name} has failed").hint(format!(
            "apply a fixed version, or run `kubectl rollout undo daemonset/{name} -n {namespace}`"
        ))
    );
    ensure!(!must_wait(&status), "timed out waiting for the rollout of DaemonSet {name}");
    Ok(())
}

async fn fetch(client: &kube::Client, namespace: &str, name: &str) -> Result<RolloutStatus> {
    let set = Api::<DaemonSet>::namespaced(client.clone(), namespace).get(name).await?;
    let selected = ListParams::default().labels(&label_selector(&set));
    let revisions = Api::<ControllerRevision>::namespaced(client.clone(), namespace).list(&selected).await?;
    let pods = Api::<Pod>::namespaced(client.clone(), namespace).list(&selected).await?;
    let revisions: Vec<_> = revisions.items.iter().collect();
    let pods: Vec<_> = pods.items.iter().collect();
    Ok(RolloutStatus::new(&set, &revisions, &pods))
}

fn should_retry(error: &anyhow::Error, outage: Duration) -> bool {
    let is_rejected = matches!(error.downcast_ref::<kube::Error>(), Some(kube::Error::Api(status)) if status.code < 500 && status.code != 429);
    !is_rejected && outage < OUTAGE_MAX
}

fn summary(RolloutStatus { updated, pending, offline, failed, deferred, .. }: &RolloutStatus) -> String {
    let deferred = if *deferred > 0 { format!(", {deferred} deferred") } else { String::new() };
    format!("{updated} updated, {pending} pending, {offline} offline, {failed} failed{deferred}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_through_a_short_outage_but_not_a_rejection() {
        let refused = anyhow::Error::new(kube::Error::Service("connection refused".into()));
        assert!(should_retry(&refused, POLL_INTERVAL));
        assert!(!should_retry(&refused, OUTAGE_MAX));
        for (code, expected) in [(503, true), (429, true), (404, false)] {
            let error = kube::Error::Api(Box::new(kube::core::Status { code, ..Default::default() }));
            assert_eq!(should_retry(&anyhow::Error::new(error).context("failed"), POLL_INTERVAL), expected);
        }
    }
}
