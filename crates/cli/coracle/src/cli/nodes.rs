//! `coracle agent`, `coracle agent kubelet` and `coracle admin kubeconfig`, and the node flags shared with `coracle up`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use clap::{Args, ValueEnum};
use coracle_api::quantity::Quantity;
use coracle_cri_server::{Isolation, WorkerConfig};
use coracle_hint::WithHint as _;
use coracle_kubelet::plan::eviction::{Threshold, Thresholds};
use coracle_kubelet::plan::{eviction, image_gc, log_rotation};
use coracle_kubelet::{Device, Reserved, Settings};
use coracle_objects::node_registration;
use k8s_openapi::api::core::v1::Taint;

use super::{ConfigFileArg, DataDirArg, GatewayArgs};

/// `coracle agent`.
#[derive(Debug, Args)]
pub struct Agent {
    /// The config file.
    #[command(flatten)]
    pub config: ConfigFileArg,
    /// The data directory.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// URL of a server to connect to (repeatable).
    ///
    /// Other servers are discovered automatically. List several so the agent can start while one is down.
    #[arg(long, value_name = "URL", help_heading = "Cluster")]
    pub server: Vec<String>,
    /// Join token from `coracle join-token create` on a server, with `--agent` or `--device`.
    #[arg(long, env = "CORACLE_TOKEN", hide_env_values = true, help_heading = "Cluster")]
    pub token: Option<String>,
    /// Node kubeconfig from `coracle admin kubeconfig --node` on a server, instead of `--server` and `--token`.
    #[arg(long, value_name = "FILE", help_heading = "Cluster")]
    pub kubeconfig: Option<PathBuf>,
    /// Node name [default: the name in the data directory, or else the host name].
    #[arg(long, value_name = "NAME", help_heading = "Node")]
    pub node_name: Option<String>,
    /// IP address for node ports, the gateway, the kubelet API and pod traffic.
    ///
    /// Without this flag, the agent needs only outbound connectivity, so it works behind NAT.
    ///
    /// Node ports then listen on 127.0.0.1, and the node runs at most 250 pods.
    #[arg(long, value_name = "ADDRESS", help_heading = "Node")]
    pub node_ip: Option<IpAddr>,
    /// Do not evict this device's pods while it is offline.
    ///
    /// Requires a token from `coracle join-token create --device` on a server.
    ///
    /// Rollouts do not wait for the offline node, and its Service traffic prefers local pods.
    ///
    /// Sets the node label `coracle.dev/autonomous=true`. The node runs at most 250 pods.
    #[arg(long, help_heading = "Node")]
    pub autonomous: bool,
    /// Interval between heartbeats to the server, from 1s to 10m [default: 8s, or 2s with `--node-ip`].
    ///
    /// A longer interval saves traffic, but outages are detected later. More than 2m requires `--autonomous`.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, help_heading = "Cluster")]
    pub heartbeat_interval: Option<Duration>,
    /// Compile WebAssembly modules on a server, falling back to local compilation.
    ///
    /// Warning: with this flag, a compromised server can execute native code on this machine.
    #[arg(long, conflicts_with = "container_runtime_endpoint", help_heading = "Node")]
    pub compile_on_server: bool,
    /// Socket of an external CRI runtime to use instead of the built-in runtime.
    #[arg(long, value_name = "unix:///PATH", help_heading = "Node")]
    #[arg(conflicts_with_all = ["workload_isolation", "require_confinement"])]
    pub container_runtime_endpoint: Option<String>,
    /// Kubelet and gateway flags.
    #[command(flatten)]
    pub node: NodeArgs,
    /// Runtime flags.
    #[command(flatten)]
    pub runtime: RuntimeArgs,
}

/// `coracle agent kubelet`.
#[derive(Debug, Args)]
#[cfg(feature = "server")]
pub struct StandaloneKubelet {
    /// The data directory.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// The API server connection.
    #[command(flatten)]
    pub remote: super::Remote,
    /// Node name [default: the name in the data directory, or else the host name].
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    /// IP address of the node.
    #[arg(long, default_value_t = IpAddr::from([127, 0, 0, 1]), value_name = "ADDRESS")]
    pub node_ip: IpAddr,
    /// Socket of the CRI runtime.
    #[arg(long, value_name = "unix:///PATH")]
    pub container_runtime_endpoint: String,
    /// Kubelet and gateway flags.
    #[command(flatten)]
    pub node: NodeArgs,
}

