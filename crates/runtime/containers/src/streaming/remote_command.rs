//! Exec and attach: connects a client's channels to a process's standard streams.
//!
//! WASI has no notion of window size, so resize messages are accepted and discarded.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coracle_pod_network::BoxIo;
use coracle_streams::channel::{Output, queue};
use coracle_streams::{spdy, websocket};
use coracle_wasi::exec::PendingExec;
use coracle_wasi::exit::Exit;
use coracle_wasi::process::Signals;
use coracle_wasi::stdio::{Attachment, Console, PIPE_BYTES, Pipe};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::handshake::Framing;
use super::terminal::{Terminal, process_output};

/// How long a client may take to open its streams.
const STREAMS_TIMEOUT: Duration = Duration::from_secs(30);
/// The first version in which a client with a terminal opens a stream for the window's size.
const RESIZE_VERSION: u8 = 3;
/// The first version that reports the outcome as a Status.
const STATUS_VERSION: u8 = 4;
/// The version that kubectl speaks over WebSockets.
const KUBECTL_VERSION: u8 = 5;
/// Delay between connecting and the first output: kubectl 1.30 to 1.33 drops data that arrives before it is
/// ready (<https://github.com/kubernetes/kubernetes/issues/131189>).
const OUTPUT_DELAY: Duration = Duration::from_millis(50);

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR: u8 = 3;

/// The streams that a client requested.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RequestedStreams {
    /// Whether the client sends input.
    pub stdin: bool,
    /// Whether the client receives standard output.
    pub stdout: bool,
    /// Whether the client receives standard error.
    pub stderr: bool,
    /// Whether the streams are a terminal.
    pub tty: bool,
}

/// What a session connects the client to.
pub(crate) enum SessionTarget {
    Exec(PendingExec),
    Attach {
        console: Arc<Console>,
        signals: Signals,
        stdin_once: bool,
        /// The output since the client connected, or why attaching failed.
        attachment: Result<Attachment, &'static str>,
    },
    /// A container that has ended.
    Gone,
}

/// A client's channels.
struct Client {
    stdin: Option<Pipe>,
    stdout: Option<Output>,
    stderr: Option<Output>,
    error: Output,
    /// Keeps the SPDY streams open while the channels are in use.
    _streams: Vec<spdy::Stream>,
}

/// Serves one session until the client disconnects or the process exits.
pub(crate) async fn serve(
    io: BoxIo,
    framing: Framing,
    version: u8,
    requested: RequestedStreams,
    mut target: SessionTarget,
) {
    // This outlives the attachment, because output is still queued when that is dropped.
    let exclusive = match &mut target {
        SessionTarget::Attach { attachment: Ok(attachment), .. } => attachment.session.take(),
        _ => None,
    };
    let is_shared = exclusive.is_none();
    let Framing::WebSocket { base64 } = framing else {
        let (mut streams, driver) = spdy::serve(io);
        let session = async move {
            match timeout(STREAMS_TIMEOUT, accept_streams(&mut streams, version, requested)).await {
                Ok(Some(client)) => run_session(client, version, requested, target).await,
                _ => tracing::debug!("client did not open the requested streams"),
            }
        };
        return drive_session(session, driver).await;
    };
    let (chunks, queued) = queue();
    let stdin = requested.stdin.then(Pipe::default);
    let inputs = HashMap::from_iter(stdin.clone().map(|stdin| (STDIN, stdin)));
    let output = |channel| Output::new(u32::from(channel), chunks.clone());
    let client = Client {
        stdin,
        stdout: requested.stdout.then(|| output(STDOUT)),
        stderr: requested.stderr.then(|| output(STDERR)),
        error: output(ERROR),
        _streams: Vec::new(),
    };
    drop(chunks);
    let session = async move {
        // An empty first message signals that the connection is ready, as in other servers.
        let first = client.stdout.as_ref().or(client.stderr.as_ref()).unwrap_or(&client.error);
        if first.send(Bytes::new()).await.is_err() {
            return;
        }
        if version == KUBECTL_VERSION && is_shared {
            sleep(OUTPUT_DELAY).await;
        }
        run_session(client, version, requested, target).await;
    };
    drive_session(session, websocket::relay_channels(io, base64, inputs, queued)).await;
}

/// Drives a session and its connection. A disconnect cancels the session; if the session ends first, its
/// queued output is still delivered.
pub(super) async fn drive_session<E: std::error::Error>(
    session: impl Future<Output = ()>,
    connection: impl Future<Output = Result<(), E>>,
) {
    let mut connection = pin!(connection);
    let mut session = Box::pin(session);
    let result = tokio::select! {
        result = &mut connection => result,
        () = &mut session => {
            drop(session);
            connection.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "client stream failed");
    }
}

