//! The watch cache of one kind: its objects in key order, its event history and its watchers.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use coracle_store::{EventKind, KeyRange, KeyValue, Kv, RangeRequest};
use parking_lot::RwLock;
use tokio::sync::{OnceCell, mpsc};

use crate::storage::cache::event::{Event, EventType};
use crate::storage::cache::object::Object;
use crate::storage::cache::ring::{Resume, Ring};
use crate::storage::cache::watchers::{WatcherScope, Watchers};
use crate::storage::codec::Codec;
use crate::storage::key;

/// Keys per range request during a load, which bounds the response size.
const LOAD_PAGE_KEYS: usize = 2_000;
/// Maximum revisions buffered during a load. Beyond it the load fails, and the next reader retries.
const PENDING_EVENTS_MAX: usize = 100_000;
/// Past events given to a resuming watch per batch, so that a slow reader cannot pin the whole history in
/// memory.
const BACKLOG_EVENTS_MAX: usize = 256;

/// A range of a kind's keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeyScope {
    /// All.
    All,
    /// One namespace's.
    Namespace(String),
    /// One object, by `<namespace>/<name>` or `<name>`.
    Object(String),
}

/// The newest state of one kind.
pub(crate) struct KindCache {
    kind: Arc<dyn Codec>,
    loaded: OnceCell<()>,
    history_bytes_max: usize,
    state: RwLock<State>,
}

#[derive(Debug)]
struct State {
    phase: Phase,
    objects: BTreeMap<Arc<str>, Arc<Object>>,
    ring: Ring,
    watchers: Watchers,
    sequence: u64,
    /// The revision of the newest change, or of the load.
    changed_at: i64,
    /// The revision of the load. The feed may lag behind it, so events up to it are skipped.
    loaded_at: i64,
}

#[derive(Debug)]
enum Phase {
    /// Not loaded; changes are ignored.
    Cold,
    /// Loading; changes are buffered until the load ends.
    Loading(Vec<(i64, Vec<coracle_store::Event>)>),
    /// In step with the feed.
    Ready,
    /// Permanently invalid: the kind's schema changed, or the feed could not resume.
    Closed,
}

/// A point-in-time view of one key scope.
#[derive(Debug)]
pub(crate) struct Snapshot {
    /// The objects in key order.
    pub(crate) objects: Vec<Arc<Object>>,
    /// The newest revision that changed the kind, which the snapshot includes.
    pub(crate) changed_at: i64,
}

/// The result of attaching a watch.
pub(crate) enum Attached {
    /// The cache is closed; the client must start a new watch.
    Closed,
    /// The resume point is no longer in the history.
    TooOld {
        /// The oldest revision to resume from.
        floor: i64,
    },
    /// One batch of a longer backlog: send it, then attach again.
    Behind(Vec<Arc<Event>>),
    /// Send this backlog, then the subscription's events.
    Live(Vec<Arc<Event>>, Subscription),
}

/// A watcher's registration, removed on drop.
pub(crate) struct Subscription {
    cache: Arc<KindCache>,
    scope: WatcherScope,
    id: u64,
    queue: mpsc::Receiver<Arc<Event>>,
}

impl Subscription {
    /// The next event. `None` if the queue overflowed or the cache closed; attach again.
    pub(crate) async fn next(&mut self) -> Option<Arc<Event>> {
        self.queue.recv().await
    }

    /// The next event, if one is already queued.
    pub(crate) fn try_recv(&mut self) -> Option<Arc<Event>> {
        self.queue.try_recv().ok()
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.cache.state.write().watchers.remove(&self.scope, self.id);
    }
}

impl KindCache {
    /// An empty cache that must be loaded before it is read.
    pub(crate) fn new(kind: Arc<dyn Codec>, history_bytes_max: usize) -> Self {
        let state = State {
            phase: Phase::Cold,
            objects: BTreeMap::new(),
            ring: Ring::new(0, history_bytes_max),
            watchers: Watchers::new(kind.indexed_field()),
            sequence: 0,
            changed_at: 0,
            loaded_at: 0,
        };
        Self { kind, loaded: OnceCell::new(), history_bytes_max, state: RwLock::new(state) }
    }

    /// The kind's key prefix.
    pub(crate) fn prefix(&self) -> &str {
        self.kind.prefix()
    }

