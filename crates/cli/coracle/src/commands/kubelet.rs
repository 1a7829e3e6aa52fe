//! `coracle agent kubelet`, and `coracle admin kubeconfig`, which prints the kubeconfig that it runs with.

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_agent::Connectivity;
use coracle_agent::standalone::{StandaloneAgentConfig, node_name};
use coracle_bootstrap::credentials::{NodeCredentials, node_credential};
use coracle_bootstrap::kubeconfig::{CurrentContext, kubeconfig_text};
use coracle_hint::WithHint as _;
use coracle_pki::Pki;

use super::nodes::{self, unix_path};
use super::shutdown_signal;
use crate::cli;

pub(super) async fn run(arguments: cli::StandaloneKubelet) -> Result<()> {
    let endpoint = unix_path(&arguments.container_runtime_endpoint)?;
    let dir = super::migration::open_standalone(&arguments.dir.data_dir)?;
    let node_name = node_name(dir.path(), arguments.node_name)?;
    let pki_dir = dir.path().join(&node_name).join("pki");
    let credentials =
        NodeCredentials::from_kubeconfig(&arguments.remote.kubeconfig, &pki_dir, &node_name, &[])?;
    let config = StandaloneAgentConfig {
        connectivity: Connectivity::Port(arguments.node_ip),
        runtime_endpoint: Some(endpoint),
        compiles_on_server: false,
        heartbeat: None,
        isolation: coracle_cri_server::Isolation::default(),
        settings: arguments.node.settings(&coracle_kubelet::Settings::default()),
        gateway: arguments.node.gateway.settings(),
        telemetry: coracle_telemetry::Config::from_env()?,
        restart: tokio_util::sync::CancellationToken::new(),
    };
    nodes::run(&dir, &credentials, config, None, shutdown_signal()).await
}

pub(super) fn print_kubeconfig(arguments: &cli::KubeconfigArgs) -> Result<()> {
    let path = arguments.dir.data_dir.join("kubeconfig");
    let text = coracle_util::text::read(&path)
        .with_context(|| format!("failed to read the kubeconfig in {}", arguments.dir.data_dir.display()))
        .hint("start a cluster with `coracle up`, or select another --data-dir")?;
    let Some(node) = &arguments.node else {
        print!("{text}");
        return Ok(());
    };
    let pki_dir = arguments.dir.data_dir.join("pki");
    if !pki_dir.join("ca.key").is_file() {
        bail!(
            anyhow!("no CA key found in {}", pki_dir.display())
                .hint("run this command on a server of a cluster that is not ephemeral")
        );
    }
    let pki = Pki::load_or_create(Some(&pki_dir))?;
    let server = CurrentContext::read(&path)?.server;
    let credential = node_credential(&pki, node)?;
    print!("{}", kubeconfig_text(pki.ca_pem(), &server, &credential, &format!("system:node:{node}")));
    Ok(())
}
