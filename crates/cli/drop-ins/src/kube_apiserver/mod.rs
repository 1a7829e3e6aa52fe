//! A drop-in `kube-apiserver` for envtest: an API server backed by etcd. Environment variables enable
//! controllers and nodes.
//!
//! Pods cannot verify envtest's certificate: it covers only loopback, and its CA is not written to a file. So
//! there are two listeners: `--secure-port` with envtest's certificate, and a free loopback port with the
//! cluster's own, for pods and nodes.

mod admission;
mod authentication;
pub(crate) mod extra_args;
mod feature_gates;
mod flags;
mod ignored;
mod runtime_config;
mod unsupported;

use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use coracle_cli_support::lifecycle::Foreground;
use coracle_cluster::{Cluster, ClusterConfig, LoopbackBlock};
use coracle_pki::tls::{self, Identity};
use coracle_pki::{CertRequest, Credential, Pki, Usage};
use coracle_server::Progress;
use coracle_util::datadir::create_private_dir;
use coracle_util::durable;
use tokio::net::TcpListener;

use self::flags::Flags;
use self::unsupported::Unsupported;
pub(crate) use self::unsupported::parse_bool;
use super::shutdown_signal_or_orphaned;
use crate::Cli;

/// Maximum number of nodes, as for `coracle up`.
const NODES_MAX: u16 = 100;
/// Without these controllers a node gets no pod CIDR and stays tainted.
const NODE_CONTROLLERS: &str = "node-ipam,node-lifecycle";

pub(super) fn run(arguments: &[OsString], cli: &dyn Cli) -> Result<()> {
    let stop = shutdown_signal_or_orphaned();
    let (arguments, unsupported) = unsupported::FLAGS.remove(arguments);
    let (flags, ignored) = ignored::IGNORED.parse::<Flags>(&arguments);
    flags.start_logging();
    ignored.log();
    cli.block_on(Box::pin(serve(flags, Unsupported::from_flags(&unsupported), stop)))
}

async fn serve(flags: Flags, unsupported: Unsupported, stop: impl Future<Output = Result<()>>) -> Result<()> {
    let mut config = cluster_config(&flags, unsupported)?;
    let addresses = (config.agents > 0).then(LoopbackBlock::reserve).transpose()?;
    config.node_ip = addresses.as_ref().map_or(config.node_ip, LoopbackBlock::first);
    let client_ca_pem = config.overrides.client_ca_pem.clone();
    let tls_policy = config.security.tls();
    // Bind now but accept last, so that envtest's probe waits in the backlog until the cluster is ready.
    let listener = TcpListener::bind((flags.bind_address, flags.secure_port))
        .await
        .with_context(|| format!("failed to listen on {} port {}", flags.bind_address, flags.secure_port))?;
    let on_ready = |cluster: &Cluster| {
        let server = cluster.servers().first().context("the cluster has no server node")?;
        let identity = Identity::new(&serving_credential(&flags, server.pki())?)
            .context("invalid serving certificate")?;
        let ca_bundle = format!("{}{client_ca_pem}", server.pki().ca_pem());
        let tls = tls::rotating_server(&identity, Some(&ca_bundle), &tls_policy)
            .context("invalid --client-ca-file")?;
        println!("API server: https://{}", listener.local_addr()?);
        // The task stops with the API server.
        tokio::spawn(server.api().serve_on(listener, Arc::new(tls)));
        Ok(std::future::pending())
    };
    Foreground::until(stop).run(Cluster::start(config, Progress::quiet()), on_ready).await
}

fn cluster_config(flags: &Flags, unsupported: Unsupported) -> Result<ClusterConfig> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let nodes = variable("CORACLE_NODES").map_or(Some(0), |number| number.parse().ok());
    let nodes = nodes.filter(|nodes| *nodes <= NODES_MAX);
    let nodes =
        nodes.with_context(|| format!("invalid CORACLE_NODES: expected a number from 0 to {NODES_MAX}"))?;
    let controllers = match (variable("CORACLE_CONTROLLERS"), nodes) {
        (list, 0) => list.unwrap_or_default(),
        (None, _) => "*".to_owned(),
        (Some(list), _) => format!("{list},{NODE_CONTROLLERS}"),
    };
    let mut config = ClusterConfig {
        port: 0,
        agents: nodes,
        datastore: Some(flags.datastore()),
        security: flags.security()?.into(),
        overrides: flags.overrides(unsupported)?,
        ..ClusterConfig::ephemeral()
    };
    config.overrides.controllers = controllers.parse().context("invalid CORACLE_CONTROLLERS")?;
    config.console.is_disabled = true;
    config.overrides.has_nodes = nodes > 0;
    // The gateway would install the Gateway API CRDs, and a test may bring a different version.
    config.gateway.is_disabled = true;
    if nodes > 0 {
        ensure!(
            config.overrides.service_ranges.is_some_and(|ranges| ranges.primary().addr().is_ipv4()),
            "with CORACLE_NODES, --service-cluster-ip-range must begin with an IPv4 range"
        );
    }
    Ok(config)
}

/// Loads the certificate for `--secure-port`, or generates one. A generated certificate is saved with its CA
/// appended, as kube-apiserver does, so that clients can use the file as a trust root.
fn serving_credential(flags: &Flags, pki: &Pki) -> Result<Credential> {
    let cert = flags.tls_cert_file.clone().unwrap_or_else(|| flags.cert_dir.join("apiserver.crt"));
    let key = flags.tls_private_key_file.clone().unwrap_or_else(|| flags.cert_dir.join("apiserver.key"));
    if flags.tls_cert_file.is_some() || cert.exists() {
        return Ok(Credential { cert_pem: read(&cert)?, key_pem: read(&key)? });
    }
    let sans = vec!["localhost".to_owned(), "127.0.0.1".to_owned(), flags.bind_address.to_string()];
    let mut issued =
        pki.issue(&CertRequest { cn: "kube-apiserver".into(), org: None, sans, usage: Usage::Server })?;
    issued.cert_pem.push_str(pki.ca_pem());
    create_private_dir(&flags.cert_dir).context("failed to create --cert-dir")?;
    for (path, text) in [(&key, &issued.key_pem), (&cert, &issued.cert_pem)] {
        durable::write(path, text).with_context(|| format!("failed to write {}", path.display()))?;
    }
    Ok(issued)
}

fn read(path: &Path) -> Result<String> {
    coracle_util::text::read(path).with_context(|| format!("failed to read {}", path.display()))
}
