//! Child processes that a guest spawns in its container. The interface for components is in [`interface`],
//! that for core modules in `preview1::processes`.

mod interface;

use std::future::Future;
use std::sync::Arc;

use coracle_util::budget::{Budget, Resource};
use futures::future::BoxFuture;
use tokio::task::JoinHandle;
use wasmtime_wasi::async_trait;
use wasmtime_wasi::p2::Pollable;

use crate::exit::{Exit, KILLED};
use crate::files::{ContainerFs, PATH_BYTES_MAX};
use crate::process::{Process, ProcessTable, Signals};
use crate::spec::ARGUMENT_BYTES_MAX;
use crate::stdio::Stdio;
pub(crate) use interface::{ProcessView, add_to_linker};

/// How many copies of its arguments a process has: for its task, the process table and WASI.
const ARGUMENT_COPIES: usize = 3;
/// The memory of a string besides its content, in bytes.
const STRING_BYTES: usize = 32;

/// Why a guest cannot start a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SpawnError {
    NotFound,
    NotExecutable,
    TooMany,
}

/// A new process's environment variables and working directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Environment {
    pub(crate) variables: Vec<(String, String)>,
    pub(crate) working_dir: Option<String>,
}

/// The container operations needed to spawn processes.
pub(crate) trait Container: Send + Sync {
    /// The container's file system.
    fn files(&self) -> &ContainerFs;

    /// The container's process table.
    fn processes(&self) -> &ProcessTable;

    /// Spawns a program as a child of `parent`. Returns its PID and a handle to its exit status.
    ///
    /// # Errors
    /// [`SpawnError`].
    fn start_program(
        self: Arc<Self>,
        args: Vec<String>,
        environment: Environment,
        stdio: Stdio,
        signals: Signals,
        parent: u32,
    ) -> BoxFuture<'static, Result<(u32, JoinHandle<Exit>), SpawnError>>;
}

/// The context for spawning children: the container, the parent process and its stdio.
#[derive(Clone)]
pub(crate) struct Spawner {
    pub(crate) container: Arc<dyn Container>,
    pub(crate) process: Arc<Process>,
    pub(crate) stdio: Stdio,
}

impl Spawner {
    /// The container's budget.
    pub(crate) fn budget(&self) -> &Budget {
        self.process.account.budget()
    }

    /// Starts a process, compiling its module first if necessary.
    ///
    /// # Errors
    /// [`SpawnError`].
    pub(crate) async fn spawn(
        &self,
        args: Vec<String>,
        environment: Environment,
        stdio: Stdio,
    ) -> Result<Child, SpawnError> {
        let variables = environment.variables.iter().map(|(name, value)| name.len() + value.len());
        let bytes = args.iter().map(String::len).chain(variables).sum::<usize>();
        if bytes > ARGUMENT_BYTES_MAX
            || environment.working_dir.as_ref().is_some_and(|dir| dir.len() > PATH_BYTES_MAX)
        {
            return Err(SpawnError::NotExecutable);
        }
        let bytes = ARGUMENT_COPIES * (bytes + (args.len() + environment.variables.len()) * STRING_BYTES);
        let charge =
            self.budget().reserve(Resource::Memory, bytes as u64).map_err(|_| SpawnError::TooMany)?;
        let container = Arc::clone(&self.container);
        let signals = self.process.signals.for_child();
        let (id, task) =
            container.start_program(args, environment, stdio, signals.clone(), self.process.id).await?;
        let task = tokio::spawn(async move {
            let exit = task.await;
            drop(charge);
            exit.unwrap_or_else(|_| Exit::signalled(KILLED))
        });
        Ok(Child { id, signals, parent: self.process.signals.clone(), state: State::Running(task) })
    }
}

/// A child process. It keeps running when this is dropped.
pub struct Child {
    pub(crate) id: u32,
    signals: Signals,
    parent: Signals,
    state: State,
}

enum State {
    Running(JoinHandle<Exit>),
    Exited(i32),
}

impl Child {
    pub(crate) fn signals(&self) -> &Signals {
        &self.signals
    }

    /// The exit code, or `None` while the child is running.
    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        if let State::Running(task) = &mut self.state
            && task.is_finished()
            && let Some(result) = futures::FutureExt::now_or_never(task)
        {
            self.state = State::Exited(exit_code_of(result));
        }
        match self.state {
            State::Running(_) => None,
            State::Exited(code) => Some(code),
        }
    }

    /// Waits for the child to exit. Meanwhile it is in the foreground and receives Ctrl-C.
    pub(crate) fn wait(&mut self) -> impl Future<Output = i32> + Send + '_ {
        let Self { signals, parent, state, .. } = self;
        async move {
            if let State::Running(task) = state {
                let _foreground = parent.push_foreground(signals);
                *state = State::Exited(exit_code_of(task.await));
            }
            if let State::Exited(code) = state { *code } else { KILLED }
        }
    }
}

fn exit_code_of(result: Result<Exit, tokio::task::JoinError>) -> i32 {
    result.map_or(KILLED, |exit| exit.code)
}

#[async_trait]
impl Pollable for Child {
    async fn ready(&mut self) {
        self.wait().await;
    }
}
