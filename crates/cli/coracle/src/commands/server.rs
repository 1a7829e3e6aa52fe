//! `coracle server` and `coracle apiserver`: a server in the foreground.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_hint::WithHint as _;
use coracle_server::membership::{JoinTarget, PeerAddress, Peering, Recovery, StoreCorrupted};
use coracle_server::{Progress, Server, ServerConfig};
use coracle_upgrade::{Launch, watch_server_upgrades};
use coracle_util::datadir::DataDir;
use coracle_util::host::host_name;

use super::join_token::TokenKind;
use super::lifecycle::Foreground;
use super::shutdown_signal;
use crate::{cli, terminal};

pub(super) async fn run(arguments: cli::Server, controllers: bool, launch: Launch) -> Result<()> {
    anyhow::ensure!(
        controllers || arguments.controllers.load_balancer_range.is_none(),
        anyhow!("`coracle apiserver` does not support --load-balancer-range")
            .hint("pass the flag to `coracle controller-manager`")
    );
    // The other ACME flags require this one.
    anyhow::ensure!(
        controllers || arguments.acme.acme_directory.is_none(),
        anyhow!("`coracle apiserver` does not support --acme-directory")
            .hint("pass the flag to `coracle controller-manager`")
    );
    let peering = peering_mode(&arguments)?;
    let mut backups = arguments.backups.config(&arguments.dir.data_dir)?;
    if arguments.safe_mode {
        // New backups would displace those from before the incident.
        backups.interval = std::time::Duration::ZERO;
        terminal::warning("safe mode: controllers, the scheduler and scheduled backups do not run");
    }
    let has_console = check_console(&arguments.console);
    let progress = Progress::on_terminal();
    let dir = DataDir::open(&arguments.dir.data_dir)?;
    let mut config = ServerConfig {
        test_controls: None,
        dir: dir.path().to_owned(),
        images_dir: dir.path().join("images"),
        ephemeral: false,
        listen: SocketAddr::new(arguments.bind_address, arguments.port),
        advertise: arguments.advertise_address,
        controllers: controllers && !arguments.safe_mode,
        datastore: arguments.datastore.config(),
        name: arguments.name.unwrap_or_else(host_name),
        peering,
        recovery: if arguments.cluster_reset { Recovery::ClusterReset } else { Recovery::Rejoin },
        etcd_listen: arguments.etcd_listen,
        quota_bytes: arguments.quota_backend_bytes,
        security: arguments.security.into(),
        key_value_quota_bytes: arguments.key_values.key_value_quota_bytes,
        registry: arguments.registry.into(),
        console: arguments.console.into(),
        load_balancer_range: arguments.controllers.load_balancer_range,
        acme: arguments.acme.config()?,
        backups: Some(backups),
        overrides: arguments.emulation.overrides(arguments.network),
        metrics: Default::default(),
    };
    let name = config.name.clone();
    let on_ready = |server: &Server| {
        println!("ready in {} ms", progress.elapsed_ms());
        println!("kubeconfig: {}", server.kubeconfig_path().display());
        if let Some(url) = server.etcd_url() {
            println!("etcd API: {url}");
        }
        if let Some(address) = server.registry_address() {
            println!("images: {address}");
        }
        if let Some(line) = server.console_banner().filter(|_| has_console) {
            println!("{line}");
        }
        Ok(watch_server_upgrades(&launch, server.admin_client(), &name, server.quorum_check(&name)))
    };
    loop {
        match Foreground::until(shutdown_signal())
            .run(Server::start(config.clone(), progress), on_ready)
            .await
        {
            Err(error) if error.is::<StoreCorrupted>() => {
                tracing::error!("{error:#}; restarting to repair it")
            }
            result => return result,
        }
        config.recovery = Recovery::Rejoin;
    }
}

/// Returns whether there is a console to link to. Warns if the console is enabled but missing from this binary.
pub(super) fn check_console(arguments: &cli::ConsoleArgs) -> bool {
    if arguments.no_console {
        return false;
    }
    let has_files = arguments.console_dir.is_some() || !coracle_console::EMBEDDED.is_empty();
    if !has_files {
        terminal::warning(coracle_console::not_built_message());
    }
    has_files
}

/// Determines the peering mode. A server listens for peers unless it uses an external etcd.
fn peering_mode(arguments: &cli::Server) -> Result<Peering> {
    if !arguments.datastore.endpoints.is_empty() {
        return Ok(Peering::Standalone);
    }
    let bind = arguments.bind_address;
    let advertise = arguments.advertise_address.unwrap_or(bind);
    if advertise.is_unspecified() {
        bail!(
            anyhow!("cannot advertise {advertise} to other servers")
                .hint("set --advertise-address to a reachable IP address of this machine")
        );
    }
    let peers = PeerAddress { listen: SocketAddr::new(bind, arguments.peer_port), advertise };
    let Some(url) = &arguments.join else { return Ok(Peering::Peers(peers)) };
    let token = arguments.token.as_deref().context("--join requires --token")?;
    Ok(Peering::Join(peers, JoinTarget::Url(url.clone(), TokenKind::Server.parse(token)?)))
}
