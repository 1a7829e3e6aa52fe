//! `coracle agent proxy` and `coracle agent gateway`: standalone node components.

use anyhow::Result;
use coracle_client::Informers;
use coracle_metrics::Component;
use coracle_objects::cluster_defaults::CLUSTER_DOMAIN;
use coracle_util::host::host_name;
use coracle_util::tasks::Tasks;
use futures::FutureExt as _;
use tokio_util::sync::CancellationToken;

use super::lifecycle::until_stopped;
use super::metrics::ComponentMetrics;
use super::nodes::unix_path;
use crate::cli::{StandaloneGateway, StandaloneProxy};

pub(super) async fn run_proxy(arguments: StandaloneProxy) -> Result<()> {
    let mut tasks = Tasks::default();
    let stop = CancellationToken::new();
    let metrics = ComponentMetrics::start(&arguments.metrics, &mut tasks, &stop).await?;
    let client = metrics.client(&arguments.remote, "proxy", Component::Proxy).await?;
    let config = coracle_kube_proxy::Config {
        node_name: arguments.node_name.unwrap_or_else(host_name),
        network_endpoint: unix_path(&arguments.network_endpoint)?,
        cluster_domain: CLUSTER_DOMAIN.into(),
        checkpoint: None,
        local_pods: None,
        metrics: metrics.registry.clone(),
    };
    let informers = Informers::new(client.clone(), stop.clone());
    tasks.spawn("proxy", coracle_kube_proxy::Service::new(config, client, informers).run(stop.clone()));
    until_stopped(tasks, stop).await
}

pub(super) async fn run_gateway(arguments: StandaloneGateway) -> Result<()> {
    let mut tasks = Tasks::default();
    let stop = CancellationToken::new();
    let metrics = ComponentMetrics::start(&arguments.metrics, &mut tasks, &stop).await?;
    let client = metrics.client(&arguments.remote, "gateway", Component::Kubelet).await?;
    let node_name = arguments.node_name.unwrap_or_else(host_name);
    let telemetry = coracle_telemetry::Config::from_env()?;
    let telemetry = coracle_telemetry::Service::new(telemetry, &node_name, &metrics.registry);
    let config = coracle_gateway::Config {
        node_name,
        telemetry: telemetry.handle(),
        node_ip: arguments.node_ip,
        network: coracle_gateway::Network::at_socket(&unix_path(&arguments.network_endpoint)?),
        checkpoint: None,
        local_pods: None,
        settings: arguments.gateway.settings(),
        metrics: metrics.registry.clone(),
    };
    let informers = Informers::new(client.clone(), stop.clone());
    // The last spans are flushed after the requests have drained.
    let drained = CancellationToken::new();
    tasks.spawn("telemetry", telemetry.run(config.network.telemetry_dialer(config.node_ip), drained.clone()));
    let gateway = coracle_gateway::Service::new(
        config,
        coracle_gateway::Clients { node: client.clone(), client, informers },
    )?;
    tasks.spawn("gateway", gateway.run(stop.clone()).inspect(move |_| drained.cancel()));
    until_stopped(tasks, stop).await
}
