//! Executes commands on the [machines](super::machines) of a [`Cluster`], as the runbooks in `docs/operations` do.
//!
//! The cluster owns the processes that this module starts. In commands, `192.0.2.N` stands for the address of
//! `server-N`. Steps without a command, such as "stop the server", are up to the test.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, anyhow};
use coracle_test_support::tool;
use coracle_testkit::eventually;

use super::{Cluster, IGNORE_DISK_USAGE, Process, SERVERS, Shell, try_stdout};

/// The number of servers that have a placeholder address.
const PLACEHOLDERS: u8 = 4;

impl Cluster {
    /// Like [`Cluster::machines`], for scripts. `None` if kubectl is missing.
    pub(crate) fn machines_with_kubectl() -> Option<Self> {
        tool("kubectl")?;
        Some(Self::machines())
    }

    /// Returns a script that runs a pod on a node and waits until it is Ready.
    pub(crate) fn run_pod(name: &str, image: &str, node: &str) -> String {
        let overrides = serde_json::json!({"spec": {"nodeName": node}});
        format!(
            "kubectl get pod {name} || kubectl run {name} --image {image} --overrides '{overrides}'
             kubectl wait --for condition=Ready pod/{name}"
        )
    }

    /// Starts [`SERVERS`], the first one with `flags`.
    pub(crate) fn start_servers(&mut self, flags: &str) {
        self.start_server(SERVERS[0], flags);
        let join = self.server_join_flags();
        for server in &SERVERS[1..] {
            self.start_server(server, &join);
        }
    }

    pub(crate) fn start_server(&mut self, machine: &str, flags: &str) {
        self.start_command(machine, &format!("coracle server --bind-address {} {flags}", self.ip(machine)));
    }

    pub(crate) fn start_agent(&mut self, machine: &str, flags: &str) {
        self.start_command(machine, &format!("coracle agent --node-ip {} {flags}", self.ip(machine)));
    }

    /// Starts a `coracle server` or `coracle agent` command and waits until it is ready. Adds the machine's name,
    /// since all machines have the same host name.
    pub(crate) fn start_command(&mut self, machine: &str, command: &str) {
        assert!(!self.processes.contains_key(machine), "{machine} is already running");
        let flags = match machine.starts_with("server") {
            true => format!("--name {machine}"),
            false => format!("--node-name {machine} {}", IGNORE_DISK_USAGE.join(" ")),
        };
        let mut command = self.script_on(machine, &format!("exec {command} {flags}"));
        self.processes.insert(machine.to_owned(), Process::start(&mut command));
    }

    /// Stops a machine's process with SIGTERM.
    pub(crate) fn stop_machine(&mut self, machine: &str) {
        let process = self.processes.remove(machine).expect("the machine should be running");
        assert!(process.stop().success(), "{machine} did not stop cleanly");
    }

    /// Stops a machine's process with SIGKILL.
    pub(crate) fn kill(&mut self, machine: &str) {
        self.processes.remove(machine).expect("the machine should be running");
    }

    /// Kills a machine's process and erases its disk.
    pub(crate) fn destroy(&mut self, machine: &str) {
        self.kill(machine);
        std::fs::remove_dir_all(self.home(machine)).unwrap();
    }

    /// Creates a token, and returns the flags with which a server joins the first one.
    pub(crate) fn server_join_flags(&self) -> String {
        format!("--join {} --token {}", self.url(), self.sh_on(SERVERS[0], "coracle join-token create"))
    }

    /// Like [`Cluster::server_join_flags`], for an agent.
    pub(crate) fn agent_join_flags(&self) -> String {
        let token = self.sh_on(SERVERS[0], "coracle join-token create --agent");
        format!("--server {} --token {token}", self.url())
    }

    /// Like [`Cluster::server_join_flags`], for a device.
    pub(crate) fn device_join_flags(&self) -> String {
        let token = self.sh_on(SERVERS[0], "coracle join-token create --device");
        format!("--server {} --token {token}", self.url())
    }

    /// A directory that takes precedence in the machine's `PATH`. It need not exist.
    pub(crate) fn bin_dir(&self, machine: &str) -> PathBuf {
        self.home(machine).join("bin")
    }

    /// Runs a script that must succeed, and returns its trimmed stdout.
    pub(crate) fn sh_on(&self, machine: &str, script: &str) -> String {
        self.try_sh_on(machine, script).unwrap()
    }

    /// Runs a script that must fail, and returns the error.
    pub(crate) fn failure(&self, machine: &str, script: &str) -> String {
        self.try_sh_on(machine, script).unwrap_err().to_string()
    }

    /// Runs a script until it succeeds, and returns its trimmed stdout.
    pub(crate) async fn retry(&self, machine: &str, script: &str) -> String {
        eventually(script, || async { self.try_sh_on(machine, script) }).await.unwrap()
    }

    /// Runs a script and returns its trimmed stdout, or an error with its stderr.
    pub(crate) fn try_sh_on(&self, machine: &str, script: &str) -> Result<String> {
        let printed = try_stdout(&mut self.script_on(machine, script));
        Ok(printed.map_err(|error| anyhow!("{machine}: {script}: {error}"))?.trim().to_owned())
    }

    /// Prepares a script to run on a machine. `KUBECONFIG` points into its data directory.
    pub(crate) fn script_on(&self, machine: &str, script: &str) -> Command {
        let mut script = script.to_owned();
        for number in 1..=PLACEHOLDERS {
            script = script.replace(&format!("192.0.2.{number}"), &self.ip(&format!("server-{number}")));
        }
        assert!(!script.contains("192.0.2."), "test traffic must stay on loopback: {script}");

        let mut shell = Shell::new(&self.home(machine), &self.data(machine).join("kubeconfig"));
        shell.is_strict = true;
        let mut command = shell.script(&script);
        command.env_remove("XDG_DATA_HOME").env_remove("CORACLE_DATA_DIR").envs(&self.environment);
        command
    }
}