    /// The field that watchers are indexed by.
    pub(crate) fn indexed_field(&self) -> &'static str {
        self.kind.indexed_field()
    }

    /// Whether it serves reads now.
    pub(crate) fn is_ready(&self) -> bool {
        matches!(self.state.read().phase, Phase::Ready)
    }

    /// One object.
    pub(crate) fn get(&self, tail: &str) -> Option<Arc<Object>> {
        self.state.read().objects.get(tail).cloned()
    }

    /// The newest revision that changed the kind.
    pub(crate) fn last_changed_revision(&self) -> i64 {
        self.state.read().changed_at
    }

    /// The objects of `scope` from the tail `start` on, under a short read lock: only
    /// reference counts are touched.
    pub(crate) fn snapshot(&self, scope: &KeyScope, start: Option<&str>) -> Snapshot {
        let state = self.state.read();
        let changed_at = state.changed_at;
        let objects = match scope {
            // The usual case for kinds that every write lists, such as policies and quotas.
            _ if state.objects.is_empty() => Vec::new(),
            KeyScope::Object(tail) => state
                .objects
                .get(tail.as_str())
                .filter(|_| start.is_none_or(|start| start <= tail.as_str()))
                .cloned()
                .into_iter()
                .collect(),
            KeyScope::All => collect(&state.objects, start.unwrap_or_default(), |_| true),
            KeyScope::Namespace(namespace) => {
                let prefix = format!("{namespace}/");
                let from = start.filter(|start| *start > prefix.as_str()).unwrap_or(&prefix);
                collect(&state.objects, from, |tail| tail.starts_with(&prefix))
            }
        };
        Snapshot { objects, changed_at }
    }

    /// Attaches a watch that has seen everything up to `resume`.
    pub(crate) fn attach(self: &Arc<Self>, scope: &WatcherScope, resume: Resume) -> Attached {
        let mut state = self.state.write();
        if !matches!(state.phase, Phase::Ready) {
            return Attached::Closed;
        }
        let Some(history) = state.ring.events_after(resume) else {
            return Attached::TooOld { floor: state.ring.oldest_resumable_revision() };
        };
        let mut backlog: Vec<Arc<Event>> = Vec::new();
        let mut behind = false;
        let indexed_field = self.indexed_field();
        for event in history.filter(|event| is_in_scope(event, scope, indexed_field)) {
            if backlog.len() == BACKLOG_EVENTS_MAX {
                behind = true;
                break;
            }
            backlog.push(event.clone());
        }
        if behind {
            return Attached::Behind(backlog);
        }
        let (id, queue) = state.watchers.add(scope);
        let subscription = Subscription { cache: self.clone(), scope: scope.clone(), id, queue };
        Attached::Live(backlog, subscription)
    }

    /// Applies the changes of one revision, in order.
    pub(crate) fn apply(&self, revision: i64, events: Vec<coracle_store::Event>) {
        {
            let mut state = self.state.write();
            let state = &mut *state;
            match &mut state.phase {
                Phase::Cold | Phase::Closed => return,
                Phase::Loading(pending) => {
                    if pending.len() < PENDING_EVENTS_MAX {
                        pending.push((revision, events));
                    } else {
                        state.phase = Phase::Cold;
                    }
                    return;
                }
                Phase::Ready if revision <= state.loaded_at => return,
                Phase::Ready => {}
            }
        }
        // Only the feed applies, so the phase can only turn to `Closed` in between; and
        // decoding outside of the lock keeps readers going.
        let decoded: Vec<Decoded> = events.into_iter().filter_map(|event| self.decode_event(event)).collect();
        self.state.write().apply(revision, decoded);
    }

    /// Closes the cache and ends its watches.
    pub(crate) fn close(&self) {
        let mut state = self.state.write();
        state.phase = Phase::Closed;
        state.objects.clear();
        state.watchers.clear();
    }

    /// Fills the cache from the store, once; concurrent callers wait for the same load.
    ///
    /// # Errors
    /// The store's error; the next caller retries.
    pub(crate) async fn load(&self, kv: &dyn Kv) -> Result<(), coracle_store::Error> {
        self.loaded.get_or_try_init(|| self.fill(kv)).await.map(|_| ())
    }

    async fn fill(&self, kv: &dyn Kv) -> Result<(), coracle_store::Error> {
        self.begin_load()?;
        let guard = LoadGuard(self);
        let mut objects = BTreeMap::new();
        let mut range = KeyRange::prefix(self.kind.prefix().to_owned());
        let mut revision = 0;
        loop {
            let mut request = RangeRequest::new(range.clone());
            request.limit = LOAD_PAGE_KEYS;
            request.revision = revision;
            let page = kv.range(request).await?;
            if revision == 0 {
                revision = page.revision;
            }
            let next = page.kvs.last().map(|kv| key::successor(&kv.key));
            for kv in page.kvs {
                if let Some(object) = self.decode(&kv) {
                    objects.insert(object.key_suffix().clone(), Arc::new(object));
                }
            }
            let rest = match &range {
                KeyRange::Range(_, end) if page.more => next.map(|next| KeyRange::Range(next, end.clone())),
                _ => None,
            };
            let Some(rest) = rest else { break };
            range = rest;
        }
        std::mem::forget(guard);
        self.finish_load(objects, revision)
    }

    fn begin_load(&self) -> Result<(), coracle_store::Error> {
        let mut state = self.state.write();
        if matches!(state.phase, Phase::Closed) {
            return Err(coracle_store::Error::WatchLagging);
        }
        state.phase = Phase::Loading(Vec::new());
        Ok(())
    }

    fn finish_load(
        &self,
        objects: BTreeMap<Arc<str>, Arc<Object>>,
        revision: i64,
    ) -> Result<(), coracle_store::Error> {
        let mut state = self.state.write();
        let Phase::Loading(pending) = &mut state.phase else {
            // Closed during the load, or the buffer overflowed.
            return Err(coracle_store::Error::WatchLagging);
        };
        let pending = std::mem::take(pending);
        state.objects = objects;
        state.ring = Ring::new(revision, self.history_bytes_max);
        state.changed_at = revision;
        state.loaded_at = revision;
        for (changed, events) in pending {
            if changed > revision {
                let decoded = events.into_iter().filter_map(|event| self.decode_event(event)).collect();
                state.apply(changed, decoded);
            }
        }
        state.phase = Phase::Ready;
        Ok(())
    }

    fn decode_event(&self, event: coracle_store::Event) -> Option<Decoded> {
        let tail = self.tail(&event.kv.key)?;
        match event.kind {
            EventKind::Delete => Some(Decoded { tail, object: None }),
            // An undecodable object is logged and treated as absent.
            EventKind::Put => Some(Decoded { tail, object: self.decode(&event.kv).map(Arc::new) }),
        }
    }

    fn tail(&self, key: &[u8]) -> Option<Arc<str>> {
        let tail = key.strip_prefix(self.kind.prefix().as_bytes())?;
        std::str::from_utf8(tail).ok().map(Arc::from)
    }

    /// Decodes a stored key-value; logs and returns `None` on failure.
    pub(crate) fn decode(&self, kv: &KeyValue) -> Option<Object> {
        let tail = self.tail(&kv.key)?;
        match self.kind.decode(kv) {
            Ok((stored, attributes)) => {
                let event_type = if kv.version == 1 { EventType::Added } else { EventType::Modified };
                Some(Object::new(tail, event_type, &stored, kv.mod_revision, attributes))
            }
            Err(error) => {
                tracing::error!(key = %String::from_utf8_lossy(&kv.key), %error, "failed to decode stored object");
                None
            }
        }
    }
}

