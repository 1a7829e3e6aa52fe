//! `coracle agent`, `coracle kubelet` and `coracle kubeconfig`, and the node flags shared with `coracle up`.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use coracle_api::quantity::Quantity;
use coracle_kubelet::{Device, Reserved, Settings};
use coracle_plan::kubelet::eviction::{self, Threshold, Thresholds};
use coracle_plan::kubelet::{image_gc, log_rotation};

use super::{DataDirArg, GatewayArgs};

/// `coracle agent`.
#[derive(Debug, Args)]
pub struct Agent {
    /// Where state lives.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// A server of the cluster; give it once for each server that is known. The others are learned from it.
    #[arg(long, value_name = "URL")]
    pub server: Vec<String>,
    /// Token for joining.
    #[arg(long, env = "CORACLE_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// A node's kubeconfig (`coracle kubeconfig --node NAME`), instead of --server and --token.
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// Name of the node; default: the host name.
    #[arg(long)]
    pub node_name: Option<String>,
    /// An address of this machine at which node ports, the gateway, the node API and tunnels listen. Without it the
    /// agent only dials out: servers and other nodes reach it through that connection, and node ports are at 127.0.0.1.
    /// Such a node takes 250 pods.
    #[arg(long)]
    pub node_ip: Option<IpAddr>,
    /// Have a server compile modules for this machine's processor, and take its signed code. What no server compiles
    /// is compiled here.
    #[arg(long, conflicts_with = "container_runtime_endpoint")]
    pub compile_on_server: bool,
    /// Drive this CRI runtime instead of the built-in one.
    #[arg(long, value_name = "unix:///…")]
    pub container_runtime_endpoint: Option<String>,
    /// What pods may do here.
    #[command(flatten)]
    pub node: NodeArgs,
}

/// `coracle kubelet`.
#[derive(Debug, Args)]
pub struct StandaloneKubelet {
    /// Where state lives.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// A node's kubeconfig.
    #[command(flatten)]
    pub remote: super::Remote,
    /// Name of the node; default: the host name.
    #[arg(long)]
    pub node_name: Option<String>,
    /// Address of the node.
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    pub node_ip: IpAddr,
    /// The CRI runtime.
    #[arg(long, value_name = "unix:///…")]
    pub container_runtime_endpoint: String,
    /// What pods may do here.
    #[command(flatten)]
    pub node: NodeArgs,
}

/// `coracle kubeconfig`.
#[derive(Debug, Args)]
pub struct KubeconfigArgs {
    /// Where the cluster's state lives.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// Make the kubeconfig of the agent that runs this node.
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
    /// Address of that node.
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST), requires = "node")]
    pub node_ip: IpAddr,
}

/// What the administrator of a machine decides about its node: flags of the kubelet, as far as it has them.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Node")]
pub struct NodeArgs {
    /// Let pods mount directories of this machine (hostPath, and persistent volumes that are). Containers may
    /// say `privileged: true` then, which grants nothing more.
    #[arg(long)]
    pub allow_host_path: bool,
    /// Let pods listen and connect as this machine does (hostNetwork).
    #[arg(long)]
    pub allow_host_network: bool,
    /// This node may lose its link for long: its pods are not evicted, rollouts do not wait for it, and Services lead to
    /// its own pods first. Sets the label coracle.dev/autonomous=true.
    #[arg(long)]
    pub autonomous: bool,
    /// TCP ports of this machine's 127.0.0.1 that pods reach at host.coracle.internal.
    #[arg(long, value_name = "PORT,PORT…", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..))]
    pub expose_host_ports: Vec<u16>,
    /// Offer a character device as the resource devices.coracle.dev/NAME, which containers find at /dev/NAME; may be
    /// given several times.
    #[arg(long = "device", value_name = "NAME=PATH[,readonly][,shares=N]")]
    pub devices: Vec<Device>,
    /// Run the pods that the files of this directory describe, whatever the API server says.
    #[arg(long, value_name = "DIR")]
    pub pod_manifest_path: Option<PathBuf>,
    /// What must be left of the machine; pods end where it is less [default: memory.available<100Mi, and unless the
    /// cluster is ephemeral nodefs.available<5%,nodefs.inodesFree<5%].
    #[arg(long, value_name = "LIST")]
    pub eviction_hard: Option<Thresholds>,
    /// The same, with time for it to pass.
    #[arg(long, value_name = "LIST", default_value = "")]
    pub eviction_soft: Thresholds,
    /// How long the machine may have less than --eviction-soft says.
    #[arg(long, value_name = "DURATION", default_value = "1m30s", value_parser = parse_duration)]
    pub eviction_soft_grace_period: Duration,
    /// How long pods that end for --eviction-soft have.
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    pub eviction_max_pod_grace_period: u32,
    /// How long the node's conditions say so after it has passed.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_duration)]
    pub eviction_pressure_transition_period: Duration,
    /// What pods do not get of the machine, since Coracle needs it, as cpu=100m,memory=200Mi.
    #[arg(long, value_name = "LIST", default_value = "")]
    pub kube_reserved: Reserved,
    /// What pods do not get of the machine, since others need it.
    #[arg(long, value_name = "LIST", default_value = "")]
    pub system_reserved: Reserved,
    /// How long pods have to end when this program is told to; 0 leaves them for the next start.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = parse_duration)]
    pub shutdown_grace_period: Duration,
    /// How much of that is for critical pods, which end last.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = parse_duration)]
    pub shutdown_grace_period_critical_pods: Duration,
    /// Size from which a container's log is rotated.
    #[arg(long, value_name = "QUANTITY", default_value = "10Mi", value_parser = bytes)]
    pub container_log_max_size: u64,
    /// Log files that are kept of each container, the current one included.
    #[arg(long, value_name = "NUMBER", default_value_t = 5, value_parser = clap::value_parser!(u16).range(2..))]
    pub container_log_max_files: u16,
    /// Images that nobody uses.
    #[command(flatten)]
    pub image_gc: ImageGcArgs,
    /// The node's gateway.
    #[command(flatten)]
    pub gateway: GatewayArgs,
}

