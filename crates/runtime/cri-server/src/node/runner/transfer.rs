//! The node's side of a [run's channel](coracle_wasi::run): sends the input files, and stores the output as events.
//!
//! The other side may be a worker, so every message is checked against the order and the limits of the events.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use coracle_cri::runs::v1::event::Kind;
use coracle_cri::runs::v1::{self, Empty};
use coracle_cri::runs::{CHUNK_BYTES_MAX, FILES_BYTES_MAX, FILES_MAX, STREAM_BYTES_MAX, is_valid_path};
use coracle_util::ipc::{Channel, violation};
use coracle_wasi::run::{Omissions, RunFile, RunMessage};
use futures::StreamExt as _;
use futures::stream::BoxStream;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use super::attempt::Attempt;

/// How long the caller may take to send the next part of the input, and the guest's side to accept it. The attempt then
/// ends without having executed.
const INPUT_TIMEOUT: Duration = Duration::from_secs(60);
/// The size of the largest message, in bytes.
const MESSAGE_BYTES_MAX: usize = CHUNK_BYTES_MAX + 16;
/// The longest explanation of missing files, in bytes. The rest is cut off.
const FILES_ERROR_BYTES_MAX: usize = 1024;

/// The contents of an attempt's files. It ends early if the call does.
pub(crate) type Input = BoxStream<'static, Bytes>;

/// Why a transfer has not reached its last message.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    #[error("the input is incomplete")]
    IncompleteInput,
    #[error("failed to receive the output: {0}")]
    Channel(#[from] io::Error),
}

/// The transfer of one attempt.
pub(super) struct Transfer<'a> {
    attempt: &'a Attempt,
    channel: &'a mut Channel,
    received: Received,
    /// After the first failure, further output is discarded.
    storage_error: Option<io::Error>,
}

/// What the messages have contained so far.
#[derive(Default)]
struct Received {
    has_started: bool,
    stdout_bytes: u64,
    stderr_bytes: u64,
    files: usize,
    /// The sum of the sizes of those files.
    files_bytes: u64,
    last_path: String,
    /// How much of the last file is still to come.
    missing_bytes: u64,
}

impl<'a> Transfer<'a> {
    pub(super) fn new(attempt: &'a Attempt, channel: &'a mut Channel) -> Self {
        Self { attempt, channel, received: Received::default(), storage_error: None }
    }

    pub(super) fn has_started(&self) -> bool {
        self.received.has_started
    }

    /// Sends exactly `bytes` of the input. The program starts when it has the last one.
    pub(super) async fn send_input(&mut self, mut input: Input, mut bytes: u64) -> Result<(), TransferError> {
        while bytes > 0 {
            let next = timeout(INPUT_TIMEOUT, input.next()).await.ok().flatten();
            let chunk = next.ok_or(TransferError::IncompleteInput)?;
            bytes = bytes.checked_sub(chunk.len() as u64).ok_or(TransferError::IncompleteInput)?;
            timeout(INPUT_TIMEOUT, self.channel.write_all(&chunk)).await.map_err(io::Error::from)??;
        }
        Ok(())
    }

    /// Stores events up to the last message. The caller must limit how long that takes.
    pub(super) async fn receive_output(&mut self) -> Result<Omissions, TransferError> {
        loop {
            let (message, _) = self.channel.receive::<RunMessage>(MESSAGE_BYTES_MAX).await?;
            if !self.received.add(&message) {
                return Err(violation("a message is out of order, or exceeds a limit").into());
            }
            let kind = match message {
                RunMessage::Started => Kind::Started(Empty {}),
                RunMessage::Stdout(data) => Kind::Stdout(data.into()),
                RunMessage::Stderr(data) => Kind::Stderr(data.into()),
                RunMessage::File(RunFile { path, size }) => Kind::File(v1::File { path, size }),
                RunMessage::FileData(data) => Kind::FileData(data.into()),
                RunMessage::End(omissions) => return Ok(omissions),
            };
            if self.storage_error.is_none() {
                self.storage_error = self.attempt.append(kind).await.err();
            }
        }
    }

