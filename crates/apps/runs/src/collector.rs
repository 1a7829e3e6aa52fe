//! Turns the events of an attempt into its outcome and its output. A node is not trusted to respect the limits.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use coracle_apps_types::{RunFile, RunOutput, RunReason, RunStream};
use coracle_cri::runs::v1::event::Kind;
use coracle_cri::runs::v1::{Exit, File, Reason};
use coracle_cri::runs::{FILES_BYTES_MAX, FILES_MAX, STREAM_BYTES_MAX, is_valid_path};
use coracle_util::spool::Spool;
use k8s_openapi::ByteString;
use tonic::Status;

use crate::data::Data;
use crate::nodes::Events;
use crate::plan::Outcome;

/// The most bytes of both streams that the Run itself holds. Longer output, and any with files, goes to the registry.
const INLINE_BYTES_MAX: u64 = 16 << 10;
/// The most bytes of a message from a node. The rest is dropped.
const MESSAGE_BYTES_MAX: usize = 4 << 10;

/// How far an attempt is.
#[derive(Debug, PartialEq)]
pub(crate) enum Progress {
    Started,
    /// It has not executed, and never will.
    Refused,
    Ended(Outcome),
}

/// The output of one attempt.
pub(crate) struct Collector {
    directory: Arc<Path>,
    stdout: Spool,
    stderr: Spool,
    contents: Spool,
    /// Everything except the bytes and the sizes of the streams.
    output: RunOutput,
}

impl Collector {
    pub(crate) fn new(directory: Arc<Path>) -> Self {
        let spool = || Spool::new(Arc::clone(&directory));
        Self { stdout: spool(), stderr: spool(), contents: spool(), output: RunOutput::default(), directory }
    }

    /// Reads events until there is progress. After an error, a new stream can be read from its beginning.
    pub(crate) async fn advance(&mut self, events: &mut Events) -> Result<Progress, Status> {
        loop {
            let kind = events.message().await?.and_then(|event| event.kind);
            let kind = kind.ok_or_else(|| Status::unavailable("the node has closed the stream"))?;
            if let Some(progress) = self.apply(kind).await {
                return Ok(progress);
            }
        }
    }

    /// Ends an attempt whose outcome is unknown. The output so far remains.
    pub(crate) fn interrupt(&mut self, cause: &str) -> Outcome {
        self.output.error = Some(format!("the output is incomplete or lost: {cause}"));
        Outcome::without_code(RunReason::Interrupted, format!("the outcome is unknown: {cause}"))
    }

    /// Whether the output is so long that the node also has it on disk.
    pub(crate) fn is_large(&self) -> bool {
        [&self.stdout, &self.stderr, &self.contents].into_iter().any(Spool::is_on_disk)
    }

    /// The output, and the data that has to be stored for it, if it does not fit in the Run.
    pub(crate) async fn finish(&self) -> (RunOutput, Option<Data>) {
        let mut output = self.output.clone();
        output.stdout.size = self.stdout.len();
        output.stderr.size = self.stderr.len();
        // The last file can be incomplete after an error.
        let mut end = 0;
        output.files.retain(|file| {
            end += file.size;
            end <= self.contents.len()
        });

        if self.contents.is_empty()
            && output.stdout.size + output.stderr.size <= INLINE_BYTES_MAX
            && let Ok(stdout) = self.stdout.read_at(0, usize::MAX).await
            && let Ok(stderr) = self.stderr.read_at(0, usize::MAX).await
        {
            output.stdout.content = ByteString(stdout.into());
            output.stderr.content = ByteString(stderr.into());
            return (output, None);
        }
        (output, Some(vec![self.stdout.clone(), self.stderr.clone(), self.contents.clone()].into()))
    }

    async fn apply(&mut self, kind: Kind) -> Option<Progress> {
        let stored = match kind {
            Kind::Refused(_) => return Some(Progress::Refused),
            Kind::Unknown(_) => {
                return Some(Progress::Ended(
                    self.interrupt("the node has restarted, or the pod was deleted"),
                ));
            }
            Kind::Started(_) => {
                *self = Self::new(Arc::clone(&self.directory));
                return Some(Progress::Started);
            }
            Kind::Exit(exit) => return Some(Progress::Ended(self.exit(exit))),
            // Anything more would leave a gap.
            _ if self.output.error.is_some() => Ok(()),
            Kind::Stdout(bytes) => append(&self.stdout, bytes, STREAM_BYTES_MAX).await,
            Kind::Stderr(bytes) => append(&self.stderr, bytes, STREAM_BYTES_MAX).await,
            Kind::File(file) => self.begin_file(file),
            Kind::FileData(bytes) => append(&self.contents, bytes, self.announced_bytes()).await,
        };
        if let Err(cause) = stored {
            self.output.error = Some(format!("failed to store the output: {cause}"));
        }
        None
    }

