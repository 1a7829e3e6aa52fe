//! The command line. Command and flag names are stable, since scripts rely on them. The submodules define the
//! arguments; the implementations are in [`crate::commands`].

mod acme;
mod certs;
mod console;
mod controls;
mod diagnosis;
mod envtest;
mod gateway;
mod image;
mod install;
mod kubeconfig;
mod nodes;
mod run;
mod secrets;
mod security;
mod server;
mod standalone;
mod store;
mod token;
mod up;
mod upgrade;
mod volume;

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;

use crate::process::logs::Format;

pub use acme::AcmeArgs;
pub use certs::{CertsArgs, CertsCommand};
pub use console::{ConsoleArgs, UiArgs};
pub use controls::{ControlCommand, FaultCommand, MatchArgs};
pub use diagnosis::{ClusterArgs, DebugCommand, DoctorArgs};
pub use envtest::{EnvtestArgs, EnvtestCommand};
pub use gateway::{GatewayArgs, StandaloneGateway};
pub use image::{ImageArgs, ImageCommand, LoginArgs};
pub use install::{AgentAction, AgentCommand, InstallArgs};
pub use kubeconfig::KubeconfigFlag;
pub use nodes::{Agent, ImageGcArgs, KubeconfigArgs, NodeArgs, StandaloneKubelet};
pub use run::{DryRun, Issuer, Output, RunArgs};
pub use secrets::{SecretsArgs, SecretsCommand};
pub use security::SecurityArgs;
pub use server::{ControllerArgs, DatastoreArgs, RegistryArgs, Server};
pub use standalone::{Remote, StandaloneControllerManager, StandaloneProxy, StandaloneRuntime};
pub use store::{AutoCompactionMode, MemberCommand, SnapshotCommand, StoreArgs, StoreCommand, StoreRun};
pub use token::{TokenArgs, TokenCommand};
pub use up::{NodeIp, ReadyOutput, Up};
pub use upgrade::UpgradeArgs;
pub use volume::{VolumeArgs, VolumeCommand};

#[cfg(feature = "server")]
type EtcdListen = coracle_server::etcd::EtcdListen;
/// The agent-only binary parses server commands only to report that they need the full binary.
#[cfg(not(feature = "server"))]
type EtcdListen = String;

