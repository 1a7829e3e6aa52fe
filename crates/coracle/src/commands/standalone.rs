//! Standalone components in the foreground: controllers, scheduler, proxy, gateway.

use anyhow::{Context as _, Result};
use coracle_client::Informers;
use coracle_client::leader::{Durations, Elector};
use coracle_pki::tokens::{LEGACY_ISSUER, Signer};
use tokio_util::sync::CancellationToken;

use super::nodes::unix_path;
use super::shutdown_signal;
use crate::agent::CLUSTER_DOMAIN;
use crate::cli::{Remote, StandaloneControllerManager, StandaloneGateway, StandaloneProxy};
use crate::server::{controllers_config, legacy_token_signer, user_agent};
use crate::tasks::{Tasks, stop_deadline};

pub(super) async fn run_controller_manager(arguments: StandaloneControllerManager) -> Result<()> {
    let StandaloneControllerManager { remote, service_account_private_key_file: key, controllers, acme } =
        arguments;
    let client = coracle_client::remote(&remote.kubeconfig, &user_agent("controller-manager")).await?;
    let mut config = controllers_config(&cluster_ca_pem(&remote)?);
    config.load_balancer_range = controllers.load_balancer_range;
    config.acme = acme.config()?;
    if let Some(key) = key {
        let pem = std::fs::read_to_string(&key).with_context(|| key.display().to_string())?;
        let signer = Signer::new(&pem, LEGACY_ISSUER).context("the key of ServiceAccount tokens")?;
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

pub(super) async fn run_proxy(arguments: StandaloneProxy) -> Result<()> {
    let client = coracle_client::remote(&arguments.remote.kubeconfig, &user_agent("proxy")).await?;
    let config = coracle_proxy::Config {
        node_name: arguments.node_name.unwrap_or_else(crate::host_name),
        network_endpoint: unix_path(&arguments.network_endpoint)?,
        cluster_domain: CLUSTER_DOMAIN.into(),
        checkpoint: None,
    };
    let stop = CancellationToken::new();
    let informers = Informers::new(client.clone(), stop.clone());
    let mut tasks = Tasks::default();
    tasks.spawn("proxy", coracle_proxy::Service::new(config, client, informers).run(stop.clone()));
    until_stopped(tasks, stop).await
}

pub(super) async fn run_gateway(arguments: StandaloneGateway) -> Result<()> {
    let client = coracle_client::remote(&arguments.remote.kubeconfig, &user_agent("gateway")).await?;
    let config = coracle_gateway::Config {
        node_name: arguments.node_name.unwrap_or_else(crate::host_name),
        node_ip: arguments.node_ip,
        network: coracle_gateway::Network::at_socket(&unix_path(&arguments.network_endpoint)?),
        settings: arguments.gateway.settings(),
    };
    let stop = CancellationToken::new();
    let informers = Informers::new(client.clone(), stop.clone());
    let gateway = coracle_gateway::Service::new(
        config,
        coracle_gateway::Clients { node: client.clone(), client, informers },
    )?;
    let mut tasks = Tasks::default();
    if let Some(address) = arguments.metrics_bind_address {
        let listener =
            tokio::net::TcpListener::bind(address).await.with_context(|| format!("metrics at {address}"))?;
        let handle = gateway.handle();
        let metrics = axum::routing::get(async move || {
            let mut text = String::new();
            handle.render_metrics(&mut text);
            text
        });
        let serving = axum::serve(listener, axum::Router::new().route("/metrics", metrics));
        tasks.spawn("metrics", serving.with_graceful_shutdown(stop.clone().cancelled_owned()).into_future());
    }
    tasks.spawn("gateway", gateway.run(stop.clone()));
    until_stopped(tasks, stop).await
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
    let identity = format!("{}_{}", crate::host_name(), std::process::id());
    let elector = Elector::new(client.clone(), "kube-system", name, &identity, Durations::default());
    let (mut tasks, shutdown) = (Tasks::default(), stop.clone());
    tasks.spawn(
        name,
        crate::server::run_as_leader(elector, shutdown, move |stop| component(client, informers, stop)),
    );
    until_stopped(tasks, stop).await
}

/// Waits for a shutdown signal or for a task to exit, then stops the tasks. Signals are handled from this call on.
pub(super) fn until_stopped(mut tasks: Tasks, stop: CancellationToken) -> impl Future<Output = Result<()>> {
    let shutdown = shutdown_signal();
    async move {
        let result = tokio::select! {
            error = tasks.first_exit() => Err(error),
            signalled = shutdown => signalled,
        };
        stop.cancel();
        tasks.join_or_abort(stop_deadline()).await;
        result
    }
}

/// Returns the kubeconfig's cluster CA as PEM, to be published to pods.
fn cluster_ca_pem(arguments: &Remote) -> Result<String> {
    use base64::Engine as _;
    let config = coracle_client::read_kubeconfig(&arguments.kubeconfig)?;
    let cluster = config.clusters.into_iter().find_map(|c| c.cluster).unwrap_or_default();
    if let Some(file) = cluster.certificate_authority {
        return std::fs::read_to_string(&file).with_context(|| file);
    }
    let text = cluster.certificate_authority_data.context("the kubeconfig names no certificate authority")?;
    Ok(String::from_utf8(base64::engine::general_purpose::STANDARD.decode(text)?)?)
}
