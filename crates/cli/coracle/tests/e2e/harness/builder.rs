//! [`Builder`]: configures a test's dedicated cluster, and starts it with the `coracle` binary.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};
use coracle_test_support::{CODE_CACHE_VARIABLE, tool};
use futures::future::BoxFuture;
use serde_json::Value;

use super::command::{flag_name, with_defaults};
use super::wait::block_on;
use super::{Cluster, IGNORE_DISK_USAGE, Process, coracle, wrap};

/// Await it, or call [`Builder::launch`], to start the cluster.
#[derive(Debug, Clone)]
#[must_use = "await it to start the cluster"]
pub(crate) struct Builder {
    mode: Mode,
    servers: u16,
    agents: u16,
    flags: Vec<String>,
    /// The names of the default flags that are not passed.
    omitted: Vec<&'static str>,
    environment: BTreeMap<&'static str, String>,
    /// The names and contents of files in the cluster's home directory.
    files: Vec<(String, String)>,
    /// A program and its arguments, which execute the rest of the command line.
    wrapper: Vec<String>,
    /// Whether the wrapper mounts the data directory in a separate mount namespace.
    pub(super) has_private_mounts: bool,
}

#[derive(Debug, Clone, PartialEq)]
enum Mode {
    Ephemeral,
    /// With a data directory that the test owns, or else one that is deleted with the cluster.
    Persistent(Option<PathBuf>),
    Separate {
        serves_etcd_api: bool,
    },
}

impl Cluster {
    /// Returns a builder for `coracle up --ephemeral`, with one node that runs pods in worker processes.
    pub(crate) fn start() -> Builder {
        Builder {
            mode: Mode::Ephemeral,
            servers: 1,
            agents: 1,
            flags: Vec::new(),
            omitted: Vec::new(),
            environment: BTreeMap::new(),
            files: Vec::new(),
            wrapper: Vec::new(),
            has_private_mounts: false,
        }
    }

