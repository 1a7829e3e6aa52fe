//! Exec and attach: a client's channels joined to the standard streams of a program.
//!
//! WASI has no window size that a program could be told of, so what clients say about theirs is
//! taken and forgotten.

use std::collections::HashMap;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout};

use super::channel::{Output, queue};
use super::handshake::{Framing, NegotiatedProtocol};
use super::{spdy, websocket};
use crate::exec::Command;
use crate::exit::Exit;
use crate::process::Signals;
use crate::stdio::{Attached, PIPE_BYTES, Pipe, Terminal, process_output};
use crate::workload::Workload;

/// How long a client may take to open its streams.
const STREAMS_TIMEOUT: Duration = Duration::from_secs(30);
/// The first version in which a client with a terminal opens a stream for the window's size.
const RESIZE_VERSION: u8 = 3;
/// The first version in which the outcome is told as a Status.
const STATUS_VERSION: u8 = 4;
/// The version that kubectl speaks over WebSockets.
const KUBECTL_VERSION: u8 = 5;
/// What a program says comes this much later than the connection: kubectl 1.30 to 1.33 loses what
/// reaches it before it is ready (<https://github.com/kubernetes/kubernetes/issues/131189>).
const HEAD_START: Duration = Duration::from_millis(50);

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR: u8 = 3;

/// What a client wants to be joined to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RequestedStreams {
    pub(crate) stdin: bool,
    pub(crate) stdout: bool,
    pub(crate) stderr: bool,
    pub(crate) tty: bool,
}

/// What is at the other end.
pub(super) enum Target {
    Exec {
        workload: Arc<Workload>,
        command: Command,
    },
    Attach {
        workload: Arc<Workload>,
        stdin_once: bool,
        /// What the program writes since the client came, or why it is not to see that.
        seen: Result<Attached, &'static str>,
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
    /// Whatever must live as long as they do.
    _streams: Vec<spdy::Stream>,
}

/// Serves one client to its end, or the program's.
pub(super) async fn serve<T: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    io: T,
    agreed: &NegotiatedProtocol,
    wanted: RequestedStreams,
    target: Target,
) {
    let version = agreed.version;
    let Framing::WebSocket { base64 } = agreed.framing else {
        let (mut streams, work) = spdy::serve(io);
        let session = async move {
            match timeout(STREAMS_TIMEOUT, gather(&mut streams, version, wanted)).await {
                Ok(Some(client)) => join(client, version, wanted, target).await,
                _ => tracing::debug!("a client did not open its streams"),
            }
        };
        return until_both_end(session, work).await;
    };
    let (pieces, queued) = queue();
    let stdin = wanted.stdin.then(Pipe::default);
    let inputs = HashMap::from_iter(stdin.clone().map(|stdin| (STDIN, stdin)));
    let output = |channel| Output::new(u32::from(channel), pieces.clone());
    let client = Client {
        stdin,
        stdout: wanted.stdout.then(|| output(STDOUT)),
        stderr: wanted.stderr.then(|| output(STDERR)),
        error: output(ERROR),
        _streams: Vec::new(),
    };
    drop(pieces);
    let session = async move {
        // Tells the client that it is connected, as others' servers do.
        let first = client.stdout.as_ref().or(client.stderr.as_ref()).unwrap_or(&client.error);
        if first.send(Bytes::new()).await.is_err() {
            return;
        }
        if version == KUBECTL_VERSION {
            sleep(HEAD_START).await;
        }
        join(client, version, wanted, target).await;
    };
    until_both_end(session, websocket::relay_channels(io, base64, inputs, queued)).await;
}

/// Runs a session and the connection that carries it. A client that hangs up ends the session; what
/// a session has said still reaches the client.
pub(super) async fn until_both_end<E: std::error::Error>(
    session: impl Future<Output = ()>,
    connection: impl Future<Output = Result<(), E>>,
) {
    let mut connection = pin!(connection);
    let mut session = Box::pin(session);
    let carried = tokio::select! {
        carried = &mut connection => carried,
        () = &mut session => {
            drop(session);
            connection.await
        }
    };
    if let Err(error) = carried {
        tracing::debug!(%error, "a client's stream broke off");
    }
}

