//! Real and fake in-process nodes. Each runs in a task that tests can power off and on.

use std::time::Duration;

use anyhow::Result;
use coracle_agent::Agent;
use coracle_kubelet::Service;
use coracle_server::test_controls::NodePower;
use coracle_util::clock::Clock;
use coracle_util::tasks::stop_deadline;
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

/// The part of the shutdown timeout reserved for the servers.
const SERVERS_STOP_RESERVE: Duration = Duration::from_secs(1);

/// A real node's start function and its pods' shutdown grace period.
pub(crate) struct RealNode {
    pub(crate) start: Box<dyn Fn() -> BoxFuture<'static, Result<Agent>> + Send + Sync>,
    pub(crate) shutdown_grace: Duration,
}

/// Runs a real node, which has started as `agent`, until `stop`.
pub(crate) async fn run_real(
    mut agent: Agent,
    node: RealNode,
    power: NodePower,
    (clock, stop): (Clock, CancellationToken),
) -> Result<()> {
    loop {
        let ready = agent.ready();
        tokio::select! {
            error = agent.wait_for_failure() => {
                agent.kill().await;
                return Err(error);
            }
            () = stop.cancelled() => {
                // Leave the servers time to stop even if the guests use all of theirs.
                agent.stop(stop_deadline() + node.shutdown_grace - SERVERS_STOP_RESERVE).await;
                return Ok(());
            }
            () = power.run_until_turned_off(ready) => agent.kill().await,
        }
        if !power.wait_for_restart(&clock, &stop).await {
            return Ok(());
        }
        agent = (node.start)().await?;
    }
}

/// Runs a fake node until `stop`.
pub(crate) async fn run_fake(
    new_kubelet: impl Fn() -> Service,
    power: NodePower,
    (clock, stop): (Clock, CancellationToken),
) -> Result<()> {
    loop {
        let (ready, running) = {
            let kubelet = new_kubelet();
            (kubelet.handle().ready(), kubelet.run(stop.clone()))
        };
        tokio::select! {
            ended = running => return Ok(ended?),
            () = power.run_until_turned_off(ready) => {}
        }
        if !power.wait_for_restart(&clock, &stop).await {
            return Ok(());
        }
    }
}