    /// Starts a persistent cluster on `127.0.0.1`, as on a developer's machine. `None` if curl or kubectl is missing.
    pub(crate) fn local(flags: &[&str], variables: &[(&'static str, &str)]) -> Option<Self> {
        tool("curl")?;
        tool("kubectl")?;

        let mut builder = Self::start().local().flags(flags);
        for &(name, value) in variables {
            builder = builder.env(name, value);
        }

        let mut cluster = builder.launch().unwrap();
        cluster.shell.export("no_proxy", "*");
        Some(cluster)
    }

    /// Starts three servers and two agents on separate machines. `None` if kubectl is missing.
    pub(crate) fn highly_available() -> Option<Self> {
        tool("kubectl")?;
        Some(Self::start().separate().servers(3).agents(2).omit("--backup-interval").launch().unwrap())
    }
}

impl Builder {
    /// Sets the number of agents: 1 by default, 0 for only a control plane.
    pub(crate) fn agents(self, agents: u16) -> Self {
        Self { agents, ..self }
    }

    /// Sets the number of servers: 1 by default.
    pub(crate) fn servers(self, servers: u16) -> Self {
        Self { servers, ..self }
    }

    /// Stores the state on disk. Without [`Builder::data_dir`], that directory is deleted with the cluster.
    pub(crate) fn persistent(self) -> Self {
        match self.mode {
            Mode::Persistent(_) => self,
            _ => Self { mode: Mode::Persistent(None), ..self },
        }
    }

    /// Stores the state in `dir`, from which another cluster can start later.
    pub(crate) fn data_dir(self, dir: &Path) -> Self {
        Self { mode: Mode::Persistent(Some(dir.to_owned())), ..self }
    }

    /// Configures a persistent cluster on `127.0.0.1`, with free ports and otherwise the binary's defaults.
    pub(crate) fn local(self) -> Self {
        self.persistent().free_gateway_ports().omit("--node-ip").omit("--backup-interval")
    }

    /// Runs `coracle server` on the machines `server-N` and `coracle agent` on `agent-N`. Flags go to the servers.
    pub(crate) fn separate(self) -> Self {
        Self { mode: Mode::Separate { serves_etcd_api: false }, ..self }
    }

    /// Like [`Builder::separate`], and the first server serves the API that [`Cluster::store`] needs.
    pub(crate) fn etcd_api(self) -> Self {
        Self { mode: Mode::Separate { serves_etcd_api: true }, ..self }
    }

    /// Restores the defaults of `coracle up --ephemeral`: no workers, and the objects that kind has.
    pub(crate) fn ephemeral_defaults(self) -> Self {
        self.omit("--workload-isolation").omit("--kind-compat")
    }

    /// Adds fake nodes. `spec` is the YAML of `--fake-nodes-config`, or `{}` for the defaults.
    pub(crate) fn fake_nodes(self, count: u16, spec: &str) -> Self {
        let builder = self.file("fake-nodes.yaml", spec).flag("--fake-nodes-config=fake-nodes.yaml");
        builder.flag(format!("--fake-nodes={count}"))
    }

    /// Emulates Kubernetes 1.`minor`.
    pub(crate) fn emulated_version(self, minor: u8) -> Self {
        self.flag(format!("--emulated-version=1.{minor}"))
    }

    /// Makes the gateways listen on free ports, instead of 80 and 443 or their fallbacks.
    pub(crate) fn free_gateway_ports(self) -> Self {
        self.flags(&["--gateway-http-port=0", "--gateway-https-port=0"])
    }

    /// Makes the cluster use its default code cache instead of the one that tests share.
    pub(crate) fn cold(self) -> Self {
        self.env(CODE_CACHE_VARIABLE, "")
    }

    /// Adds a flag. It replaces a default flag of the same name.
    pub(crate) fn flag(mut self, flag: impl Into<String>) -> Self {
        self.flags.push(flag.into());
        self
    }

    pub(crate) fn flags(mut self, flags: &[&str]) -> Self {
        self.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
        self
    }

    /// Adds the flag `NAME=PATH`.
    pub(crate) fn path_flag(self, name: &str, path: &Path) -> Self {
        self.flag(format!("{name}={}", path.display()))
    }

    /// Omits one of the [default flags](Builder::default_flags), so that the binary's default applies.
    pub(crate) fn omit(mut self, name: &'static str) -> Self {
        self.omitted.push(name);
        self
    }

    pub(crate) fn env(mut self, name: &'static str, value: impl AsRef<OsStr>) -> Self {
        self.environment.insert(name, value.as_ref().to_string_lossy().into_owned());
        self
    }

    /// Writes a file to the cluster's home directory, which is the working directory of `coracle up`.
    pub(crate) fn file(mut self, name: &str, text: &str) -> Self {
        self.files.push((name.to_owned(), text.to_owned()));
        self
    }

    /// Runs `coracle up` through a program that executes its remaining arguments, such as `taskset -c 0`.
    pub(crate) fn wrapper(self, wrapper: &[&str]) -> Self {
        Self { wrapper: wrapper.iter().map(|word| (*word).to_owned()).collect(), ..self }
    }

    /// Starts the cluster, and blocks until its nodes are Ready and the namespace `default` accepts pods.
    pub(crate) fn launch(self) -> Result<Cluster> {
        match self.mode {
            Mode::Separate { serves_etcd_api } => self.launch_machines(serves_etcd_api),
            Mode::Ephemeral | Mode::Persistent(_) => self.launch_up(),
        }
    }

    fn launch_up(self) -> Result<Cluster> {
        let home = tempfile::tempdir()?;
        let process = Process::try_start(self.up_command(home.path())?.stdin(Stdio::piped()))?;
        let line = process.ready_line()?.context("the cluster has exited")?;
        let ready_json: Value = serde_json::from_str(&line)?;

        let mut data_dir = ready_json["dataDir"].as_str().context("no data directory")?.to_owned();
        if self.has_private_mounts {
            data_dir = format!("/proc/{}/root{data_dir}", process.child.id());
        }
        let kubeconfig = Path::new(&data_dir).join("kubeconfig");

        let mut cluster = Cluster::new(home, data_dir.into(), kubeconfig);
        cluster.up = Some(process);
        cluster.ready_json = ready_json;
        cluster.environment = self.environment;
        Ok(cluster)
    }

    /// Writes the cluster's files to `home`, and returns its command. The process exits when its stdin is closed.
    pub(super) fn up_command(&self, home: &Path) -> Result<Command> {
        self.write_files(home)?;
        let data_dir = match &self.mode {
            Mode::Persistent(Some(dir)) => dir.clone(),
            _ => home.join("data"),
        };

        let mut command = coracle(&data_dir, &["up"]);
        command.args(["--exit-with-stdin", "--output=json"]).args(self.all_flags()).current_dir(home);
        if self.mode == Mode::Ephemeral {
            // Its files are then deleted even if it is killed.
            command.arg("--ephemeral").env("TMPDIR", home);
        }
        command.envs(&self.environment);

        if self.wrapper.is_empty() {
            return Ok(command);
        }
        let wrapper: Vec<&str> = self.wrapper.iter().map(String::as_str).collect();
        Ok(wrap(&wrapper, &command))
    }

    fn launch_machines(self, serves_etcd_api: bool) -> Result<Cluster> {
        let mut cluster = Cluster::machines();
        cluster.environment = self.environment.clone();
        let flags = shlex::try_join(self.all_flags().iter().map(String::as_str))?;

        for number in 1..=self.servers {
            let server = format!("server-{number}");
            self.write_files(&cluster.home(&server))?;
            let role = match number {
                1 if serves_etcd_api => format!("--etcd-listen {}", cluster.etcd_url()),
                1 => String::new(),
                _ => cluster.server_join_flags(),
            };
            cluster.start_server(&server, &format!("{role} {flags}"));
        }

        let agents: Vec<String> = (1..=self.agents).map(|number| format!("agent-{number}")).collect();
        for agent in &agents {
            let join = cluster.agent_join_flags();
            cluster.start_agent(agent, &join);
        }

        block_on(async || {
            cluster.until_object("/api/v1/namespaces/default/serviceaccounts/default", |_| true).await?;
            for agent in &agents {
                cluster.ready(&format!("/api/v1/nodes/{agent}")).await?;
            }
            anyhow::Ok(())
        })?;
        Ok(cluster)
    }

    fn write_files(&self, dir: &Path) -> Result<()> {
        for (name, text) in &self.files {
            std::fs::write(dir.join(name), text)?;
        }
        Ok(())
    }

    fn all_flags(&self) -> Vec<String> {
        let mut defaults = self.default_flags();
        defaults.retain(|flag| !self.omitted.iter().any(|name| *name == flag_name(flag)));
        let flags: Vec<&str> = self.flags.iter().map(String::as_str).collect();
        with_defaults(defaults, &flags)
    }

    /// Flags that keep clusters apart, and that turn off what a test has not requested.
    fn default_flags(&self) -> Vec<String> {
        let no_backups = "--backup-interval=0s";
        let mut flags = vec!["--port=0", "--node-ip=auto"];
        match self.mode {
            Mode::Separate { .. } => return vec![no_backups.to_owned()],
            Mode::Persistent(_) => {
                flags.push(no_backups);
                flags.extend(IGNORE_DISK_USAGE);
            }
            Mode::Ephemeral => {
                flags.push("--kind-compat=false");
                if cfg!(target_os = "linux") {
                    flags.push("--workload-isolation=process");
                }
            }
        }

        let mut flags: Vec<String> = flags.into_iter().map(str::to_owned).collect();
        flags.push(format!("--servers={}", self.servers));
        flags.push(format!("--agents={}", self.agents));
        flags
    }
}

impl IntoFuture for Builder {
    type Output = Result<Cluster>;
    type IntoFuture = BoxFuture<'static, Result<Cluster>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { tokio::task::spawn_blocking(move || self.launch()).await? })
    }
}
