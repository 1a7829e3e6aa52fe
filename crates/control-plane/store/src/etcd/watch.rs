//! The `Watch` service: one task per stream, which owns the stream's watches.
//!
//! Queues are bounded per watch and per stream. A watch that falls behind is taken off the live feed and
//! reads history from the state file in batches until it has caught up. A slow client therefore costs disk
//! reads instead of memory, and delays only its own stream.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    future::Future,
    pin::Pin,
    sync::{Arc, atomic::AtomicUsize},
    task::{Context, Poll},
    time::Duration,
};

use futures::{
    StreamExt,
    future::{AbortHandle, Abortable},
    stream::FuturesUnordered,
};
use prost::Message;
use tokio::{
    sync::mpsc,
    time::{Interval, MissedTickBehavior},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::{
    convert,
    node::{EtcdMember, into_status, requires_leader},
    pb::{
        etcdserverpb::{
            WatchCancelRequest, WatchCreateRequest, WatchRequest as Asked, WatchResponse,
            watch_request::RequestUnion, watch_server::Watch as Service,
        },
        mvccpb,
    },
};
use crate::{
    check,
    kv::{Error, Event, KeyRange, Kv, REQUEST_BYTES_MAX, WatchMessage, WatchRequest, WatchStream},
    watcher::{QueueBudget, QueueLimits, apply_filters, message_bytes},
};

/// Maximum number of watches per stream. Further ones are rejected.
const WATCHES_PER_STREAM_MAX: usize = 16_384;
/// Maximum messages queued for one watch before it falls back to history.
const QUEUE_MESSAGES: usize = 256;
/// Maximum bytes queued for one watch before it falls back to history.
const QUEUE_BYTES: usize = 4 * 1024 * 1024;
/// Maximum bytes queued for all watches of a stream before they fall back to history.
const STREAM_QUEUE_BYTES: usize = 16 * 1024 * 1024;
/// Capacity of the response channel to the connection.
const RESPONSES_MAX: usize = 4;
/// Revisions are batched into one response up to about this size.
const RESPONSE_BYTES: usize = 512 * 1024;
/// How often progress is requested again while a watch is behind, and how often a stream that requires a
/// leader checks for one.
const TICK: Duration = Duration::from_millis(100);

/// The watch id of responses that apply to no watch, or to all.
const NO_WATCH: i64 = -1;
/// etcd's exact cancel reasons.
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";

pub(super) struct WatchService {
    node: EtcdMember,
}

impl WatchService {
    pub(super) fn new(node: &EtcdMember) -> Self {
        Self { node: node.clone() }
    }
}

#[async_trait]
impl Service for WatchService {
    type WatchStream = ReceiverStream<Result<WatchResponse, Status>>;

    async fn watch(&self, request: Request<Streaming<Asked>>) -> Result<Response<Self::WatchStream>, Status> {
        let needs_leader = requires_leader(request.metadata());
        if needs_leader && !self.node.store.has_quorum() {
            return Err(into_status(Error::NoLeader));
        }
        let (out, responses) = mpsc::channel(RESPONSES_MAX);
        let session = Session::new(self.node.clone(), out, needs_leader);
        tokio::spawn(session.run(request.into_inner()));
        Ok(Response::new(ReceiverStream::new(responses)))
    }
}

/// A watch of the stream.
struct Watch {
    request: WatchRequest,
    fragment: bool,
    /// First revision that was not delivered yet.
    next_revision: i64,
    budget: Arc<QueueBudget>,
    /// Aborts the pending receive while the watch is on the live feed.
    live: Option<AbortHandle>,
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.budget.close();
        if let Some(live) = self.live.take() {
            live.abort();
        }
    }
}

/// A future for the next message of a live watch.
struct NextMessage {
    id: i64,
    stream: Option<WatchStream>,
}

type Received = (i64, Option<Result<WatchMessage, Error>>, WatchStream);

