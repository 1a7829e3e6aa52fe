//! Runs additional processes in a running container, for exec requests and for guests that spawn children.
//! Each is another instance with the same files, network and limits, and ends with the container.
//!
//! `argv[0]` names a program in the image, by path or via `PATH`. An image with a single module runs that
//! module whatever `argv[0]` is, as with a link to BusyBox.

use std::sync::Arc;
use std::time::Duration;

use coracle_cri::MESSAGE_BYTES_MAX;
use coracle_engine::ProgramError;
use coracle_images::{NoProgram, PATH_DEFAULT};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;

use crate::exit::{Exit, KILLED};
use crate::files::ContainerFs;
use crate::host::SharedCompilation;
use crate::process::{PROCESSES_MAX, ProcessTable, Signals};
use crate::program::{Program, ProgramSource};
use crate::spawn::{Container, Environment, SpawnError};
use crate::stdio::{PIPE_BYTES, Pipe, Sink, Stdin, Stdio};
use crate::workload::{Invocation, Workload};

/// Maximum output captured for `ExecSync`, per CRI, less some room for the enclosing message. The excess is
/// discarded.
const OUTPUT_BYTES_MAX: usize = MESSAGE_BYTES_MAX - (64 << 10);

/// Why a command cannot be executed.
#[derive(Debug, thiserror::Error)]
pub enum ExecError {
    /// The argument list is empty.
    #[error("no command specified")]
    NoCommand,
    /// The image has no such module.
    #[error(transparent)]
    NotFound(#[from] NoProgram),
    /// The module cannot be loaded.
    #[error("failed to execute {command:?}: {source}")]
    Unusable {
        /// The first argument.
        command: String,
        /// Why loading failed.
        source: Arc<ProgramError>,
    },
    /// The module is not a WASI command.
    #[error("failed to execute {0:?}: the image has no executable module and only serves HTTP requests")]
    NoProgram(String),
    /// The container's security context hides the module.
    #[error("failed to execute {0:?}: the path is masked")]
    Masked(String),
    /// The container already has [`PROCESSES_MAX`] additional processes.
    #[error("too many processes in the container: the limit is {PROCESSES_MAX}")]
    TooMany,
    /// The container is a host command that forbids exec.
    #[error("exec is not allowed in this host command: its image rule does not set allowExec")]
    NotAllowed,
    /// A command of the runtime, such as a profile, was requested with a TTY.
    #[error("this command's output cannot be written to a terminal")]
    Terminal,
    /// The container is no longer running.
    #[error("the container has exited")]
    Exited,
    /// The process was killed after this time.
    #[error("command timed out after {0:?}")]
    TimedOut(Duration),
}

/// An accepted exec request, which starts its process once the program has compiled. It does not keep an exited
/// container alive.
pub type PendingExec = BoxFuture<'static, Result<ExecProcess, ExecError>>;

/// A resolved program and its arguments.
pub struct Command {
    program: Arc<Program>,
    args: Vec<String>,
}

/// A command whose program may still be compiling. Dropping it cancels a compilation that nothing else waits for.
#[derive(Clone)]
pub struct LoadingCommand {
    program: SharedCompilation,
    args: Vec<String>,
}

impl LoadingCommand {
    /// Waits for the program.
    ///
    /// # Errors
    /// If the program cannot be loaded, or is not executable.
    pub async fn load(self) -> Result<Command, ExecError> {
        let Self { program, args } = self;
        let name = || args.first().cloned().unwrap_or_default();
        let program = program.await.map_err(|source| ExecError::Unusable { command: name(), source })?;
        match program.command {
            Some(_) => Ok(Command { program, args }),
            None => Err(ExecError::NoProgram(name())),
        }
    }

