//! Executes a container as a run: receives its input files, and sends its output. See [`crate::run`] for the protocol.
//!
//! The exit is reported as soon as the program has ended, and the output files follow it.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use coracle_cri::runs::{CHUNK_BYTES_MAX, OUTPUT_DIRECTORY, STREAM_BYTES_MAX};
use coracle_util::budget::Exhausted;
use coracle_util::ipc::Channel;
use futures::future::BoxFuture;
use tokio::io::AsyncReadExt as _;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::{Main, Sockets, Workload};
use crate::blocking::spawn_blocking;
use crate::exit::Exit;
use crate::files::{OpenFile, OutputDirectory, OutputFiles};
use crate::log::LogStream;
use crate::run::{Omissions, RunFile, RunMessage, RunSpec};
use crate::stdio::{Capture, Pipe, PipeReader};

/// How long the output files wait for the run's remaining processes and host calls, which could still change them.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Output of fewer bytes than this is a small write.
const SMALL_WRITE_BYTES: usize = 4 << 10;
/// How many small writes are sent at once. Further ones are each followed by [`COALESCING_DELAY`].
const SMALL_WRITES_MAX: u32 = 64;
/// How long output then accumulates, so that a guest cannot send the node a message for each byte.
const COALESCING_DELAY: Duration = Duration::from_millis(5);

/// The output streams that have not ended.
type Streams = Vec<(LogStream, PipeReader)>;

impl Workload {
    /// Like [`Self::spawn`], for a run. `channel` leads to the node.
    pub fn spawn_run(self: &Arc<Self>, run: RunSpec, channel: Channel) -> BoxFuture<'static, Exit> {
        let (report, reported) = oneshot::channel();
        self.host.guest_runtime().spawn(Arc::clone(self).serve_run(run, channel, report));

