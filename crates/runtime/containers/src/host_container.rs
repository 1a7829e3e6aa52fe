//! Containers whose processes run outside of the sandbox.
//!
//! The runtime starts no such process itself. It delegates to a [`HostCommandRunner`] if its configuration has one,
//! and provides the console, the signals and the limit on exec processes.

use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, io};

use async_trait::async_trait;
use bytes::Bytes;
use coracle_cri::runtime::v1::{ContainerConfig, PodSandboxConfig};
use coracle_pod_network::PodNet;
use coracle_wasi::exec::{ExecError, ExecProcess};
use coracle_wasi::exit::Exit;
use coracle_wasi::log::LogStream;
use coracle_wasi::process::{PROCESSES_MAX, Signals};
use coracle_wasi::stdio::{Console, PIPE_BYTES, Sink, Stdin, Stdio};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::backend::Started;
use crate::running::Running;

/// Runs the containers that have the annotation [`coracle_cri::HOST_COMMAND_RULE`].
pub trait HostCommandRunner: fmt::Debug + Send + Sync {
    /// Whether pods in `namespace` may use `rule`, which is the value of the annotation.
    fn allows(&self, rule: &str, namespace: &str) -> bool;

    /// Creates what a container's processes need, without starting one.
    ///
    /// # Errors
    /// [`HostCommandError`].
    fn prepare(&self, request: HostCommandRequest<'_>) -> Result<Box<dyn PreparedCommand>, HostCommandError>;
}

/// A container that a [`HostCommandRunner`] has prepared. Dropping the future of a process kills it.
#[async_trait]
pub trait PreparedCommand: Send + Sync {
    /// Whether clients may run other executables in the container, and write to its standard input.
    fn allows_exec(&self) -> bool;

    /// Runs the main process until it exits, which may be never. Its descendants have exited on return.
    async fn run(&self, io: &ProcessIo) -> Exit;

    /// Runs another process with the container's environment. The caller has checked [`Self::allows_exec`].
    async fn exec(&self, args: &[String], io: &ProcessIo) -> Exit;
}

/// A container to prepare.
pub struct HostCommandRequest<'a> {
    /// The value of the annotation that selects the command.
    pub rule: &'a str,
    /// The pod's namespace.
    pub namespace: &'a str,
    /// The container's configuration.
    pub config: &'a ContainerConfig,
    /// The pod's configuration.
    pub sandbox: &'a PodSandboxConfig,
    /// The directory to create for the container's files.
    pub root: PathBuf,
    /// The container's mounts and devices.
    pub mounts: Vec<HostMount>,
    /// The pod's network.
    pub net: PodNet,
}

/// A path of the host that is mounted in a container.
#[derive(Debug)]
pub struct HostMount {
    /// The absolute path in the container.
    pub target: String,
    /// The path on the host.
    pub source: PathBuf,
}

/// Why a container cannot run as a host command.
#[derive(Debug, thiserror::Error)]
pub enum HostCommandError {
    /// The rule does not exist, has another action, or does not list this namespace.
    #[error("no image rule of this node allows the host command in namespace {0:?}")]
    NotAllowed(String),
    /// The mount at this path has no source on the host.
    #[error("failed to mount {0}: host commands do not support image volumes")]
    UnsupportedMount(String),
    /// A file or directory of the container could not be created.
    #[error("failed to create {path} for the host command: {source}")]
    Create {
        /// The file or directory.
        path: String,
        /// The cause.
        source: io::Error,
    },
    /// The relay to the API server could not be opened.
    #[error("failed to connect the host command to the API server: {0}")]
    Api(io::Error),
}

/// The standard streams and the signals of one process.
pub struct ProcessIo {
    stdio: Stdio,
    signals: Signals,
}

/// An output stream of a process.
#[derive(Debug, Clone, Copy)]
pub enum ProcessOutput {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

impl ProcessIo {
    /// The most bytes that one read returns, and that one write should pass.
    pub const CHUNK_BYTES: usize = PIPE_BYTES;

    /// Whether clients can write to the process.
    pub fn has_stdin(&self) -> bool {
        matches!(self.stdio.stdin, Stdin::Pipe(_))
    }

