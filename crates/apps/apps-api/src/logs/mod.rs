//! Merges the logs of an application's current and deleted pods. Each line starts with its pod's name.
//!
//! Pods have their App's UID in the annotation [`RETAIN_LOGS_AS`], and kubelets retain their logs under it. An
//! earlier application with the same name therefore has separate logs.
//!
//! - `sources` reads the logs of pods and nodes, which overlap.
//! - `lines` parses them and removes the duplicates.

mod lines;
mod sources;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashSet};
use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_apps_types::{App, runner};
use coracle_client::{ObjectKey, await_condition, watch_objects};
use coracle_objects::object;
use coracle_objects::well_known::RETAIN_LOGS_AS;
use futures::FutureExt as _;
use futures::future::join_all;
use futures::stream::{self, BoxStream, SelectAll, StreamExt as _};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kube::runtime::watcher::{Config, Event};
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::sync::mpsc;

use self::lines::{Cursors, Line, Log, Tail};
use self::sources::{Range, Sources};
use crate::caller::{Caller, PAGE_OBJECTS};
use crate::id::AppId;
use crate::invalid::invalid;

/// Maximum pods whose logs are read at a time. Older pods are omitted, with a note.
const PODS_MAX: usize = 10;
/// Maximum pods that wait to be followed. Further ones are ignored until they change again.
const WAITING_MAX: usize = 1024;
/// Lines that are buffered for a client.
const BUFFERED_LINES: usize = 16;

/// The parameters of a log request.
#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct LogOptions {
    /// Streams new lines, including those of later pods.
    follow: bool,
    /// Returns the logs of the previous container in each pod.
    previous: bool,
    /// Adds a timestamp to each line.
    timestamps: bool,
    /// Returns only the lines of this pod.
    pod: Option<String>,
    /// Returns only lines that are newer than this many seconds.
    #[schemars(range(min = 1))]
    since_seconds: Option<i64>,
    /// Returns only this many lines from the end of the merged log.
    tail_lines: Option<usize>,
}

/// A valid log request.
#[derive(Clone)]
pub(crate) struct LogRequest {
    follows: bool,
    previous: bool,
    timestamps: bool,
    pod: Option<String>,
    range: Range,
}

impl LogRequest {
    pub(crate) fn new(options: LogOptions) -> Result<Self, Status> {
        let LogOptions { follow, previous, timestamps, pod, since_seconds, tail_lines } = options;
        if let Some(pod) = pod.as_deref().filter(|pod| !lines::is_name(pod)) {
            return Err(invalid("pod", pod, "the name of a pod"));
        }
        let ago = |seconds| Timestamp::now().checked_sub(SignedDuration::from_secs(seconds)).ok();
        let since = since_seconds.and_then(ago).filter(|time| *time > Timestamp::UNIX_EPOCH);
        Ok(Self {
            follows: follow && !previous,
            previous,
            timestamps,
            pod,
            range: Range { since, tail_lines },
        })
    }
}

/// Opens the application's logs. 403 unless the caller may read them.
pub(crate) async fn open(caller: &Caller, app: App, request: &LogRequest) -> Result<Body, Status> {
    let id = AppId::of(&app);
    let sources = Arc::new(Sources::new(caller, &id, object::uid(&app.metadata)));
    sources.authorize(request.pod.as_deref()).await?;
    let pods = sources.privileged.list::<Pod>(Some(&id.namespace), &id.selector()).await?;
    let nodes = app.status.log_nodes;

    let (output, mut lines) = mpsc::channel(BUFFERED_LINES);
    let mut session = Session { sources, request: request.clone(), cursors: Cursors::default(), output };
    session.check_pod(&pods, &nodes).await?;
    let logs = session.open_history(&pods, nodes);
    let user = caller.clone();
    let writer = async move {
        session.write_history(logs).await;
        if session.request.follows {
            tokio::select! {
                () = session.follow(&pods) => {}
                () = user.revoked() => {}
            }
        }
    };
    // The body drives the writer, which therefore stops when the client disconnects.
    let writer = writer.boxed().into_stream().filter_map(|()| ready(None));
    let chunks = stream::select(stream::poll_fn(move |context| lines.poll_recv(context)), writer)
        .ready_chunks(BUFFERED_LINES)
        .map(|lines: Vec<Vec<u8>>| Ok::<_, Infallible>(Bytes::from(lines.concat())));
    Ok(Body::from_stream(chunks.take_until(caller.server.stopping().cancelled_owned())))
}

