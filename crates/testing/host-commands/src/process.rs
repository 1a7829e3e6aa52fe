//! Starts a host command below a supervisor, and connects it to a container's streams and signals.
//!
//! The supervisor is this executable with a different `argv[0]`. Its standard input is a socket, over which it gets
//! a [`Launch`] as a line of JSON and responds with a line that is empty or has an error. What follows is the
//! command's input. Closing the socket kills the command, which therefore cannot outlive this process.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use coracle_containers::host_container::{ProcessIo, ProcessOutput};
use coracle_wasi::exit::Exit;
use rustix::process::{Pid, Signal, kill_process_group};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio_util::sync::CancellationToken;

/// The `argv[0]` that makes this executable act as a supervisor. It does not contain the binary's name, so that
/// killing clusters by name leaves the supervisors to clean up.
pub(super) const SUPERVISOR_ARG0: &str = "host-command-supervisor";
/// How long to wait for more output after the supervisor has exited. Only a process that has escaped it can keep
/// the pipes open; its later output is lost.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether this executable can be re-executed as a supervisor.
pub(super) static HAS_SUPERVISOR: AtomicBool = AtomicBool::new(false);

/// What a supervisor runs.
#[derive(Serialize, Deserialize)]
pub(super) struct Launch {
    pub(super) argv: Vec<String>,
    pub(super) env: BTreeMap<String, String>,
    pub(super) working_dir: PathBuf,
    pub(super) has_stdin: bool,
    /// The container's directory, if the paths of the ServiceAccount's files are to be redirected into it.
    pub(super) service_account_root: Option<PathBuf>,
}

/// A running command. Dropping it kills the command and its descendants.
pub(super) struct Process {
    child: Child,
    /// The supervisor's process ID, which is also the ID of the command's process group.
    supervisor: Pid,
    control: UnixStream,
}

impl Process {
    /// Returns once the command is executing.
    pub(super) async fn start(launch: &Launch) -> io::Result<Self> {
        if !HAS_SUPERVISOR.load(Ordering::Relaxed) {
            return Err(io::Error::other("host commands require the coracle binary on Linux"));
        }
        let (control, input) = std::os::unix::net::UnixStream::pair()?;
        control.set_nonblocking(true)?;
        let mut control = UnixStream::from_std(control)?;
        let child = Command::new("/proc/self/exe")
            .arg0(SUPERVISOR_ARG0)
            .env_clear()
            .stdin(OwnedFd::from(input))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let exited = || io::Error::other("the supervisor exited unexpectedly");
        let supervisor = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).ok_or_else(exited)?;
        let mut request = serde_json::to_vec(launch)?;
        request.push(b'\n');
        control.write_all(&request).await?;
        let mut response = String::new();
        BufReader::new(&mut control).read_line(&mut response).await?;
        match response.as_str() {
            "\n" => Ok(Self { child, supervisor, control }),
            "" => Err(exited()),
            error => Err(io::Error::other(error.trim_end().to_owned())),
        }
    }

    pub(super) fn supervisor(&self) -> Pid {
        self.supervisor
    }

    /// Relays streams and signals until the command and its descendants have exited.
    pub(super) async fn run(self, io: &ProcessIo) -> Exit {
        let Self { mut child, supervisor, control } = self;
        let stdout = child.stdout.take();
        let stderr = child.stderr.take();
        let exited = CancellationToken::new();
        let wait = async {
            let status = tokio::select! {
                status = child.wait() => status,
                never = steer(supervisor, control, io) => match never {},
            };
            exited.cancel();
            status.ok().and_then(|status| status.code()).map_or_else(
                || {
                    // The supervisor itself was killed.
                    let _ = kill_process_group(supervisor, Signal::KILL);
                    Exit::killed()
                },
                Exit::with_code,
            )
        };
        let (exit, (), ()) = tokio::join!(
            wait,
            copy_output(stdout, ProcessOutput::Stdout, &exited, io),
            copy_output(stderr, ProcessOutput::Stderr, &exited, io),
        );
        exit
    }
}

/// Passes input and signals to the command. Signaling fails only if its process group has already exited.
async fn steer(group: Pid, mut control: UnixStream, io: &ProcessIo) -> ! {
    let input = async {
        if !io.has_stdin() {
            return;
        }
        while let Some(bytes) = io.read().await
            && control.write_all(&bytes).await.is_ok()
        {}
        let _ = control.shutdown().await;
    };
    let terminate = async {
        io.terminate_signal().cancelled().await;
        let _ = kill_process_group(group, Signal::TERM);
    };
    io.kill_signal().run_until_cancelled(async { tokio::join!(input, terminate, pending::<()>()) }).await;
    drop(control);
    // The command may have stopped its process group, including the supervisor.
    let _ = kill_process_group(group, Signal::CONT);
    pending().await
}

async fn copy_output(
    source: Option<impl AsyncRead + Unpin>,
    output: ProcessOutput,
    exited: &CancellationToken,
    io: &ProcessIo,
) {
    let Some(mut source) = source else { return };
    let mut buffer = vec![0; ProcessIo::CHUNK_BYTES];
    loop {
        let abandoned = async {
            exited.cancelled().await;
            tokio::time::sleep(OUTPUT_TIMEOUT).await;
        };
        let count = tokio::select! {
            biased;
            read = source.read(&mut buffer) => read.unwrap_or(0),
            () = abandoned => 0,
        };
        if count == 0 {
            return;
        }
        io.write(output, Bytes::copy_from_slice(&buffer[..count])).await;
    }
}
