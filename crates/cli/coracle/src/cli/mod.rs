//! The command line. Command and flag names are stable, since scripts rely on them. The submodules define the
//! arguments; the implementations are in [`crate::commands`].

mod acme;
mod app;
mod app_backup;
mod app_restore;
mod backup;
mod certs;
mod cluster;
mod config_file;
mod console;
mod controls;
mod deploy;
mod device;
mod diagnosis;
mod docker;
mod gateway;
mod help;
mod image;
mod install;
mod join_token;
mod kubeconfig;
mod login;
mod nodes;
mod profile;
mod project;
#[cfg(all(test, feature = "server"))]
mod reference;
mod rollout;
mod run;
mod secrets;
mod server;
mod settings;
mod standalone;
mod store;
mod token;
mod up;
mod upgrade;
mod volume;

use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use clap_complete::Shell;

use crate::process::logs::Format;
use crate::terminal;

pub use acme::AcmeArgs;
pub use app::{
    AppArgs, AppCommand, AppName, AppOutput, EnvCommand, HostArgs, HostCommand, KvCommand, LifecycleArgs,
    LogsArgs, SecretCommand, SqlArgs, UnsetArgs,
};
pub use app_backup::AppBackupCommand;
pub use app_restore::AppRestoreArgs;
pub use backup::{BackupArgs, BackupCommand, BackupScheduleArgs, ReadArchiveArgs, RestoreArgs};
pub use certs::{CertsArgs, CertsCommand, RotateCaCommand};
pub use cluster::{ClusterCommand, StartArgs};
pub use config_file::ConfigFileArg;
pub use console::{ConsoleArgs, UiArgs};
pub use controls::{ControlCommand, FaultCommand, MatchArgs};
pub use coracle_cli_support::security::SecurityArgs;
#[cfg(feature = "server")]
pub use coracle_drop_ins::envtest::EnvtestArgs;
pub use deploy::{DeployArgs, DryRun, Output, WaitArgs};
pub use device::{DeviceArgs, DeviceCommand, DeviceContainer};
pub use diagnosis::{ClusterArgs, DebugCommand, DoctorArgs};
pub(crate) use docker::ignored_build_flags;
pub use docker::{BuildImageArgs, BuiltCommand};
pub use gateway::{GatewayArgs, StandaloneGateway};
pub use image::{ImageArgs, ImageCommand, LoginArgs};
pub use install::{AgentAction, AgentCommand, AgentInstallArgs, ServiceArgs, UpInstallArgs};
pub use join_token::{JoinTokenArgs, JoinTokenCommand, NodeTokenArgs};
pub use kubeconfig::KubeconfigFlag;
pub use login::ClusterLoginArgs;
pub use nodes::{Agent, ImageGcArgs, KubeconfigArgs, NodeArgs, RuntimeArgs, StandaloneKubelet};
pub use profile::{ProfileArgs, ProfileFormat};
pub use project::{BuildArgs, GoArgs, Language, NewArgs};
pub use rollout::{RolloutCommand, RolloutStatusArgs};
pub use run::{RunArgs, RunLimits, RunsCommand};
pub use secrets::{SecretsArgs, SecretsCommand};
pub use server::{ControllerArgs, DatastoreArgs, MembershipArgs, NetworkArgs, RegistryArgs, Server};
pub(crate) use settings::setting_values;
pub use settings::{ScaleArgs, SettingArgs};
pub use standalone::{
    MetricsArgs, Remote, StandaloneControllerManager, StandaloneProxy, StandaloneRuntime, StandaloneScheduler,
};
pub use store::{AutoCompactionMode, MemberCommand, StoreArgs, StoreCommand, StoreRun};
pub use token::{TokenArgs, TokenCommand, TokenRole};
pub use up::{NodeIp, ReadyOutput, Up, UpAction, UpCommand};
pub use upgrade::UpgradeArgs;
pub use volume::{VolumeArgs, VolumeCommand};

#[cfg(feature = "server")]
type EtcdListen = coracle_server::etcd::EtcdListen;
/// The agent-only binary parses server commands only to report that they need the full binary.
#[cfg(not(feature = "server"))]
type EtcdListen = String;

