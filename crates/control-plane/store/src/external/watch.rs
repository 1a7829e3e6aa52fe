//! A watch that resumes across reconnects.
//!
//! Each watch has its own gRPC stream, so that a slow one cannot delay others inside etcd. A broken stream is
//! reopened, on another member if there is one, after the last delivered revision. Only compaction, a
//! rejection or a slow reader ends a watch.

use std::sync::Arc;

use coracle_util::backoff::Backoff;
use futures::StreamExt as _;
use tokio::{
    sync::{Notify, mpsc},
    time::{Instant, timeout_at},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming, transport::Channel};

use super::{
    assemble::{Assembler, TooLarge},
    cluster::{EtcdCluster, kv_client, watch_client},
    failure::{self, Failure},
    outbox::Outbox,
    pool::{BACKOFF_MAX, BACKOFF_MIN, require_leader, sleep_before},
    wire,
};
use crate::{
    etcd::{convert, pb::etcdserverpb as pb},
    kv::{Error, KeyRange, RangeRequest, WatchMessage, WatchRequest, WatchStream},
};

/// Capacity of a stream's request queue. Further progress requests are dropped, since the queued ones will be
/// answered.
const REQUESTS_MAX: usize = 4;

/// Opens a watch and returns once etcd has created it.
pub(super) async fn open(cluster: Arc<EtcdCluster>, request: WatchRequest) -> Result<WatchStream, Error> {
    let (outbox, stream) = Outbox::new();
    let progress_requested = Arc::new(Notify::new());
    if request.group != 0 {
        cluster.join_watch_group(request.group, &progress_requested);
    }
    let mut watch = Watch {
        assembler: Assembler::new(request.start_revision),
        request,
        outbox,
        progress_requested,
        cluster,
    };
    if wire::is_empty(&watch.request.range) {
        // etcd rejects an empty range; here it is a watch that never yields events.
        tokio::spawn(async move { watch.idle().await });
        return Ok(stream);
    }
    let connection = watch.connect_first().await?;
    tokio::spawn(watch.run(connection));
    Ok(stream)
}

struct Watch {
    cluster: Arc<EtcdCluster>,
    request: WatchRequest,
    assembler: Assembler,
    outbox: Outbox,
    /// Notified to send a progress request.
    progress_requested: Arc<Notify>,
}