/// `coracle admin kubeconfig`.
#[derive(Debug, Args)]
#[cfg(feature = "server")]
pub struct KubeconfigArgs {
    /// The data directory.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// Generate a kubeconfig for the node with this name.
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
}

/// Node settings. Flags that also exist in the Kubernetes kubelet have the same names.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Node")]
pub struct NodeArgs {
    /// Allow pods to mount host directories (hostPath volumes and PersistentVolumes).
    ///
    /// Also allows `privileged: true`, which grants no additional access.
    #[arg(long, help_heading = "Host access")]
    pub allow_host_path: bool,
    /// Allow pods to use the host's network (`hostNetwork`).
    #[arg(long, help_heading = "Host access")]
    pub allow_host_network: bool,
    /// Label to set on the node at every start (repeatable).
    ///
    /// A device gets its labels from its join token instead.
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = node_registration::parse_label)]
    pub node_label: Vec<(String, String)>,
    /// Taint to add when the node first registers (repeatable).
    #[arg(long, value_name = "KEY[=VALUE]:EFFECT", value_delimiter = ',')]
    #[arg(value_parser = node_registration::parse_taint)]
    pub node_taint: Vec<Taint>,
    /// TCP ports on the host's 127.0.0.1 that pods can reach at `host.coracle.internal`.
    #[arg(long, value_name = "PORT,...", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..))]
    #[arg(help_heading = "Host access")]
    pub expose_host_ports: Vec<u16>,
    /// Advertise a character device as the resource `devices.coracle.dev/NAME` (repeatable).
    ///
    /// Containers that request the resource can open the device at `/dev/NAME`.
    #[arg(long = "device", value_name = "NAME=PATH[,readonly][,shares=N]", help_heading = "Host access")]
    pub devices: Vec<Device>,
    /// Directory of static pod manifests.
    #[arg(long, value_name = "DIR")]
    pub pod_manifest_path: Option<PathBuf>,
    /// Hard eviction thresholds. Pods are evicted as soon as a threshold is crossed.
    ///
    /// Defaults to `memory.available<100Mi,nodefs.available<5%,nodefs.inodesFree<5%`.
    ///
    /// Ephemeral clusters default to the memory threshold only.
    #[arg(long, value_name = "LIST", help_heading = "Eviction and reserved resources")]
    pub eviction_hard: Option<Thresholds>,
    /// Soft eviction thresholds, e.g. `memory.available<500Mi`.
    ///
    /// Pods are evicted once a threshold has been crossed for the grace period.
    #[arg(long, value_name = "LIST", default_value = "", hide_default_value = true)]
    #[arg(help_heading = "Eviction and reserved resources")]
    pub eviction_soft: Thresholds,
    /// How long a soft eviction threshold must be crossed before pods are evicted.
    #[arg(long, value_name = "DURATION", default_value = "1m30s", value_parser = parse_duration)]
    #[arg(help_heading = "Eviction and reserved resources")]
    pub eviction_soft_grace_period: Duration,
    /// Maximum termination grace period for pods evicted by a soft threshold.
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    #[arg(help_heading = "Eviction and reserved resources")]
    pub eviction_max_pod_grace_period: u32,
    /// How long to wait before clearing a node pressure condition.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_duration)]
    #[arg(help_heading = "Eviction and reserved resources")]
    pub eviction_pressure_transition_period: Duration,
    /// Resources reserved for Coracle itself, e.g. `cpu=100m,memory=200Mi`.
    #[arg(long, value_name = "LIST", default_value = "", hide_default_value = true)]
    #[arg(help_heading = "Eviction and reserved resources")]
    pub kube_reserved: Reserved,
    /// Resources reserved for the OS and other processes, e.g. `cpu=100m,memory=200Mi`.
    #[arg(long, value_name = "LIST", default_value = "", hide_default_value = true)]
    #[arg(help_heading = "Eviction and reserved resources")]
    pub system_reserved: Reserved,
    /// Time that pods have to terminate when the node shuts down.
    ///
    /// With 0, graceful node shutdown is disabled and the pods restart with the node.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = parse_duration)]
    pub shutdown_grace_period: Duration,
    /// Part of `--shutdown-grace-period` reserved for critical pods, which terminate last.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = parse_duration)]
    pub shutdown_grace_period_critical_pods: Duration,
    /// Maximum size of a container log file before it is rotated.
    #[arg(long, value_name = "QUANTITY", default_value = "10Mi", value_parser = bytes)]
    pub container_log_max_size: u64,
    /// Maximum number of log files per container, including the current file.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u16).range(2..))]
    pub container_log_max_files: u16,
    /// Image garbage collection flags.
    #[command(flatten)]
    pub image_gc: ImageGcArgs,
    /// Gateway flags.
    #[command(flatten)]
    pub gateway: GatewayArgs,
}