/// Waits for all streams that a SPDY client opens. The process must not start earlier: if it exited
/// immediately, the client would hang opening the rest.
async fn accept_streams(
    streams: &mut spdy::Streams,
    version: u8,
    requested: RequestedStreams,
) -> Option<Client> {
    let mut stdin = None;
    let mut stdout = None;
    let mut stderr = None;
    let mut error = None;
    let mut all = Vec::new();
    let expected =
        1 + [requested.stdin, requested.stdout, requested.stderr].into_iter().filter(|is| *is).count();
    let mut awaits_resize = requested.tty && version >= RESIZE_VERSION;
    while all.len() < expected || awaits_resize {
        let stream = streams.next().await?;
        match stream.header("streamtype") {
            "stdin" => stdin = Some(stream.input.clone()),
            "stdout" => stdout = Some(stream.output.clone()),
            "stderr" => stderr = Some(stream.output.clone()),
            "error" => error = Some(stream.output.clone()),
            other => {
                // Dropped, so that the sizes are discarded.
                awaits_resize &= other != "resize";
                continue;
            }
        }
        all.push(stream);
    }
    Some(Client { stdin, stdout, stderr, error: error?, _streams: all })
}

async fn run_session(client: Client, version: u8, requested: RequestedStreams, target: SessionTarget) {
    let outcome = match target {
        SessionTarget::Exec(command) => execute(&client, requested, command).await,
        SessionTarget::Attach { console, signals, stdin_once, attachment: Ok(attachment) } => {
            attach(&client, &console, &signals, stdin_once, attachment).await
        }
        SessionTarget::Attach { attachment: Err(reason), .. } => Err(reason.to_owned()),
        SessionTarget::Gone => Err("the container has exited".to_owned()),
    };
    for output in [&client.stdout, &client.stderr].into_iter().flatten() {
        output.finish("").await;
    }
    client.error.finish(outcome_message(version, &outcome)).await;
}

async fn execute(client: &Client, requested: RequestedStreams, command: PendingExec) -> Result<Exit, String> {
    let mut process = command.await.map_err(|error| error.to_string())?;
    let stdin = process.stdin.clone();
    let stdout = process.stdout.clone();
    let stderr = process.stderr.clone();
    let signals = process.signals.clone();
    let terminal = requested.tty.then(Mutex::<Terminal>::default);
    let input = async {
        copy_input(client, stdin.as_ref(), terminal.as_ref(), &signals).await;
        if let Some(stdin) = &stdin {
            stdin.close_write();
        }
    };
    // With a TTY, stdout and stderr are one pipe, read as stdout.
    let output = async {
        let errors = async {
            if !requested.tty {
                copy_output(&stderr, client.stderr.as_ref(), None).await
            }
        };
        tokio::join!(copy_output(&stdout, client.stdout.as_ref(), terminal.as_ref()), errors, process.wait())
            .2
    };
    Ok(until_output_ends(input, output).await)
}

async fn attach(
    client: &Client,
    console: &Console,
    signals: &Signals,
    stdin_once: bool,
    attachment: Attachment,
) -> Result<Exit, String> {
    let terminal = console.tty().then(Mutex::<Terminal>::default);
    let _once = console.stdin().filter(|_| stdin_once && client.stdin.is_some()).cloned().map(StdinOnceGuard);
    let input = async {
        let is_eof = copy_input(client, console.stdin(), terminal.as_ref(), signals).await;
        // With `stdin_once`, stdin closes with this client. Otherwise it stays open and the client detaches.
        match console.stdin() {
            Some(stdin) if stdin_once && client.stdin.is_some() => stdin.close_write(),
            Some(_) if is_eof => return,
            _ => {}
        }
        std::future::pending().await
    };
    let output = async {
        tokio::join!(
            copy_output(&attachment.stdout, client.stdout.as_ref(), terminal.as_ref()),
            copy_output(&attachment.stderr, client.stderr.as_ref(), None),
        );
    };
    tokio::select! {
        () = output => {}
        () = input => {}
    }
    // The real exit code is reported in the pod's status.
    Ok(Exit::with_code(0))
}

/// Closes a `stdin_once` input when dropped.
struct StdinOnceGuard(Pipe);

impl Drop for StdinOnceGuard {
    fn drop(&mut self) {
        self.0.close_write();
    }
}