/// The state of one response.
struct Session {
    sources: Arc<Sources>,
    request: LogRequest,
    cursors: Cursors,
    output: mpsc::Sender<Vec<u8>>,
}

impl Session {
    /// 404 if the request selects an unknown pod. A node that cannot be read yields a note, so it does not cause that.
    async fn check_pod(&self, pods: &[Arc<Pod>], nodes: &[String]) -> Result<(), Status> {
        let Some(name) = self.request.pod.as_deref() else { return Ok(()) };
        if pods.iter().any(|pod| object::name(&pod.metadata) == name) {
            return Ok(());
        }
        let last_line = Range { since: None, tail_lines: Some(1) };
        // The recorded nodes can lag behind the pods.
        let nodes: HashSet<_> =
            pods.iter().filter_map(|pod| pod.spec.as_ref()?.node_name.as_ref()).chain(nodes).collect();
        let mut lines =
            stream::select_all(nodes.iter().map(|node| self.sources.retained(node, Some(name), last_line)));
        let message = format!("pod {name} is not part of the application and has no retained logs");
        lines.next().await.map(drop).ok_or_else(|| Status::failure(404, "NotFound", message))
    }

    fn open_history(&mut self, pods: &[Arc<Pod>], mut nodes: Vec<String>) -> Vec<Log> {
        let mut pods: Vec<_> = pods
            .iter()
            .filter_map(|pod| Some((&pod.metadata.creation_timestamp, self.locate(pod)?)))
            .collect();
        pods.sort();
        let (omitted, newest) = pods.split_at(pods.len().saturating_sub(PODS_MAX));
        let mut logs = Vec::new();
        if !omitted.is_empty() {
            let text = format!(
                "the logs of {} older pods are incomplete; select a pod to read its log",
                omitted.len()
            );
            logs.push(stream::iter([Line::note(&self.sources.id.name, &text)]).boxed());
        }
        // Even if no line is wanted, the last one shows where following starts.
        let range = Range {
            tail_lines: self.request.range.tail_lines.map(|count| count.max(1)),
            ..self.request.range
        };
        for (_, (pod, node)) in newest {
            logs.push(self.sources.pod(pod, node, range, self.request.previous.then_some("previous")));
            if !nodes.contains(node) {
                nodes.push(node.clone());
            }
        }
        if !self.request.previous {
            logs.extend(
                nodes.iter().map(|node| self.sources.retained(node, self.request.pod.as_deref(), range)),
            );
        }
        self.cursors
            .skip_history(omitted.iter().map(|(_, (pod, _))| pod.clone()).collect(), Timestamp::now());
        logs
    }

    /// Merges the logs in order of time.
    async fn write_history(&mut self, logs: Vec<Log>) {
        let opening: Vec<_> = logs.into_iter().map(stream::StreamExt::into_future).collect();
        let mut heads = join_all(opening).await;
        let mut tail = self.request.range.tail_lines.map(Tail::new);
        while let Some(source) = earliest(&heads) {
            let (head, log) = &mut heads[source];
            let Some(line) = std::mem::replace(head, log.next().await) else { continue };
            match (self.format(source, &line), &mut tail) {
                (Some(text), Some(tail)) if line.time.is_some() => tail.push(text),
                (Some(text), _) => self.write(text).await,
                (None, _) => {}
            }
        }
        for text in tail.map(|tail| tail.finish(&self.sources.id.name)).unwrap_or_default() {
            self.write(text).await;
        }
    }

