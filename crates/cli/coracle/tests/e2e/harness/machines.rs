//! The machines of a [`Cluster`]: servers and agents as separate processes, so that each can fail and restart.
//!
//! A machine is identified by its name, and has a home directory, a data directory and a loopback address from its first
//! use. The first server is `server-1`. The test owns the processes that this module starts. See [`super::runbooks`]
//! for those that the cluster owns.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::Result;
use coracle_cluster::LoopbackBlock;
use coracle_store::{External, ExternalConfig};
use coracle_test_support::CODE_CACHE_VARIABLE;

use super::command::with_defaults;
use super::{Cluster, IGNORE_DISK_USAGE, Process, coracle, output, spawn_until_line, wrap};

pub(crate) const SERVERS: [&str; 3] = ["server-1", "server-2", "server-3"];
pub(crate) const AGENTS: [&str; 2] = ["agent-1", "agent-2"];
/// The default data directory, relative to a home directory.
pub(super) const DATA_DIR: &str = ".local/share/coracle";

/// The machines of a cluster, in address order.
#[derive(Default)]
pub(super) struct Addresses {
    block: Option<LoopbackBlock>,
    machines: Vec<String>,
}

impl Cluster {
    /// Makes the machines compile every module, and store the code in their data directories.
    pub(crate) fn with_cold_caches(mut self) -> Self {
        self.environment.insert(CODE_CACHE_VARIABLE, String::new());
        self
    }

    pub(crate) fn ip(&self, machine: &str) -> String {
        let mut addresses = self.addresses.lock().unwrap();
        let first = addresses.block.get_or_insert_with(|| LoopbackBlock::reserve().unwrap()).first();
        if !addresses.machines.iter().any(|name| name == machine) {
            addresses.machines.push(machine.to_owned());
        }

        let index = addresses.machines.iter().position(|name| name == machine).unwrap();
        Ipv4Addr::from_bits(first.to_bits() + u32::try_from(index).unwrap()).to_string()
    }

    /// The machine's home directory, in which its scripts run.
    pub(crate) fn home(&self, machine: &str) -> PathBuf {
        let home = self.path(machine);
        std::fs::create_dir_all(&home).unwrap();
        home
    }

    /// The machine's data directory, which is the default one. Its parent exists.
    pub(crate) fn data(&self, machine: &str) -> PathBuf {
        machine_data_dir(&self.path(machine))
    }

    /// Creates an agent join token.
    pub(crate) fn token(&self) -> String {
        output(self.data_dir(), &["join-token", "create", "--agent"])
    }

    /// Creates a device token, with further `flags` of `coracle join-token create`.
    pub(crate) fn device_token(&self, flags: &[&str]) -> String {
        output(self.data_dir(), &[&["join-token", "create", "--device"], flags].concat())
    }

    /// Starts the first server, and waits until it is ready.
    pub(crate) fn launch_server(&self, flags: &[&str]) -> Process {
        Process::start(&mut self.server_command(SERVERS[0], flags))
    }

    /// Starts an agent that joins the first server with `token`, and waits until it is ready.
    pub(crate) fn launch_agent(&self, machine: &str, token: &str, flags: &[&str]) -> Process {
        Process::start(self.agent_command(machine, flags).args(["--server", &self.url(), "--token", token]))
    }

    /// Starts a standalone runtime for the agent of `machine`. Returns it with its CRI endpoint.
    pub(crate) fn launch_runtime(&self, machine: &str) -> (Process, String) {
        let kubeconfig = self.home(machine).join("runtime.kubeconfig");
        std::fs::write(&kubeconfig, output(self.data_dir(), &["admin", "kubeconfig", "--node", machine]))
            .unwrap();

        let mut command = coracle(&self.home(machine).join("runtime"), &["agent", "runtime"]);
        command.args(["--node-name", machine, "--node-ip", &self.ip(machine)]);
        command.arg("--kubeconfig").arg(kubeconfig).envs(&self.environment);
        spawn_until_line(command, "CRI: ")
    }

    /// The command for a server. `flags` can replace its name and address.
    pub(crate) fn server_command(&self, machine: &str, flags: &[&str]) -> Command {
        let defaults = vec![format!("--name={machine}"), format!("--bind-address={}", self.ip(machine))];
        self.machine_command(machine, "server", with_defaults(defaults, flags))
    }

    /// The command for an agent, without a server or a token. `flags` can replace its name, address and thresholds.
    pub(crate) fn agent_command(&self, machine: &str, flags: &[&str]) -> Command {
        let flags = with_defaults(vec![format!("--node-ip={}", self.ip(machine))], flags);
        self.outbound_agent_command(machine, &flags.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Like [`Cluster::agent_command`], but without `--node-ip`, as for an agent behind NAT.
    pub(crate) fn outbound_agent_command(&self, machine: &str, flags: &[&str]) -> Command {
        let mut defaults = vec![format!("--node-name={machine}")];
        defaults.extend(IGNORE_DISK_USAGE.map(str::to_owned));
        self.machine_command(machine, "agent", with_defaults(defaults, flags))
    }

    /// The command that joins an agent under a resource limit, given as arguments of `ulimit`.
    pub(crate) fn limited_agent_command(&self, machine: &str, limit: &str) -> Command {
        let agent = self.agent_command(machine, &["--server", &self.url(), "--token", &self.token()]);
        wrap(&["sh", "-c", &format!("ulimit {limit} && exec \"$@\""), "sh"], &agent)
    }

    /// Connects to the store of a cluster that was started with [`etcd_api`](super::Builder::etcd_api).
    pub(crate) async fn store(&self) -> Result<Arc<External>> {
        Ok(External::connect(ExternalConfig::new(vec![self.etcd_url()])).await?)
    }

    pub(super) fn etcd_url(&self) -> String {
        format!("http://{}:2379", self.ip(SERVERS[0]))
    }

    fn machine_command(&self, machine: &str, subcommand: &str, flags: Vec<String>) -> Command {
        let mut command = coracle(&self.data(machine), &[subcommand]);
        command.args(flags).envs(&self.environment);
        command
    }
}

/// Returns the data directory in `home`, and creates its parent.
pub(super) fn machine_data_dir(home: &Path) -> PathBuf {
    let data = home.join(DATA_DIR);
    std::fs::create_dir_all(data.parent().unwrap()).unwrap();
    data
}
