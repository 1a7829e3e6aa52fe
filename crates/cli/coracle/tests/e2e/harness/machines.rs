//! Executes the commands of the runbooks in `docs/operations` on three servers and two agents.
//!
//! Each machine has a home directory, a data directory and a loopback address. In commands, `192.0.2.N` stands for
//! the address of `server-N`. Steps without a command, such as "stop the server", are up to the test.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, anyhow};
use coracle_testkit::eventually;

use super::{IGNORE_DISK_USAGE, Process, Shell, Testbed, try_stdout};

pub(crate) const SERVERS: [&str; 3] = ["server-1", "server-2", "server-3"];
pub(crate) const AGENTS: [&str; 2] = ["agent-1", "agent-2"];
/// The machines in address order. The last two are spares.
const MACHINES: [&str; 7] = ["server-1", "server-2", "server-3", "server-4", "agent-1", "agent-2", "agent-3"];

/// The machines of a cluster and the processes that run on them.
pub(crate) struct Machines {
    processes: BTreeMap<String, Process>,
    /// Additional environment variables on all machines.
    pub(crate) environment: BTreeMap<&'static str, String>,
    pub(crate) bed: Testbed,
}

impl Machines {
    /// Machines on which nothing runs yet. `None` if kubectl is missing.
    pub(crate) fn new() -> Option<Self> {
        coracle_test_support::tool("kubectl")?;
        Some(Self { processes: BTreeMap::new(), environment: BTreeMap::new(), bed: Testbed::new() })
    }

    /// Starts [`SERVERS`] and [`AGENTS`], and waits until the nodes are Ready. `None` if kubectl is missing.
    pub(crate) async fn cluster() -> Option<Self> {
        Some(Self::new()?.with_cluster().await)
    }

    /// Like [`Machines::cluster`], for machines that have been configured.
    pub(crate) async fn with_cluster(mut self) -> Self {
        self.start_servers("");
        let join = self.agent_join_flags();
        AGENTS.iter().for_each(|agent| self.start_agent(agent, &join));
        self.retry(SERVERS[0], "kubectl wait --for condition=Ready node/agent-1 node/agent-2").await;
        self
    }

    /// Starts [`SERVERS`], the first one with `flags`.
    pub(crate) fn start_servers(&mut self, flags: &str) {
        self.start_server(SERVERS[0], flags);
        let token = self.run(SERVERS[0], "coracle join-token create");
        for server in &SERVERS[1..] {
            self.start_server(server, &format!("--join https://192.0.2.1:6443 --token {token}"));
        }
    }

    /// Creates a token, and returns the flags with which an agent joins the first server.
    pub(crate) fn agent_join_flags(&self) -> String {
        let token = self.run(SERVERS[0], "coracle join-token create --agent");
        format!("--server https://192.0.2.1:6443 --token {token}")
    }

    /// Like [`Machines::agent_join_flags`], for a device.
    pub(crate) fn device_join_flags(&self) -> String {
        let token = self.run(SERVERS[0], "coracle join-token create --device");
        format!("--server https://192.0.2.1:6443 --token {token}")
    }

    /// Returns a script that runs a pod on a node and waits until it is Ready.
    pub(crate) fn run_pod(name: &str, image: &str, node: &str) -> String {
        let overrides = serde_json::json!({"spec": {"nodeName": node}});
        format!(
            "kubectl get pod {name} || kubectl run {name} --image {image} --overrides '{overrides}'
             kubectl wait --for condition=Ready pod/{name}"
        )
    }

    pub(crate) fn ip(&self, machine: &str) -> String {
        self.bed.ip(MACHINES.iter().position(|name| *name == machine).unwrap() as u8)
    }

    /// The machine's home directory, in which commands run.
    pub(crate) fn home(&self, machine: &str) -> PathBuf {
        let home = self.bed.data(machine);
        std::fs::create_dir_all(&home).unwrap();
        home
    }

    /// The machine's data directory, which is the default one.
    pub(crate) fn data(&self, machine: &str) -> PathBuf {
        self.home(machine).join(".local/share/coracle")
    }

    /// A directory that takes precedence in the machine's `PATH`. It need not exist.
    pub(crate) fn bin_dir(&self, machine: &str) -> PathBuf {
        self.home(machine).join("bin")
    }

    /// Prepares a shell script to run on a machine. `KUBECONFIG` points into its data directory.
    pub(crate) fn shell(&self, machine: &str, script: &str) -> Command {
        let addresses = (1..=4).map(|n| (format!("192.0.2.{n}"), self.bed.ip(n - 1)));
        let script = addresses.fold(script.to_owned(), |script, (from, to)| script.replace(&from, &to));
        assert!(!script.contains("192.0.2."), "test traffic must stay on loopback: {script}");
        let mut shell = Shell::new(&self.home(machine), &self.data(machine).join("kubeconfig"));
        shell.is_strict = true;
        let mut command = shell.script(&script);
        command.env_remove("XDG_DATA_HOME").env_remove("CORACLE_DATA_DIR").envs(&self.environment);
        command
    }

    /// Runs a script and returns its stdout, or an error with its stderr.
    pub(crate) fn try_run(&self, machine: &str, script: &str) -> Result<String> {
        let printed = try_stdout(&mut self.shell(machine, script));
        Ok(printed.map_err(|error| anyhow!("{machine}: {script}: {error}"))?.trim().to_owned())
    }

    /// Runs a script that must succeed, and returns its stdout.
    pub(crate) fn run(&self, machine: &str, script: &str) -> String {
        self.try_run(machine, script).unwrap()
    }

    /// Runs a script that must fail, and returns the error.
    pub(crate) fn failure(&self, machine: &str, script: &str) -> String {
        self.try_run(machine, script).unwrap_err().to_string()
    }

    /// Runs a script until it succeeds, and returns its stdout.
    pub(crate) async fn retry(&self, machine: &str, script: &str) -> String {
        eventually(script, || async { self.try_run(machine, script) }).await.unwrap()
    }

    /// Starts a `coracle server` or `coracle agent` command and waits until it is ready. Adds the machine's name,
    /// since all machines have the same host name.
    pub(crate) fn start(&mut self, machine: &str, command: &str) {
        assert!(!self.processes.contains_key(machine), "{machine} is already running");
        let flags = match machine.starts_with("server") {
            true => format!("--name {machine}"),
            // The test must not depend on how full the disk is.
            false => format!("--node-name {machine} {}", IGNORE_DISK_USAGE.join(" ")),
        };
        let mut command = self.shell(machine, &format!("exec {command} {flags}"));
        self.processes.insert(machine.to_owned(), Process::start(&mut command));
    }

    pub(crate) fn start_server(&mut self, machine: &str, flags: &str) {
        self.start(machine, &format!("coracle server --bind-address {} {flags}", self.ip(machine)));
    }

    pub(crate) fn start_agent(&mut self, machine: &str, flags: &str) {
        self.start(machine, &format!("coracle agent --node-ip {} {flags}", self.ip(machine)));
    }

    /// Stops a machine's process with SIGTERM.
    pub(crate) fn stop(&mut self, machine: &str) {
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
}
