//! A container that runs in this process: WebAssembly guests, or a host command.

use std::future::ready;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coracle_wasi::exec::{ExecError, Output, PendingExec};
use coracle_wasi::process::Signals;
use coracle_wasi::stdio::Console;
use coracle_wasi::usage::Usage;
use coracle_wasi::workload::Workload;
use coracle_wasi::{profile, set_aside};
use futures::future::BoxFuture;

use crate::backend::{ContainerLimits, RunningContainer, SessionKind};
use crate::error::ContainerError;
use crate::host_container::HostContainer;
use crate::streaming::{CommandSession, RequestedStreams, SessionTarget, serve_command};

/// What runs in a container.
pub(crate) enum Running {
    Guest(Arc<Workload>),
    Host(Arc<HostContainer>),
}

impl RunningContainer for Running {
    fn set_limits(&self, limits: ContainerLimits) -> BoxFuture<'_, Result<(), ContainerError>> {
        if let Some(workload) = self.workload() {
            workload.account().set_limits(&limits.resources);
            workload.account().pod().update_sum(limits.pod_memory_sum);
        }
        Box::pin(ready(Ok(())))
    }

    fn reopen_log(&self) -> BoxFuture<'_, Result<(), ContainerError>> {
        Box::pin(ready(self.console().log().reopen().map_err(ContainerError::Log)))
    }

    fn usage(&self) -> BoxFuture<'_, Option<Usage>> {
        Box::pin(ready(self.workload().map(|workload| Usage::of(workload))))
    }

    fn exec_sync(
        &self,
        args: Vec<String>,
        timeout: Option<Duration>,
    ) -> BoxFuture<'_, Result<Output, ContainerError>> {
        Box::pin(async move {
            if args == [coracle_cri::TRIGGER_STATUS_COMMAND] {
                let (code, reason) =
                    self.workload().map(|workload| workload.trigger_report()).unwrap_or_default();
                return Ok(Output { stdout: reason.into_bytes(), stderr: Vec::new(), code });
            }
            Ok(self.prepare_exec(args, false, false)?.await?.output(timeout).await?)
        })
    }

    fn open_session(
        &self,
        kind: SessionKind,
        requested: RequestedStreams,
    ) -> BoxFuture<'_, Result<CommandSession, ContainerError>> {
        let RequestedStreams { stdin, tty, .. } = requested;
        Box::pin(async move {
            let command = match kind {
                SessionKind::Attach { stdin_once } => return Ok(self.attach_session(stdin_once, requested)),
                SessionKind::Exec(args) if profile::is_requested(&args) => self.prepare_profile(args, tty),
                SessionKind::Exec(args) => self.prepare_exec(args, stdin, tty)?,
            };
            Ok(session(requested, || SessionTarget::Exec(command)))
        })
    }
}

impl Running {
    fn workload(&self) -> Option<&Arc<Workload>> {
        if let Self::Guest(workload) = self { Some(workload) } else { None }
    }

    fn console(&self) -> &Arc<Console> {
        match self {
            Self::Guest(workload) => workload.console(),
            Self::Host(container) => container.console(),
        }
    }

    fn signals(&self) -> &Signals {
        match self {
            Self::Guest(workload) => workload.signals(),
            Self::Host(container) => container.signals(),
        }
    }

    fn attach_session(&self, stdin_once: bool, requested: RequestedStreams) -> CommandSession {
        let console = Arc::downgrade(self.console());
        let signals = self.signals().clone();
        session(requested, move || match console.upgrade() {
            Some(console) => {
                SessionTarget::Attach { attachment: console.attach(), console, signals, stdin_once }
            }
            None => SessionTarget::Gone,
        })
    }

    /// Checks that the container can execute `args`. Does not wait for the program to compile, which can take
    /// longer than the kubelet and the API server wait for a response.
    fn prepare_exec(&self, args: Vec<String>, stdin: bool, tty: bool) -> Result<PendingExec, ExecError> {
        match self {
            Self::Guest(workload) if set_aside::is_requested(&args) => {
                let workload = Arc::downgrade(workload);
                Ok(Box::pin(async move { set_aside::start(&*upgrade(&workload)?, args, tty) }))
            }
            Self::Guest(workload) => {
                let command = workload.resolve_command(args)?;
                let workload = Arc::downgrade(workload);
                command.check()?;
                Ok(Box::pin(async move {
                    let command = command.load().await?;
                    upgrade(&workload)?.execute(command, stdin, tty)
                }))
            }
            Self::Host(container) if !container.allows_exec() => Err(ExecError::NotAllowed),
            Self::Host(_) if args.is_empty() => Err(ExecError::NoCommand),
            Self::Host(container) => {
                let container = Arc::downgrade(container);
                Ok(Box::pin(async move { upgrade(&container)?.execute(args, stdin, tty) }))
            }
        }
    }

    /// Accepts a request for a profile. Its arguments are checked when it starts.
    fn prepare_profile(&self, args: Vec<String>, tty: bool) -> PendingExec {
        let workload = self.workload().map(Arc::downgrade);
        Box::pin(async move { profile::start(workload.as_ref().map(upgrade).transpose()?, args, tty) })
    }
}

/// `target` is called when the client has connected.
fn session(
    requested: RequestedStreams,
    target: impl FnOnce() -> SessionTarget + Send + 'static,
) -> CommandSession {
    Box::new(move |io, framing, version| Box::pin(serve_command(io, framing, version, requested, target())))
}

fn upgrade<T>(container: &Weak<T>) -> Result<Arc<T>, ExecError> {
    container.upgrade().ok_or(ExecError::Exited)
}