    /// Checks the program without waiting for it.
    ///
    /// # Errors
    /// Those of [`Self::load`], if they are already known.
    pub fn check(&self) -> Result<(), ExecError> {
        self.clone().load().now_or_never().transpose().map(drop)
    }
}

/// A process started by an exec request. Dropping it kills the process and its children.
#[derive(Debug)]
pub struct ExecProcess {
    /// Standard input, if the client requested it.
    pub stdin: Option<Pipe>,
    /// Standard output.
    pub stdout: Pipe,
    /// Standard error. With a TTY, this is the same pipe as `stdout`.
    pub stderr: Pipe,
    /// Interrupts or kills the process.
    pub signals: Signals,
    guest: AbortOnDropHandle<Exit>,
}

impl Drop for ExecProcess {
    fn drop(&mut self) {
        if !self.guest.is_finished() {
            self.signals.kill.cancel();
        }
    }
}

/// The output and exit code of a finished process.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Output {
    /// Standard output, truncated to fit a CRI message.
    #[serde(with = "serde_bytes")]
    pub stdout: Vec<u8>,
    /// Standard error, which shares that limit.
    #[serde(with = "serde_bytes")]
    pub stderr: Vec<u8>,
    /// The exit code.
    pub code: i32,
}

impl ExecProcess {
    /// Creates a client's pipes and calls `spawn`, whose task must drop its last argument when the process exits.
    ///
    /// # Errors
    /// Those of `spawn`.
    pub fn start(
        stdin: bool,
        tty: bool,
        spawn: impl FnOnce(Stdio, Signals, Box<dyn Send>) -> Result<JoinHandle<Exit>, ExecError>,
    ) -> Result<Self, ExecError> {
        let stdin = stdin.then(Pipe::default);
        let stdout = Pipe::default();
        let stderr = if tty { stdout.clone() } else { Pipe::default() };
        let stdio = Stdio {
            stdin: stdin.clone().map_or(Stdin::Empty, Stdin::Pipe),
            stdout: Sink::Pipe(stdout.clone()),
            stderr: Sink::Pipe(stderr.clone()),
            tty,
        };
        let signals = Signals::default();
        let streams = StreamsGuard { stdin: stdin.clone(), outputs: [stdout.clone(), stderr.clone()] };
        let task = spawn(stdio, signals.clone(), Box::new(streams))?;
        Ok(Self { stdin, stdout, stderr, signals, guest: AbortOnDropHandle::new(task) })
    }

    /// Waits for the process to exit and captures its output. Without `timeout` it may never return.
    ///
    /// # Errors
    /// [`ExecError::TimedOut`].
    pub async fn output(mut self, timeout: Option<Duration>) -> Result<Output, ExecError> {
        let budget = Semaphore::new(OUTPUT_BYTES_MAX);
        let stdout = self.stdout.clone();
        let stderr = self.stderr.clone();
        let all = async {
            let (stdout, stderr, exit) =
                tokio::join!(collect(&stdout, &budget), collect(&stderr, &budget), self.wait());
            Output { stdout, stderr, code: exit.code }
        };
        match timeout {
            Some(timeout) => {
                tokio::time::timeout(timeout, all).await.map_err(|_| ExecError::TimedOut(timeout))
            }
            None => Ok(all.await),
        }
    }

    /// Waits for the process to exit.
    pub async fn wait(&mut self) -> Exit {
        (&mut self.guest).await.unwrap_or_else(|_| Exit::signalled(KILLED))
    }
}

impl Workload {
    /// Resolves `args[0]` to a program of the image, and starts loading it.
    ///
    /// # Errors
    /// If the image has no such program.
    pub fn resolve_command(&self, args: Vec<String>) -> Result<LoadingCommand, ExecError> {
        let name = args.first().ok_or(ExecError::NoCommand)?;
        let spec = self.spec();
        let path = spec.env.iter().rfind(|(name, _)| name == "PATH");
        let path = path.map_or(PATH_DEFAULT, |(_, path)| path.as_str());
        let module = coracle_images::resolve_command(
            self.modules(),
            name,
            path,
            spec.working_dir.as_deref().unwrap_or_default(),
        )?;
        if self.files().is_masked(&module.path) {
            return Err(ExecError::Masked(name.clone()));
        }
        let program = self.host().get_or_load_program(self.code(), ProgramSource::new(module.digest, name));
        Ok(LoadingCommand { program, args })
    }

