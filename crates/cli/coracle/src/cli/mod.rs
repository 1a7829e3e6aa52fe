//! The command line. Command and flag names are stable, since scripts rely on them. The submodules define the
//! arguments; the implementations are in [`crate::commands`].

#[cfg(feature = "server")]
mod acme;
mod admin;
#[cfg(feature = "server")]
mod app;
#[cfg(feature = "server")]
mod app_backup;
#[cfg(feature = "server")]
mod app_restore;
#[cfg(feature = "server")]
mod backup;
#[cfg(feature = "server")]
mod cluster;
mod config_file;
#[cfg(feature = "server")]
mod console;
#[cfg(feature = "server")]
mod controls;
#[cfg(feature = "server")]
mod deploy;
mod device;
mod diagnosis;
#[cfg(feature = "server")]
mod docker;
#[cfg(feature = "server")]
mod encryption;
mod gateway;
mod help;
mod image;
mod install;
#[cfg(feature = "server")]
mod join_token;
mod kubeconfig;
#[cfg(feature = "server")]
mod login;
mod nodes;
mod pki;
#[cfg(feature = "server")]
mod profile;
#[cfg(feature = "server")]
mod project;
#[cfg(all(test, feature = "server"))]
mod reference;
#[cfg(feature = "server")]
mod rollout;
#[cfg(feature = "server")]
mod run;
#[cfg(feature = "server")]
mod server;
#[cfg(feature = "server")]
mod settings;
#[cfg(feature = "server")]
mod standalone;
#[cfg(feature = "server")]
mod store;
#[cfg(feature = "server")]
mod token;
#[cfg(feature = "server")]
mod up;
mod upgrade;
#[cfg(feature = "server")]
mod volume;

use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use crate::process::logs::Format;
use crate::terminal;

#[cfg(feature = "server")]
pub use acme::AcmeArgs;
pub use admin::AdminCommand;
#[cfg(feature = "server")]
pub use app::{
    AppArgs, AppCommand, AppName, EnvCommand, HostArgs, HostCommand, KvCommand, LifecycleArgs, LogsArgs,
    PasswordCommand, SecretCommand, SqlArgs, UnsetArgs,
};
#[cfg(feature = "server")]
pub use app_backup::AppBackupCommand;
#[cfg(feature = "server")]
pub use app_restore::AppRestoreArgs;
#[cfg(feature = "server")]
pub use backup::{BackupArgs, BackupCommand, BackupScheduleArgs, ReadArchiveArgs, RestoreArgs};
#[cfg(feature = "server")]
pub use cluster::{ClusterCommand, StartArgs};
pub use config_file::ConfigFileArg;
#[cfg(feature = "server")]
pub use console::{ConsoleArgs, UiArgs};
#[cfg(feature = "server")]
pub use controls::{ControlCommand, FaultCommand, MatchArgs};
#[cfg(feature = "server")]
pub use coracle_cli_support::security::SecurityArgs;
#[cfg(feature = "server")]
pub use coracle_drop_ins::envtest::EnvtestArgs;
#[cfg(feature = "server")]
pub use deploy::{DeployArgs, DryRun, Output, WaitArgs};
pub use device::{DeviceArgs, DeviceCommand, DeviceContainer};
#[cfg(feature = "server")]
pub use diagnosis::DebugCommand;
pub use diagnosis::{ClusterArgs, DoctorArgs};
#[cfg(feature = "server")]
pub(crate) use docker::ignored_build_flags;
#[cfg(feature = "server")]
pub use docker::{BuildImageArgs, BuiltCommand};
#[cfg(feature = "server")]
pub use encryption::EncryptionCommand;
pub use gateway::GatewayArgs;
#[cfg(feature = "server")]
pub use gateway::StandaloneGateway;
pub use image::{ImageArgs, ImageCommand, LoginArgs};
#[cfg(feature = "server")]
pub use install::UpInstallArgs;
pub use install::{AgentAction, AgentCommand, AgentInstallArgs, ServiceArgs};
#[cfg(feature = "server")]
pub use join_token::{JoinTokenArgs, JoinTokenCommand, NodeTokenArgs};
pub use kubeconfig::KubeconfigFlag;
#[cfg(feature = "server")]
pub use login::ClusterLoginArgs;
pub use nodes::{Agent, ImageGcArgs, NodeArgs, RuntimeArgs};
#[cfg(feature = "server")]
pub use nodes::{KubeconfigArgs, StandaloneKubelet};
#[cfg(feature = "server")]
pub use pki::RotateCaCommand;
pub use pki::{PkiArgs, PkiCommand};
#[cfg(feature = "server")]
pub use profile::{ProfileArgs, ProfileFormat};
#[cfg(feature = "server")]
pub use project::{BuildArgs, GoArgs, Language, NewArgs};
#[cfg(feature = "server")]
pub use rollout::{RolloutCommand, RolloutStatusArgs};
#[cfg(feature = "server")]
pub use run::{RunArgs, RunLimits, RunsCommand};
#[cfg(feature = "server")]
pub use server::{ControllerArgs, DatastoreArgs, MembershipArgs, NetworkArgs, RegistryArgs, Server};
#[cfg(feature = "server")]
pub(crate) use settings::setting_values;
#[cfg(feature = "server")]
pub use settings::{ScaleArgs, SettingArgs};
#[cfg(feature = "server")]
pub use standalone::{
    MetricsArgs, Remote, ServerCommand, ServerComponent, StandaloneControllerManager, StandaloneProxy,
    StandaloneRuntime, StandaloneScheduler,
};
#[cfg(feature = "server")]
pub use store::{AutoCompactionMode, MemberCommand, StoreArgs, StoreCommand, StoreRun};
#[cfg(feature = "server")]
pub use token::{TokenArgs, TokenCommand, TokenRole};
#[cfg(feature = "server")]
pub use up::{NodeIp, ReadyOutput, Up, UpAction, UpCommand};
pub use upgrade::UpgradeArgs;
#[cfg(feature = "server")]
pub use volume::{VolumeArgs, VolumeCommand};

