//! The watch cache of one kind: its objects in key order, its event history and its watchers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use coracle_store::{EventKind, KeyRange, KeyValue, Kv};
use parking_lot::RwLock;
use tokio::sync::{OnceCell, mpsc};

use crate::storage::cache::event::{Event, EventType};
use crate::storage::cache::object::Object;
use crate::storage::cache::pager::Pager;
use crate::storage::cache::ring::{Resume, Ring};
use crate::storage::cache::table::{Table, values_in};
use crate::storage::cache::watchers::{WatcherScope, Watchers};
use crate::storage::codec::Codec;
use crate::storage::envelope::EnvelopeError;
use crate::storage::error::{CORRUPT_OBJECTS_MAX, CorruptObject, StorageError};

/// Objects per range request during a load, which bounds the response size.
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

/// How a read handles objects that cannot be decrypted or decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnCorrupt {
    /// The read fails.
    Fail,
    /// They are omitted. Only for internal readers that grant and delete nothing because an object is missing.
    Skip,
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
    objects: Table,
    /// The keys that exist but cannot be read. Disjoint from `objects`.
    corrupt: BTreeMap<Arc<str>, CorruptEntry>,
    ring: Ring,
    watchers: Watchers,
    sequence: u64,
    /// The revision of the newest change, or of the load.
    changed_at: i64,
    /// The revision of the load. The feed may lag behind it, so events up to it are skipped.
    loaded_at: i64,
}

#[derive(Debug)]
struct CorruptEntry {
    error: CorruptObject,
    /// Retained to detect when its encryption key becomes available.
    stored: KeyValue,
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
    /// How many more objects were left out because of the limit.
    pub(crate) remaining: usize,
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

    /// Whether the cache has stopped delivering events to this subscription.
    pub(crate) fn is_closed(&self) -> bool {
        self.queue.is_closed()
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
            objects: Table::new(kind.indexed_field()),
            corrupt: BTreeMap::new(),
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

    /// The field that objects and watchers are indexed by.
    pub(crate) fn indexed_field(&self) -> &'static str {
        self.kind.indexed_field()
    }

    /// Whether it serves reads now.
    pub(crate) fn is_ready(&self) -> bool {
        matches!(self.state.read().phase, Phase::Ready)
    }

    /// One object; `None` only if it does not exist.
    ///
    /// # Errors
    /// If the object is corrupt or the cache is closed.
    pub(crate) fn get(&self, tail: &str) -> Result<Option<Arc<Object>>, StorageError> {
        let state = self.state.read();
        state.check_open()?;
        match state.corrupt.get(tail) {
            Some(entry) => Err(entry.error.clone().into()),
            None => Ok(state.objects.get(tail).cloned()),
        }
    }

    /// The number of objects, including corrupt ones; `None` unless the cache is ready.
    pub(crate) fn object_count(&self) -> Option<usize> {
        let state = self.state.read();
        matches!(state.phase, Phase::Ready).then(|| state.objects.len() + state.corrupt.len())
    }

    /// The memory of one namespace's objects, in bytes.
    pub(crate) fn namespace_bytes(&self, namespace: &str) -> usize {
        self.state.read().objects.namespace_bytes(namespace)
    }

    /// The newest revision that changed the kind.
    pub(crate) fn last_changed_revision(&self) -> i64 {
        self.state.read().changed_at
    }

    /// The objects of `scope`, under a short read lock: only reference counts are touched. `field_value`
    /// selects those with that value in the indexed field. Empty values are not indexed and select nothing.
    ///
    /// # Errors
    /// If the cache is closed, or as `on_corrupt` specifies.
    pub(crate) fn snapshot(
        &self,
        scope: &KeyScope,
        field_value: Option<&str>,
        on_corrupt: OnCorrupt,
    ) -> Result<Snapshot, StorageError> {
        self.page(scope, field_value, None, usize::MAX, on_corrupt)
    }

    /// Like [`Self::snapshot`], but returns at most `limit` objects, from the tail `start` on.
    ///
    /// # Errors
    /// Same as [`Self::snapshot`].
    pub(crate) fn page(
        &self,
        scope: &KeyScope,
        field_value: Option<&str>,
        start: Option<&str>,
        limit: usize,
        on_corrupt: OnCorrupt,
    ) -> Result<Snapshot, StorageError> {
        let state = self.state.read();
        state.check_open()?;
        if on_corrupt == OnCorrupt::Fail {
            self.check_readable_in(&state, scope, start)?;
        }
        let (objects, remaining) = state.objects.page(scope, field_value, start, limit);
        Ok(Snapshot { objects, remaining, changed_at: state.changed_at })
    }

    /// Checks that every object of `scope` can be read.
    ///
    /// # Errors
    /// [`StorageError::CorruptList`].
    pub(crate) fn check_readable(&self, scope: &KeyScope) -> Result<(), StorageError> {
        self.check_readable_in(&self.state.read(), scope, None)
    }

    fn check_readable_in(
        &self,
        state: &State,
        scope: &KeyScope,
        start: Option<&str>,
    ) -> Result<(), StorageError> {
        let corrupt = values_in(&state.corrupt, scope, start).take(CORRUPT_OBJECTS_MAX);
        StorageError::check_list(self.prefix(), corrupt.map(|entry| entry.error.clone()).collect())
    }

