//! [`Cluster`]: the processes and files of a test's cluster, and an administrator's access to it.
//!
//! A cluster is one `coracle up` process, a namespace of the [shared one](super::shared), or separate
//! [machines](super::machines). Dropping it kills the processes that it owns and deletes their files.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::Mutex;

use anyhow::{Context as _, Result, ensure};
use coracle_client::controls::Controls;
use coracle_util::datadir::EXTRA_SERVER_PREFIX;
use serde_json::Value;
use tempfile::TempDir;

use super::api::Clients;
use super::machines::{Addresses, machine_data_dir};
use super::shared::Tenancy;
use super::{Process, SERVERS, Shell, coracle, try_stdout, url_of};

/// A running cluster. It dereferences to its administrator's [`Shell`].
pub(crate) struct Cluster {
    /// The `coracle up` process, unless the cluster is shared or has separate machines.
    pub(super) up: Option<Process>,
    /// The processes of the machines that the cluster has started.
    pub(super) processes: BTreeMap<String, Process>,
    pub(super) tenancy: Option<Tenancy>,
    pub(super) addresses: Mutex<Addresses>,
    /// Additional environment variables on all machines.
    pub(crate) environment: BTreeMap<&'static str, String>,
    pub(crate) shell: Shell,
    /// What `coracle up -o json` printed, or null for separate machines.
    pub(crate) ready_json: Value,
    data_dir: PathBuf,
    kubeconfig: PathBuf,
    clients: Clients,
    /// Last, so that it is deleted after the processes have exited.
    _home: TempDir,
}

impl Cluster {
    /// Returns a cluster of separate machines, on which nothing runs yet.
    pub(crate) fn machines() -> Self {
        let home = tempfile::tempdir().unwrap();
        let data_dir = machine_data_dir(&home.path().join(SERVERS[0]));
        let kubeconfig = data_dir.join("kubeconfig");
        Self::new(home, data_dir, kubeconfig)
    }

    pub(super) fn new(home: TempDir, data_dir: PathBuf, kubeconfig: PathBuf) -> Self {
        coracle_pki::tls::install();
        let mut shell = Shell::new(home.path(), &kubeconfig);
        shell.export("CORACLE_DATA_DIR", &data_dir);

        Self {
            up: None,
            processes: BTreeMap::new(),
            tenancy: None,
            addresses: Mutex::default(),
            environment: BTreeMap::new(),
            shell,
            ready_json: Value::Null,
            data_dir,
            kubeconfig,
            clients: Clients::default(),
            _home: home,
        }
    }

    /// An administrator's client, whose default namespace is [`Cluster::namespace`]. It never retries.
    pub(crate) fn client(&self) -> kube::Client {
        self.clients.get(&self.kubeconfig)
    }

    /// An administrator's client for the server at `index`, counted from 0.
    pub(crate) fn client_of(&self, index: usize) -> kube::Client {
        self.clients.get(&self.server_dir(index).join("kubeconfig"))
    }

    /// Injects faults, moves the clock, resets namespaces and takes snapshots.
    pub(crate) fn controls(&self) -> Controls {
        assert!(self.tenancy.is_none(), "test controls would affect the other tests in the shared cluster");
        Controls::new(self.client())
    }

    /// The test's namespace, which is `default` unless the cluster is shared.
    pub(crate) fn namespace(&self) -> &str {
        self.tenancy.as_ref().map_or("default", Tenancy::namespace)
    }

    /// The administrator's kubeconfig.
    pub(crate) fn kubeconfig(&self) -> PathBuf {
        self.kubeconfig.clone()
    }

    /// The data directory of the first server.
    pub(crate) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The URL of the first server. With separate machines, that server need not have started.
    pub(crate) fn url(&self) -> String {
        if self.has_machines() { format!("https://{}:6443", self.ip(SERVERS[0])) } else { self.url_of(0) }
    }