/// Settings of the built-in WebAssembly runtime.
#[derive(Debug, Clone, Copy, Args)]
#[command(next_help_heading = "Runtime")]
pub struct RuntimeArgs {
    /// Disable WASI 0.3 and the async feature of the component model.
    #[arg(long)]
    pub disable_wasi_p3: bool,
    /// Maximum size of a WebAssembly module. Images with larger modules fail to pull.
    #[arg(long, value_name = "QUANTITY", default_value = "256Mi", value_parser = bytes)]
    pub max_module_size: u64,
    /// Compiler for core WebAssembly modules. Components always use Cranelift.
    ///
    /// Winch compiles several times faster than Cranelift, but generates slower code. `auto` uses Winch for modules of
    /// 32 MiB or more. Modules that Winch does not support use Cranelift.
    ///
    /// Defaults to `cranelift`, or to `auto` in ephemeral clusters.
    #[arg(long, value_name = "NAME")]
    compiler: Option<Compiler>,
    /// Run pods in a confined worker process per namespace, or in the node's process.
    ///
    /// Defaults to `process` on Linux, except in ephemeral clusters.
    ///
    /// `none` uses less memory, but a bug in the runtime can then affect the whole node.
    #[arg(long, value_name = "MODE")]
    workload_isolation: Option<WorkloadIsolation>,
    /// Fail to start unless both seccomp and Landlock can confine worker processes.
    ///
    /// Implies `--workload-isolation=process`.
    #[arg(long)]
    require_confinement: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum WorkloadIsolation {
    Process,
    None,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Compiler {
    Auto,
    Cranelift,
    Winch,
}

/// The module size from which [`Compiler::Auto`] uses Winch. Cranelift needs about a minute of CPU time for it.
const AUTO_WINCH_BYTES_MIN: usize = 32 << 20;

impl RuntimeArgs {
    /// Where the node runs guests.
    ///
    /// # Errors
    /// If the flags conflict, or request workers on a platform without them.
    pub fn isolation(self, is_ephemeral: bool) -> anyhow::Result<Isolation> {
        let is_linux = cfg!(target_os = "linux");
        let uses_workers = match self.workload_isolation {
            Some(mode) => mode == WorkloadIsolation::Process,
            None => self.require_confinement || (is_linux && !is_ephemeral),
        };
        if !uses_workers {
            ensure!(
                !self.require_confinement,
                "--require-confinement cannot be used with --workload-isolation=none"
            );
            return Ok(Isolation::InProcess);
        }
        ensure!(is_linux, "--workload-isolation=process and --require-confinement require Linux");
        Ok(Isolation::Workers(WorkerConfig {
            require_full_confinement: self.require_confinement,
            ..WorkerConfig::default()
        }))
    }

    /// Applies the settings to this process.
    pub fn apply(self, is_ephemeral: bool) {
        match self.compiler.unwrap_or(if is_ephemeral { Compiler::Auto } else { Compiler::Cranelift }) {
            Compiler::Auto => coracle_engine::settings::set_winch_threshold(AUTO_WINCH_BYTES_MIN),
            Compiler::Winch => coracle_engine::settings::set_winch_threshold(0),
            Compiler::Cranelift => {}
        }
        coracle_images::set_module_bytes_max(usize::try_from(self.max_module_size).unwrap_or(usize::MAX));
        if self.disable_wasi_p3 {
            coracle_engine::settings::disable_wasi_p3();
        }
    }
}

impl Agent {
    /// Checks the flags that depend on `--autonomous`.
    ///
    /// # Errors
    /// If they do not fit together.
    pub fn check_autonomy(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            !self.autonomous || self.kubeconfig.is_none(),
            anyhow::anyhow!("--autonomous cannot be used with --kubeconfig: only a device can be autonomous")
                .hint("join with a token from `coracle join-token create --device`")
        );
        coracle_agent::check_heartbeat(self.heartbeat_interval, self.autonomous)
    }
}

impl NodeArgs {
    /// Converts the flags to kubelet settings. `defaults` supplies the thresholds that were not set.
    #[must_use]
    pub fn settings(&self, defaults: &Settings) -> Settings {
        Settings {
            version: defaults.version,
            allow_host_path: self.allow_host_path,
            node_mounts: None,
            allow_host_network: self.allow_host_network,
            autonomous: false,
            devices: self.devices.clone(),
            labels: self.node_label.iter().cloned().collect(),
            taints: self.node_taint.clone(),
            exposed_host_ports: self.expose_host_ports.clone().into(),
            pod_delay: defaults.pod_delay,
            image_gc: self.image_gc.policy(defaults.image_gc),
            log_rotation: log_rotation::Policy {
                max_bytes: self.container_log_max_size,
                max_files: usize::from(self.container_log_max_files),
            },
            image_rules: defaults.image_rules.clone(),
            simulation_report: None,
            keeps_component_pods: false,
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

/// The kubelet's image garbage collection flags.
#[derive(Debug, Clone, Copy, Args)]
#[command(next_help_heading = "Images")]
pub struct ImageGcArgs {
    /// Disk usage that triggers image garbage collection; 100 disables it.
    ///
    /// Defaults to 85, or to 100 in an ephemeral cluster.
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(0..=100))]
    pub image_gc_high_threshold: Option<u8>,
    /// Disk usage at which image garbage collection stops.
    #[arg(long, value_name = "PERCENT", default_value_t = 80, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub image_gc_low_threshold: u8,
    /// Minimum age of an unused image before it is garbage collected. Tests shorten it.
    #[arg(long, value_name = "SECONDS", hide = true)]
    pub minimum_image_ttl_seconds: Option<u32>,
}

impl ImageGcArgs {
    fn policy(self, defaults: image_gc::Policy) -> image_gc::Policy {
        image_gc::Policy {
            high_percent: self.image_gc_high_threshold.unwrap_or(defaults.high_percent),
            low_percent: self.image_gc_low_threshold,
            min_age_s: self.minimum_image_ttl_seconds.map_or(defaults.min_age_s, i64::from),
            ..defaults
        }
    }
}

/// Parses a duration such as `30s` or `1m30s`.
pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    let parsed = text.parse::<jiff::SignedDuration>().map_err(|e| e.to_string())?;
    Duration::try_from(parsed).map_err(|_| format!("duration {text:?} must not be negative"))
}

/// Parses a quantity such as `10Mi` into bytes. The result must be positive.
fn bytes(text: &str) -> Result<u64, String> {
    let parsed =
        text.parse::<Quantity>().map_err(|_| format!("expected a quantity such as 10Mi, got {text:?}"))?;
    let bytes = u64::try_from(parsed.units()).ok().filter(|bytes| *bytes > 0);
    bytes.ok_or_else(|| format!("size {text:?} must be greater than zero"))
}

#[cfg(test)]
#[cfg(feature = "server")]
mod tests {
    use clap::Parser as _;
    use coracle_cluster::ClusterConfig;

