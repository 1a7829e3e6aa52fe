//! An informer that is fed by a changing set of watches, for a node that cannot afford all objects of a kind.
//!
//! Selections may overlap: an object stays in the store while any watch has it. A watch that is no longer wanted
//! stops only after its replacements have synced, so an object that is in both never disappears.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use kube::api::ApiResource;
use kube::runtime::watcher::Event;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::DropGuard;

use super::raw::RawObject;
use super::reflector::Source;
use super::store::Store;
use super::{ObjectKey, Selection};

/// Maximum watches of one informer. With more selections, a single watch covers all objects.
const WATCHES_MAX: usize = 64;

/// The selections whose watches have synced.
pub(super) type Coverage = tokio::sync::watch::Receiver<HashSet<Selection>>;

/// Decides which objects an informer holds; see [`Informers::get_union`](super::Informers::get_union).
pub struct Selections {
    source: Source,
    resource: Arc<ApiResource>,
    state: Arc<Mutex<State>>,
    listed: Arc<Notify>,
}

struct State {
    store: Arc<Store>,
    wanted: HashSet<Selection>,
    watches: HashMap<Selection, Watch>,
    synced: tokio::sync::watch::Sender<HashSet<Selection>>,
}

#[derive(Default)]
struct Watch {
    /// The objects that this watch keeps in the store.
    keys: HashSet<ObjectKey>,
    /// Those of `keys` that the list in progress has not returned yet.
    unlisted: HashSet<ObjectKey>,
    has_synced: bool,
    _stop: Option<DropGuard>,
}

impl Selections {
    pub(super) fn new(source: Source, resource: Arc<ApiResource>, store: Arc<Store>) -> Self {
        let shutdown = source.shutdown.clone();
        let closing = Arc::clone(&store);
        tokio::spawn(async move {
            shutdown.cancelled().await;
            closing.close();
        });
        let state = State {
            store,
            wanted: HashSet::new(),
            watches: HashMap::new(),
            synced: tokio::sync::watch::Sender::default(),
        };
        Self { source, resource, state: Arc::new(Mutex::new(state)), listed: Arc::default() }
    }

    /// Replaces the selections, and returns whether they changed. Only those that are new cause requests.
    pub fn set(&self, mut wanted: HashSet<Selection>) -> bool {
        if wanted.len() > WATCHES_MAX || wanted.contains(&Selection::default()) {
            wanted = HashSet::from([Selection::default()]);
        }
        let mut state = self.state.lock();
        state.watches.retain(|selection, watch| wanted.contains(selection) || !watch.keys.is_empty());
        for selection in &wanted {
            state.watches.entry(selection.clone()).or_insert_with(|| self.start(selection.clone()));
        }
        let has_changed = state.wanted != wanted;
        state.wanted = wanted;
        state.finish_transition();
        has_changed
    }

    /// Whether the informer has the objects of `selection`.
    #[must_use]
    pub fn has_synced(&self, selection: &Selection) -> bool {
        covers(&self.state.lock().synced.borrow(), selection)
    }

    pub(super) fn coverage(&self) -> Coverage {
        self.state.lock().synced.subscribe()
    }

    /// Waits until a watch has completed a list since the last call. Cancel safe.
    pub async fn listed(&self) {
        self.listed.notified().await;
    }

    fn start(&self, selection: Selection) -> Watch {
        let stop = self.source.shutdown.child_token();
        let source = Source { shutdown: stop.clone(), ..self.source.clone() };
        let watch = Watch { _stop: Some(stop.clone().drop_guard()), ..Watch::default() };
        let state = Arc::clone(&self.state);
        let listed = Arc::clone(&self.listed);
        let own = selection.clone();
        let handle_event = move |event: Event<RawObject>| {
            let mut state = state.lock();
            // A new watch may have the same selection.
            if stop.is_cancelled() {
                return Ok(());
            }
            if matches!(event, Event::InitDone) {
                listed.notify_one();
            }
            state.handle_event(&own, event)
        };
        tokio::spawn(source.reflect(selection, Arc::clone(&self.resource), Box::new(handle_event)));
        watch
    }
}

