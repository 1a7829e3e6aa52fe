//! Reads the output of a run: from its node while it executes, and from the Run and the registry afterward.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coracle_api::status::Status;
use coracle_apps_types::{Run, RunAttempt, RunOutput, RunState, RunStream};
use coracle_cri::runs::v1::event::Kind;
use coracle_objects::object;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::data::{ByteStream, Data};
use crate::nodes::Events;
use crate::observer::Observer;
use crate::requests::namespace;
use crate::service::Service;

/// The pause before a node is asked again, while its run has not ended.
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);

/// A version of a Run, which may not be stored yet.
pub struct Snapshot {
    /// The Run.
    pub run: Arc<Run>,
    /// The data of its output, until that is in the registry.
    data: Option<Data>,
}

/// One of the two output streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

/// A part of a run's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// An output stream.
    Stream(Stream),
    /// The file with this index.
    File(usize),
    /// The contents of all files, in order.
    Files,
}

/// What a client that follows a run receives.
pub enum Piece {
    /// The next bytes of a stream.
    Output(Stream, Bytes),
    /// The last piece. The Run tells whether the output was complete.
    Finished(Arc<Run>),
}

/// Sends each byte of a run's streams once.
struct Follower {
    service: Arc<Service>,
    pieces: mpsc::Sender<Result<Piece, Status>>,
    /// The bytes of each stream that have been sent.
    sent: [u64; 2],
}

impl Snapshot {
    pub(crate) fn with_data(run: Arc<Run>, data: Option<Data>) -> Self {
        Self { run, data }
    }
}

impl From<Arc<Run>> for Snapshot {
    fn from(run: Arc<Run>) -> Self {
        Self { run, data: None }
    }
}

impl From<Run> for Snapshot {
    fn from(run: Run) -> Self {
        Arc::new(run).into()
    }
}

impl Stream {
    /// Both streams.
    pub const BOTH: [Self; 2] = [Self::Stdout, Self::Stderr];

    /// This stream of an output.
    #[must_use]
    pub fn of(self, output: &RunOutput) -> &RunStream {
        match self {
            Self::Stdout => &output.stdout,
            Self::Stderr => &output.stderr,
        }
    }
}

pub(crate) async fn read(
    service: &Service,
    snapshot: &Snapshot,
    part: Part,
    bytes_max: u64,
) -> Result<ByteStream, Status> {
    let status = &snapshot.run.status;
    let (Some(attempt), Part::Stream(stream), RunState::Running) = (&status.attempt, part, status.state)
    else {
        return read_stored(service, snapshot, part, 0..bytes_max).await;
    };
    let failure = match read_so_far(service, attempt, stream, bytes_max).await {
        Ok(bytes) => return Ok(bytes),
        Err(failure) => failure,
    };

    // The run may just have finished, and its pod may have continued with another.
    let mut observer = Observer::new(&service.runs, Arc::clone(&snapshot.run));
    let _ = tokio::time::timeout(RECONNECT_PAUSE, observer.changed()).await;
    if !observer.run().is_finished() || observer.run().status.output.error.is_some() {
        return Err(failure);
    }
    read_stored(service, &Arc::clone(observer.run()).into(), part, 0..bytes_max).await
}

pub(crate) fn follow(service: Arc<Service>, run: Arc<Run>) -> BoxStream<'static, Result<Piece, Status>> {
    let (pieces, receiver) = mpsc::channel(1);
    let observer = Observer::new(&service.runs, run);
    let mut follower = Follower { service, pieces, sent: [0; 2] };
    let work = async move {
        let last = follower.follow(observer).await.map(Piece::Finished);
        let _ = follower.pieces.send(last).await;
    };
    let work = work.into_stream().filter_map(|()| std::future::ready(None));
    stream::select(ReceiverStream::new(receiver), work).boxed()
}

/// `wanted` is relative to the part, and can extend beyond it.
async fn read_stored(
    service: &Service,
    snapshot: &Snapshot,
    part: Part,
    wanted: Range<u64>,
) -> Result<ByteStream, Status> {
    let run = &snapshot.run;
    let output = &run.status.output;
    let whole = position(output, part);
    let clamp = |offset: u64| whole.start.saturating_add(offset).min(whole.end);
    let range = clamp(wanted.start)..clamp(wanted.end);

    if let Some(data) = &snapshot.data {
        return Ok(data.read(range));
    }
    let Some(data) = &output.data else {
        let inline = [&output.stdout.content.0[..], &output.stderr.content.0].concat();
        let bytes = inline.get(range.start as usize..range.end as usize).map(Bytes::copy_from_slice);
        return Ok(stream::iter(bytes.filter(|bytes| !bytes.is_empty()).map(Ok)).boxed());
    };
    service.registry.read(namespace(run), data, range).await.map_err(|status| match status.code {
        404 => Status::gone(format!(
            "the output of run {} is no longer in the registry",
            object::name(&run.metadata)
        )),
        _ => status,
    })
}