    use super::*;
    use crate::cli::{Cli, Command, UpCommand};

    #[test]
    fn explicit_thresholds_override_ephemeral_defaults() {
        let of = |flags: &[&str]| {
            let Command::Up(UpCommand { up, .. }) =
                Cli::parse_from([&["coracle", "up"], flags].concat()).command
            else {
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

    #[test]
    #[cfg(target_os = "linux")]
    fn flags_select_workload_isolation() {
        let workers = |require_full_confinement| {
            Some(Isolation::Workers(WorkerConfig { require_full_confinement, ..WorkerConfig::default() }))
        };
        for (line, expected) in [
            ("coracle up", workers(false)),
            ("coracle up --workload-isolation=none", Some(Isolation::InProcess)),
            ("coracle up --ephemeral", Some(Isolation::InProcess)),
            ("coracle up --ephemeral --workload-isolation=process", workers(false)),
            ("coracle up --ephemeral --require-confinement", workers(true)),
            ("coracle up --workload-isolation=none --require-confinement", None),
        ] {
            let Command::Up(UpCommand { up, .. }) = Cli::parse_from(line.split(' ')).command else {
                panic!()
            };
            assert_eq!(up.runtime.isolation(up.ephemeral).ok(), expected, "{line}");
        }
        let external = "coracle agent --container-runtime-endpoint=unix:///a --require-confinement";
        assert!(Cli::try_parse_from(external.split(' ')).is_err());
    }
}