struct Decoded {
    tail: Arc<str>,
    object: Option<Arc<Object>>,
}

impl State {
    fn apply(&mut self, revision: i64, changes: Vec<Decoded>) {
        for Decoded { tail, object } in changes {
            let old = match &object {
                Some(new) => self.objects.insert(new.key_suffix().clone(), new.clone()),
                None => self.objects.remove(&tail),
            };
            if object.is_none() && old.is_none() {
                continue;
            }
            self.sequence += 1;
            let event = Arc::new(Event::new(self.sequence, revision, object, old));
            self.watchers.deliver(&event);
            self.ring.push(event);
        }
        self.changed_at = self.changed_at.max(revision);
    }
}

/// Resets the cache to `Cold` if its load fails or is canceled.
struct LoadGuard<'a>(&'a KindCache);

impl Drop for LoadGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.write();
        if matches!(state.phase, Phase::Loading(_)) {
            state.phase = Phase::Cold;
        }
    }
}

fn collect(
    objects: &BTreeMap<Arc<str>, Arc<Object>>,
    from: &str,
    within: impl Fn(&str) -> bool,
) -> Vec<Arc<Object>> {
    objects
        .range::<str, _>((Bound::Included(from), Bound::Unbounded))
        .take_while(|(tail, _)| within(tail))
        .map(|(_, object)| object.clone())
        .collect()
}

fn is_in_scope(event: &Event, scope: &WatcherScope, indexed_field: &str) -> bool {
    let Some(object) = event.new.as_deref().or(event.old.as_deref()) else { return false };
    match scope {
        WatcherScope::All => true,
        WatcherScope::Namespace(namespace) => object.namespace() == &**namespace,
        WatcherScope::Object(tail) => **object.key_suffix() == **tail,
        WatcherScope::Field(value) => [&event.new, &event.old]
            .into_iter()
            .flatten()
            .any(|object| object.attributes.field(indexed_field) == Some(&**value)),
    }
}