#[cfg(feature = "server")]
type EtcdListen = coracle_server::etcd::EtcdListen;

/// The exit status for usage errors, as in clap.
const USAGE_EXIT_CODE: i32 = 2;

/// Parses the process's arguments and the `--config` file. The matches record where each value came from.
///
/// Exits the process after printing help or a usage error.
#[must_use]
pub fn parse() -> (Cli, ArgMatches) {
    let command = command();
    let mut arguments: Vec<_> = std::env::args_os().collect();
    #[cfg(feature = "server")]
    docker::normalize(&mut arguments).unwrap_or_else(|error| exit_with_usage_error(&error));
    let file_flags =
        config_file::flags(&command, &arguments).unwrap_or_else(|error| exit_with_usage_error(&error));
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
        if help::needs_full_binary(&Cli::command(), &error) {
            terminal::hint("this is the agent-only binary; install the full binary to use that command");
        }
        std::process::exit(error.exit_code())
    })
}

fn exit_with_usage_error(error: &anyhow::Error) -> ! {
    terminal::error(error);
    std::process::exit(USAGE_EXIT_CODE)
}

/// Builds the arguments, and records whether they select a cluster by its data directory.
fn from_matches(matches: &ArgMatches) -> Result<Cli, clap::Error> {
    let mut cli = Cli::from_arg_matches(matches)?;
    // The second value is whether `CORACLE_DATA_DIR` counts, as it does for commands that administer a server.
    let (flags, is_for_server) = match &mut cli.command {
        #[cfg(feature = "server")]
        Command::JoinToken(JoinTokenArgs { cluster, .. })
        | Command::Admin(AdminCommand::Encryption(EncryptionCommand::RotateKeys { cluster })) => {
            (&mut cluster.kubeconfig, true)
        }
        #[cfg(feature = "server")]
        Command::Admin(
            AdminCommand::Store(StoreArgs { command: StoreCommand::Member { kubeconfig, .. }, .. })
            | AdminCommand::Pki(PkiArgs { command: Some(PkiCommand::RotateCa { kubeconfig, .. }), .. }),
        ) => (kubeconfig, true),
        // These also work with an agent's data directory, which has no kubeconfig.
        Command::Image(ImageArgs { cluster, .. }) | Command::Doctor(DoctorArgs { cluster, .. })
            if cluster.dir.has_kubeconfig() =>
        {
            (&mut cluster.kubeconfig, false)
        }
        Command::Upgrade(UpgradeArgs { cluster, .. }) => (&mut cluster.kubeconfig, false),
        #[cfg(feature = "server")]
        Command::Deploy(DeployArgs { cluster, .. })
        | Command::Run(RunArgs { cluster, .. })
        | Command::Admin(
            AdminCommand::Token(TokenArgs { cluster, .. })
            | AdminCommand::Rollout(RolloutCommand::Status(RolloutStatusArgs { cluster, .. })),
        )
        | Command::App { arguments: AppArgs { cluster, .. }, .. }
        | Command::Ui(UiArgs { cluster, .. })
        | Command::Debug(
            DebugCommand::Dump { cluster, .. } | DebugCommand::Profile(ProfileArgs { cluster, .. }),
        )
        | Command::Backup(BackupArgs {
            command:
                BackupCommand::Volume(
                    VolumeCommand::Create { volume: VolumeArgs { cluster, .. }, .. }
                    | VolumeCommand::Restore { volume: VolumeArgs { cluster, .. }, .. },
                ),
            ..
        })
        | Command::Cluster(ClusterCommand::Control(
            ControlCommand::Fault { cluster, .. }
            | ControlCommand::Clock { cluster, .. }
            | ControlCommand::Reset { cluster, .. }
            | ControlCommand::Snapshot { cluster, .. },
        )) => (&mut cluster.kubeconfig, false),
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
#[cfg_attr(
    not(feature = "server"),
    command(about = "The agent-only binary of Coracle, which runs a worker node")
)]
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
    #[cfg(feature = "server")]
    Up(UpCommand),
    /// Create a web service or a sandbox from a template.
    #[cfg(feature = "server")]
    New(NewArgs),
    /// Compile a Rust, Go, JavaScript or Python project to WebAssembly.
    ///
    /// Detects the language, runs its toolchain, and prints the path of the module.
    ///
    /// With `--tag`, builds an image in place of `docker build`, and prints its ID. The Dockerfile is not run.
    #[cfg(feature = "server")]
    Build(BuildArgs),
    /// Deploy a project, a static site, a .wasm file or an image.
    ///
    /// Creates a release, waits until it is serving, and prints the URLs of a service. Flags override the project's
    /// coracle.toml. An existing application keeps the settings that neither specifies.
    #[cfg(feature = "server")]
    Deploy(DeployArgs),
    /// Run a module or a job to completion.
    ///
    /// Connects the run to stdin, stdout and stderr, and exits with its exit code. The run stops if this command does. A
    /// module gets no credentials, and no network without `--network`.
    #[cfg(feature = "server")]
    Run(RunArgs),
    /// Inspect, configure and roll back deployed applications.
    #[cfg(feature = "server")]
    App {
        /// The flags of all subcommands.
        #[command(flatten)]
        arguments: AppArgs,
        /// The subcommand.
        #[command(subcommand)]
        command: AppCommand,
    },
    /// Open the web console, signed in as the kubeconfig user.
    #[cfg(feature = "server")]
    Ui(UiArgs),
    /// Log in to a cluster with an access token.
    ///
    /// Verifies the token, saves a kubeconfig context, and makes it the current one.
    #[cfg(feature = "server")]
    Login(ClusterLoginArgs),
    /// Manage images.
    ///
    /// The local image store is in the data directory.
    ///
    /// Unless `--data-dir` is set, Coracle prefers the data directory of the selected cluster.
    Image(ImageArgs),
    /// Create and control clusters for development and tests.
    #[command(subcommand)]
    #[cfg(feature = "server")]
    Cluster(ClusterCommand),
    /// Run a server (control-plane node).
    ///
    /// A server runs the datastore, API server, controllers and scheduler. A subcommand runs only one of them.
    #[cfg(feature = "server")]
    Server(ServerCommand),
    /// Run an agent (worker node).
    ///
    /// An agent runs the kubelet, container runtime, service proxy and gateway.
    Agent(AgentCommand),
    /// Create, list and revoke join tokens for servers and agents.
    ///
    /// Without a subcommand, creates a server token. For worker nodes, use `create --device` or `create --agent`.
    #[cfg(feature = "server")]
    JoinToken(JoinTokenArgs),
    /// Inspect and restart the containers on this machine, without a server.
    ///
    /// Run it as root or as the agent's user.
    Device(DeviceArgs),
    /// Back up and restore the cluster or a volume.
    ///
    /// A cluster's archive holds the datastore, the certificate authorities, the encryption keys and the images of the
    /// cluster registry. It does not hold the contents of volumes; back those up with `coracle backup volume`.
    #[cfg(feature = "server")]
    Backup(BackupArgs),
    /// Upgrade or roll back servers and agents.
    ///
    /// Without `--from` or `--rollback`, shows the version of each server and agent.
    Upgrade(UpgradeArgs),
    /// Manage credentials, keys and other rarely changed parts of a cluster.
    #[command(subcommand)]
    #[cfg_attr(not(feature = "server"), command(about = "Manage the node's certificates"))]
    Admin(AdminCommand),
    /// Check this machine and the cluster for common problems.
    ///
    /// Checks ports, disk space, resource limits, proxies, certificates, the agent's connection, node conditions and
    /// the clock.
    Doctor(DoctorArgs),
    /// Collect diagnostics or a CPU profile.
    #[command(subcommand)]
    #[cfg(feature = "server")]
    Debug(DebugCommand),
    /// Print the version.
    Version {
        /// Print JSON that includes the data directory format version.
        #[arg(long)]
        json: bool,
    },
}

