//! `coracle server controller-manager` and `coracle server scheduler`: standalone control-plane components.

use anyhow::{Context as _, Result, ensure};
use coracle_bootstrap::address_ranges;
use coracle_bootstrap::kubeconfig::CurrentContext;
use coracle_client::Informers;
use coracle_client::leader::{Durations, Elector};
use coracle_metrics::{Component, Registry};
use coracle_objects::address_ranges::AddressRanges;
use coracle_pki::tokens::{LEGACY_ISSUER, Signer};
use coracle_server::controllers::{
    CONTROLLER_MANAGER_LEASE, SCHEDULER_LEASE, controllers_config, legacy_token_signer,
};
use coracle_util::host::host_name;
use coracle_util::tasks::Tasks;
use tokio_util::sync::CancellationToken;

use super::lifecycle::until_stopped;
use super::metrics::ComponentMetrics;
use crate::cli::{MetricsArgs, Remote, StandaloneControllerManager, StandaloneScheduler};

pub(super) async fn run_controller_manager(arguments: StandaloneControllerManager) -> Result<()> {
    let StandaloneControllerManager {
        remote,
        service_account_private_key_file: key,
        metrics,
        controllers,
        acme,
    } = arguments;
    ensure!(acme.domain.is_none(), "--domain requires `coracle up` or `coracle server`");
    let mut config =
        controllers_config(&CurrentContext::read(&remote.kubeconfig)?.ca_pem()?, AddressRanges::default());
    config.load_balancer_range = controllers.load_balancer_range;
    config.acme = acme.config()?;
    if let Some(key) = key {
        let pem =
            coracle_util::text::read(&key).with_context(|| format!("failed to read {}", key.display()))?;
        let signer =
            Signer::new(&pem, LEGACY_ISSUER).context("invalid --service-account-private-key-file")?;
        config.token_signer = Some(legacy_token_signer(signer));
    }
    let run = move |client: kube::Client, informers, metrics, stop| async move {
        let ranges = address_ranges::fetch(&client).await.context("failed to fetch the address ranges")?;
        let cluster_cidr = ranges.pods;
        let node_mask = ranges.node_mask();
        let version = server_version(&client).await?;
        let config = coracle_controllers::Config { version, cluster_cidr, node_mask, metrics, ..config };
        coracle_controllers::Service::new(config, client, informers)
            .run(stop)
            .await
            .map_err(anyhow::Error::from)
    };
    run_with_leader_election(Component::ControllerManager, CONTROLLER_MANAGER_LEASE, &remote, &metrics, run)
        .await
}

pub(super) async fn run_scheduler(arguments: StandaloneScheduler) -> Result<()> {
    let StandaloneScheduler { remote, metrics } = arguments;
    let run = |client: kube::Client, informers, metrics, stop| async move {
        let version = server_version(&client).await?;
        let config = coracle_scheduler::Config { version, metrics, ..Default::default() };
        coracle_scheduler::Service::new(config, client, informers)
            .run(stop)
            .await
            .map_err(anyhow::Error::from)
    };
    run_with_leader_election(Component::Scheduler, SCHEDULER_LEASE, &remote, &metrics, run).await
}

/// The release that the API server emulates, or the current one if that cannot be emulated.
async fn server_version(client: &kube::Client) -> Result<coracle_api::Version> {
    let reported = client.apiserver_version().await.context("failed to fetch the server version")?;
    Ok(format!("{}.{}", reported.major, reported.minor).parse().unwrap_or_default())
}

/// Calls `run` once this process holds the leader Lease. Metrics are also served while it is on standby.
async fn run_with_leader_election<F, Fut, E>(
    component: Component,
    lease: &'static str,
    remote: &Remote,
    metrics: &MetricsArgs,
    run: F,
) -> Result<()>
where
    F: FnOnce(kube::Client, Informers, Registry, CancellationToken) -> Fut + Send + 'static,
    Fut: Future<Output = Result<(), E>> + Send + 'static,
    E: Into<anyhow::Error> + Send + 'static,
{
    let mut tasks = Tasks::default();
    let stop = CancellationToken::new();
    let metrics = ComponentMetrics::start(metrics, &mut tasks, &stop).await?;
    let client = metrics.client(remote, component.name(), component).await?;
    let informers = Informers::new(client.clone(), stop.clone());
    let identity = format!("{}_{}", host_name(), std::process::id());
    let registry = metrics.registry.clone();
    let elector = Elector::new(client.clone(), "kube-system", lease, &identity, Durations::default())
        .with_metrics(&registry, component);
    let run = move |stop| run(client, informers, registry, stop);
    tasks.spawn(lease, coracle_server::controllers::run_as_leader(elector, stop.clone(), run));
    until_stopped(tasks, stop).await
}