/// `coracle envtest`, which the agent-only binary accepts only to report that it needs the full binary.
#[cfg(not(feature = "server"))]
#[derive(Debug, Args)]
pub struct EnvtestArgs {
    /// The subcommand and its arguments.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
    pub arguments: Vec<String>,
}

/// The exit status for usage errors, as in clap.
const USAGE_EXIT_CODE: i32 = 2;

/// Parses the process's arguments and the `--config` file. The matches record where each value came from.
///
/// Exits the process after printing help or a usage error.
#[must_use]
pub fn parse() -> (Cli, ArgMatches) {
    let command = command();
    let mut arguments: Vec<_> = std::env::args_os().collect();
    let file_flags =
        docker::normalize(&mut arguments).and_then(|()| config_file::flags(&command, &arguments));
    let file_flags = file_flags.unwrap_or_else(|error| {
        terminal::error(&error);
        std::process::exit(USAGE_EXIT_CODE)
    });
    arguments.extend(file_flags.iter().map(Into::into));
    let parsed = command.try_get_matches_from(arguments);
    parsed.and_then(|matches| Ok((from_matches(&matches)?, matches))).unwrap_or_else(|error| {
        // If the output is closed, there is nowhere to report that.
        let _ = error.print();
        if error.use_stderr() && !file_flags.is_empty() {
            let mut names: Vec<_> = file_flags.iter().filter_map(|flag| flag.split('=').next()).collect();
            names.dedup();
            terminal::hint(format!("the config file sets {}", names.join(", ")));
        }
        std::process::exit(error.exit_code())
    })
}

/// Builds the arguments, and records whether they select a cluster by its data directory.
fn from_matches(matches: &ArgMatches) -> Result<Cli, clap::Error> {
    let mut cli = Cli::from_arg_matches(matches)?;
    // The second value is whether `CORACLE_DATA_DIR` counts, as it does for commands that administer a server.
    let (flags, is_for_server) = match &mut cli.command {
        Command::JoinToken(JoinTokenArgs { cluster, .. })
        | Command::Secrets(SecretsArgs { command: SecretsCommand::RotateKeys { cluster } }) => {
            (&mut cluster.kubeconfig, true)
        }
        Command::Store(StoreArgs { command: Some(StoreCommand::Member { kubeconfig, .. }), .. })
        | Command::Certs(CertsArgs { command: Some(CertsCommand::RotateCa { kubeconfig, .. }), .. }) => {
            (kubeconfig, true)
        }
        // These also work with an agent's data directory, which has no kubeconfig.
        Command::Image(ImageArgs { cluster, .. })
        | Command::Built(BuiltCommand::Push { cluster, .. })
        | Command::Doctor(DoctorArgs { cluster, .. }) => {
            if !cluster.dir.data_dir.join("kubeconfig").exists() {
                return Ok(cli);
            }
            (&mut cluster.kubeconfig, false)
        }
        Command::Deploy(DeployArgs { cluster, .. })
        | Command::Run(RunArgs { cluster, .. })
        | Command::Token(TokenArgs { cluster, .. })
        | Command::App { arguments: AppArgs { cluster, .. }, .. }
        | Command::Ui(UiArgs { cluster, .. })
        | Command::Upgrade(UpgradeArgs { cluster, .. })
        | Command::Rollout(RolloutCommand::Status(RolloutStatusArgs { cluster, .. }))
        | Command::Profile(ProfileArgs { cluster, .. })
        | Command::Debug(DebugCommand::Dump { cluster, .. })
        | Command::Volume(
            VolumeCommand::Save(VolumeArgs { cluster, .. })
            | VolumeCommand::Restore { volume: VolumeArgs { cluster, .. }, .. },
        )
        | Command::Control(
            ControlCommand::Fault { cluster, .. }
            | ControlCommand::Clock { cluster, .. }
            | ControlCommand::Reset { cluster, .. }
            | ControlCommand::Snapshot { cluster, .. },
        ) => (&mut cluster.kubeconfig, false),
        _ => return Ok(cli),
    };
    flags.prefers_data_dir = match innermost(matches).value_source("data_dir") {
        Some(ValueSource::CommandLine) => true,
        Some(ValueSource::EnvVariable) => is_for_server && flags.context.is_none(),
        _ => false,
    };
    Ok(cli)
}