/// The output format of a command that prints objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum AppOutput {
    /// Text and tables.
    Text,
    /// JSON.
    Json,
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

impl DataDirArg {
    fn has_kubeconfig(&self) -> bool {
        self.data_dir.join("kubeconfig").exists()
    }
}

/// `$XDG_DATA_HOME/coracle`, `~/.local/share/coracle`, or `./coracle-data` for users without
/// a home.
fn default_data_dir() -> PathBuf {
    let set = |name: &str| std::env::var_os(name).filter(|v| !v.is_empty()).map(PathBuf::from);
    set("XDG_DATA_HOME")
        .or_else(|| set("HOME").map(|home| home.join(".local/share")))
        .map_or_else(|| PathBuf::from("coracle-data"), |base| base.join("coracle"))
}

#[cfg(all(test, feature = "server"))]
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
            "coracle server apiserver --datastore-endpoints https://a:2379 --datastore-cafile ca --datastore-certfile c --datastore-keyfile k",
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
            "coracle admin kubeconfig",
            "coracle join-token",
            "coracle server store --etcd-listen 127.0.0.1:0 --auto-compaction-mode revision --auto-compaction-retention 1000",
            "coracle backup restore s.db",
            "coracle admin store member list",
            "coracle backup create --destination s3://bucket/path --recipient age1a --recipient age1b",
            "coracle backup restore a.tar.age --identity key --force --data-dir /x",
            "coracle server --backup-interval 1h --backup-retention 24 --backup-destination /x",
            "coracle admin store credential --out /x",
            "coracle server --etcd-listen https://127.0.0.1:2379 --quota-backend-bytes 1000000",
            "coracle join-token --data-dir /x create --ttl 1",
            "coracle server --peer-port 0 --advertise-address 192.0.2.1 --name m1",
            "coracle upgrade --from r --nodes a,b --wave-size 5",
            "coracle upgrade --local --rollback 0.2.0 --restore-data",
            "coracle upgrade --servers-only",
            "coracle agent --compile-on-server",
            "coracle version --json",
            "coracle version",
            "coracle admin completion bash",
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
