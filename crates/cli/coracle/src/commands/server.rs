//! `coracle server` and `coracle server apiserver`: a server in the foreground.

use std::net::SocketAddr;

use anyhow::{Result, anyhow};
use coracle_hint::WithHint as _;
use coracle_server::membership::{Peering, Recovery, StoreCorrupted};
use coracle_server::{Progress, Server, ServerConfig};
use coracle_upgrade::{Launch, watch_server_upgrades};

use super::lifecycle::Foreground;
use super::{domain, shutdown_signal};
use crate::{cli, terminal};

pub(super) async fn run(arguments: cli::Server, controllers: bool, launch: Launch) -> Result<()> {
    anyhow::ensure!(
        controllers || arguments.controllers.load_balancer_range.is_none(),
        anyhow!("`coracle server apiserver` does not support --load-balancer-range")
            .hint("pass the flag to `coracle server controller-manager`")
    );
    anyhow::ensure!(
        controllers || arguments.acme.domain.is_none(),
        "--domain requires `coracle up` or `coracle server`"
    );
    // The other ACME flags require one of these two.
    anyhow::ensure!(
        controllers || arguments.acme.acme_directory.is_none(),
        anyhow!("`coracle server apiserver` does not support --acme-directory")
            .hint("pass the flag to `coracle server controller-manager`")
    );
    let membership = &arguments.membership;
    let advertise = membership.advertise(arguments.bind_address)?;
    // Servers that share an external etcd have no peers.
    let peering = match arguments.datastore.endpoints.is_empty() {
        true => membership.peering(arguments.bind_address, advertise)?,
        false => Peering::Standalone,
    };
    let mut backups = arguments.backups.config(&arguments.dir.data_dir)?;
    if arguments.safe_mode {
        // New backups would displace those from before the incident.
        backups.interval = std::time::Duration::ZERO;
        terminal::warning("safe mode: controllers, the scheduler and scheduled backups do not run");
    }
    let has_console = check_console(&arguments.console);
    let progress = Progress::on_terminal();
    let dir = coracle_local_migration::open(&arguments.dir.data_dir)?;
    let mut config = ServerConfig {
        test_controls: None,
        dir: dir.path().to_owned(),
        ephemeral: false,
        listen: SocketAddr::new(arguments.bind_address, arguments.port),
        advertise: Some(advertise),
        controllers: controllers && !arguments.safe_mode,
        safe_mode: arguments.safe_mode,
        datastore: arguments.datastore.config(),
        name: membership.name(),
        peering,
        recovery: membership.recovery(),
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
    config.overrides.controllers = arguments.selected_controllers.parse()?;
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
        if server.api_host().is_none() {
            tokio::spawn(domain::check_none(server.admin_client()));
        }
        Ok(watch_server_upgrades(&launch, server.admin_client(), &name, server.quorum_check(&name), None))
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
