//! `coracle server` and `coracle apiserver`: a server in the foreground.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, Result, bail};

use super::shutdown_signal;
use crate::cli;
use crate::datadir::DataDir;
use crate::overrides::Overrides;
use crate::progress::Progress;
use crate::server::{Server, ServerConfig};
use crate::servers::{JoinTarget, PeerAddress, Peering};
use crate::store::Datastore;
use crate::tasks::stop_deadline;
use crate::upgrade::{Launch, watch_server_upgrades};

pub(super) async fn run(arguments: cli::Server, controllers: bool, launch: Launch) -> Result<()> {
    anyhow::ensure!(
        controllers || arguments.controllers.load_balancer_range.is_none(),
        "--load-balancer-range is for the controllers: give it to `coracle controller-manager`"
    );
    // The other ACME flags require this one.
    anyhow::ensure!(
        controllers || arguments.acme.acme_directory.is_none(),
        "--acme-directory is for the controllers: give it to `coracle controller-manager`"
    );
    let peering = peering_mode(&arguments)?;
    let progress = Progress::on_terminal();
    let dir = DataDir::open(&arguments.dir.data_dir)?;
    let config = ServerConfig {
        test_tools: None,
        dir: dir.path().to_owned(),
        images_dir: dir.path().join("images"),
        ephemeral: false,
        listen: SocketAddr::new(arguments.bind_address, arguments.port),
        advertise: arguments.advertise_address,
        controllers,
        datastore: Datastore::from_arguments(&arguments.datastore),
        name: arguments.name.unwrap_or_else(crate::host_name),
        peering,
        etcd_listen: arguments.etcd_listen,
        quota_bytes: arguments.quota_backend_bytes,
        security: arguments.security,
        registry: arguments.registry,
        console: arguments.console,
        load_balancer_range: arguments.controllers.load_balancer_range,
        acme: arguments.acme,
        overrides: Overrides::default(),
    };
    let name = config.name.clone();
    let mut stop = std::pin::pin!(shutdown_signal());
    let mut server = tokio::select! {
        started = Server::start(config, progress) => started?,
        signalled = &mut stop => return signalled,
    };
    println!("ready in {} ms", progress.elapsed_ms());
    println!("kubeconfig: {}", server.kubeconfig_path().display());
    if let Some(url) = server.etcd_url() {
        println!("etcd API: {url}");
    }
    if let Some(address) = server.registry_address() {
        println!("images: {address}");
    }
    if let Some(line) = server.console_banner() {
        println!("{line}");
    }
    let upgraded = watch_server_upgrades(&launch, server.admin_client(), &name);
    let result = tokio::select! {
        staged = upgraded => staged,
        error = server.wait_for_failure() => Err(error),
        signalled = stop => signalled,
    };
    server.stop(stop_deadline()).await;
    result
}

/// Determines the peering mode. A server listens for peers unless it uses an external etcd.
fn peering_mode(arguments: &cli::Server) -> Result<Peering> {
    if !arguments.datastore.endpoints.is_empty() {
        return Ok(Peering::Alone);
    }
    let bind = arguments.bind_address;
    let advertise = arguments.advertise_address.unwrap_or(bind);
    let is_unspecified = match advertise {
        IpAddr::V4(ip) => ip.is_unspecified(),
        IpAddr::V6(ip) => ip.is_unspecified(),
    };
    if is_unspecified {
        bail!(
            "--bind-address {bind} is no address that other servers can dial: tell one with --advertise-address"
        );
    }
    let peers = PeerAddress { listen: SocketAddr::new(bind, arguments.peer_port), advertise };
    let Some(url) = &arguments.join else { return Ok(Peering::Peers(peers)) };
    let token = arguments.token.as_deref().context("--join needs --token")?;
    Ok(Peering::Join(peers, JoinTarget::Url(url.clone(), token.parse()?)))
}
