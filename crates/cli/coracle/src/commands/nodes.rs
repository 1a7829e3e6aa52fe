//! `coracle agent`, and the code that `coracle agent kubelet` shares with it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use coracle_agent::Connectivity;
use coracle_agent::standalone::{LanAddress, StandaloneAgent, StandaloneAgentConfig, node_name};
use coracle_bootstrap::credentials::NodeCredentials;
use coracle_bootstrap::discovery::discover_grant;
use coracle_bootstrap::token::JoinToken;
use coracle_hint::WithHint as _;
use coracle_upgrade::{Launch, NodeHealth, Watchdog, watch_node_upgrades};
use coracle_util::datadir::DataDir;
use futures::FutureExt as _;
use tokio_util::sync::CancellationToken;

use super::lifecycle::Foreground;
use super::shutdown_signal;
use super::token_kind::TokenKind;
use crate::cli;

/// How often a node that must restart checks whether the trial run of a new binary has ended.
const TRIAL_CHECK_PERIOD: Duration = Duration::from_secs(5);
/// How long an agent may take to start, or to stop after its pods' grace period, before it counts as hung.
const TRANSITION_TIMEOUT: Duration = Duration::from_secs(15 * 60);

pub(super) async fn run_agent(arguments: cli::Agent, launch: Launch) -> Result<()> {
    launch.watchdog().allow(TRANSITION_TIMEOUT);
    arguments.check_autonomy()?;
    let endpoint = arguments.container_runtime_endpoint.as_deref().map(unix_path).transpose()?;
    let isolation = arguments.runtime.isolation(false)?;
    let dir = coracle_local_migration::open(&arguments.dir.data_dir)?;
    let node_name = node_name(dir.path(), arguments.node_name.clone())?;
    let pki_dir = dir.path().join(&node_name).join("pki");
    let credentials = tokio::select! {
        credentials = load_or_join(&arguments, &pki_dir, &node_name) => credentials?,
        // Joining can wait for a server indefinitely.
        never = keep_allowing(launch.watchdog()) => match never {},
    };
    // An external runtime would keep its ports on the old address.
    let can_move = arguments.autonomous && endpoint.is_none();
    let address = arguments.node_ip.filter(|_| can_move).map(LanAddress::select);
    let config = StandaloneAgentConfig {
        connectivity: Connectivity::for_agent(address.map(|address| address.in_use).or(arguments.node_ip)),
        runtime_endpoint: endpoint,
        compiles_on_server: arguments.compile_on_server,
        heartbeat: arguments.heartbeat_interval,
        isolation,
        settings: coracle_kubelet::Settings {
            autonomous: arguments.autonomous,
            ..arguments.node.settings(&coracle_kubelet::Settings::default())
        },
        gateway: arguments.node.gateway.settings(),
        telemetry: coracle_telemetry::Config::from_env()?,
        restart: CancellationToken::new(),
    };
    let shutdown = shutdown_or_restart(shutdown_signal(), address, config.restart.clone(), launch.clone());
    run(&dir, &credentials, config, Some(launch), shutdown).await
}

async fn load_or_join(arguments: &cli::Agent, pki_dir: &Path, node_name: &str) -> Result<NodeCredentials> {
    let urls = &arguments.server;
    if let Some(kubeconfig) = &arguments.kubeconfig {
        return NodeCredentials::from_kubeconfig(kubeconfig, pki_dir, node_name, urls);
    }
    if let Some(token) = &arguments.token {
        let token = TokenKind::Agent.parse(token)?;
        if !NodeCredentials::exist_in(pki_dir)? {
            check_token(arguments, &token).await?;
        }
    }
    let saved = NodeCredentials::load_or_join(pki_dir, node_name, urls, arguments.token.as_deref());
    let Some(credentials) = saved.await? else {
        bail!(
            anyhow!("this node has not joined a cluster").hint([
                "pass --server and --token, or --kubeconfig",
                coracle_bootstrap::token::NODE_TOKEN_HINT
            ])
        )
    };
    Ok(credentials)
}

async fn keep_allowing(watchdog: &Watchdog) -> ! {
    loop {
        watchdog.allow(TRANSITION_TIMEOUT);
        tokio::time::sleep(TRANSITION_TIMEOUT / 10).await;
    }
}