/// Returns the definition of the command line, with the help layout applied.
fn command() -> clap::Command {
    help::apply(Cli::command())
}

/// Returns the matches of the most deeply nested subcommand.
pub(crate) fn innermost(matches: &ArgMatches) -> &ArgMatches {
    matches.subcommand().map_or(matches, |(_, inner)| innermost(inner))
}

/// Whether the user set an argument, even if to its default value.
pub(crate) fn is_explicit(matches: &ArgMatches, id: &str) -> bool {
    matches.value_source(id).is_some_and(|source| source != ValueSource::DefaultValue)
}

/// A Kubernetes cluster in one unprivileged binary, with WebAssembly containers.
#[derive(Debug, Parser)]
#[command(name = "coracle", version, propagate_version = true)]
pub struct Cli {
    /// Increase log verbosity: `-v` for info, `-vv` for debug.
    ///
    /// The `RUST_LOG` environment variable overrides this flag.
    #[arg(short, long, global = true, action = clap::ArgAction::Count, help_heading = "Global options")]
    pub verbose: u8,
    /// Format of the logs on stderr.
    #[arg(long, global = true, value_enum, default_value = "text", value_name = "FORMAT")]
    #[arg(help_heading = "Global options")]
    pub log_format: Format,
    /// The subcommand.
    #[command(subcommand)]
    pub command: Command,
}