    fn begin_file(&mut self, File { path, size }: File) -> Result<(), String> {
        let announced = self.announced_bytes();
        let fits = self.output.files.len() < FILES_MAX && size <= FILES_BYTES_MAX - announced;
        if !fits || !is_valid_path(&path) || announced != self.contents.len() {
            return Err("the node has sent an invalid file".to_owned());
        }
        self.output.files.push(RunFile { path, size });
        Ok(())
    }

    fn announced_bytes(&self) -> u64 {
        self.output.files.iter().map(|file| file.size).sum()
    }

    fn exit(&mut self, exit: Exit) -> Outcome {
        let reason = match exit.reason() {
            Reason::Interrupted => RunReason::Interrupted,
            Reason::Exited => RunReason::Exited,
            Reason::Trap => RunReason::Trap,
            Reason::Timeout => RunReason::Timeout,
            Reason::OutOfMemory => RunReason::OutOfMemory,
            Reason::Canceled => RunReason::Canceled,
            Reason::StartFailed => RunReason::StartFailed,
        };
        let lacks_data = self.announced_bytes() != self.contents.len();
        let output = &mut self.output;
        output.stdout = RunStream { truncated: exit.is_stdout_truncated, ..RunStream::default() };
        output.stderr = RunStream { truncated: exit.is_stderr_truncated, ..RunStream::default() };
        output.error = output.error.take().or(bounded(exit.output_error));
        output.files_error =
            bounded(exit.files_error).or(lacks_data.then(|| "a file is incomplete".to_owned()));
        Outcome { reason, exit_code: exit.code, message: bounded(exit.message) }
    }
}

async fn append(spool: &Spool, bytes: Bytes, bytes_max: u64) -> Result<(), String> {
    if spool.len() + bytes.len() as u64 > bytes_max {
        return Err("the node has sent too much".to_owned());
    }
    spool.append(bytes).await.map_err(|error| error.to_string())
}

fn bounded(mut message: String) -> Option<String> {
    message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
    (!message.is_empty()).then_some(message)
}

#[cfg(test)]
mod tests {
    use coracle_cri::runs::v1::Empty;

    use super::*;

    async fn collect(events: Vec<Kind>) -> (RunOutput, Option<Data>) {
        let mut collector = Collector::new(Path::new("/dev/null/unwritable").into());
        for event in events {
            collector.apply(event).await;
        }
        collector.finish().await
    }

    fn file(path: &str, size: u64) -> Kind {
        Kind::File(File { path: path.to_owned(), size })
    }

    fn exit() -> Kind {
        Kind::Exit(Exit::default())
    }

    #[tokio::test]
    async fn a_repeated_stream_replaces_the_earlier_one() {
        let started = || Kind::Started(Empty {});
        let events = vec![started(), Kind::Stdout("a".into()), started(), Kind::Stdout("ab".into()), exit()];
        let (output, data) = collect(events).await;
        assert_eq!((output.stdout.content.0, output.error), (b"ab".to_vec(), None));
        assert!(data.is_none());
    }

    #[tokio::test]
    async fn files_never_go_to_the_store() {
        let events = vec![Kind::Stderr("e".into()), file("a", 1), Kind::FileData("x".into()), exit()];
        let (output, data) = collect(events).await;
        assert_eq!((output.stderr.size, output.files.len(), data.unwrap().len()), (1, 1, 2));
        assert!(output.stderr.content.0.is_empty());
    }

    // Threat model: Runs
    #[tokio::test]
    async fn missing_output_is_reported() {
        for events in [
            vec![Kind::Stdout("a".into()), Kind::Unknown(Empty {})],
            vec![Kind::Stdout(vec![0; 1 << 20].into()), exit()],
            vec![file("../a", 0), exit()],
            vec![file("a", u64::MAX), exit()],
            vec![file("a", 1), Kind::FileData("xy".into()), exit()],
            vec![file("a", 2), Kind::FileData("x".into()), file("b", 0), exit()],
            vec![file("a", 2), Kind::FileData("x".into()), exit()],
        ] {
            let (output, _) = collect(events).await;
            assert!(output.error.is_some() || output.files_error.is_some(), "{output:?}");
            assert_eq!(output.files, []);
        }
    }
}