    /// The URL in the kubeconfig of the server at `index`, counted from 0.
    pub(crate) fn url_of(&self, index: usize) -> String {
        url_of(&self.server_dir(index))
    }

    /// The address of the node at `index`, counted from 0, where its node ports listen.
    pub(crate) fn node_ip(&self, index: u8) -> Ipv4Addr {
        if self.has_machines() {
            return self.ip(&format!("agent-{}", index + 1)).parse().unwrap();
        }
        let address = self.ready_json["nodeIPs"][usize::from(index)].as_str();
        address.expect("the cluster should have this node").parse().unwrap()
    }

    /// The `coracle up` process.
    pub(crate) fn process(&self) -> &Process {
        self.up.as_ref().expect("the test should have started `coracle up`")
    }

    /// Imports a module as an image that every node of `coracle up` can run.
    pub(crate) fn load_image(&self, wasm: &[u8], reference: &str) -> Result<()> {
        let file = tempfile::NamedTempFile::with_suffix(".wasm")?;
        std::fs::write(&file, wasm)?;
        try_stdout(coracle(&self.data_dir, &["image", "load"]).arg(file.path()).arg(reference)).map(drop)
    }

    /// Like [`Cluster::load_image`], for an archive that names its images.
    pub(crate) fn load_archive(&self, archive: &Path) -> Result<()> {
        try_stdout(coracle(&self.data_dir, &["image", "load"]).arg(archive)).map(drop)
    }

    /// Runs a program, such as kubectl, in the cluster's [`Shell`]. Returns its stdout, or an error with its output.
    pub(crate) async fn run(&self, program: &Path, arguments: &[&str]) -> Result<String> {
        let output = self.run_raw(program, arguments).await?;
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let stderr = String::from_utf8_lossy(&output.stderr);
        let command = format!("{} {}", program.display(), arguments.join(" "));
        ensure!(output.status.success(), "{command}: {}: {stdout}{stderr}", output.status);
        Ok(stdout)
    }

    /// Like [`Cluster::run`], but returns the output even if the program fails.
    pub(crate) async fn run_raw(&self, program: &Path, arguments: &[&str]) -> Result<Output> {
        let command = self.shell.command(&program.to_string_lossy(), arguments);
        let mut command = tokio::process::Command::from(command);
        let output = command.env("TMPDIR", &self.shell.home).kill_on_drop(true).output().await;
        output.with_context(|| format!("failed to run {}", program.display()))
    }

    /// Stops `coracle up` with SIGTERM, and checks that it exits cleanly. Dropping the cluster is faster.
    pub(crate) async fn stop(mut self) {
        let Some(mut up) = self.up.take() else { return };
        let stopping = tokio::task::spawn_blocking(move || {
            let status = up.stop_with(rustix::process::Signal::TERM);
            (status, up)
        });
        let (status, up) = stopping.await.unwrap();
        self.up = Some(up);
        assert!(status.success(), "the cluster did not stop cleanly: {status}");
    }

    fn has_machines(&self) -> bool {
        self.ready_json.is_null()
    }

    fn server_dir(&self, index: usize) -> PathBuf {
        match index {
            0 => self.data_dir.clone(),
            _ if self.has_machines() => self.data(&format!("server-{}", index + 1)),
            _ => self.data_dir.join(format!("{EXTRA_SERVER_PREFIX}{}", index + 1)),
        }
    }
}

impl Deref for Cluster {
    type Target = Shell;

    fn deref(&self) -> &Shell {
        &self.shell
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in self.up.iter().chain(self.processes.values()) {
            assert_no_panic(&process.output());
        }
    }
}

/// Fails the test if a cluster's log reports a panic. Tasks and workers survive those, so a test might not notice.
pub(super) fn assert_no_panic(log: &str) {
    if let Some(line) = log.lines().find(|line| line.contains(" panicked at ")) {
        assert!(std::thread::panicking(), "the cluster panicked: {line}");
    }
}