/// Drives both futures until `output` completes.
async fn until_output_ends<T>(input: impl Future<Output = ()>, output: impl Future<Output = T>) -> T {
    let input = async {
        input.await;
        std::future::pending::<!>().await
    };
    tokio::select! {
        result = output => result,
        never = input => match never {},
    }
}

/// Copies the client's input to a process, through the terminal if there is one. Returns `true` if it reached
/// the client's EOF.
async fn copy_input(
    client: &Client,
    program: Option<&Pipe>,
    terminal: Option<&Mutex<Terminal>>,
    signals: &Signals,
) -> bool {
    let (Some(client_input), Some(program)) = (&client.stdin, program) else { return false };
    while let Some(bytes) = client_input.recv(PIPE_BYTES).await {
        let Some(terminal) = terminal else {
            if program.send(bytes).await.is_err() {
                return false;
            }
            continue;
        };
        let typed = terminal.lock().process_input(&bytes);
        if let Some(screen) = client.stdout.as_ref().filter(|_| !typed.echo.is_empty()) {
            let _ = screen.send(typed.echo.into()).await;
        }
        if typed.is_interrupt {
            signals.interrupt_foreground();
        }
        if !typed.input.is_empty() && program.send(typed.input.into()).await.is_err() {
            return false;
        }
        if typed.is_eof {
            program.push_eof();
        }
    }
    true
}

/// Copies a process's output to the client until EOF; discards it if the stream was not requested.
async fn copy_output(program: &Pipe, client: Option<&Output>, terminal: Option<&Mutex<Terminal>>) {
    while let Some(bytes) = program.recv(PIPE_BYTES).await {
        let Some(client) = client else { continue };
        let bytes = if let Some(terminal) = terminal {
            terminal.lock().observe_output(&bytes);
            process_output(&bytes).into()
        } else {
            bytes
        };
        if client.send(bytes).await.is_err() {
            program.close_read();
        }
    }
}

/// The final message on the error channel.
fn outcome_message(version: u8, outcome: &Result<Exit, String>) -> String {
    match outcome {
        Ok(exit) if version >= STATUS_VERSION => status(exit.code).to_string(),
        Ok(exit) if exit.code == 0 => String::new(),
        Ok(exit) => format!("command terminated with non-zero exit code: exit status {}", exit.code),
        Err(reason) if version >= STATUS_VERSION => json!({
            "metadata": {}, "status": "Failure", "reason": "InternalError", "code": 500,
            "message": format!("Internal error occurred: {reason}"),
            "details": {"causes": [{"message": reason}]},
        })
        .to_string(),
        Err(reason) => reason.clone(),
    }
}

/// The Status of an exit code.
fn status(code: i32) -> Value {
    if code == 0 {
        return json!({"metadata": {}, "status": "Success"});
    }
    json!({
        "metadata": {}, "status": "Failure", "reason": "NonZeroExitCode",
        "message": format!("command terminated with non-zero exit code: exit status {code}"),
        "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
    })
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn with_a_terminal_the_resize_stream_is_awaited() {
        for (version, tty, opened, is_complete) in [
            (4, true, &["error", "stdout"][..], false),
            (4, true, &["error", "stdout", "resize"], true),
            (2, true, &["error", "stdout"], true),
            (4, false, &["error", "stdout"], true),
        ] {
            let (mut client, server) = tokio::io::duplex(4096);
            let (mut streams, driver) = spdy::serve(server);
            tokio::spawn(driver);
            let mut opener = spdy::testing::Opener::default();
            for (id, name) in (1..).step_by(2).zip(opened) {
                client.write_all(&opener.open(id, &[("streamtype", name)])).await.unwrap();
            }
            let requested = RequestedStreams { stdout: true, tty, ..Default::default() };
            let gathered = timeout(STREAMS_TIMEOUT, accept_streams(&mut streams, version, requested)).await;
            assert_eq!(matches!(gathered, Ok(Some(_))), is_complete, "{version} {tty} {opened:?}");
        }
    }

    #[test]
    fn formats_exit_status_per_protocol_version() {
        let good = Ok(Exit::with_code(0));
        let bad = Ok(Exit::with_code(3));
        assert_eq!(outcome_message(1, &good), "");
        assert_eq!(outcome_message(3, &bad), "command terminated with non-zero exit code: exit status 3");
        let status_of = |outcome| serde_json::from_str::<Value>(&outcome_message(5, outcome)).unwrap();
        assert_eq!(status_of(&good)["status"], "Success");
        assert_eq!(status_of(&bad)["details"]["causes"][0], json!({"reason": "ExitCode", "message": "3"}));
        assert_eq!(status_of(&Err("no".into()))["message"], "Internal error occurred: no");
    }
}