impl NodeArgs {
    /// Converts the flags to kubelet settings. `defaults` supplies the thresholds that were not set.
    #[must_use]
    pub fn settings(&self, defaults: &Settings) -> Settings {
        Settings {
            allow_host_path: self.allow_host_path,
            allow_host_network: self.allow_host_network,
            autonomous: self.autonomous,
            devices: self.devices.clone(),
            exposed_host_ports: self.expose_host_ports.clone(),
            image_gc: self.image_gc.policy(defaults.image_gc),
            log_rotation: log_rotation::Policy {
                max_bytes: self.container_log_max_size,
                max_files: usize::from(self.container_log_max_files),
            },
            static_pods: self.pod_manifest_path.clone(),
            eviction: self.eviction(&defaults.eviction),
            reserved: self.kube_reserved + self.system_reserved,
            shutdown_grace: self.shutdown_grace_period,
            shutdown_grace_critical: self.shutdown_grace_period_critical_pods,
        }
    }

    fn eviction(&self, defaults: &eviction::Policy) -> eviction::Policy {
        let seconds = |time: Duration| i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        let grace_s = seconds(self.eviction_soft_grace_period).max(1);
        let hard = self.eviction_hard.as_ref().map_or(&defaults.thresholds, |given| &given.0);
        let soft = self.eviction_soft.0.iter().map(|one| Threshold { grace_s, ..*one });
        eviction::Policy {
            thresholds: hard.iter().copied().chain(soft).collect(),
            transition_s: seconds(self.eviction_pressure_transition_period),
            pod_grace_s: i64::from(self.eviction_max_pod_grace_period),
        }
    }
}

/// When a node removes images that no container uses: the flags of the kubelet.
#[derive(Debug, Clone, Copy, Args)]
#[command(next_help_heading = "Images")]
pub struct ImageGcArgs {
    /// Disk usage in percent from which unused images are removed; 100 for never [default: 85, and 100 in an ephemeral
    /// cluster].
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(0..=100))]
    pub image_gc_high_threshold: Option<u8>,
    /// Disk usage in percent down to which they are.
    #[arg(long, value_name = "PERCENT", default_value_t = 80, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub image_gc_low_threshold: u8,
}

impl ImageGcArgs {
    fn policy(self, defaults: image_gc::Policy) -> image_gc::Policy {
        image_gc::Policy {
            high_percent: self.image_gc_high_threshold.unwrap_or(defaults.high_percent),
            low_percent: self.image_gc_low_threshold,
            ..defaults
        }
    }
}

/// Parses a duration such as `30s` or `1m30s`.
pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    let parsed = text.parse::<jiff::SignedDuration>().map_err(|e| e.to_string())?;
    Duration::try_from(parsed).map_err(|_| format!("{text:?} is less than nothing"))
}

/// Parses a quantity such as `10Mi` into bytes. The result must be positive.
fn bytes(text: &str) -> Result<u64, String> {
    let parsed = text.parse::<Quantity>().map_err(|_| format!("{text:?} is no quantity such as 10Mi"))?;
    let bytes = u64::try_from(parsed.units()).ok().filter(|bytes| *bytes > 0);
    bytes.ok_or_else(|| format!("{text:?} is no size of a file"))
}

#[cfg(test)]
#[cfg(feature = "server")]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::{Cli, Command};
    use coracle_cluster::ClusterConfig;

    #[test]
    fn an_ephemeral_cluster_takes_the_usual_thresholds_when_they_are_written_out() {
        let of = |flags: &[&str]| {
            let Command::Up(up) = Cli::parse_from([&["coracle", "up"], flags].concat()).command else {
                panic!()
            };
            let settings = up.node.settings(&ClusterConfig::ephemeral().node);
            (settings.image_gc.high_percent, settings.eviction.thresholds.len())
        };
        assert_eq!(of(&[]), (100, 1));
        assert_eq!(
            of(&["--image-gc-high-threshold", "85", "--eviction-hard", eviction::HARD_DEFAULT]),
            (85, 3)
        );
    }
}