    /// Waits for input. Returns `None` at its end.
    pub async fn read(&self) -> Option<Bytes> {
        let Stdin::Pipe(pipe) = &self.stdio.stdin else { return None };
        pipe.recv(Self::CHUNK_BYTES).await
    }

    /// Writes output, once the stream has capacity or the process is killed.
    pub async fn write(&self, output: ProcessOutput, bytes: Bytes) {
        let sink = match output {
            ProcessOutput::Stdout => &self.stdio.stdout,
            ProcessOutput::Stderr => &self.stdio.stderr,
        };
        self.signals.kill.run_until_cancelled(sink.writable()).await;
        sink.write(bytes);
    }

    /// Writes a message from Coracle to the process's standard error.
    pub fn log_error(&self, message: &str) {
        self.stdio.log_error(message);
    }

    /// Canceled when the process should get SIGTERM.
    pub fn terminate_signal(&self) -> &CancellationToken {
        &self.signals.terminate
    }

    /// Canceled when the process must be killed.
    pub fn kill_signal(&self) -> &CancellationToken {
        &self.signals.kill
    }
}

/// A container whose main process is a host command.
pub struct HostContainer {
    command: Box<dyn PreparedCommand>,
    signals: Signals,
    console: Arc<Console>,
    exec_slots: Arc<Semaphore>,
    /// Canceled when the main process exits.
    ended: CancellationToken,
}

impl fmt::Debug for HostContainer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HostContainer").finish_non_exhaustive()
    }
}

impl HostContainer {
    /// Wraps a command without starting it.
    pub fn new(command: Box<dyn PreparedCommand>, signals: Signals, console: Console) -> Self {
        Self {
            command,
            signals,
            console: Arc::new(console),
            exec_slots: Arc::new(Semaphore::new(PROCESSES_MAX)),
            ended: CancellationToken::new(),
        }
    }

    pub(crate) fn console(&self) -> &Arc<Console> {
        &self.console
    }

    pub(crate) fn signals(&self) -> &Signals {
        &self.signals
    }

    /// Whether the rule allows running other executables in the container.
    pub(crate) fn allows_exec(&self) -> bool {
        self.command.allows_exec()
    }

    /// Returns the running container. Its command starts when [`Started::exit`] is first polled.
    pub fn start(self: Arc<Self>) -> Started {
        let container = Arc::new(Running::Host(Arc::clone(&self)));
        Started { container, exit: Box::pin(async { (self.run().await, None) }) }
    }

    /// Runs the command until it exits, which may be never. Its descendants have exited on return.
    async fn run(self: Arc<Self>) -> Exit {
        let _ended = self.ended.clone().drop_guard();
        let sink = |stream| Sink::Console(Arc::clone(&self.console), stream);
        let stdio = Stdio {
            stdin: self.console.stdin().cloned().map_or(Stdin::Empty, Stdin::Pipe),
            stdout: sink(LogStream::Stdout),
            stderr: sink(if self.console.tty() { LogStream::Stdout } else { LogStream::Stderr }),
            tty: self.console.tty(),
        };
        let io = ProcessIo { stdio, signals: self.signals.clone() };
        let exit = self.command.run(&io).await;
        self.console.finish();
        exit
    }

    /// Starts another process with the container's environment. The caller has checked [`Self::allows_exec`].
    ///
    /// # Errors
    /// [`ExecError::TooMany`].
    pub(crate) fn execute(
        self: Arc<Self>,
        args: Vec<String>,
        stdin: bool,
        tty: bool,
    ) -> Result<ExecProcess, ExecError> {
        let slot = Arc::clone(&self.exec_slots).try_acquire_owned().map_err(|_| ExecError::TooMany)?;
        ExecProcess::start(stdin, tty, |stdio, signals, streams| {
            Ok(tokio::spawn(async move {
                let _held = (slot, streams);
                let io = ProcessIo { stdio, signals };
                let exit = self.ended.run_until_cancelled(self.command.exec(&args, &io)).await;
                exit.unwrap_or_else(Exit::killed)
            }))
        })
    }
}