/// Whether `synced` has the selection itself, its whole namespace, or everything.
pub(super) fn covers(synced: &HashSet<Selection>, selection: &Selection) -> bool {
    let namespace = Selection { namespace: selection.namespace.clone(), ..Selection::default() };
    [selection, &namespace, &Selection::default()].into_iter().any(|selection| synced.contains(selection))
}

impl State {
    fn handle_event(&mut self, from: &Selection, event: Event<RawObject>) -> Result<(), serde_json::Error> {
        let Some(watch) = self.watches.get_mut(from) else { return Ok(()) };
        match event {
            Event::Init => watch.unlisted.clone_from(&watch.keys),
            Event::InitApply(object) | Event::Apply(object) => {
                let key = ObjectKey::of(&object);
                watch.unlisted.remove(&key);
                watch.keys.insert(key.clone());
                // One watch may lag behind another.
                if self.holders(&key) == 1 || !self.store.has_newer(&key, &object.metadata) {
                    self.store.handle_event(Event::Apply(object))?;
                }
            }
            Event::Delete(object) => {
                let key = ObjectKey::of(&object);
                watch.keys.remove(&key);
                self.release(&key);
            }
            Event::InitDone => {
                let vanished = std::mem::take(&mut watch.unlisted);
                watch.keys.retain(|key| !vanished.contains(key));
                watch.has_synced = true;
                vanished.iter().for_each(|key| self.release(key));
                self.finish_transition();
            }
        }
        Ok(())
    }

    /// Stops the watches that are no longer wanted, if all others have synced.
    fn finish_transition(&mut self) {
        if self.wanted.iter().all(|selection| self.has_synced(selection)) {
            let stopped: Vec<_> =
                self.watches.extract_if(|selection, _| !self.wanted.contains(selection)).collect();
            stopped.iter().flat_map(|(_, watch)| &watch.keys).for_each(|key| self.release(key));
            self.store.mark_synced();
        }
        self.synced.send_replace(
            self.watches.keys().filter(|selection| self.has_synced(selection)).cloned().collect(),
        );
    }

    fn has_synced(&self, selection: &Selection) -> bool {
        self.watches.get(selection).is_some_and(|watch| watch.has_synced)
    }

    fn holders(&self, key: &ObjectKey) -> usize {
        self.watches.values().filter(|watch| watch.keys.contains(key)).count()
    }

    fn release(&self, key: &ObjectKey) {
        if self.holders(key) == 0 {
            self.store.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;
    use serde_json::json;

    use super::super::store::decode;
    use super::*;

    fn list(state: &mut State, from: &Selection, names: &[&str]) {
        let objects = names.iter().map(|name| {
            let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
            Event::InitApply(serde_json::from_str::<RawObject>(&object.to_string()).unwrap())
        });
        for event in [Event::Init].into_iter().chain(objects).chain([Event::InitDone]) {
            state.handle_event(from, event).unwrap();
        }
    }

    fn names(state: &State) -> String {
        ["a", "b", "c"].into_iter().filter(|name| state.store.get("", name).is_some()).collect()
    }

    #[test]
    fn an_object_stays_while_any_watch_has_it() {
        let both = ["x", "y"].map(|label| Selection { labels: Some(label.into()), ..Selection::default() });
        let mut state = State {
            store: Arc::new(Store::new(decode::<ConfigMap>)),
            synced: tokio::sync::watch::Sender::default(),
            wanted: both.iter().cloned().collect(),
            watches: both.iter().map(|selection| (selection.clone(), Watch::default())).collect(),
        };
        list(&mut state, &both[0], &["a", "b"]);
        assert!(!state.store.has_synced());
        list(&mut state, &both[1], &["b", "c"]);
        assert!(state.store.has_synced());
        list(&mut state, &both[0], &["c"]);
        assert_eq!(names(&state), "bc");
        state.wanted.remove(&both[1]);
        state.finish_transition();
        assert_eq!(names(&state), "c");
    }
}