/// Where a part is in the data of an output.
fn position(output: &RunOutput, part: Part) -> Range<u64> {
    let files_start = output.stdout.size + output.stderr.size;
    let end_of =
        |count: usize| files_start + output.files.iter().take(count).map(|file| file.size).sum::<u64>();
    match part {
        Part::Stream(Stream::Stdout) => 0..output.stdout.size,
        Part::Stream(Stream::Stderr) => output.stdout.size..files_start,
        Part::File(index) => end_of(index)..end_of(index + 1),
        Part::Files => files_start..end_of(output.files.len()),
    }
}

async fn read_so_far(
    service: &Service,
    attempt: &RunAttempt,
    wanted: Stream,
    bytes_max: u64,
) -> Result<ByteStream, Status> {
    let mut events = service.runners.read(attempt).await.map_err(node_failure)?;
    let first = events.message().await.map_err(node_failure)?.and_then(|event| event.kind);
    if !matches!(first, Some(Kind::Started(_))) {
        return Err(forgotten());
    }

    let chunks = stream::try_unfold((events, bytes_max), move |(mut events, left)| async move {
        while left > 0
            && let Some((stream, mut bytes)) = next_output(&mut events).await?
        {
            if stream == wanted {
                bytes.truncate(usize::try_from(left).unwrap_or(usize::MAX));
                let left = left - bytes.len() as u64;
                return Ok(Some((bytes, (events, left))));
            }
        }
        Ok(None)
    });
    Ok(chunks.boxed())
}

/// `None` after the last bytes of the two streams.
async fn next_output(events: &mut Events) -> Result<Option<(Stream, Bytes)>, Status> {
    loop {
        match events.message().await.map_err(node_failure)?.and_then(|event| event.kind) {
            Some(Kind::Started(_)) => {}
            Some(Kind::Stdout(bytes)) => return Ok(Some((Stream::Stdout, bytes))),
            Some(Kind::Stderr(bytes)) => return Ok(Some((Stream::Stderr, bytes))),
            Some(Kind::Refused(_) | Kind::Unknown(_)) => return Err(forgotten()),
            Some(Kind::File(_) | Kind::FileData(_) | Kind::Exit(_)) | None => return Ok(None),
        }
    }
}

fn forgotten() -> Status {
    Status::service_unavailable("the node no longer has the output")
}

fn node_failure(status: tonic::Status) -> Status {
    Status::service_unavailable(format!("failed to read the output from the node: {}", status.message()))
}

impl Follower {
    /// Returns the finished run.
    async fn follow(&mut self, mut observer: Observer) -> Result<Arc<Run>, Status> {
        let mut followed = None;
        loop {
            let run = Arc::clone(observer.run());
            let is_pending = run.status.state == RunState::Pending;
            if followed.is_some_and(|attempts| is_pending || attempts != run.status.attempts) {
                return Err(Status::gone(
                    "the attempt has failed, and its output is not stored because it is retried",
                ));
            }
            if run.is_finished() {
                self.send_rest(&run).await?;
                return Ok(run);
            }

            // Following an attempt that has not arrived would make the runner refuse it.
            match &run.status.attempt {
                Some(attempt) if !is_pending => {
                    followed = Some(run.status.attempts);
                    tokio::select! {
                        changed = observer.changed() => changed?,
                        () = self.relay(attempt) => observer.changed().await?,
                    }
                }
                _ => observer.changed().await?,
            }
        }
    }

    /// Returns when the node has sent all output. Cancel safe.
    async fn relay(&mut self, attempt: &RunAttempt) {
        while self.relay_once(attempt).await.is_err() {
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    }

    async fn relay_once(&mut self, attempt: &RunAttempt) -> Result<(), Status> {
        let mut events = self.service.runners.follow(attempt).await.map_err(node_failure)?;
        let mut received = [0; 2];
        while let Some((stream, bytes)) = next_output(&mut events).await? {
            let known = self.sent[stream as usize] - received[stream as usize];
            received[stream as usize] += bytes.len() as u64;
            if known < bytes.len() as u64 {
                self.send(stream, bytes.slice(known as usize..)).await;
            }
        }
        Ok(())
    }

    async fn send_rest(&mut self, run: &Arc<Run>) -> Result<(), Status> {
        let snapshot = Snapshot::from(Arc::clone(run));
        for stream in Stream::BOTH {
            let rest = self.sent[stream as usize]..u64::MAX;
            let mut chunks = read_stored(&self.service, &snapshot, Part::Stream(stream), rest).await?;
            while let Some(bytes) = chunks.try_next().await? {
                self.send(stream, bytes).await;
            }
        }
        Ok(())
    }

    /// The receiver is dropped together with this.
    async fn send(&mut self, stream: Stream, bytes: Bytes) {
        let count = bytes.len() as u64;
        let _ = self.pieces.send(Ok(Piece::Output(stream, bytes))).await;
        self.sent[stream as usize] += count;
    }
}