/// The top-level commands. The `help` module assigns each one to a group.
#[derive(Debug, Subcommand)]
#[expect(clippy::large_enum_variant, reason = "only one value exists per process")]
pub enum Command {
    /// Run a complete cluster in the foreground.
    Up(UpCommand),
    /// Run clusters in the background, or for the duration of a command.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Log in to a cluster with an access token.
    ///
    /// Verifies the token, saves a kubeconfig context, and makes it the current one.
    Login(ClusterLoginArgs),
    /// Create a web service project from a template.
    New(NewArgs),
    /// Compile a Rust, Go, JavaScript or Python project to WebAssembly.
    ///
    /// Detects the language, runs its toolchain, and prints the path of the module.
    ///
    /// With `--tag`, builds an image in place of `docker build`, and prints its ID. The Dockerfile is not run.
    Build(BuildArgs),
    /// Manage built images.
    #[command(flatten)]
    Built(BuiltCommand),
    /// Deploy a project, a static site, a .wasm file or an image.
    ///
    /// Creates a release, waits until it is serving, and prints the URLs of a service. Flags override the project's
    /// coracle.toml. An existing application keeps the settings that neither specifies.
    Deploy(DeployArgs),
    /// Run a module or a job to completion.
    ///
    /// Connects the run to stdin, stdout and stderr, and exits with its exit code. The run stops if this command does. A
    /// module gets no credentials, and no network without `--network`.
    Run(RunArgs),
    /// Inspect, configure and roll back deployed applications.
    App {
        /// The flags of all subcommands.
        #[command(flatten)]
        arguments: AppArgs,
        /// The subcommand.
        #[command(subcommand)]
        command: AppCommand,
    },
    /// Open the web console, signed in as the kubeconfig user.
    Ui(UiArgs),
    /// Run a server (control-plane node).
    ///
    /// A server runs the datastore, API server, controllers and scheduler.
    Server(Server),
    /// Run an agent (worker node).
    ///
    /// An agent runs the kubelet, container runtime, service proxy and gateway.
    Agent(AgentCommand),
    /// Back up and restore the cluster.
    ///
    /// An archive holds the datastore, the certificate authorities, the encryption keys and the images of the cluster
    /// registry. It does not hold the contents of volumes; back those up with `coracle volume save`.
    Backup(BackupArgs),
    /// Manage or run the etcd-compatible datastore.
    ///
    /// Without a subcommand, runs a standalone datastore that serves the etcd v3 API.
    Store(StoreArgs),
    /// Run only the API server and its datastore.
    #[command(mut_args(hide_controller_flag))]
    Apiserver(Server),
    /// Run only the controllers, against any Kubernetes API server.
    #[command(mut_arg("domain", |arg| arg.hide(true)))]
    ControllerManager(StandaloneControllerManager),
    /// Run only the scheduler, against any Kubernetes API server.
    Scheduler(StandaloneScheduler),
    /// Run the kubelet, service proxy and gateway, against a separate CRI runtime.
    #[command(mut_args(hide_runtime_flag))]
    Kubelet(StandaloneKubelet),
    /// Run only the service proxy, against `coracle runtime`.
    Proxy(StandaloneProxy),
    /// Run only the gateway, against `coracle runtime`.
    Gateway(StandaloneGateway),
    /// Run only the WebAssembly container runtime (CRI).
    Runtime(StandaloneRuntime),
    /// Print the admin kubeconfig or generate a node kubeconfig.
    Kubeconfig(KubeconfigArgs),
    /// Create, list and revoke access tokens for people and CI jobs.
    Token(TokenArgs),
    /// Create, list and revoke join tokens for servers and agents.
    ///
    /// Without a subcommand, creates a server token. For worker nodes, use `create --device` or `create --agent`.
    JoinToken(JoinTokenArgs),
    /// Check certificate expiry, or rotate node certificates or the CAs.
    Certs(CertsArgs),
    /// Upgrade or roll back servers and agents.
    ///
    /// Without `--from` or `--rollback`, shows the version of each server and agent.
    Upgrade(UpgradeArgs),
    /// Manage the encryption of Secrets at rest.
    Secrets(SecretsArgs),
    /// Push, pull, load and inspect images.
    ///
    /// The local image store is in the data directory.
    ///
    /// Unless `--data-dir` is set, Coracle prefers the data directory of the selected cluster.
    Image(ImageArgs),
    /// Back up or restore a local-path volume.
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Follow the rollout of a DaemonSet across devices.
    #[command(subcommand)]
    Rollout(RolloutCommand),
    /// Control an ephemeral cluster.
    #[command(flatten)]
    Control(ControlCommand),
    /// Check this machine and the cluster for common problems.
    ///
    /// Checks ports, disk space, resource limits, proxies, certificates, the agent's connection, node conditions and
    /// the clock.
    Doctor(DoctorArgs),
    /// Inspect and restart the containers on this machine, without a server.
    ///
    /// Run it as root or as the agent's user.
    Device(DeviceArgs),
    /// Record a CPU profile of a running container.
    ///
    /// Samples the container's call stacks without restarting it. Requires the same permission as `kubectl exec`.
    Profile(ProfileArgs),
    /// Collect diagnostics for a bug report.
    #[command(subcommand)]
    Debug(DebugCommand),
    /// Generate man pages.
    Man {
        /// Output directory.
        dir: PathBuf,
    },
    /// Replace etcd and kube-apiserver in controller-runtime's envtest.
    Envtest(EnvtestArgs),
    /// Print the version.
    Version {
        /// Print JSON that includes the data directory format version.
        #[arg(long)]
        json: bool,
    },
    /// Generate a shell completion script.
    Completion {
        /// Shell to generate the script for.
        shell: Shell,
    },
}

/// Hides the flags that `coracle apiserver` parses only to refer the user to `coracle controller-manager`.
fn hide_controller_flag(arg: clap::Arg) -> clap::Arg {
    let name = arg.get_long().unwrap_or_default();
    if name.starts_with("acme-") || matches!(name, "domain" | "load-balancer-range") {
        arg.hide(true)
    } else {
        arg
    }
}

/// Hides the flag that `coracle kubelet` parses only to refer the user to `coracle runtime`.
fn hide_runtime_flag(arg: clap::Arg) -> clap::Arg {
    if arg.get_long() == Some("expose-host-ports") { arg.hide(true) } else { arg }
}

/// The `--data-dir` flag.
#[derive(Debug, Clone, Args)]
pub struct DataDirArg {
    /// Directory for all state [default: ~/.local/share/coracle].
    ///
    /// If `XDG_DATA_HOME` is set, the default is `$XDG_DATA_HOME/coracle`.
    #[arg(long, global = true, env = "CORACLE_DATA_DIR", default_value_os_t = default_data_dir())]
    #[arg(hide_default_value = true)]
    #[arg(value_name = "DIR")]
    pub data_dir: PathBuf,
}