impl Future for NextMessage {
    type Output = Received;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Received> {
        let id = self.id;
        let Some(mut stream) = self.stream.take() else { return Poll::Pending };
        match stream.poll_recv(cx) {
            Poll::Ready(message) => Poll::Ready((id, message, stream)),
            Poll::Pending => {
                self.stream = Some(stream);
                Poll::Pending
            }
        }
    }
}

/// A progress request that has not been answered yet.
struct PendingProgress {
    waiting: BTreeSet<i64>,
    revision: i64,
}

/// The end of a session: the status to send, or `None` if the client disconnected.
struct SessionEnd(Option<Status>);

impl From<Status> for SessionEnd {
    fn from(status: Status) -> Self {
        Self(Some(status))
    }
}

struct Session {
    node: EtcdMember,
    out: mpsc::Sender<Result<WatchResponse, Status>>,
    needs_leader: bool,
    group: u64,
    next_id: i64,
    queued: Arc<AtomicUsize>,
    watches: BTreeMap<i64, Watch>,
    live: FuturesUnordered<Abortable<NextMessage>>,
    /// The watches that are catching up from history, served round-robin.
    unsynced: VecDeque<i64>,
    pending_progress: Option<PendingProgress>,
    tick: Interval,
}

impl Session {
    fn new(node: EtcdMember, out: mpsc::Sender<Result<WatchResponse, Status>>, needs_leader: bool) -> Self {
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            group: node.new_watch_group(),
            node,
            out,
            needs_leader,
            next_id: 0,
            queued: Arc::default(),
            watches: BTreeMap::new(),
            live: FuturesUnordered::new(),
            unsynced: VecDeque::new(),
            pending_progress: None,
            tick,
        }
    }

    async fn run(mut self, mut requests: Streaming<Asked>) {
        let out = self.out.clone();
        let stopping = self.node.stopping.clone();
        let SessionEnd(status) = tokio::select! {
            end = self.serve(&mut requests) => end,
            () = out.closed() => SessionEnd(None),
            () = stopping.cancelled() => into_status(Error::Closed).into(),
        };
        if let Some(status) = status {
            // Do not wait for a client that is not reading.
            let _ = out.try_send(Err(status));
        }
    }

    async fn serve(&mut self, requests: &mut Streaming<Asked>) -> SessionEnd {
        // A client may half-close the stream and keep receiving.
        let mut requests_open = true;
        loop {
            let is_behind = !self.unsynced.is_empty();
            let is_live = !self.live.is_empty();
            let ticks = self.needs_leader || self.pending_progress.is_some();
            let done = tokio::select! {
                request = requests.message(), if requests_open => match request {
                    Ok(Some(request)) => self.handle_request(request).await,
                    Ok(None) => {
                        requests_open = false;
                        Ok(())
                    }
                    // A lost connection or a protocol error.
                    Err(status) => Err(status.into()),
                },
                Some(received) = self.live.next(), if is_live => match received {
                    Ok(received) => self.deliver(received).await,
                    // The watch was canceled.
                    Err(_) => Ok(()),
                },
                () = std::future::ready(()), if is_behind => self.read_history().await,
                _ = self.tick.tick(), if ticks => self.on_tick().await,
            };
            if let Err(end) = done {
                return end;
            }
        }
    }

    async fn send(&self, response: WatchResponse) -> Result<(), SessionEnd> {
        self.out.send(Ok(response)).await.map_err(|_| SessionEnd(None))
    }

    fn empty_response(&self) -> WatchResponse {
        WatchResponse { header: Some(self.node.current_header()), ..WatchResponse::default() }
    }

    async fn handle_request(&mut self, request: Asked) -> Result<(), SessionEnd> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create).await,
            Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })) => {
                if !self.remove_watch(watch_id) {
                    return Ok(());
                }
                self.send(WatchResponse { watch_id, canceled: true, ..self.empty_response() }).await?;
                self.finish_progress().await
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                let waiting = self.watches.keys().copied().collect();
                self.pending_progress =
                    Some(PendingProgress { waiting, revision: self.node.store.store.revision() });
                self.finish_progress().await?;
                self.on_tick().await
            }
            None => Ok(()),
        }
    }

    async fn create(&mut self, create: WatchCreateRequest) -> Result<(), SessionEnd> {
        let requested_id = create.watch_id;
        let fragment = create.fragment;
        let mut request = convert::watch_from_pb(create, self.group);
        let rejection = self.rejection_reason(requested_id, &request);
        let response = self.empty_response();
        if let Some(cancel_reason) = rejection {
            let watch_id = NO_WATCH;
            let created = true;
            let canceled = true;
            return self.send(WatchResponse { watch_id, created, canceled, cancel_reason, ..response }).await;
        }
        let id = if requested_id == 0 { self.free_id() } else { requested_id };
        let newest = response.header.map_or(0, |header| header.revision);
        if request.start_revision == 0 {
            request.start_revision = newest + 1;
        }
        let next_revision = request.start_revision;
        let budget = QueueBudget::new(&self.queued, STREAM_QUEUE_BYTES);
        self.watches.insert(id, Watch { request, fragment, next_revision, budget, live: None });
        if let Some(pending) = &mut self.pending_progress {
            pending.waiting.insert(id);
        }
        self.send(WatchResponse { watch_id: id, created: true, ..response }).await?;
        if next_revision > newest { self.go_live(id).await } else { self.mark_unsynced(id) }
    }

    /// The cancel reason if the watch cannot be created.
    fn rejection_reason(&self, requested_id: i64, request: &WatchRequest) -> Option<String> {
        if self.watches.len() >= WATCHES_PER_STREAM_MAX {
            return Some(Error::TooManyRequests.to_string());
        }
        if requested_id != 0 && (requested_id == NO_WATCH || self.watches.contains_key(&requested_id)) {
            return Some(DUPLICATE_ID.into());
        }
        if matches!(&request.range, KeyRange::Range(begin, end) if begin >= end) {
            return Some(EMPTY_RANGE.into());
        }
        check::key_range(&request.range).err().map(|error| error.to_string())
    }

    fn free_id(&mut self) -> i64 {
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    /// Removes a watch and returns whether it existed.
    fn remove_watch(&mut self, id: i64) -> bool {
        self.unsynced.retain(|behind| *behind != id);
        if let Some(pending) = &mut self.pending_progress {
            pending.waiting.remove(&id);
        }
        self.watches.remove(&id).is_some()
    }

    fn mark_unsynced(&mut self, id: i64) -> Result<(), SessionEnd> {
        self.unsynced.push_back(id);
        Ok(())
    }

    /// Joins the live feed, from the first revision that was not delivered yet.
    async fn go_live(&mut self, id: i64) -> Result<(), SessionEnd> {
        let Some(watch) = self.watches.get_mut(&id) else { return Ok(()) };
        watch.budget.close();
        watch.budget = QueueBudget::new(&self.queued, STREAM_QUEUE_BYTES);
        let request = WatchRequest { start_revision: watch.next_revision, ..watch.request.clone() };
        let budget = Some(watch.budget.clone());
        let limits = QueueLimits { messages: QUEUE_MESSAGES, bytes: QUEUE_BYTES, budget };
        match self.node.store.watch_with_limits(request, limits) {
            Ok(stream) => {
                self.wait_for(id, stream);
                Ok(())
            }
            Err(error) => self.end_watch(id, error).await,
        }
    }

    fn wait_for(&mut self, id: i64, stream: WatchStream) {
        let Some(watch) = self.watches.get_mut(&id) else { return };
        let (handle, registration) = AbortHandle::new_pair();
        watch.live = Some(handle);
        self.live.push(Abortable::new(NextMessage { id, stream: Some(stream) }, registration));
    }

    /// Delivers a live message, batched with as many queued ones as fit into a response.
    async fn deliver(&mut self, (id, first, mut stream): Received) -> Result<(), SessionEnd> {
        let Some(watch) = self.watches.get_mut(&id) else { return Ok(()) };
        watch.live = None;
        let mut events = Vec::new();
        let mut bytes = 0;
        let mut next = watch.next_revision;
        let mut progress = None;
        let mut item = first;
        let ended = loop {
            match item {
                Some(Ok(message)) => {
                    watch.budget.release(&message);
                    bytes += message_bytes(&message);
                    match message {
                        WatchMessage::Events { revision, events: more } => {
                            events.extend(more);
                            next = revision + 1;
                        }
                        WatchMessage::Progress { revision } => progress = Some(revision),
                    }
                }
                Some(Err(error)) => break Some(error),
                None => break Some(Error::WatchLagging),
            }
            if bytes >= RESPONSE_BYTES || progress.is_some() {
                break None;
            }
            item = match stream.try_recv() {
                Ok(message) => Some(message),
                Err(mpsc::error::TryRecvError::Empty) => break None,
                Err(mpsc::error::TryRecvError::Disconnected) => None,
            };
        };
        self.send_events(id, events, next).await?;
        if let Some(revision) = progress {
            self.progress(id, revision).await?;
        }
        match ended {
            None => {
                self.wait_for(id, stream);
                Ok(())
            }
            Some(Error::WatchLagging) => self.mark_unsynced(id),
            Some(error) => self.end_watch(id, error).await,
        }
    }

    /// Sends one batch of history to the next unsynced watch.
    async fn read_history(&mut self) -> Result<(), SessionEnd> {
        let Some(id) = self.unsynced.pop_front() else { return Ok(()) };
        let Some(watch) = self.watches.get(&id) else { return Ok(()) };
        let request = &watch.request;
        let history =
            match self.node.store.store.history(&request.range, watch.next_revision, request.prev_kv) {
                Ok(history) => history,
                Err(error) => return self.end_watch(id, error).await,
            };
        let filters = request.filters;
        let next = watch.next_revision.max(history.next);
        let mut events = Vec::new();
        let mut bytes = 0;
        for message in history.messages.into_iter().filter_map(|message| apply_filters(filters, message)) {
            bytes += message_bytes(&message);
            if let WatchMessage::Events { revision, events: more } = message {
                events.extend(more);
                if bytes >= RESPONSE_BYTES {
                    self.send_events(id, std::mem::take(&mut events), revision + 1).await?;
                    bytes = 0;
                }
            }
        }
        self.send_events(id, events, next).await?;
        // Yield, so that a long history does not starve other tasks.
        tokio::task::yield_now().await;
        if history.is_complete { self.go_live(id).await } else { self.mark_unsynced(id) }
    }

    /// Sends a watch's events, if any, and marks all revisions before `next` as delivered.
    async fn send_events(&mut self, id: i64, events: Vec<Event>, next: i64) -> Result<(), SessionEnd> {
        let Some(watch) = self.watches.get_mut(&id) else { return Ok(()) };
        watch.next_revision = next;
        if events.is_empty() {
            return Ok(());
        }
        let header = self.node.header(next - 1);
        let events = events.into_iter().map(convert::event_to_pb).collect();
        let response =
            WatchResponse { header: Some(header), watch_id: id, events, ..WatchResponse::default() };
        let bytes_max = if watch.fragment { REQUEST_BYTES_MAX } else { usize::MAX };
        for response in fragments(response, bytes_max) {
            self.send(response).await?;
        }
        Ok(())
    }

    /// Handles a progress message: the watch has received all events up to `revision`.
    async fn progress(&mut self, id: i64, revision: i64) -> Result<(), SessionEnd> {
        let Some(watch) = self.watches.get_mut(&id) else { return Ok(()) };
        watch.next_revision = watch.next_revision.max(revision + 1);
        if let Some(pending) = &mut self.pending_progress
            && pending.waiting.remove(&id)
        {
            pending.revision = pending.revision.min(revision);
            return self.finish_progress().await;
        }
        if !watch.request.progress_notify {
            return Ok(());
        }
        let header = Some(self.node.header(revision));
        self.send(WatchResponse { header, watch_id: id, ..WatchResponse::default() }).await
    }

    /// Responds to the pending progress request once all watches have reported progress.
    async fn finish_progress(&mut self) -> Result<(), SessionEnd> {
        let Some(pending) = self.pending_progress.take_if(|pending| pending.waiting.is_empty()) else {
            return Ok(());
        };
        let header = Some(self.node.header(pending.revision));
        self.send(WatchResponse { header, watch_id: NO_WATCH, ..WatchResponse::default() }).await
    }

    async fn on_tick(&mut self) -> Result<(), SessionEnd> {
        // A member that is cut off still names its last leader, but receives no more events.
        if self.needs_leader && !self.node.store.has_quorum() {
            return Err(into_status(Error::NoLeader).into());
        }
        if self.pending_progress.is_some() {
            self.node.store.watch_progress(self.group).await.map_err(into_status)?;
        }
        Ok(())
    }

    /// Cancels a watch with `error` as the reason. If the store is closed, ends the whole stream.
    async fn end_watch(&mut self, id: i64, error: Error) -> Result<(), SessionEnd> {
        if error == Error::Closed {
            return Err(into_status(error).into());
        }
        self.remove_watch(id);
        let compact_revision = match error {
            Error::Compacted { compact_revision } => compact_revision,
            _ => 0,
        };
        let cancel_reason = error.to_string();
        let ended = WatchResponse {
            watch_id: id,
            canceled: true,
            compact_revision,
            cancel_reason,
            ..self.empty_response()
        };
        self.send(ended).await?;
        self.finish_progress().await
    }
}

