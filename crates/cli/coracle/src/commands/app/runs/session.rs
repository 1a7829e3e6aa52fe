//! Connects this process's standard streams to a run.
//!
//! A session whose node has died never ends. It is abandoned if it stays silent after its run has finished. Only the time
//! spent waiting for the node counts, so a slow reader of the output loses none of it.

use std::future::ready;
use std::io;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures::{SinkExt as _, Stream, StreamExt as _, TryStreamExt as _};
use hyper::body::Bytes;
use kube::client::Connection;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};
use serde_json::Value;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::SetOnce;
use tokio_util::io::ReaderStream;

use crate::commands::remote_command::{self, CLOSE, STATUS, STDERR, STDIN, STDOUT};

/// How long the node may be silent. It is set when the run has finished, and there is no limit until then.
pub(super) type SilenceLimit = SetOnce<Duration>;

/// Attaches to the run at `path`, which then starts, and returns once all of its output has been written.
pub(super) async fn attach(config: kube::Config, path: &str, tty: bool, limit: &SilenceLimit) -> Result<()> {
    let client = remote_command::client(config, "run")?;
    let request = http::Request::get(format!("{path}/attach")).body(Vec::new())?;
    let connection = unless_silent(limit, remote_command::open(&client, request)).await??;
    let _raw = tty.then(RawMode::enter).transpose().context("failed to configure the terminal")?;
    relay(connection, limit).await
}

/// Connects the session to this process's standard streams until the output ends.
async fn relay(connection: Connection, limit: &SilenceLimit) -> Result<()> {
    let (mut sender, receiver) = connection.into_stream().split();
    let input = async {
        let mut stdin = ReaderStream::new(tokio::io::stdin());
        // Sending fails once the session has ended, which the receiver reports.
        while let Some(bytes) = stdin.next().await {
            let mut message = vec![STDIN];
            message.extend_from_slice(&bytes.context("failed to read stdin")?);
            if sender.send(message.into()).await.is_err() {
                break;
            }
        }
        let _ = sender.send(vec![CLOSE, STDIN].into()).await;
        anyhow::Ok(())
    };
    let messages = receiver
        .try_filter(|message| ready(message.is_binary()))
        .map_ok(|message| message.into_data())
        .map_err(anyhow::Error::new);
    tokio::select! {
        Err(error) = input => Err(error),
        // Blocking writes would keep the caller from reading the result before the server deletes it.
        result = copy_output(messages, tokio::io::stdout(), tokio::io::stderr(), limit) => result,
    }
}

async fn copy_output(
    messages: impl Stream<Item = Result<Bytes>>,
    mut stdout: impl AsyncWrite + Unpin,
    mut stderr: impl AsyncWrite + Unpin,
    limit: &SilenceLimit,
) -> Result<()> {
    let mut messages = pin!(messages);
    while let Some(message) = unless_silent(limit, messages.next()).await? {
        let message = message?;
        match &message[..] {
            [STDOUT, data @ ..] => write(&mut stdout, data).await?,
            [STDERR, data @ ..] => write(&mut stderr, data).await?,
            [STATUS, data @ ..] if !data.is_empty() => return check_status(data),
            _ => {}
        }
    }
    bail!("the connection closed before the command exited")
}

async fn unless_silent<T>(limit: &SilenceLimit, response: impl Future<Output = T>) -> Result<T> {
    let silence = async {
        let duration = *limit.wait().await;
        tokio::time::sleep(duration).await;
    };
    tokio::select! {
        biased;
        response = response => Ok(response),
        () = silence => bail!("the node stopped responding, so the output may be incomplete"),
    }
}

async fn write(mut stream: impl AsyncWrite + Unpin, data: &[u8]) -> io::Result<()> {
    stream.write_all(data).await?;
    stream.flush().await
}

/// The status of a session does not include the exit code.
fn check_status(status: &[u8]) -> Result<()> {
    let status: Value = serde_json::from_slice(status).context("invalid status from the node")?;
    ensure!(status["status"] == "Success", "{}", status["message"].as_str().unwrap_or("unknown error"));
    Ok(())
}

/// Leaves echo and line editing to the node. Holds the settings to restore.
struct RawMode(Termios);

impl RawMode {
    fn enter() -> io::Result<Self> {
        let original = tcgetattr(io::stdin())?;
        let mut raw = original.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        Ok(Self(original))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // This fails only if the terminal is closed.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use tokio::io::{AsyncReadExt as _, duplex, sink};
    use tokio::time::{Instant, sleep};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(5);

    fn message(channel: u8, data: &str) -> Result<Bytes> {
        let mut bytes = vec![channel];
        bytes.extend_from_slice(data.as_bytes());
        Ok(Bytes::from(bytes))
    }

    #[tokio::test(start_paused = true)]
    async fn silence_ends_a_session_only_after_its_run_has_finished() {
        let limit = SilenceLimit::new();
        let started_at = Instant::now();
        let finish = async {
            sleep(LIMIT * 100).await;
            assert!(limit.set(LIMIT).is_ok());
        };

        let messages = stream::iter([message(STDOUT, "a")]).chain(stream::pending());
        let (result, ()) = tokio::join!(copy_output(messages, sink(), sink(), &limit), finish);
        assert!(result.is_err());
        assert!((LIMIT * 101..LIMIT * 102).contains(&started_at.elapsed()));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_reader_receives_all_output_of_a_finished_run() -> Result<()> {
        let limit = SilenceLimit::new_with(Some(LIMIT));
        let (stdout, mut reader) = duplex(1);
        let read = async {
            sleep(LIMIT * 100).await;
            let mut text = String::new();
            reader.read_to_string(&mut text).await?;
            anyhow::Ok(text)
        };

        let all = [message(STDOUT, "ab"), message(STDOUT, "cd"), message(STATUS, r#"{"status":"Success"}"#)];
        let messages = stream::iter(all).then(|next| async move {
            sleep(LIMIT / 2).await;
            next
        });
        let ((), text) = tokio::try_join!(copy_output(messages, stdout, sink(), &limit), read)?;
        assert_eq!(text, "abcd");
        Ok(())
    }
}
