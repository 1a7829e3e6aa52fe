//! A running container of either kind: WebAssembly guests, or a host command.

use std::sync::{Arc, Weak};

use crate::exec::{Command, ExecError, ExecProcess};
use crate::host_command::HostContainer;
use crate::stdio::Console;
use crate::workload::Workload;

/// What runs in a container.
#[derive(Debug, Clone)]
pub(crate) enum Running {
    Guest(Arc<Workload>),
    Host(Arc<HostContainer>),
}

/// An accepted exec request. It does not keep an exited container alive.
pub(crate) enum PendingExec {
    Guest(Weak<Workload>, Command),
    Host(Weak<HostContainer>, Vec<String>),
}

impl Running {
    pub(crate) fn console(&self) -> &Arc<Console> {
        match self {
            Self::Guest(workload) => workload.console(),
            Self::Host(container) => container.console(),
        }
    }

    /// Checks that the container can execute `args`.
    ///
    /// # Errors
    /// If its image has no such program, or its image rule does not allow exec.
    pub(crate) async fn prepare_exec(&self, args: Vec<String>) -> Result<PendingExec, ExecError> {
        match self {
            Self::Guest(workload) => {
                Ok(PendingExec::Guest(Arc::downgrade(workload), workload.resolve_command(args).await?))
            }
            Self::Host(container) if !container.allows_exec() => Err(ExecError::NotAllowed),
            Self::Host(_) if args.is_empty() => Err(ExecError::NoCommand),
            Self::Host(container) => Ok(PendingExec::Host(Arc::downgrade(container), args)),
        }
    }
}

impl PendingExec {
    /// Starts the process, with piped standard streams.
    ///
    /// # Errors
    /// If the container has exited or has too many processes.
    pub(crate) fn start(self, stdin: bool, tty: bool) -> Result<ExecProcess, ExecError> {
        match self {
            Self::Guest(workload, command) => {
                workload.upgrade().ok_or(ExecError::Exited)?.execute(command, stdin, tty)
            }
            Self::Host(container, args) => {
                container.upgrade().ok_or(ExecError::Exited)?.execute(&args, stdin, tty)
            }
        }
    }
}
