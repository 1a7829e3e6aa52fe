//! One watch over as many connections as it takes.
//!
//! Each watch has a gRPC stream of its own, so that a slow one cannot delay others inside
//! etcd. A stream that breaks is opened again, at another member if there is one, after the
//! last revision that was told; only compaction, a refusal or a slow reader ends a watch.

use std::sync::Arc;

use futures::StreamExt as _;
use tokio::{
    sync::{Notify, mpsc},
    time::{Instant, timeout_at},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming, transport::Channel};

use super::{
    assemble::{Assembler, TooLarge},
    failure::{self, Failure},
    outbox::Outbox,
    pool::{Backoff, with_leader},
    shared::{Shared, kv_client, watch_client},
    wire,
};
use crate::{
    etcd::{convert, pb::etcdserverpb as pb},
    kv::{Error, KeyRange, RangeRequest, WatchMessage, WatchRequest, WatchStream},
};

/// Requests that may wait on one watch stream; a further question for progress is dropped,
/// since those before it will be answered.
const REQUESTS_MAX: usize = 4;

/// Opens a watch and answers when etcd has created it.
pub(super) async fn open(shared: Arc<Shared>, request: WatchRequest) -> Result<WatchStream, Error> {
    let (outbox, stream) = Outbox::new();
    let asked = Arc::new(Notify::new());
    if request.group != 0 {
        shared.join_group(request.group, &asked);
    }
    let mut watch =
        Watch { assembler: Assembler::new(request.start_revision), request, outbox, asked, shared };
    if wire::is_empty(&watch.request.range) {
        // etcd refuses to watch nothing; here it is a watch that has nothing to tell.
        tokio::spawn(async move { watch.idle().await });
        return Ok(stream);
    }
    let link = watch.first_link().await?;
    tokio::spawn(watch.run(link));
    Ok(stream)
}

struct Watch {
    shared: Arc<Shared>,
    request: WatchRequest,
    assembler: Assembler,
    outbox: Outbox,
    /// Somebody wants to know how far the watch is.
    asked: Arc<Notify>,
}

/// A created watch on one connection.
struct Link {
    member: usize,
    /// Dropping it would end the stream.
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

/// What a response means for the watch.
enum Step {
    GoOn,
    /// It is over, for a reason unless nobody listens.
    End(Option<Error>),
    /// This connection is over.
    Relink(Error),
}

impl Watch {
    /// Connects for the first time.
    async fn first_link(&mut self) -> Result<Link, Error> {
        let deadline = Instant::now() + self.shared.pool.request_timeout();
        let mut backoff = Backoff::default();
        loop {
            match timeout_at(deadline, self.link()).await {
                Ok(Ok(link)) => return Ok(link),
                Ok(Err(Failure::Refused(error))) => return Err(error),
                Ok(Err(Failure::NotDone(error) | Failure::Unknown(error))) => {
                    if Instant::now() + backoff.next() >= deadline {
                        return Err(error);
                    }
                    backoff.pause().await;
                }
                Err(_) => return Err(Error::Timeout),
            }
        }
    }

    /// Opens a stream at the member in use, after what was told already.
    async fn link(&mut self) -> Result<Link, Failure> {
        let (member, target) = self.shared.pool.current();
        let linked = self.link_to(member, target.channel.clone()).await;
        if linked.is_err() {
            self.shared.pool.leave(member);
        }
        linked
    }

    async fn link_to(&mut self, member: usize, channel: Channel) -> Result<Link, Failure> {
        self.shared.verify_member(member).await?;
        let from = self.assembler.resume();
        let (requests, queue) = mpsc::channel(REQUESTS_MAX);
        let lost = |_| Failure::Unknown(Error::LeaderChanged);
        requests.try_send(wire::watch(&self.request, from)).map_err(lost)?;
        let stream = with_leader(ReceiverStream::new(queue));
        let answer = watch_client(channel.clone()).watch(stream).await;
        let mut responses = answer.map_err(|status| failure::classify(&status))?.into_inner();
        let first = match responses.next().await {
            Some(Ok(first)) => first,
            Some(Err(status)) => return Err(failure::classify(&status)),
            None => return Err(Failure::Unknown(Error::LeaderChanged)),
        };
        if first.canceled || !first.created {
            return Err(failure::of_cancellation(&first.cancel_reason));
        }
        let created = wire::revision(first.header.as_ref());
        self.assembler.created(created);
        if from <= created {
            self.check_start(from, channel).await?;
        }
        Ok(Link { member, requests, responses })
    }