/// Splits a response larger than `bytes_max` at event boundaries. All parts but the last have `fragment` set.
fn fragments(mut response: WatchResponse, bytes_max: usize) -> Vec<WatchResponse> {
    let size = |event: &mvccpb::Event| event.encoded_len() + 8;
    if bytes_max == usize::MAX || response.events.iter().map(size).sum::<usize>() <= bytes_max {
        return vec![response];
    }
    let events = std::mem::take(&mut response.events);
    let mut parts = vec![response.clone()];
    let mut bytes = 0;
    for event in events {
        let event_bytes = size(&event);
        if bytes > 0 && bytes + event_bytes > bytes_max {
            if let Some(part) = parts.last_mut() {
                part.fragment = true;
            }
            parts.push(response.clone());
            bytes = 0;
        }
        bytes += event_bytes;
        if let Some(part) = parts.last_mut() {
            part.events.push(event);
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_responses_are_split_between_events() {
        let event = |n: usize| mvccpb::Event {
            kv: Some(mvccpb::KeyValue { value: vec![0; n].into(), ..Default::default() }),
            ..Default::default()
        };
        let response = |sizes: &[usize]| WatchResponse {
            watch_id: 7,
            events: sizes.iter().map(|n| event(*n)).collect(),
            ..Default::default()
        };
        let split = |sizes: &[usize], bytes_max| -> Vec<(usize, bool)> {
            let parts = fragments(response(sizes), bytes_max);
            assert!(parts.iter().all(|part| part.watch_id == 7));
            parts.iter().map(|part| (part.events.len(), part.fragment)).collect()
        };
        assert_eq!(split(&[400, 400, 400], usize::MAX), [(3, false)]);
        assert_eq!(split(&[400, 400, 400], 2_000), [(3, false)]);
        assert_eq!(split(&[400, 400, 400], 1_000), [(2, true), (1, false)]);
        assert_eq!(split(&[5_000, 10, 5_000], 1_000), [(1, true), (1, true), (1, false)]);
        assert_eq!(split(&[], 10), [(0, false)]);
    }
}
