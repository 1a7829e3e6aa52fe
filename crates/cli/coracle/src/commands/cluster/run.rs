//! `coracle cluster run`: a cluster for the duration of one command.
//!
//! The cluster stops when a pipe from this process closes, and its log is an unnamed file, so nothing remains even if
//! this process is killed.

use std::ffi::OsString;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::mpsc;
use std::task::Poll;

use anyhow::{Context as _, Result};
use coracle_hint::Message;
use coracle_named_clusters::launch;
use coracle_named_clusters::launch::{Ready, STOP_TIMEOUT};
use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{self, SignalKind};

use super::job::{FORWARDED, Job};
use super::{block_on, prepare, up_flags};
use crate::cli::StartArgs;
use crate::terminal;

/// Exit codes, as in shells.
const NOT_EXECUTABLE: i32 = 126;
const NOT_FOUND: i32 = 127;
const SIGNALED: i32 = 128;

/// Returns the exit code.
pub(super) fn run(start: &StartArgs, dump_dir: &Path, command: &[OsString]) -> Result<i32> {
    let log = tempfile::tempfile().context("failed to create a temporary file")?;
    let flags = [up_flags(start), vec!["--ephemeral".into(), "--exit-with-stdin".into()]].concat();
    let mut cluster = launch::spawn(&flags, Stdio::piped(), &log)?;
    let pipe = cluster.stdin.take();
    let ready = launch::wait_until_ready(&mut cluster, &log)?;
    let code = block_on(run_and_dump(start, command, &ready, (&log, dump_dir)));
    if let Ok(Some(status)) = cluster.try_wait() {
        terminal::warning(format!("the cluster stopped before the command ended ({status})"));
    }
    let simulated = ready.simulated();
    drop(pipe);
    wait_or_kill(cluster);
    simulated.into_iter().for_each(terminal::note);
    code
}

async fn run_and_dump(
    start: &StartArgs,
    command: &[OsString],
    ready: &Ready,
    dump: (&File, &Path),
) -> Result<i32> {
    let mut signals = Signals::listen()?;
    let code = execute(start, command, ready, &mut signals).await.unwrap_or_else(|error| {
        terminal::error(&error);
        1
    });
    if code != 0 && !signals.is_interrupted {
        tokio::select! {
            saved = super::dump(Some(&ready.kubeconfig), dump.0, dump.1) => match saved {
                Ok(dir) => terminal::note(format!("saved cluster diagnostics to {}", dir.display())),
                Err(error) => {
                    let error = error.context("failed to save cluster diagnostics");
                    terminal::warning(Message::from_error(&*error));
                }
            },
            _ = signals.next() => {}
        }
    }
    Ok(code)
}

async fn execute(
    start: &StartArgs,
    command: &[OsString],
    ready: &Ready,
    signals: &mut Signals,
) -> Result<i32> {
    let job = Job::new();
    tokio::select! {
        prepared = prepare::run(start, ready, Some(&job)) => prepared?,
        signal = signals.next() => return Ok(SIGNALED + signal.as_raw()),
    }
    let (program, arguments) = command.split_first().context("expected a command after --")?;
    let mut child = match job.command(program).args(arguments).envs(ready.environment(start.proxy)?).spawn() {
        Ok(child) => child,
        Err(error) => {
            let code = if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE };
            terminal::error(
                &anyhow::Error::new(error).context(format!("failed to run {}", program.display())),
            );
            return Ok(code);
        }
    };
    let pid = child
        .id()
        .and_then(|id| Pid::from_raw(id.try_into().ok()?))
        .context("the command has no process ID")?;
    loop {
        tokio::select! {
            biased;
            signal = signals.next() => job.forward(signal, pid),
            status = child.wait() => {
                let status = status?;
                return Ok(status.code().unwrap_or_else(|| SIGNALED + status.signal().unwrap_or_default()));
            }
        }
    }
}

fn wait_or_kill(mut cluster: Child) {
    if !matches!(cluster.try_wait(), Ok(None)) {
        return;
    }
    let pid = Pid::from_child(&cluster);
    let (sender, exited) = mpsc::channel();
    std::thread::spawn(move || sender.send(cluster.wait()));
    if exited.recv_timeout(STOP_TIMEOUT).is_err() {
        terminal::warning("killing the cluster, which has not stopped");
        let _ = kill_process(pid, Signal::KILL);
    }
}

/// The [`FORWARDED`] signals that this process receives.
struct Signals {
    streams: Vec<(Signal, unix::Signal)>,
    /// Whether one of them was a request to stop.
    is_interrupted: bool,
}

impl Signals {
    fn listen() -> Result<Self> {
        let listen = |signal: Signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        let streams = FORWARDED.into_iter().map(listen).collect::<std::io::Result<_>>();
        Ok(Self { streams: streams.context("failed to listen for signals")?, is_interrupted: false })
    }

    async fn next(&mut self) -> Signal {
        let signal = std::future::poll_fn(|context| {
            let mut streams = self.streams.iter_mut();
            let received =
                streams.find_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal));
            received.map_or(Poll::Pending, Poll::Ready)
        })
        .await;
        self.is_interrupted |= signal != Signal::USR1 && signal != Signal::USR2;
        signal
    }
}
