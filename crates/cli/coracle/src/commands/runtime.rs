//! `coracle agent runtime`: the container runtime and the network of one node, for a kubelet in another process.

use anyhow::Result;
use coracle_agent::standalone::{StandaloneRuntimeConfig, node_name, start_runtime};
use coracle_util::tasks::Tasks;
use tokio_util::sync::CancellationToken;

use super::lifecycle::until_stopped;
use super::metrics::ComponentMetrics;
use crate::cli::StandaloneRuntime;

pub(super) async fn run(arguments: StandaloneRuntime) -> Result<()> {
    let dir = super::migration::open_standalone(&arguments.dir.data_dir)?;
    let mut tasks = Tasks::default();
    let stop = CancellationToken::new();
    let metrics = ComponentMetrics::start(&arguments.metrics, &mut tasks, &stop).await?;
    let config = StandaloneRuntimeConfig {
        node_name: node_name(dir.path(), arguments.node_name)?,
        node_ip: arguments.node_ip,
        kubeconfig: arguments.kubeconfig,
        pod_cidr: arguments.pod_cidr,
        allow_privileged: arguments.allow_host_path,
        allow_host_network: arguments.allow_host_network,
        exposed_host_ports: arguments.expose_host_ports,
        isolation: arguments.runtime.isolation(false)?,
        metrics: metrics.registry.clone(),
        telemetry: coracle_telemetry::Config::from_env()?,
    };
    let socket = start_runtime(dir.path(), config, &mut tasks, &stop).await?;
    let stopped = until_stopped(tasks, stop);
    println!("CRI: unix://{}", socket.display());
    stopped.await
}
