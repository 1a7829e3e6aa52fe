//! Connects this process's standard streams to a run.

use std::io::{self, Write};

use anyhow::{Context as _, Result, bail, ensure};
use futures::{SinkExt as _, StreamExt as _};
use kube::client::Connection;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};
use serde_json::Value;
use tokio_util::io::ReaderStream;

use crate::commands::remote_command::{self, CLOSE, STATUS, STDERR, STDIN, STDOUT};

/// Attaches to the run at `path`, which then starts, and returns once all of its output has been written.
pub(super) async fn attach(config: kube::Config, path: &str, tty: bool) -> Result<()> {
    let client = remote_command::client(config, "run")?;
    let request = http::Request::get(format!("{path}/attach")).body(Vec::new())?;
    let connection = remote_command::open(&client, request).await?;
    let _raw = tty.then(RawMode::enter).transpose().context("failed to configure the terminal")?;
    relay(connection).await
}

/// Connects the session to this process's standard streams until the output ends.
async fn relay(connection: Connection) -> Result<()> {
    let (mut sender, mut receiver) = connection.into_stream().split();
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
    let output = async {
        while let Some(message) = receiver.next().await {
            let message = message?;
            if !message.is_binary() {
                continue;
            }
            match &message.into_data()[..] {
                [STDOUT, data @ ..] => write(io::stdout(), data)?,
                [STDERR, data @ ..] => write(io::stderr(), data)?,
                [STATUS, data @ ..] if !data.is_empty() => return check_status(data),
                _ => {}
            }
        }
        bail!("the connection closed before the command exited")
    };
    tokio::select! {
        Err(error) = input => Err(error),
        result = output => result,
    }
}

fn write(mut stream: impl Write, data: &[u8]) -> io::Result<()> {
    stream.write_all(data)?;
    stream.flush()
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
