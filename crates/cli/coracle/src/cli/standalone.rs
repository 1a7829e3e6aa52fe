//! The standalone components, which are subcommands of `coracle server` and `coracle agent`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use ipnet::IpNet;

use super::DataDirArg;

/// `coracle server`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct ServerCommand {
    /// The subcommand. Without one, all components run.
    #[command(subcommand)]
    pub component: Option<ServerComponent>,
    /// Server flags.
    #[command(flatten)]
    pub server: super::Server,
}

/// Subcommands of `coracle server`.
#[derive(Debug, Subcommand)]
pub enum ServerComponent {
    /// Run only the API server and its datastore.
    #[command(mut_args(hide_controller_flag))]
    Apiserver(Box<super::Server>),
    /// Run only the controllers, against any Kubernetes API server.
    #[command(mut_arg("domain", |arg| arg.hide(true)))]
    ControllerManager(Box<StandaloneControllerManager>),
    /// Run only the scheduler, against any Kubernetes API server.
    Scheduler(StandaloneScheduler),
    /// Run only the datastore, which serves the etcd v3 API.
    Store(super::StoreRun),
}

/// Hides the flags that `coracle server apiserver` parses only to refer the user to `coracle server controller-manager`.
fn hide_controller_flag(arg: clap::Arg) -> clap::Arg {
    let name = arg.get_long().unwrap_or_default();
    if name.starts_with("acme-") || matches!(name, "domain" | "load-balancer-range") {
        arg.hide(true)
    } else {
        arg
    }
}

/// A component that needs only an API server.
#[derive(Debug, Args)]
pub struct Remote {
    /// Path to the kubeconfig for connecting to the API server.
    #[arg(long, env = "KUBECONFIG", value_name = "FILE")]
    pub kubeconfig: PathBuf,
}

/// The metrics endpoint of a standalone component.
#[derive(Debug, Args)]
pub struct MetricsArgs {
    /// Serve `/metrics` at this address, without TLS or authentication.
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub metrics_bind_address: Option<SocketAddr>,
}

/// `coracle server scheduler`.
#[derive(Debug, Args)]
pub struct StandaloneScheduler {
    /// The API server connection.
    #[command(flatten)]
    pub remote: Remote,
    /// The metrics endpoint.
    #[command(flatten)]
    pub metrics: MetricsArgs,
}

/// `coracle server controller-manager`.
#[derive(Debug, Args)]
pub struct StandaloneControllerManager {
    /// The API server connection.
    #[command(flatten)]
    pub remote: Remote,
    /// Private key (PEM) for signing the tokens in ServiceAccount token Secrets.
    ///
    /// The API server must trust this key. Without it, token Secrets are not populated.
    #[arg(long, value_name = "FILE")]
    pub service_account_private_key_file: Option<PathBuf>,
    /// The metrics endpoint.
    #[command(flatten)]
    pub metrics: MetricsArgs,
    /// Controller flags.
    #[command(flatten)]
    pub controllers: super::ControllerArgs,
    /// ACME flags.
    #[command(flatten)]
    pub acme: super::AcmeArgs,
}

/// `coracle agent proxy`.
#[derive(Debug, Args)]
pub struct StandaloneProxy {
    /// The API server connection.
    #[command(flatten)]
    pub remote: Remote,
    /// Node name [default: the host name].
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    /// Socket of the `coracle agent runtime` that provides the node's pod network.
    #[arg(long, value_name = "unix:///PATH")]
    pub network_endpoint: String,
    /// The metrics endpoint.
    #[command(flatten)]
    pub metrics: MetricsArgs,
}

/// `coracle agent runtime`.
#[derive(Debug, Args)]
pub struct StandaloneRuntime {
    /// The data directory.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// Node name [default: the host name].
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    /// IP address that node ports listen on.
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST), value_name = "ADDRESS")]
    pub node_ip: IpAddr,
    /// Node kubeconfig from `coracle admin kubeconfig --node`.
    ///
    /// Required for pod traffic between nodes and for pulling from the cluster registry.
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Pod IP range, for use without a kubelet (e.g. with crictl).
    #[arg(long, value_name = "CIDR", hide = true)]
    pub pod_cidr: Option<IpNet>,
    /// Accept privileged containers; set this if the kubelet runs with `--allow-host-path`.
    #[arg(long)]
    pub allow_host_path: bool,
    /// Allow pods to use the host's network (`hostNetwork`).
    #[arg(long)]
    pub allow_host_network: bool,
    /// TCP ports on the host's 127.0.0.1 that pods can reach at `host.coracle.internal`.
    #[arg(long, value_name = "PORT,...", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..))]
    pub expose_host_ports: Vec<u16>,
    /// The metrics endpoint.
    #[command(flatten)]
    pub metrics: MetricsArgs,
    /// Runtime flags.
    #[command(flatten)]
    pub runtime: super::RuntimeArgs,
}