/// Waits for the streams that a SPDY client opens, each named by a header.
/// A program must not start before the last: if it ended at once, the client would wait in vain to open the rest.
async fn gather(streams: &mut spdy::Streams, version: u8, wanted: RequestedStreams) -> Option<Client> {
    let (mut stdin, mut stdout, mut stderr, mut error) = (None, None, None, None);
    let mut all = Vec::new();
    let expected = 1 + [wanted.stdin, wanted.stdout, wanted.stderr].into_iter().filter(|is| *is).count();
    let mut awaits_resize = wanted.tty && version >= RESIZE_VERSION;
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

async fn join(client: Client, version: u8, wanted: RequestedStreams, target: Target) {
    let outcome = match target {
        Target::Exec { workload, command } => execute(&client, wanted, &workload, command).await,
        Target::Attach { workload, stdin_once, seen: Ok(seen) } => {
            attach(&client, &workload, stdin_once, seen).await
        }
        Target::Attach { seen: Err(why), .. } => Err(why.to_owned()),
        Target::Gone => Err("the container has ended".to_owned()),
    };
    for output in [&client.stdout, &client.stderr].into_iter().flatten() {
        output.finish("").await;
    }
    client.error.finish(told(version, &outcome)).await;
}

async fn execute(
    client: &Client,
    wanted: RequestedStreams,
    workload: &Arc<Workload>,
    command: Command,
) -> Result<Exit, String> {
    let mut process =
        workload.execute(command, wanted.stdin, wanted.tty).map_err(|error| error.to_string())?;
    let (stdin, stdout, stderr) = (process.stdin.clone(), process.stdout.clone(), process.stderr.clone());
    let signals = process.signals.clone();
    let typing = async {
        type_in(client, stdin.as_ref(), wanted.tty, &signals).await;
        if let Some(stdin) = &stdin {
            stdin.finish();
        }
    };
    // With a terminal, both are one pipe, which one of them reads.
    let showing = async {
        let errors = async {
            if !wanted.tty {
                show(&stderr, client.stderr.as_ref(), false).await
            }
        };
        tokio::join!(show(&stdout, client.stdout.as_ref(), wanted.tty), errors, process.exit()).2
    };
    Ok(while_typing(typing, showing).await)
}

async fn attach(
    client: &Client,
    workload: &Arc<Workload>,
    stdin_once: bool,
    seen: Attached,
) -> Result<Exit, String> {
    let console = workload.console();
    let _once = console.stdin().filter(|_| stdin_once && client.stdin.is_some()).cloned().map(Once);
    let typing = async {
        let is_over = type_in(client, console.stdin(), console.tty(), workload.signals()).await;
        // An input for one client alone ends with it; any other waits for the next, and this one leaves.
        match console.stdin() {
            Some(stdin) if stdin_once && client.stdin.is_some() => stdin.finish(),
            Some(_) if is_over => return,
            _ => {}
        }
        std::future::pending().await
    };
    let showing = async {
        tokio::join!(
            show(&seen.stdout, client.stdout.as_ref(), console.tty()),
            show(&seen.stderr, client.stderr.as_ref(), false),
        );
    };
    tokio::select! {
        () = showing => {}
        () = typing => {}
    }
    // How the program ended is in its pod's status.
    Ok(Exit::with_code(0))
}

/// Ends an input that only one client may have.
struct Once(Pipe);

impl Drop for Once {
    fn drop(&mut self) {
        self.0.finish();
    }
}

/// Input goes on as long as there is somebody to read it, and no longer.
async fn while_typing<T>(typing: impl Future<Output = ()>, showing: impl Future<Output = T>) -> T {
    let typing = async {
        typing.await;
        std::future::pending::<Infallible>().await
    };
    tokio::select! {
        shown = showing => shown,
        never = typing => match never {},
    }
}

/// Hands the client's input to a program, through a terminal if there is one; whether all of it was taken.
async fn type_in(client: &Client, program: Option<&Pipe>, tty: bool, signals: &Signals) -> bool {
    let (Some(client_input), Some(program)) = (&client.stdin, program) else { return false };
    let mut terminal = Terminal::default();
    while let Some(bytes) = client_input.recv(PIPE_BYTES).await {
        if !tty {
            if program.send(bytes).await.is_err() {
                return false;
            }
            continue;
        }
        let typed = terminal.typed(&bytes);
        if let Some(screen) = client.stdout.as_ref().filter(|_| !typed.echo.is_empty()) {
            let _ = screen.send(typed.echo.into()).await;
        }
        if typed.interrupts {
            signals.interrupt_foreground();
        }
        if !typed.input.is_empty() && program.send(typed.input.into()).await.is_err() {
            return false;
        }
        if typed.ends {
            program.pause();
        }
    }
    true
}

/// Shows what a program writes, to its end. What nobody wants to see is thrown away.
async fn show(program: &Pipe, client: Option<&Output>, tty: bool) {
    while let Some(bytes) = program.recv(PIPE_BYTES).await {
        let Some(client) = client else { continue };
        let bytes = if tty { process_output(&bytes).into() } else { bytes };
        if client.send(bytes).await.is_err() {
            program.close();
        }
    }
}

/// What the error channel says at the end.
fn told(version: u8, outcome: &Result<Exit, String>) -> String {
    match outcome {
        Ok(exit) if version >= STATUS_VERSION => status(exit.code).to_string(),
        Ok(exit) if exit.code == 0 => String::new(),
        Ok(exit) => format!("command terminated with non-zero exit code: exit status {}", exit.code),
        Err(why) if version >= STATUS_VERSION => json!({
            "metadata": {}, "status": "Failure", "reason": "InternalError", "code": 500,
            "message": format!("Internal error occurred: {why}"),
            "details": {"causes": [{"message": why}]},
        })
        .to_string(),
        Err(why) => why.clone(),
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
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn with_a_terminal_the_resize_stream_is_awaited() {
        for (version, tty, opened, is_complete) in [
            (4, true, &["error", "stdout"][..], false),
            (4, true, &["error", "stdout", "resize"], true),
            (2, true, &["error", "stdout"], true),
            (4, false, &["error", "stdout"], true),
        ] {
            let (mut client, mut streams, _work) = spdy::tests::connect();
            for (id, name) in (1..).step_by(2).zip(opened) {
                client.open(id, &[("streamtype", name)]).await;
            }
            let wanted = RequestedStreams { stdout: true, tty, ..Default::default() };
            let gathered = timeout(STREAMS_TIMEOUT, gather(&mut streams, version, wanted)).await;
            assert_eq!(matches!(gathered, Ok(Some(_))), is_complete, "{version} {tty} {opened:?}");
        }
    }

    #[test]
    fn the_outcome_by_version() {
        let (good, bad) = (Ok(Exit::with_code(0)), Ok(Exit::with_code(3)));
        assert_eq!(told(1, &good), "");
        assert_eq!(told(3, &bad), "command terminated with non-zero exit code: exit status 3");
        let told = |outcome| serde_json::from_str::<Value>(&told(5, outcome)).unwrap();
        assert_eq!(told(&good)["status"], "Success");
        assert_eq!(told(&bad)["details"]["causes"][0], json!({"reason": "ExitCode", "message": "3"}));
        assert_eq!(told(&Err("no".into()))["message"], "Internal error occurred: no");
    }
}
