//! CPU profiles of running containers.
//!
//! A profile is an exec session whose command is [`PROFILE_COMMAND`], so that it is authorized, admitted, audited and
//! routed like any other. No process starts. The session writes the profile to stdout and a one-line summary or error
//! to stderr, and sampling stops when the client disconnects.

mod pprof;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use coracle_cri::{PROFILE_COMMAND, PROFILE_IDLE_EXIT_CODE};

use crate::cpu::{CallStacks, FunctionId, Sampling, SamplingError};
use crate::exec::{ExecError, ExecProcess};
use crate::exit::Exit;
use crate::stdio::{Closed, PIPE_BYTES, Pipe, Sink};
use crate::workload::Workload;

/// The longest profile. Longer ones are rejected.
const DURATION_MAX: Duration = Duration::from_secs(300);
const DURATION_DEFAULT: Duration = Duration::from_secs(10);
/// How long a client may take to read a profile, which it then loses.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// Why there is no profile.
#[derive(Debug, thiserror::Error)]
enum ProfileError {
    #[error("invalid argument {0:?}: expected --seconds=N, --format=pprof or --format=folded")]
    Argument(String),
    #[error("invalid duration: expected more than 0 and at most {} seconds", DURATION_MAX.as_secs())]
    Duration,
    #[error("the container is a host command, and only WebAssembly containers can be profiled")]
    HostCommand,
    #[error(transparent)]
    Sampling(#[from] SamplingError),
    #[error("no samples were collected: the container was idle, and used {} ms of CPU time", .0.as_millis())]
    Idle(Duration),
    #[error("no samples were collected before the container exited")]
    Exited,
    #[error("failed to encode the profile: {0}")]
    Encode(#[from] std::io::Error),
    #[error("failed to send the profile: the client stopped reading")]
    Delivery,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    Pprof,
    Folded,
}

#[derive(Debug, PartialEq, Eq)]
struct Options {
    duration: Duration,
    format: Format,
}

/// The result of sampling.
struct Profile {
    stacks: CallStacks,
    /// The container's measured CPU time, which the stacks share by weight.
    cpu_time: Duration,
    started_at: SystemTime,
    duration: Duration,
}

/// One stack of a [`Profile`].
struct Row<'a> {
    /// The innermost function is first.
    stack: &'a [FunctionId],
    samples: u64,
    cpu_time: Duration,
}

/// Whether an exec command requests a profile.
pub fn is_requested(command: &[String]) -> bool {
    command.first().is_some_and(|name| name == PROFILE_COMMAND)
}

/// Starts a profile of `workload`, which is `None` for a host command. Failures are reported on stderr, since browsers
/// cannot read the response to a failed WebSocket handshake.
///
/// # Errors
/// [`ExecError::Terminal`] if the client requested a TTY.
pub fn start(
    workload: Option<Arc<Workload>>,
    command: Vec<String>,
    tty: bool,
) -> Result<ExecProcess, ExecError> {
    ExecProcess::start(false, tty, |stdio, _, streams| {
        let (Sink::Pipe(stdout), Sink::Pipe(stderr), false) = (&stdio.stdout, &stdio.stderr, tty) else {
            return Err(ExecError::Terminal);
        };
        let stdout = stdout.clone();
        let stderr = stderr.clone();
        Ok(tokio::spawn(async move {
            let _streams = streams;
            let (code, message) = match run(workload, &command, &stdout).await {
                Ok(summary) => (0, summary),
                Err(error @ ProfileError::Idle(_)) => (PROFILE_IDLE_EXIT_CODE, error.to_string()),
                Err(error) => (1, error.to_string()),
            };
            stderr.push(format!("{message}\n").into());
            Exit::with_code(code)
        }))
    })
}

/// Samples a container and writes its profile. Returns a summary.
async fn run(
    workload: Option<Arc<Workload>>,
    command: &[String],
    output: &Pipe,
) -> Result<String, ProfileError> {
    let options = Options::parse(command.get(1..).unwrap_or_default())?;
    let workload = workload.ok_or(ProfileError::HostCommand)?;
    let account = Arc::clone(&workload.process().account);
    let ended = workload.ended().clone();
    let mut sampling = Sampling::start(account.cpu(), workload.host().scheduler())?;
    // A slow client must not keep the files and sockets of an exited container open.
    drop(workload);
    let started_at = SystemTime::now();
    let timer = tokio::time::Instant::now();
    let has_exited = tokio::time::timeout(options.duration, ended.cancelled()).await.is_ok();
    let (stacks, cpu_time) = sampling.finish();
    let profile = Profile { stacks, cpu_time, started_at, duration: timer.elapsed() };
    let samples: u64 = profile.rows().map(|row| row.samples).sum();
    if samples == 0 {
        return Err(if has_exited { ProfileError::Exited } else { ProfileError::Idle(cpu_time) });
    }
    let duration = profile.duration;
    let delivery = tokio::time::timeout(DELIVERY_TIMEOUT, profile.write(options.format, output));
    delivery.await.map_err(|_| ProfileError::Delivery)??;
    let cause = if has_exited { ", until the container exited" } else { "" };
    let noun = if samples == 1 { "sample" } else { "samples" };
    Ok(format!("collected {samples} {noun} of {cpu_time:.1?} of CPU time in {duration:.1?}{cause}"))
}

impl Options {
    fn parse(arguments: &[String]) -> Result<Self, ProfileError> {
        let mut options = Self { duration: DURATION_DEFAULT, format: Format::Pprof };
        for argument in arguments {
            match argument.split_once('=') {
                Some(("--format", "pprof")) => options.format = Format::Pprof,
                Some(("--format", "folded")) => options.format = Format::Folded,
                Some(("--seconds", seconds)) => {
                    let duration =
                        seconds.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
                    let duration =
                        duration.filter(|duration| !duration.is_zero() && *duration <= DURATION_MAX);
                    options.duration = duration.ok_or(ProfileError::Duration)?;
                }
                _ => return Err(ProfileError::Argument(argument.clone())),
            }
        }
        Ok(options)
    }
}

impl Profile {
    fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        let total: u64 = self.stacks.iter().map(|(_, tally)| tally.weight).sum();
        self.stacks.iter().map(move |(stack, tally)| {
            let cpu_time = self.cpu_time.mul_f64(tally.weight as f64 / total.max(1) as f64);
            Row { stack, samples: tally.samples, cpu_time }
        })
    }