        let kill = self.signals().kill.clone().drop_guard();
        Box::pin(async move {
            let exit = reported.await.unwrap_or_else(|_| Exit::panicked());
            kill.disarm();
            exit
        })
    }

    async fn serve_run(self: Arc<Self>, run: RunSpec, mut channel: Channel, report: oneshot::Sender<Exit>) {
        let prepared = tokio::select! {
            biased;
            exit = self.signals().wait_for_fatal() => Err(exit),
            prepared = self.prepare_run(run, &mut channel) => prepared,
        };
        match prepared {
            // This fails only if the node has closed the channel.
            Ok((output, streams)) => _ = self.execute_run(output, streams, &channel, report).await,
            Err(exit) => {
                self.console.finish();
                let _ = report.send(exit);
            }
        }

        // The next run has the same limits, so it must not start while this one still uses them.
        let account = Arc::clone(&self.process.account);
        let files = self.files.clone();
        drop(self);
        account.wait_until_idle().await;
        if files.used_bytes() == 0 {
            files.clear();
        } else {
            spawn_blocking(move || files.clear()).await;
        }
        drop(channel);
    }

    /// Creates the run's files and streams, and tells the node that it starts.
    async fn prepare_run(
        &self,
        run: RunSpec,
        channel: &mut Channel,
    ) -> Result<(OutputDirectory, Streams), Exit> {
        if matches!(self.main, Main::Spin(_)) {
            return Err(Exit::not_started("a Spin application cannot run as a command".to_owned()));
        }
        let output = self
            .files
            .create_output_directory()
            .map_err(|error| Exit::not_started(format!("failed to create {OUTPUT_DIRECTORY}: {error}")))?;
        for file in &run.files {
            if let Err(error) = Box::pin(self.receive_file(file, channel)).await {
                return Err(Exit::not_started(format!("failed to create input file {}: {error}", file.path)));
            }
        }

        let mut streams = Streams::new();
        if !run.is_attached {
            streams =
                self.capture_output().map_err(|_| Exit::out_of_memory(self.account().memory_limit()))?;
            if let Some(stdin) = self.console.stdin() {
                stdin.push(run.stdin.into());
                stdin.close_write();
            }
        }

        channel.send(&RunMessage::Started, &[]).await.map_err(|_| Exit::killed())?;
        Ok((output, streams))
    }

    async fn receive_file(&self, input: &RunFile, channel: &mut Channel) -> io::Result<()> {
        let files = self.files.clone();
        let directory = self.spec.working_dir.clone().unwrap_or_default();
        let path = input.path.clone();
        let file = spawn_blocking(move || files.create_input_file(&directory, &path)).await?;

        for offset in (0..input.size).step_by(CHUNK_BYTES_MAX) {
            let mut chunk = vec![0; chunk_bytes(input.size - offset)];
            channel.read_exact(&mut chunk).await?;
            let file = file.clone();
            let written = spawn_blocking(move || file.write(&chunk, Some(offset))).await;
            written.map_err(|code| io::Error::other(code.to_string()))?;
        }
        Ok(())
    }

    fn capture_output(&self) -> Result<Streams, Exhausted> {
        let budget = self.account().budget();
        let (stdout, stdout_reader) = Capture::new(STREAM_BYTES_MAX, budget)?;
        let (stderr, stderr_reader) = Capture::new(STREAM_BYTES_MAX, budget)?;
        self.console.start_capture(stdout, stderr);
        Ok(vec![(LogStream::Stdout, stdout_reader), (LogStream::Stderr, stderr_reader)])
    }

    async fn execute_run(
        self: &Arc<Self>,
        output: OutputDirectory,
        streams: Streams,
        channel: &Channel,
        report: oneshot::Sender<Exit>,
    ) -> io::Result<()> {
        let program = async {
            let exit = Box::pin(Arc::clone(self).run(Sockets::None)).await;
            // This fails if the container has been dropped.
            let _ = report.send(exit);
        };
        // In one task, the output of a short program is sent without waking another thread.
        let ((), sent) = tokio::join!(program, self.send_streams(streams, channel));
        sent?;

        let _ = timeout(SETTLE_TIMEOUT, self.account().wait_until_idle()).await;
        let mut files_error = None;
        if !output.is_known_empty() {
            files_error = Box::pin(send_files(output, channel)).await?;
        }

        let is_truncated = |stream| self.console.capture(stream).is_some_and(Capture::is_truncated);
        let omissions = Omissions {
            is_stdout_truncated: is_truncated(LogStream::Stdout),
            is_stderr_truncated: is_truncated(LogStream::Stderr),
            files_error,
        };
        channel.send(&RunMessage::End(omissions), &[]).await
    }

    /// Sends the streams to their end. After a failure, the program's output is discarded.
    async fn send_streams(&self, mut streams: Streams, channel: &Channel) -> io::Result<()> {
        let mut small_writes: u32 = 0;
        while !streams.is_empty() {
            poll_fn(|cx| {
                let is_ready = streams.iter().any(|(_, reader)| reader.pipe().poll_readable(cx).is_ready());
                if is_ready { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;

            let mut sent_bytes = 0;
            for (stream, reader) in std::mem::take(&mut streams) {
                let (data, is_open) = take_chunk(reader.pipe());
                if is_open {
                    streams.push((stream, reader));
                }
                if data.is_empty() {
                    continue;
                }
                sent_bytes += data.len();
                let message = match stream {
                    LogStream::Stdout => RunMessage::Stdout(data),
                    LogStream::Stderr => RunMessage::Stderr(data),
                };
                channel.send(&message, &[]).await?;
            }

            if sent_bytes < SMALL_WRITE_BYTES {
                small_writes = small_writes.saturating_add(1);
                if small_writes > SMALL_WRITES_MAX {
                    self.ended.run_until_cancelled(sleep(COALESCING_DELAY)).await;
                }
            }
        }
        Ok(())
    }
}

/// Takes what fits into one message, without waiting. Also returns whether more can follow.
fn take_chunk(pipe: &Pipe) -> (Vec<u8>, bool) {
    let mut data = Vec::new();
    while data.len() < CHUNK_BYTES_MAX {
        match pipe.take(CHUNK_BYTES_MAX - data.len()) {
            None => return (data, false),
            Some(bytes) if bytes.is_empty() => break,
            Some(bytes) => data.extend_from_slice(&bytes),
        }
    }
    (data, true)
}

/// Sends the output files. Returns why any are missing.
async fn send_files(output: OutputDirectory, channel: &Channel) -> io::Result<Option<String>> {
    let OutputFiles { files, mut error, .. } = spawn_blocking(move || output.list()).await;
    for (description, file) in files {
        let file = match spawn_blocking(move || file.open()).await {
            Ok(file) => file,
            Err(code) => {
                error.get_or_insert_with(|| format!("failed to open {}: {code}", description.path));
                continue;
            }
        };

        let size = description.size;
        channel.send(&RunMessage::File(description), &[]).await?;
        if !send_content(file, size, channel).await? {
            break;
        }
    }
    Ok(error)
}

/// Sends the first `size` bytes of a file. Returns `false` if they cannot be read.
async fn send_content(file: OpenFile, size: u64, channel: &Channel) -> io::Result<bool> {
    let mut offset = 0;
    while offset < size {
        let file = file.clone();
        let read = spawn_blocking(move || {
            let mut chunk = vec![0; chunk_bytes(size - offset)];
            let count = file.read(&mut chunk, offset).ok().filter(|count| *count > 0)?;
            chunk.truncate(count);
            Some(chunk)
        });
        let Some(chunk) = read.await else { return Ok(false) };

        offset += chunk.len() as u64;
        channel.send(&RunMessage::FileData(chunk), &[]).await?;
    }
    Ok(true)
}

/// The size of the next chunk of a file.
fn chunk_bytes(bytes_left: u64) -> usize {
    bytes_left.min(CHUNK_BYTES_MAX as u64) as usize
}
