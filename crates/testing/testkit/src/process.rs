//! [`Cluster`]: a `coracle up` process that runs as long as a pipe to it is open. The OS closes that
//! pipe if the test is killed, so the process is never leaked.

use std::ffi::OsString;
use std::future::{Future, IntoFuture};
use std::io::{BufRead as _, BufReader, Read};
use std::net::IpAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use kube::config::{KubeConfigOptions, Kubeconfig};
use serde::Deserialize;

const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a cluster may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of the retained log; older output is dropped.
const LOG_BYTES_MAX: usize = 64 * 1024;

/// Configures a cluster; await it to start the cluster.
#[derive(Debug, Clone)]
#[must_use = "await it to start the cluster"]
pub struct Builder {
    program: PathBuf,
    arguments: Vec<OsString>,
    environment: Vec<(OsString, OsString)>,
}

impl Builder {
    /// Sets the number of nodes: 1 by default, 0 for only a control plane.
    pub fn agents(self, agents: u16) -> Self {
        self.arg(format!("--agents={agents}"))
    }

    /// Applies a manifest before the cluster is returned.
    pub fn manifest(self, path: impl AsRef<Path>) -> Self {
        self.arg("--filename").arg(path.as_ref())
    }

    /// Adds an argument of `coracle up`.
    pub fn arg(mut self, argument: impl Into<OsString>) -> Self {
        self.arguments.push(argument.into());
        self
    }

    /// Sets an environment variable of `coracle up`.
    pub fn env(mut self, name: impl Into<OsString>, value: impl Into<OsString>) -> Self {
        self.environment.push((name.into(), value.into()));
        self
    }

    /// The binary to run instead of `$CORACLE_BIN` or `coracle` on `PATH`.
    pub fn program(self, path: impl Into<PathBuf>) -> Self {
        Self { program: path.into(), ..self }
    }

    async fn start(self) -> Result<Cluster> {
        let mut command = Command::new(&self.program);
        command.args([
            "up",
            "--ephemeral",
            "--port=0",
            "--node-ip=auto",
            "--exit-with-stdin",
            "--output=json",
        ]);
        let spawned = Process::spawn(command.args(&self.arguments).envs(self.environment));
        let (mut process, line) = spawned.with_context(|| {
            format!(
                "failed to run {}\nhint: install Coracle, or set CORACLE_BIN to the binary's path",
                self.program.display()
            )
        })?;
        let Ok(Ok(line)) = tokio::time::timeout(START_TIMEOUT, line).await else {
            process.stop();
            return Err(anyhow!("the cluster did not become ready:\n{}", process.log.text()));
        };
        let ready: Ready =
            serde_json::from_str(&line).with_context(|| format!("the cluster printed {line:?}"))?;
        let kubeconfig = Kubeconfig::read_from(&ready.kubeconfig)?;
        let mut config =
            kube::Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
        // A proxy configured in the environment cannot reach this machine's loopback.
        config.proxy_url = None;
        Ok(Cluster { client: config.clone().try_into()?, config, program: self.program, ready, process })
    }
}

impl IntoFuture for Builder {
    type Output = Result<Cluster>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<Cluster>> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.start())
    }
}

/// A running cluster.
///
/// Dropping it stops the cluster and blocks until the process has exited and its directory is deleted. If the
/// test is panicking, the cluster's log is printed.
pub struct Cluster {
    client: kube::Client,
    config: kube::Config,
    program: PathBuf,
    ready: Ready,
    process: Process,
}

/// The line that a ready cluster prints.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Ready {
    kubeconfig: PathBuf,
    data_dir: PathBuf,
    #[serde(rename = "nodeIPs")]
    node_ips: Vec<IpAddr>,
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Cluster").field(&self.ready).finish_non_exhaustive()
    }
}

impl Cluster {
    /// Returns a builder for a single-node cluster; await it to start the cluster.
    pub fn start() -> Builder {
        let program = std::env::var_os("CORACLE_BIN").filter(|program| !program.is_empty());
        Builder {
            program: program.unwrap_or_else(|| "coracle".into()).into(),
            arguments: Vec::new(),
            environment: Vec::new(),
        }
    }