    /// Spawns a command as a child of `parent`. Returns its PID and a handle to its exit status. `streams` is
    /// dropped when it exits.
    ///
    /// # Errors
    /// [`ExecError::TooMany`].
    pub(crate) fn spawn_process(
        self: &Arc<Self>,
        command: Command,
        environment: Environment,
        stdio: Stdio,
        signals: Signals,
        parent: u32,
        streams: Box<dyn Send>,
    ) -> Result<(u32, JoinHandle<Exit>), ExecError> {
        let Command { program, args } = command;
        let account = Arc::clone(&self.process().account);
        let registered =
            self.processes().register(parent, args, signals, account).ok_or(ExecError::TooMany)?;
        let id = registered.process.id;
        let workload = Arc::clone(self);
        let work = self.account().track_work();
        let task = self.host().guest_runtime().spawn(async move {
            let _work = work;
            let _streams = streams;
            let Environment { variables, working_dir } = &environment;
            let process = &registered.process;
            let call = Invocation {
                program: &program,
                args: &process.args,
                variables,
                working_dir: working_dir.as_deref(),
                stdio: &stdio,
                process,
            };
            let exit = tokio::select! {
                biased;
                () = workload.ended().cancelled() => Exit::signalled(KILLED),
                exit = process.signals.wait_for_fatal() => exit,
                exit = Box::pin(workload.run_command(&call, Vec::new())) => exit,
            };
            if !exit.message.is_empty() {
                stdio.log_error(&exit.message);
            }
            exit
        });
        Ok((id, task))
    }

    /// Starts a command for an exec client, with piped stdio.
    ///
    /// # Errors
    /// [`ExecError`].
    pub fn execute(
        self: &Arc<Self>,
        command: Command,
        stdin: bool,
        tty: bool,
    ) -> Result<ExecProcess, ExecError> {
        let spec = self.spec();
        let environment = Environment { variables: spec.env.clone(), working_dir: spec.working_dir.clone() };
        ExecProcess::start(stdin, tty, |stdio, signals, streams| {
            Ok(self.spawn_process(command, environment, stdio, signals, 0, streams)?.1)
        })
    }
}

impl From<ExecError> for SpawnError {
    fn from(error: ExecError) -> Self {
        match error {
            ExecError::NotFound(_) | ExecError::NoCommand => Self::NotFound,
            ExecError::TooMany => Self::TooMany,
            ExecError::NoProgram(_)
            | ExecError::Masked(_)
            | ExecError::NotAllowed
            | ExecError::Terminal
            | ExecError::Exited
            | ExecError::Unusable { .. }
            | ExecError::TimedOut(_) => Self::NotExecutable,
        }
    }
}

impl Container for Workload {
    fn files(&self) -> &ContainerFs {
        self.files()
    }

    fn processes(&self) -> &ProcessTable {
        self.processes()
    }

    fn start_program(
        self: Arc<Self>,
        args: Vec<String>,
        environment: Environment,
        stdio: Stdio,
        signals: Signals,
        parent: u32,
    ) -> BoxFuture<'static, Result<(u32, JoinHandle<Exit>), SpawnError>> {
        Box::pin(async move {
            let command = self.resolve_command(args)?.load().await?;
            Ok(self.spawn_process(command, environment, stdio, signals, parent, Box::new(()))?)
        })
    }
}

/// Drains `pipe`, keeping as many bytes as `budget` allows.
async fn collect(pipe: &Pipe, budget: &Semaphore) -> Vec<u8> {
    let mut all = Vec::new();
    while let Some(bytes) = pipe.recv(PIPE_BYTES).await {
        if let Some(permit) = u32::try_from(bytes.len()).ok().and_then(|n| budget.try_acquire_many(n).ok()) {
            permit.forget();
            all.extend_from_slice(&bytes);
        }
    }
    all
}

/// Closes an exec client's streams when its process exits, even if others still write to them.
struct StreamsGuard {
    stdin: Option<Pipe>,
    outputs: [Pipe; 2],
}

impl Drop for StreamsGuard {
    fn drop(&mut self) {
        self.stdin.iter().for_each(Pipe::close_read);
        self.outputs.iter().for_each(Pipe::close_write);
    }
}