/// A created watch on one connection.
struct Connection {
    member: usize,
    /// Dropping it would end the stream.
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

/// What to do after handling a response.
enum Step {
    Continue,
    /// End the watch, sending the error if there is one.
    End(Option<Error>),
    /// The connection failed.
    Reconnect(Error),
}

impl Watch {
    /// Connects for the first time.
    async fn connect_first(&mut self) -> Result<Connection, Error> {
        let deadline = Instant::now() + self.cluster.pool.request_timeout();
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            match timeout_at(deadline, self.connect()).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(Failure::Rejected(error))) => return Err(error),
                Ok(Err(Failure::NotExecuted(error) | Failure::Unknown(error))) => {
                    if !sleep_before(&mut backoff, deadline).await {
                        return Err(error);
                    }
                }
                Err(_) => return Err(Error::Timeout),
            }
        }
    }

    /// Opens a stream on the current member, resuming after the last delivered revision.
    async fn connect(&mut self) -> Result<Connection, Failure> {
        let (member, target) = self.cluster.pool.current();
        let connected = self.connect_to(member, target.channel.clone()).await;
        if connected.is_err() {
            self.cluster.pool.fail_over(member);
        }
        connected
    }

    async fn connect_to(&mut self, member: usize, channel: Channel) -> Result<Connection, Failure> {
        self.cluster.verify_member(member).await?;
        let from = self.assembler.resume();
        let (requests, queue) = mpsc::channel(REQUESTS_MAX);
        let lost = |_| Failure::Unknown(Error::LeaderChanged);
        requests.try_send(wire::watch(&self.request, from)).map_err(lost)?;
        let stream = require_leader(ReceiverStream::new(queue));
        let response = watch_client(channel.clone()).watch(stream).await;
        let mut responses = response.map_err(|status| failure::classify(&status))?.into_inner();
        let first = match responses.next().await {
            Some(Ok(first)) => first,
            Some(Err(status)) => return Err(failure::classify(&status)),
            None => return Err(Failure::Unknown(Error::LeaderChanged)),
        };
        if first.canceled || !first.created {
            return Err(failure::classify_cancellation(&first.cancel_reason));
        }
        let created = wire::revision(first.header.as_ref());
        self.assembler.on_created(created);
        if from <= created {
            self.check_start(from, channel).await?;
        }
        Ok(Connection { member, requests, responses })
    }

    /// Checks whether events from `from` on may have been compacted, by reading the previous revision on the
    /// same member. etcd would create such a watch and cancel it later. A watch from exactly the compact
    /// revision is rejected too, because many versions lose its deletions.
    async fn check_start(&self, from: i64, channel: Channel) -> Result<(), Failure> {
        if from <= 1 {
            return Ok(());
        }
        let (KeyRange::Key(key) | KeyRange::Range(key, _) | KeyRange::From(key)) = &self.request.range;
        let mut read = RangeRequest::new(KeyRange::Range(key.clone(), [key, &b"\0"[..]].concat().into()));
        read.revision = from - 1;
        read.count_only = true;
        read.serializable = true;
        let response = kv_client(channel).range(convert::range_to_pb(&read)).await;
        match response.map_err(|status| failure::classify(&status)) {
            Err(Failure::Rejected(Error::Compacted { .. })) => {
                let compact_revision = self.cluster.compact_revision().await.map_err(Failure::Unknown)?;
                Err(Failure::Rejected(Error::Compacted { compact_revision }))
            }
            Err(failure @ (Failure::NotExecuted(_) | Failure::Unknown(_))) => Err(failure),
            // Other rejections are left for the watch itself to report.
            Ok(_) | Err(Failure::Rejected(_)) => Ok(()),
        }
    }

    async fn run(mut self, mut connection: Connection) {
        let stop = self.cluster.stop.clone();
        loop {
            let step = tokio::select! {
                () = self.outbox.closed() => return,
                () = stop.cancelled() => Step::End(Some(Error::Closed)),
                () = self.progress_requested.notified() => {
                    // A full queue already holds a progress request.
                    let _ = connection.requests.try_send(wire::progress_request());
                    Step::Continue
                }
                response = connection.responses.next() => self.handle_response(response),
            };
            match step {
                Step::Continue => {}
                Step::End(why) => {
                    if let Some(why) = why {
                        self.outbox.end(why);
                    }
                    return;
                }
                Step::Reconnect(why) => {
                    tracing::debug!(range = ?self.request.range, %why, "etcd watch was interrupted");
                    self.cluster.pool.fail_over(connection.member);
                    match self.reconnect().await {
                        Some(new) => connection = new,
                        None => return,
                    }
                }
            }
        }
    }

    /// Reconnects with backoff and no deadline. Returns `None` if the watch has ended.
    async fn reconnect(&mut self) -> Option<Connection> {
        let cluster = self.cluster.clone();
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            let attempt = async {
                backoff.sleep().await;
                let limit = Instant::now() + cluster.pool.request_timeout();
                timeout_at(limit, self.connect()).await.unwrap_or(Err(Failure::Unknown(Error::Timeout)))
            };
            let connected = tokio::select! {
                connected = attempt => connected,
                () = cluster.stop.cancelled() => Err(Failure::Rejected(Error::Closed)),
            };
            match connected {
                Ok(connection) => return Some(connection),
                Err(Failure::Rejected(error)) => {
                    self.outbox.end(error);
                    return None;
                }
                Err(Failure::NotExecuted(error) | Failure::Unknown(error)) => {
                    tracing::debug!(range = ?self.request.range, %error, "failed to resume etcd watch; retrying");
                }
            }
            if self.outbox.is_closed() {
                return None;
            }
        }
    }

    /// Keeps a watch on an empty range open until it is dropped or the client shuts down.
    async fn idle(&mut self) {
        tokio::select! {
            () = self.outbox.closed() => {}
            () = self.cluster.stop.cancelled() => self.outbox.end(Error::Closed),
        }
    }

    fn handle_response(&mut self, response: Option<Result<pb::WatchResponse, Status>>) -> Step {
        let response = match response.unwrap_or_else(|| Err(Status::unavailable("stream closed"))) {
            Ok(response) => response,
            Err(status) => return on_failure(failure::classify(&status)),
        };
        if response.compact_revision > 0 {
            self.cluster.record_compaction(response.compact_revision);
            return Step::End(Some(Error::Compacted { compact_revision: response.compact_revision }));
        }
        if response.canceled {
            return on_failure(failure::classify_cancellation(&response.cancel_reason));
        }
        if response.events.is_empty() && !response.fragment {
            return self.progress(wire::revision(response.header.as_ref()));
        }
        let mut messages = Vec::new();
        let events = response.events.into_iter().map(convert::event_from_pb).collect();
        let pushed = self.assembler.push_events(events, !response.fragment, &mut messages);
        if !messages.into_iter().all(|message| self.outbox.send(message)) {
            return Step::End(None);
        }
        match pushed {
            Ok(()) => Step::Continue,
            Err(TooLarge) => Step::End(Some(Error::WatchLagging)),
        }
    }

    fn progress(&mut self, revision: i64) -> Step {
        let wanted = self.request.progress_notify || self.request.group != 0;
        if self.assembler.on_progress(revision)
            && wanted
            && !self.outbox.send(WatchMessage::Progress { revision })
        {
            return Step::End(None);
        }
        Step::Continue
    }
}

/// A rejection ends the watch; any other failure reconnects.
fn on_failure(failure: Failure) -> Step {
    match failure {
        Failure::Rejected(error) => Step::End(Some(error)),
        Failure::NotExecuted(error) | Failure::Unknown(error) => Step::Reconnect(error),
    }
}