    /// A client with administrator permissions.
    #[must_use]
    pub fn client(&self) -> kube::Client {
        self.client.clone()
    }

    /// The configuration of the administrator's client.
    #[must_use]
    pub fn config(&self) -> &kube::Config {
        &self.config
    }

    /// The path of the administrator's kubeconfig, for kubectl and Helm.
    #[must_use]
    pub fn kubeconfig(&self) -> &Path {
        &self.ready.kubeconfig
    }

    /// The addresses at which node ports are open.
    #[must_use]
    pub fn node_ips(&self) -> &[IpAddr] {
        &self.ready.node_ips
    }

    /// The cluster's temporary directory.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.ready.data_dir
    }

    /// The tail of the cluster's log.
    #[must_use]
    pub fn log(&self) -> String {
        self.process.log.text()
    }

    /// Loads a `.wasm` file or an image archive on all nodes. `name` is optional for an archive.
    ///
    /// # Errors
    /// Fails if the file has another format or the name is invalid.
    pub async fn load_image(&self, file: impl AsRef<Path>, name: Option<&str>) -> Result<()> {
        let mut command = tokio::process::Command::new(&self.program);
        command
            .args(["image", "load", "--data-dir"])
            .arg(self.data_dir())
            .arg("--")
            .arg(file.as_ref())
            .args(name);
        let output = command.output().await?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(())
    }
}

/// The cluster process. Threads read its output instead of tasks, so that `drop` can wait for it in any
/// runtime.
struct Process {
    child: Child,
    log: Log,
    /// Disconnects when the process closes its output. No message is ever sent.
    ended: Mutex<mpsc::Receiver<()>>,
}

impl Process {
    /// Spawns the process. Also returns a receiver for its first line of output.
    fn spawn(command: &mut Command) -> Result<(Self, tokio::sync::oneshot::Receiver<String>)> {
        // Use a separate process group, so that a signal to the test's group leaves the cluster time to clean
        // up.
        command.process_group(0);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let (stdout, stderr) =
            child.stdout.take().zip(child.stderr.take()).context("failed to capture output")?;
        let (first, line) = tokio::sync::oneshot::channel();
        let (alive, ended) = mpsc::channel();
        let log = Log::default();
        let stdout_log = log.clone();
        let stderr_log = log.clone();
        std::thread::spawn(move || {
            let mut stdout = BufReader::new(stdout);
            let line = stdout.by_ref().lines().next().and_then(Result::ok);
            // A receiver that has given up stops the process itself. Without a line, dropping the sender
            // signals failure.
            let _ = line.map(|line| first.send(line));
            stdout_log.capture(stdout);
        });
        std::thread::spawn(move || {
            stderr_log.capture(stderr);
            drop(alive);
        });
        Ok((Self { child, log, ended: Mutex::new(ended) }, line))
    }

    fn stop(&mut self) {
        drop(self.child.stdin.take());
        let ended = self.ended.get_mut().unwrap_or_else(PoisonError::into_inner);
        // Both fail only for a process that has exited.
        if ended.recv_timeout(STOP_TIMEOUT) == Err(mpsc::RecvTimeoutError::Timeout) {
            let _ = self.child.kill();
        }
        let _ = self.child.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.stop();
        let log = self.log.text();
        if std::thread::panicking() && !log.is_empty() {
            eprintln!("log of the cluster:\n{log}");
        }
    }
}

/// The last [`LOG_BYTES_MAX`] bytes of a process's output.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    fn capture(&self, mut output: impl Read) {
        let mut chunk = [0; 4096];
        while let Ok(count @ 1..) = output.read(&mut chunk) {
            let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            kept.extend_from_slice(&chunk[..count]);
            let excess = kept.len().saturating_sub(LOG_BYTES_MAX);
            kept.drain(..excess);
        }
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.0.lock().unwrap_or_else(PoisonError::into_inner)).into_owned()
    }
}