    /// Finds out whether changes from `from` on may be compacted away. etcd creates such a
    /// watch and cancels it later; but of a watch from the very revision of a compaction, many
    /// versions lose deletions, so this is refused too. What is asked is whether the state
    /// before `from` can be read, of the member that watches.
    async fn check_start(&self, from: i64, channel: Channel) -> Result<(), Failure> {
        if from <= 1 {
            return Ok(());
        }
        let (KeyRange::Key(key) | KeyRange::Range(key, _) | KeyRange::From(key)) = &self.request.range;
        let mut read = RangeRequest::new(KeyRange::Range(key.clone(), [key, &b"\0"[..]].concat().into()));
        (read.revision, read.count_only, read.serializable) = (from - 1, true, true);
        let answer = kv_client(channel).range(convert::range_to_pb(&read)).await;
        match answer.map_err(|status| failure::classify(&status)) {
            Err(Failure::Refused(Error::Compacted { .. })) => {
                let compact_revision = self.shared.compact_revision().await.map_err(Failure::Unknown)?;
                Err(Failure::Refused(Error::Compacted { compact_revision }))
            }
            Err(failure @ (Failure::NotDone(_) | Failure::Unknown(_))) => Err(failure),
            // A refusal for another reason is the watch's to tell.
            Ok(_) | Err(Failure::Refused(_)) => Ok(()),
        }
    }

    async fn run(mut self, mut link: Link) {
        let stop = self.shared.stop.clone();
        loop {
            let step = tokio::select! {
                () = self.outbox.closed() => return,
                () = stop.cancelled() => Step::End(Some(Error::Closed)),
                () = self.asked.notified() => {
                    // A full queue holds the same question.
                    let _ = link.requests.try_send(wire::progress_request());
                    Step::GoOn
                }
                response = link.responses.next() => self.take(response),
            };
            match step {
                Step::GoOn => {}
                Step::End(why) => {
                    if let Some(why) = why {
                        self.outbox.end(why);
                    }
                    return;
                }
                Step::Relink(why) => {
                    tracing::debug!(range = ?self.request.range, %why, "a watch of etcd broke off");
                    self.shared.pool.leave(link.member);
                    match self.relink().await {
                        Some(new) => link = new,
                        None => return,
                    }
                }
            }
        }
    }

    /// Connects again, for as long as it takes.
    async fn relink(&mut self) -> Option<Link> {
        let shared = self.shared.clone();
        let mut backoff = Backoff::default();
        loop {
            let listening = async {
                backoff.pause().await;
                let limit = Instant::now() + shared.pool.request_timeout();
                timeout_at(limit, self.link()).await.unwrap_or(Err(Failure::Unknown(Error::Timeout)))
            };
            let linked = tokio::select! {
                linked = listening => linked,
                () = shared.stop.cancelled() => Err(Failure::Refused(Error::Closed)),
            };
            match linked {
                Ok(link) => return Some(link),
                Err(Failure::Refused(error)) => {
                    self.outbox.end(error);
                    return None;
                }
                Err(Failure::NotDone(error) | Failure::Unknown(error)) => {
                    tracing::debug!(range = ?self.request.range, %error, "a watch of etcd cannot go on yet");
                }
            }
            if self.outbox.is_closed() {
                return None;
            }
        }
    }

    /// Waits for the end of a watch of nothing.
    async fn idle(&mut self) {
        tokio::select! {
            () = self.outbox.closed() => {}
            () = self.shared.stop.cancelled() => self.outbox.end(Error::Closed),
        }
    }

    fn take(&mut self, response: Option<Result<pb::WatchResponse, Status>>) -> Step {
        let response = match response.unwrap_or_else(|| Err(Status::unavailable("the stream ended"))) {
            Ok(response) => response,
            Err(status) => return broken(failure::classify(&status)),
        };
        if response.compact_revision > 0 {
            self.shared.compacted(response.compact_revision);
            return Step::End(Some(Error::Compacted { compact_revision: response.compact_revision }));
        }
        if response.canceled {
            return broken(failure::of_cancellation(&response.cancel_reason));
        }
        if response.events.is_empty() && !response.fragment {
            return self.progress(wire::revision(response.header.as_ref()));
        }
        let mut messages = Vec::new();
        let events = response.events.into_iter().map(convert::event_from_pb).collect();
        let taken = self.assembler.events(events, !response.fragment, &mut messages);
        if !messages.into_iter().all(|message| self.outbox.send(message)) {
            return Step::End(None);
        }
        match taken {
            Ok(()) => Step::GoOn,
            Err(TooLarge) => Step::End(Some(Error::WatchLagging)),
        }
    }

    fn progress(&mut self, revision: i64) -> Step {
        let wanted = self.request.progress_notify || self.request.group != 0;
        if self.assembler.progress(revision)
            && wanted
            && !self.outbox.send(WatchMessage::Progress { revision })
        {
            return Step::End(None);
        }
        Step::GoOn
    }
}

/// What a failed stream means: a refusal is final, all else is tried again.
fn broken(failure: Failure) -> Step {
    match failure {
        Failure::Refused(error) => Step::End(Some(error)),
        Failure::NotDone(error) | Failure::Unknown(error) => Step::Relink(error),
    }
}
