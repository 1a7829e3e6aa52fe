//! An index of watchers, so that an event costs nothing for those of other objects, namespaces or field values.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use crate::storage::cache::event::Event;
use crate::storage::cache::object::Object;

/// A watcher's queue capacity. On overflow it is removed: it drains the queue and resumes from the ring, or
/// ends if those events were evicted.
pub(crate) const QUEUE_EVENTS_MAX: usize = 256;

/// The events delivered to a watcher. A superset is fine, since the watcher applies its own selectors.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum WatcherScope {
    /// All.
    All,
    /// Those in one namespace.
    Namespace(Box<str>),
    /// Those of one object, by its tail.
    Object(Box<str>),
    /// Those of objects whose indexed field has, or had, this value.
    Field(Box<str>),
}

#[derive(Debug)]
struct Watcher {
    id: u64,
    events: mpsc::Sender<Arc<Event>>,
}

/// The watchers of one kind.
#[derive(Debug)]
pub(crate) struct Watchers {
    /// The field whose values are the keys of `fields`.
    indexed_field: &'static str,
    next_id: u64,
    all: Vec<Watcher>,
    namespaces: HashMap<Box<str>, Vec<Watcher>>,
    objects: HashMap<Box<str>, Vec<Watcher>>,
    fields: HashMap<Box<str>, Vec<Watcher>>,
}

impl Watchers {
    /// An empty index in which [`WatcherScope::Field`] refers to `indexed_field`.
    pub(crate) fn new(indexed_field: &'static str) -> Self {
        Self {
            indexed_field,
            next_id: 0,
            all: Vec::new(),
            namespaces: HashMap::new(),
            objects: HashMap::new(),
            fields: HashMap::new(),
        }
    }

    /// Registers a watcher and returns its ID and queue.
    pub(crate) fn add(&mut self, scope: &WatcherScope) -> (u64, mpsc::Receiver<Arc<Event>>) {
        let (events, queue) = mpsc::channel(QUEUE_EVENTS_MAX);
        self.next_id += 1;
        let watcher = Watcher { id: self.next_id, events };
        match scope {
            WatcherScope::All => self.all.push(watcher),
            WatcherScope::Namespace(key) => self.namespaces.entry(key.clone()).or_default().push(watcher),
            WatcherScope::Object(key) => self.objects.entry(key.clone()).or_default().push(watcher),
            WatcherScope::Field(key) => self.fields.entry(key.clone()).or_default().push(watcher),
        }
        (self.next_id, queue)
    }

    /// Removes a watcher; unknown IDs are ignored.
    pub(crate) fn remove(&mut self, scope: &WatcherScope, id: u64) {
        let (map, key) = match scope {
            WatcherScope::All => return self.all.retain(|watcher| watcher.id != id),
            WatcherScope::Namespace(key) => (&mut self.namespaces, key),
            WatcherScope::Object(key) => (&mut self.objects, key),
            WatcherScope::Field(key) => (&mut self.fields, key),
        };
        if let Some(watchers) = map.get_mut(key) {
            watchers.retain(|watcher| watcher.id != id);
            if watchers.is_empty() {
                map.remove(key);
            }
        }
    }

    /// Removes all watchers, closing their queues.
    pub(crate) fn clear(&mut self) {
        *self = Self { next_id: self.next_id, ..Self::new(self.indexed_field) };
    }

    /// The number of watchers.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        let count = |map: &HashMap<Box<str>, Vec<Watcher>>| map.values().map(Vec::len).sum::<usize>();
        self.all.len() + count(&self.namespaces) + count(&self.objects) + count(&self.fields)
    }

    /// Queues an event for all watchers in scope, without blocking.
    pub(crate) fn deliver(&mut self, event: &Arc<Event>) {
        let Some(object) = event.new.as_deref().or(event.old.as_deref()) else { return };
        offer(&mut self.all, event);
        offer_keyed(&mut self.namespaces, object.namespace(), event);
        offer_keyed(&mut self.objects, object.key_suffix().as_ref(), event);
        if self.fields.is_empty() {
            return;
        }
        let value = |object: &Option<Arc<Object>>| {
            object.as_ref().and_then(|object| object.attributes.field(self.indexed_field)).map(str::to_owned)
        };
        let new = value(&event.new);
        let old = value(&event.old);
        if let Some(new) = &new {
            offer_keyed(&mut self.fields, new, event);
        }
        if let Some(old) = old.filter(|old| new.as_ref() != Some(old)) {
            offer_keyed(&mut self.fields, &old, event);
        }
    }
}

fn offer_keyed(map: &mut HashMap<Box<str>, Vec<Watcher>>, key: &str, event: &Arc<Event>) {
    let Some(watchers) = map.get_mut(key) else { return };
    offer(watchers, event);
    if watchers.is_empty() {
        map.remove(key);
    }
}

fn offer(watchers: &mut Vec<Watcher>, event: &Arc<Event>) {
    watchers.retain(|watcher| match watcher.events.try_send(event.clone()) {
        Ok(()) => true,
        // Remove a watcher whose queue is full; it notices after draining it.
        Err(TrySendError::Full(_) | TrySendError::Closed(_)) => false,
    });
}