/// A Kubernetes cluster in one unprivileged binary; its containers are WebAssembly sandboxes.
#[derive(Debug, Parser)]
#[command(name = "coracle", version = coracle_api::VERSION, propagate_version = true)]
pub struct Cli {
    /// Log more: -v info, -vv debug. RUST_LOG wins.
    #[arg(short, global = true, action = clap::ArgAction::Count)]
    pub verbose: u8,
    /// How log lines on stderr look.
    #[arg(long, global = true, value_enum, default_value = "text")]
    pub log_format: Format,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// Everything that `coracle` can do.
#[derive(Debug, Subcommand)]
#[expect(clippy::large_enum_variant, reason = "a process has one")]
pub enum Command {
    /// Bring up a whole cluster in this process and stay in the foreground.
    Up(Up),
    /// Deploy a .wasm file or an image behind a host name, and say where it answers.
    Run(RunArgs),
    /// Open the web console, signed in as the user of the kubeconfig.
    Ui(UiArgs),
    /// Run a server: store, API server, controllers and scheduler.
    Server(Server),
    /// Run a worker: kubelet, runtime, proxy and gateway.
    Agent(AgentCommand),
    /// Run the store alone, with etcd's API; or its snapshots and members.
    Store(StoreArgs),
    /// Run the API server with its store, without controllers and scheduler.
    Apiserver(Server),
    /// Run the controllers alone, against any Kubernetes API server.
    ControllerManager(StandaloneControllerManager),
    /// Run the scheduler alone, against any Kubernetes API server.
    Scheduler(Remote),
    /// Run the kubelet alone, against any CRI runtime.
    Kubelet(StandaloneKubelet),
    /// Run the proxy alone; it programs the network of a running runtime.
    Proxy(StandaloneProxy),
    /// Run the gateway alone; it reaches endpoints through the network of a running runtime.
    Gateway(StandaloneGateway),
    /// Run the CRI runtime alone.
    Runtime(StandaloneRuntime),
    /// Print the administrator's kubeconfig, or make a node's.
    Kubeconfig(KubeconfigArgs),
    /// Make, list and revoke the tokens with which servers and agents join.
    Token(TokenArgs),
    /// Show when certificates end, or exchange a node's now.
    Certs(CertsArgs),
    /// Bring a signed release to servers and nodes in waves, go back from one, or show what runs.
    Upgrade(UpgradeArgs),
    /// Change the keys that Secrets are encrypted with.
    Secrets(SecretsArgs),
    /// Work with the images of a node.
    Image(ImageArgs),
    /// Save a local-path volume to a file, or restore it.
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Control an ephemeral cluster.
    #[command(flatten)]
    Control(ControlCommand),
    /// Look at ports, disk, limits, clock, proxies, certificates and the cluster, and say what to do.
    Doctor(DoctorArgs),
    /// Keep the state of a cluster for later.
    #[command(subcommand)]
    Debug(DebugCommand),
    /// Write man pages.
    Man {
        /// Into which folder.
        dir: PathBuf,
    },
    /// Stand in for etcd and kube-apiserver in tests that use controller-runtime's envtest.
    Envtest(EnvtestArgs),
    /// Print the version.
    Version {
        /// As JSON, with the format of data directories.
        #[arg(long)]
        json: bool,
    },
    /// Print a completion script.
    Completion {
        /// For which shell.
        shell: Shell,
    },
}

/// Where state lives.
#[derive(Debug, Clone, Args)]
pub struct DataDirArg {
    /// Directory that holds all state.
    #[arg(long, global = true, env = "CORACLE_DATA_DIR", default_value_os_t = default_data_dir())]
    pub data_dir: PathBuf,
}

/// `$XDG_DATA_HOME/coracle`, `~/.local/share/coracle`, or `./coracle-data` for users without
/// a home.
pub(crate) fn default_data_dir() -> PathBuf {
    let set = |name: &str| std::env::var_os(name).filter(|v| !v.is_empty()).map(PathBuf::from);
    set("XDG_DATA_HOME")
        .or_else(|| set("HOME").map(|home| home.join(".local/share")))
        .map_or_else(|| PathBuf::from("coracle-data"), |base| base.join("coracle"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn scripts_may_rely_on_these() {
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
            "coracle run app.wasm --host a.localhost --dry-run=client -o yaml -e A=b -- --verbose",
            "coracle kubeconfig",
            "coracle token",
            "coracle store --etcd-listen 127.0.0.1:0 --auto-compaction-mode revision --auto-compaction-retention 1000",
            "coracle store --data-dir /x snapshot save s.db",
            "coracle store --data-dir /x snapshot restore s.db --bump-revision 1000",
            "coracle store member ls",
            "coracle store credential --out /x",
            "coracle server --etcd-listen https://127.0.0.1:2379 --quota-backend-bytes 1000000",
            "coracle token --data-dir /x create --ttl 1",
            "coracle server --peer-port 0 --advertise-address 192.0.2.1 --name m1",
            "coracle upgrade --from r --nodes a,b --wave-size 5",
            "coracle upgrade --local --rollback 0.2.0 --restore-data",
            "coracle version --json",
            "coracle version",
            "coracle completion bash",
        ] {
            Cli::try_parse_from(line.split(' ')).unwrap_or_else(|e| panic!("{line}: {e}"));
        }
    }

    #[test]
    fn the_data_directory_may_be_named_before_and_after_what_to_do() {
        for line in
            ["coracle token --data-dir /x create --agent", "coracle token create --agent --data-dir /x"]
        {
            let Command::Token(token) = Cli::try_parse_from(line.split(' ')).unwrap().command else {
                panic!()
            };
            assert_eq!(token.dir.data_dir, PathBuf::from("/x"), "{line}");
        }
    }

    #[test]
    fn an_external_etcd_is_one_choice_among_others() {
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