    /// Continues the logs of the `listed` pods, and each pod's log whenever the pod changes, until the application is
    /// deleted.
    async fn follow(&mut self, listed: &[Arc<Pod>]) {
        let client = self.sources.privileged.client();
        let id = self.sources.id.clone();
        let config = Config::default().labels(&id.selector()).page_size(PAGE_OBJECTS);
        let mut events = watch_objects::<Pod>(client.clone(), &id.namespace, config);
        let key = ObjectKey::new(id.namespace, id.name);
        let mut deleted = await_condition::<App>(client, key, |found| found.is_none()).boxed();
        // The watch does not report the pods that were deleted while the history was being written.
        let mut waiting: BTreeMap<String, String> =
            listed.iter().filter_map(|pod| self.locate(pod)).take(WAITING_MAX).collect();
        let mut active = HashSet::<String>::new();
        let mut logs = SelectAll::<BoxStream<'static, Followed>>::new();
        // Counts down, to differ from the sources of the history.
        let mut source = usize::MAX;
        loop {
            tokio::select! {
                _ = &mut deleted => return,
                Some(event) = events.next() => {
                    if let Ok(Event::Apply(pod) | Event::InitApply(pod) | Event::Delete(pod)) = event
                        && waiting.len() < WAITING_MAX
                    {
                        waiting.extend(self.locate(&pod));
                    }
                }
                Some(item) = logs.next() => match item {
                    Followed::Line(source, line) => {
                        if let Some(text) = self.format(source, &line) {
                            self.write(text).await;
                        }
                        continue;
                    }
                    Followed::End(pod) => _ = active.remove(&pod),
                },
            }
            waiting.retain(|pod, node| {
                if active.len() == PODS_MAX || !active.insert(pod.clone()) {
                    return true;
                }
                source -= 2;
                logs.push(self.continue_log(pod, node, source));
                false
            });
        }
    }

    /// Follows a pod's container, and then reads what its node has retained, in case the pod was deleted first.
    fn continue_log(&self, pod: &str, node: &str, source: usize) -> BoxStream<'static, Followed> {
        let range =
            Range { since: self.cursors.position(pod).or(self.request.range.since), tail_lines: None };
        let live =
            self.sources.pod(pod, node, range, Some("follow")).map(move |line| Followed::Line(source, line));
        let rest =
            self.sources.retained(node, Some(pod), range).map(move |line| Followed::Line(source + 1, line));
        live.chain(rest).chain(stream::iter([Followed::End(pod.to_owned())])).boxed()
    }

    /// The name and the node of a pod, if it is scheduled and the request covers it.
    fn locate(&self, pod: &Pod) -> Option<(String, String)> {
        let name = object::name(&pod.metadata);
        let is_own = object::annotation(&pod.metadata, RETAIN_LOGS_AS) == Some(&self.sources.group);
        let is_wanted = self.request.pod.as_deref().is_none_or(|wanted| wanted == name);
        // The output of commands is not logged, so their pods must not displace others.
        let has_log = object::label(&pod.metadata, runner::KIND_LABEL) != Some("command");
        let node = pod.spec.as_ref()?.node_name.clone()?;
        (is_own && is_wanted && has_log).then(|| (name.to_owned(), node))
    }

    /// `None` for a duplicate.
    fn format(&mut self, source: usize, line: &Line) -> Option<Vec<u8>> {
        self.cursors.advance(source, line).then(|| line.format(self.request.timestamps))
    }

    async fn write(&self, text: Vec<u8>) {
        // The receiver is dropped together with this session.
        let _ = self.output.send(text).await;
    }
}

enum Followed {
    Line(usize, Line),
    /// This pod's log has no more lines for now.
    End(String),
}

/// The index of the log whose next line is the oldest.
fn earliest(heads: &[(Option<Line>, Log)]) -> Option<usize> {
    let times = heads.iter().enumerate().filter_map(|(index, (line, _))| Some((line.as_ref()?.time, index)));
    times.min().map(|(_, index)| index)
}