    async fn write(self, format: Format, output: &Pipe) -> Result<(), ProfileError> {
        let closed = |Closed| ProfileError::Delivery;
        if format == Format::Pprof {
            let encoded = tokio::task::spawn_blocking(move || pprof::encode(&self)).await;
            let encoded = encoded.map_err(std::io::Error::other)??;
            return output.send(encoded.into()).await.map_err(closed);
        }
        // Folded stacks repeat every name, so the whole text could take hundreds of megabytes.
        let mut chunk = String::new();
        for row in self.rows() {
            chunk.push_str(&self.folded_line(&row));
            if chunk.len() >= PIPE_BYTES {
                output.send(std::mem::take(&mut chunk).into()).await.map_err(closed)?;
            }
        }
        output.send(chunk.into()).await.map_err(closed)
    }

    /// The functions from the outermost one, separated by semicolons, and the CPU time in microseconds.
    fn folded_line(&self, row: &Row<'_>) -> String {
        let name = |id: &FunctionId| self.stacks.names()[usize::from(*id)].replace(';', ",");
        let names: Vec<_> = row.stack.iter().rev().map(name).collect();
        format!("{} {}\n", names.join(";"), row.cpu_time.as_micros().max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cpu::Symbol;

    #[test]
    fn parses_options() {
        let parse = |line: &str| Options::parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        let expected = Options { duration: Duration::from_millis(1500), format: Format::Folded };
        assert_eq!(parse("--seconds=1.5 --format=folded").unwrap(), expected);
        for invalid in ["--seconds=0", "--seconds=301", "--seconds=-1", "--seconds=NaN", "--format=svg", "-x"]
        {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn folded_stacks_share_cpu_time_by_weight() {
        let mut stacks = CallStacks::default();
        stacks.add(["<[u8; 4]>::hash", "main"].map(Symbol::Named), 3);
        stacks.add([Symbol::Named("main")], 1);
        let second = Duration::from_secs(1);
        let profile =
            Profile { stacks, cpu_time: second, started_at: SystemTime::UNIX_EPOCH, duration: second };
        let mut lines: Vec<_> = profile.rows().map(|row| profile.folded_line(&row)).collect();
        lines.sort();
        assert_eq!(lines, ["main 250000\n", "main;<[u8, 4]>::hash 750000\n"]);
    }
}
