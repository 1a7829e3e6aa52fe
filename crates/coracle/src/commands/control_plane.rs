//! `coracle controller-manager` and `coracle scheduler`: standalone control-plane components.

use anyhow::{Context as _, Result};
use coracle_bootstrap::kubeconfig::CurrentContext;
use coracle_client::leader::{Durations, Elector};
use coracle_client::{Informers, user_agent};
use coracle_pki::tokens::{LEGACY_ISSUER, Signer};
use coracle_server::controllers::{controllers_config, legacy_token_signer};
use coracle_util::host::host_name;
use coracle_util::tasks::Tasks;
use tokio_util::sync::CancellationToken;

use super::lifecycle::until_stopped;
use crate::cli::{Remote, StandaloneControllerManager};

pub(super) async fn run_controller_manager(arguments: StandaloneControllerManager) -> Result<()> {
    let StandaloneControllerManager { remote, service_account_private_key_file: key, controllers, acme } =
        arguments;
    let client = coracle_client::remote(&remote.kubeconfig, &user_agent("controller-manager")).await?;
    let mut config = controllers_config(&CurrentContext::read(&remote.kubeconfig)?.ca_pem()?);
    config.load_balancer_range = controllers.load_balancer_range;
    config.acme = acme.config()?;
    if let Some(key) = key {
        let pem =
            std::fs::read_to_string(&key).with_context(|| format!("failed to read {}", key.display()))?;
        let signer =
            Signer::new(&pem, LEGACY_ISSUER).context("invalid --service-account-private-key-file")?;
        config.token_signer = Some(legacy_token_signer(signer));
    }
    run_with_leader_election("kube-controller-manager", client, move |client, informers, stop| {
        coracle_controllers::Service::new(config, client, informers).run(stop)
    })
    .await
}

pub(super) async fn run_scheduler(arguments: Remote) -> Result<()> {
    let client = coracle_client::remote(&arguments.kubeconfig, &user_agent("scheduler")).await?;
    run_with_leader_election("kube-scheduler", client, |client, informers, stop| {
        coracle_scheduler::Service::new(coracle_scheduler::Config::default(), client, informers).run(stop)
    })
    .await
}

/// Runs `component` while this process holds the leader Lease.
async fn run_with_leader_election<F, Fut, E>(
    name: &'static str,
    client: kube::Client,
    component: F,
) -> Result<()>
where
    F: FnOnce(kube::Client, Informers, CancellationToken) -> Fut + Send + 'static,
    Fut: Future<Output = Result<(), E>> + Send + 'static,
    E: Into<anyhow::Error> + Send + 'static,
{
    let stop = CancellationToken::new();
    let informers = Informers::new(client.clone(), stop.clone());
    let identity = format!("{}_{}", host_name(), std::process::id());
    let elector = Elector::new(client.clone(), "kube-system", name, &identity, Durations::default());
    let (mut tasks, shutdown) = (Tasks::default(), stop.clone());
    tasks.spawn(
        name,
        coracle_server::controllers::run_as_leader(elector, shutdown, move |stop| {
            component(client, informers, stop)
        }),
    );
    until_stopped(tasks, stop).await
}