    /// Adds to `exit` what the events lack.
    pub(super) fn describe_output(self, result: Result<Omissions, TransferError>, exit: &mut v1::Exit) {
        match result {
            Ok(omissions) => {
                exit.is_stdout_truncated = omissions.is_stdout_truncated;
                exit.is_stderr_truncated = omissions.is_stderr_truncated;
                exit.files_error = omissions.files_error.unwrap_or_default();
                exit.files_error.truncate(exit.files_error.floor_char_boundary(FILES_ERROR_BYTES_MAX));
                if self.received.missing_bytes > 0 {
                    exit.output_error = format!("failed to read output file {}", self.received.last_path);
                }
            }
            Err(error) if self.received.has_started => exit.output_error = error.to_string(),
            Err(_) => {}
        }
        if let Some(error) = self.storage_error {
            exit.output_error = format!("failed to store the output on the node: {error}");
        }
    }
}

impl Received {
    /// Counts a message. Returns `false` if a correct peer would not have sent it.
    fn add(&mut self, message: &RunMessage) -> bool {
        let is_chunk = |data: &[u8]| (1..=CHUNK_BYTES_MAX).contains(&data.len());
        let add_output = |total: &mut u64, data: &[u8]| {
            *total += data.len() as u64;
            is_chunk(data) && *total <= STREAM_BYTES_MAX
        };
        match message {
            RunMessage::Started => !std::mem::replace(&mut self.has_started, true),
            _ if !self.has_started => false,
            RunMessage::Stdout(data) => self.files == 0 && add_output(&mut self.stdout_bytes, data),
            RunMessage::Stderr(data) => self.files == 0 && add_output(&mut self.stderr_bytes, data),
            RunMessage::File(file) => self.add_file(file),
            RunMessage::FileData(data) => {
                let Some(missing) = self.missing_bytes.checked_sub(data.len() as u64) else { return false };
                self.missing_bytes = missing;
                is_chunk(data)
            }
            RunMessage::End(_) => true,
        }
    }

    fn add_file(&mut self, file: &RunFile) -> bool {
        let is_next = self.missing_bytes == 0 && is_valid_path(&file.path) && file.path > self.last_path;
        self.files += 1;
        self.files_bytes = self.files_bytes.saturating_add(file.size);
        self.last_path.clone_from(&file.path);
        self.missing_bytes = file.size;
        is_next && self.files <= FILES_MAX && self.files_bytes <= FILES_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str, size: u64) -> RunMessage {
        RunMessage::File(RunFile { path: path.to_owned(), size })
    }

    // Threat model: Runs
    #[test]
    fn worker_cannot_exceed_the_limits_or_choose_any_path() {
        let chunks = STREAM_BYTES_MAX as usize / CHUNK_BYTES_MAX;
        let cases: [Vec<RunMessage>; 11] = [
            vec![RunMessage::Started],
            vec![RunMessage::Stdout(Vec::new())],
            (0..=chunks).map(|_| RunMessage::Stderr(vec![0; CHUNK_BYTES_MAX])).collect(),
            vec![file("../a", 0)],
            vec![file("a", 0), file("a", 0)],
            vec![file("a", 1), file("b", 0)],
            vec![file("a", FILES_BYTES_MAX + 1)],
            (0..=FILES_MAX).map(|index| file(&format!("{index:04}"), 0)).collect(),
            vec![file("a", 1), RunMessage::FileData(vec![0; 2])],
            vec![file("a", 1), RunMessage::FileData(vec![0]), RunMessage::FileData(vec![0])],
            vec![file("a", 0), RunMessage::Stdout(vec![0])],
        ];
        for (case, messages) in cases.iter().enumerate() {
            let mut received = Received::default();
            assert!(received.add(&RunMessage::Started));
            let rejected = messages.iter().position(|message| !received.add(message));
            assert_eq!(rejected, Some(messages.len() - 1), "case {case}");
        }
        assert!(!Received::default().add(&RunMessage::Stdout(vec![0])));
    }
}