    /// Whether an object that was recorded as corrupt can be read with the current encryption keys.
    pub(crate) fn has_recovered_objects(&self) -> bool {
        self.state.read().corrupt.values().any(|entry| self.kind.decode(&entry.stored).is_ok())
    }

    /// Attaches a watch that has seen everything up to `resume`.
    pub(crate) fn attach(self: &Arc<Self>, scope: &WatcherScope, resume: Resume) -> Attached {
        // One lock covers reading the history and subscribing, so each event is either in the backlog or in
        // the queue, and never in both.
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
        state.objects = Table::new(self.indexed_field());
        state.corrupt.clear();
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
        // Buffering starts before the first read, so that no change after the listed revision is missed.
        self.begin_load()?;
        let guard = LoadGuard(self);

        let mut entries = Vec::new();
        let mut pager = Pager::new(KeyRange::prefix(self.kind.prefix().to_owned()), LOAD_PAGE_KEYS);
        while let Some(request) = pager.request() {
            let page = pager.advance(kv.range(request).await?);
            entries.extend(page.into_iter().filter_map(|kv| self.decode_put(kv)));
        }

        // Dropping the guard would discard the buffered changes.
        std::mem::forget(guard);
        self.finish_load(entries, pager.revision())
    }

    fn begin_load(&self) -> Result<(), coracle_store::Error> {
        let mut state = self.state.write();
        if matches!(state.phase, Phase::Closed) {
            return Err(coracle_store::Error::WatchLagging);
        }
        state.phase = Phase::Loading(Vec::new());
        Ok(())
    }

    fn finish_load(&self, entries: Vec<Decoded>, revision: i64) -> Result<(), coracle_store::Error> {
        let mut state = self.state.write();
        let Phase::Loading(pending) = &mut state.phase else {
            // Closed during the load, or the buffer overflowed.
            return Err(coracle_store::Error::WatchLagging);
        };
        let pending = std::mem::take(pending);

        for entry in entries {
            state.store(entry);
        }
        state.ring = Ring::new(revision, self.history_bytes_max);
        state.changed_at = revision;
        state.loaded_at = revision;

        // The listed objects already include the buffered changes up to `revision`.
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
        match event.kind {
            EventKind::Delete => Some(Decoded { tail: self.tail(&event.kv.key)?, object: Ok(None) }),
            EventKind::Put => self.decode_put(event.kv),
        }
    }

    fn decode_put(&self, stored: KeyValue) -> Option<Decoded> {
        match self.decode(&stored) {
            Ok(object) => {
                Some(Decoded { tail: object.key_suffix().clone(), object: Ok(Some(Arc::new(object))) })
            }
            Err(error) => {
                tracing::error!(%error, "failed to read stored object");
                Some(Decoded {
                    tail: self.tail(&stored.key)?,
                    object: Err(Box::new(CorruptEntry { error, stored })),
                })
            }
        }
    }

    fn tail(&self, key: &[u8]) -> Option<Arc<str>> {
        let tail = key.strip_prefix(self.kind.prefix().as_bytes())?;
        std::str::from_utf8(tail).ok().map(Arc::from)
    }

    /// Decodes a stored key-value.
    ///
    /// # Errors
    /// If it cannot be decrypted or decoded.
    pub(crate) fn decode(&self, kv: &KeyValue) -> Result<Object, CorruptObject> {
        let tail = self.tail(&kv.key).ok_or_else(|| CorruptObject::new(kv, EnvelopeError::StorageKey))?;
        let (stored, attributes) = self.kind.decode(kv)?;
        let event_type = if kv.version == 1 { EventType::Added } else { EventType::Modified };
        Ok(Object::new(tail, event_type, &stored, kv.mod_revision, attributes))
    }
}

/// The new state of one key.
struct Decoded {
    tail: Arc<str>,
    /// `None` if the key was deleted.
    object: Result<Option<Arc<Object>>, Box<CorruptEntry>>,
}

impl State {
    /// A closed cache is empty, which a reader that still holds it must not mistake for the stored state.
    fn check_open(&self) -> Result<(), coracle_store::Error> {
        if matches!(self.phase, Phase::Closed) { Err(coracle_store::Error::WatchLagging) } else { Ok(()) }
    }

    /// Records the new state of a key and returns the readable object that it replaces.
    fn store(&mut self, Decoded { tail, object }: Decoded) -> Option<Arc<Object>> {
        self.corrupt.remove(&tail);
        match object {
            Ok(Some(new)) => self.objects.insert(new),
            Ok(None) => self.objects.remove(&tail),
            Err(entry) => {
                self.corrupt.insert(tail.clone(), *entry);
                self.objects.remove(&tail)
            }
        }
    }

    fn apply(&mut self, revision: i64, changes: Vec<Decoded>) {
        for change in changes {
            let involves_corrupt = change.object.is_err() || self.corrupt.contains_key(&change.tail);
            let object = change.object.as_ref().ok().cloned().flatten();
            let old = self.store(change);
            if involves_corrupt {
                // No event can describe this change, so every watcher has to list again.
                self.sequence += 1;
                self.ring.restart_after(revision, self.sequence);
                self.watchers.clear();
                continue;
            }
            if object.is_none() && old.is_none() {
                continue;
            }

            self.sequence += 1;
            let event = Arc::new(Event::new(self.sequence, revision, object, old));
            self.watchers.deliver(&event);
            self.ring.push(event, self.objects.size_bytes(), Instant::now());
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