/// `$XDG_DATA_HOME/coracle`, `~/.local/share/coracle`, or `./coracle-data` for users without
/// a home.
fn default_data_dir() -> PathBuf {
    let set = |name: &str| std::env::var_os(name).filter(|v| !v.is_empty()).map(PathBuf::from);
    set("XDG_DATA_HOME")
        .or_else(|| set("HOME").map(|home| home.join(".local/share")))
        .map_or_else(|| PathBuf::from("coracle-data"), |base| base.join("coracle"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        command().debug_assert();
    }

    #[test]
    fn version_flag_prints_the_release() {
        assert_eq!(command().render_version(), format!("coracle {}\n", env!("CARGO_PKG_VERSION")));
    }

    #[test]
    fn accepts_stable_command_lines() {
        for line in [
            "coracle up --data-dir /tmp/x --port 0 --servers 1 --agents 2 -f a.yaml -f b.yaml --ephemeral",
            "coracle server --data-dir /tmp/x --port 1 --join https://a:6443 --token t",
            "coracle server --data-dir /tmp/x --datastore-endpoints http://a:2379,http://b:2379",
            "coracle apiserver --datastore-endpoints https://a:2379 --datastore-cafile ca --datastore-certfile c --datastore-keyfile k",
            "coracle up --datastore-endpoints http://a:2379",
            "coracle agent --server https://a:6443 --token t --data-dir /x --node-name n --container-runtime-endpoint unix:///run/x.sock",
            "coracle image load x.wasm name:tag",
            "coracle image load all.tar",
            "coracle image save -o all.tar a:v1 b:v1",
            "coracle image push app.wasm team/app:v1",
            "coracle image push registry.example/app:v1",
            "coracle image pull -u me --password-stdin registry.example/app:v1",
            "coracle image rm a:v1",
            "coracle image inspect a:v1",
            "coracle server --registry-port 5000 --registry-quota-bytes 1000000",
            "coracle deploy app.wasm --host a.localhost --dry-run=client -o yaml -e A=b -- --verbose",
            "coracle kubeconfig",
            "coracle join-token",
            "coracle store --etcd-listen 127.0.0.1:0 --auto-compaction-mode revision --auto-compaction-retention 1000",
            "coracle backup restore s.db",
            "coracle store member ls",
            "coracle backup create --destination s3://bucket/path --recipient age1a --recipient age1b",
            "coracle backup restore a.tar.age --identity key --force --data-dir /x",
            "coracle server --backup-interval 1h --backup-retention 24 --backup-destination /x",
            "coracle store credential --out /x",
            "coracle server --etcd-listen https://127.0.0.1:2379 --quota-backend-bytes 1000000",
            "coracle join-token --data-dir /x create --ttl 1",
            "coracle server --peer-port 0 --advertise-address 192.0.2.1 --name m1",
            "coracle upgrade --from r --nodes a,b --wave-size 5",
            "coracle upgrade --local --rollback 0.2.0 --restore-data",
            "coracle upgrade --servers-only",
            "coracle agent --compile-on-server",
            "coracle version --json",
            "coracle version",
            "coracle completion bash",
        ] {
            Cli::try_parse_from(line.split(' ')).unwrap_or_else(|e| panic!("{line}: {e}"));
        }
    }

    #[test]
    fn accepts_data_dir_before_or_after_subcommand() {
        for line in [
            "coracle join-token --data-dir /x create --agent",
            "coracle join-token create --agent --data-dir /x",
        ] {
            let Command::JoinToken(token) = Cli::try_parse_from(line.split(' ')).unwrap().command else {
                panic!()
            };
            assert_eq!(token.cluster.dir.data_dir, PathBuf::from("/x"), "{line}");
        }
    }

    #[test]
    fn rejects_invalid_external_etcd_flag_combinations() {
        for line in [
            "coracle up --datastore-endpoints http://a:2379 --ephemeral",
            "coracle server --datastore-endpoints http://a:2379 --join https://a:6443 --token t",
            "coracle server --datastore-endpoints http://a:2379 --etcd-listen 127.0.0.1:0",
            "coracle server --datastore-cafile ca",
            "coracle server --datastore-endpoints https://a:2379 --datastore-certfile c",
        ] {
            assert!(Cli::try_parse_from(line.split(' ')).is_err(), "{line}");
        }
    }
}
