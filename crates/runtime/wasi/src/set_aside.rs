//! Prints or deletes the messages that a container's MQTT triggers and outbox have set aside.
//!
//! Like a profile, this is an exec session with a reserved command, so it requires the permission to exec.

use std::io;
use std::sync::Arc;

use coracle_host_interfaces::Context;
use coracle_host_interfaces::mqtt::{Error, SetAside};
use futures::FutureExt as _;

use crate::exec::{ExecError, ExecProcess};
use crate::exit::Exit;
use crate::stdio::{Pipe, Sink};
use crate::workload::Workload;

const COMMAND: &str = "coracle:set-aside";

/// Whether an exec command requests the messages.
pub fn is_requested(command: &[String]) -> bool {
    command.first().is_some_and(|name| name == COMMAND)
}

/// Starts printing or deleting the messages. Failures are reported on stderr.
///
/// # Errors
/// [`ExecError::Terminal`] if the client requested a TTY.
pub fn start(workload: &Workload, command: Vec<String>, tty: bool) -> Result<ExecProcess, ExecError> {
    let context = Arc::clone(workload.context());
    let ended = workload.ended().clone();
    ExecProcess::start(false, tty, |stdio, _, streams| {
        let (Sink::Pipe(stdout), Sink::Pipe(stderr), false) = (&stdio.stdout, &stdio.stderr, tty) else {
            return Err(ExecError::Terminal);
        };
        let stdout = stdout.clone();
        let stderr = stderr.clone();
        Ok(tokio::spawn(async move {
            let _streams = streams;
            let error = match ended.run_until_cancelled(run(&context, &command, &stdout)).await {
                Some(Ok(())) => return Exit::with_code(0),
                Some(Err(error)) => error.to_string(),
                None => ExecError::Exited.to_string(),
            };
            stderr.push(format!("{error}\n").into());
            Exit::with_code(1)
        }))
    })
}

async fn run(context: &Context, command: &[String], output: &Pipe) -> Result<(), Error> {
    let print = |line: String| {
        output.send(line.into()).map(|sent| sent.map_err(|_| io::ErrorKind::BrokenPipe.into())).boxed()
    };
    match command {
        [_] => SetAside::of(context).await?.list(context, &print).await,
        [_, flag, ids @ ..] if flag == "--delete" && !ids.is_empty() => {
            SetAside::of(context).await?.delete(context, ids).await
        }
        _ => Err(Error::Other(format!("invalid arguments: expected {COMMAND} [--delete ID...]"))),
    }
}