/// Rejects flags that the token does not allow, before joining creates a Node that would have to be deleted.
async fn check_token(arguments: &cli::Agent, token: &JoinToken) -> Result<()> {
    let labels = &arguments.node.node_label;
    if !arguments.autonomous && labels.is_empty() {
        return Ok(());
    }
    // Joining reports the same failure with hints, and the server enforces these rules in any case.
    let Ok(grant) = discover_grant(&arguments.server, token).await else { return Ok(()) };

    if arguments.autonomous && !grant.is_device {
        bail!(
            anyhow!("--autonomous requires a device token")
                .hint("run `coracle join-token create --device` on a server to create one")
        );
    }
    if grant.is_device
        && let Some((key, value)) = labels.iter().find(|(key, value)| grant.labels.get(key) != Some(value))
    {
        bail!(anyhow!("a device cannot set the label {key} on itself").hint(format!(
            "create the token with `--node-label {key}={value}`, or use `kubectl label node`"
        )));
    }
    Ok(())
}

/// Waits for `signal`, or requests a restart when the node has to move to another address or to other storage.
async fn shutdown_or_restart(
    signal: impl Future<Output = Result<()>>,
    address: Option<LanAddress>,
    storage_changed: CancellationToken,
    launch: Launch,
) -> Result<()> {
    let restart = async {
        let address_changed = async {
            let Some(address) = address else { return std::future::pending().await };
            let new = address.changed().await;
            format!("the node's address changed from {} to {new}", address.in_use)
        };
        let cause = tokio::select! {
            cause = address_changed => cause,
            () = storage_changed.cancelled() => "the disk has failed or recovered".to_owned(),
        };
        while !launch.request_restart_unless_on_trial() {
            tokio::time::sleep(TRIAL_CHECK_PERIOD).await;
        }
        tracing::warn!("{cause}; restarting");
    };
    tokio::select! {
        biased;
        requested = signal => requested,
        () = restart => Ok(()),
    }
}

/// Runs a node in the foreground. With `launch`, also returns when an upgrade is staged.
pub(super) async fn run(
    dir: &DataDir,
    credentials: &NodeCredentials,
    config: StandaloneAgentConfig,
    launch: Option<Launch>,
    shutdown: impl Future<Output = Result<()>>,
) -> Result<()> {
    let name = credentials.node_name();
    let stop_timeout = TRANSITION_TIMEOUT.saturating_add(config.settings.shutdown_grace);
    // Restarting the agent would not help an external runtime.
    let has_external_runtime = config.runtime_endpoint.is_some();
    let start = StandaloneAgent::start(dir.path(), credentials, config);
    Foreground::until(shutdown)
        .run(start, |agent| {
            println!("node {name} is running");
            let client = agent.client();
            let kubelet = agent.kubelet();
            Ok(async move {
                let Some(launch) = launch else { return std::future::pending().await };
                let health = NodeHealth {
                    ready: Box::pin(kubelet.clone().ready()),
                    pods: Box::new({
                        let kubelet = kubelet.clone();
                        move || kubelet.pods()
                    }),
                };
                let is_alive = || {
                    kubelet
                        .clone()
                        .check_liveness()
                        .map(move |responds| responds || has_external_runtime)
                        .boxed()
                };
                let _stopping = AllowOnDrop(launch.watchdog(), stop_timeout);
                tokio::select! {
                    never = super::migration::follow_cluster(dir.path(), client.clone()) => match never {},
                    result = watch_node_upgrades(&launch, client, name, health) => result,
                    never = launch.watchdog().monitor(is_alive) => match never {},
                }
            })
        })
        .await
}

/// Gives the agent time to stop once its liveness checks have ended.
struct AllowOnDrop<'a>(&'a Watchdog, Duration);

impl Drop for AllowOnDrop<'_> {
    fn drop(&mut self) {
        self.0.allow(self.1);
    }
}

/// The path of a `unix://` endpoint.
pub(super) fn unix_path(endpoint: &str) -> Result<PathBuf> {
    match endpoint.strip_prefix("unix://") {
        Some(path) if path.starts_with('/') => Ok(PathBuf::from(path)),
        _ => bail!("invalid endpoint {endpoint:?}: expected unix:///path"),
    }
}
