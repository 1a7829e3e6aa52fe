//! Keeps the index of roles and bindings in step with the registry: one watch per kind.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use coracle_api::meta;
use coracle_authorization::rbac::{GROUP, Index, binding_of, rules_of};
use futures::StreamExt;
use parking_lot::RwLock;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::loopback::{self, ResourcePath};
use crate::registry::{Frames, Registry};

/// The delay before reopening a closed watch.
const REWATCH_DELAY: Duration = Duration::from_millis(100);
/// The annotation on the bookmark that ends the initial events (KEP-3157).
const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";

/// The watched resources.
const KINDS: [RbacResource; 4] = [
    RbacResource { plural: "clusterroles", binding: false },
    RbacResource { plural: "clusterrolebindings", binding: true },
    RbacResource { plural: "roles", binding: false },
    RbacResource { plural: "rolebindings", binding: true },
];

#[derive(Clone, Copy)]
struct RbacResource {
    plural: &'static str,
    binding: bool,
}

/// The running watches.
pub(crate) struct RbacInformer {
    synced: watch::Receiver<usize>,
}

#[derive(Deserialize)]
struct WatchEvent {
    #[serde(rename = "type")]
    kind: String,
    object: Value,
}

/// Namespace (empty for cluster-wide kinds) and name.
type Key = (String, String);

impl RbacInformer {
    pub(crate) fn start(registry: &Registry, shutdown: &CancellationToken) -> Self {
        let (sender, synced) = watch::channel(0);
        for kind in KINDS {
            let reflector = Reflector {
                kind,
                index: registry.rbac_index().clone(),
                registry: registry.clone(),
                synced: sender.clone(),
                known: HashSet::new(),
                has_synced: false,
            };
            let shutdown = shutdown.clone();
            tokio::spawn(async move {
                tokio::select! {
                    () = shutdown.cancelled() => {}
                    () = reflector.run() => {}
                }
            });
        }
        Self { synced }
    }

    /// Waits until all initial events are indexed, or the watches have ended.
    pub(crate) async fn synced(mut self) {
        // An error means that the reflectors have exited, so the server is stopping.
        let _ = self.synced.wait_for(|complete| *complete == KINDS.len()).await;
    }
}

struct Reflector {
    kind: RbacResource,
    index: Arc<RwLock<Index>>,
    registry: Registry,
    synced: watch::Sender<usize>,
    /// The keys of this kind in the index.
    known: HashSet<Key>,
    /// Whether the initial sync has finished.
    has_synced: bool,
}

impl Reflector {
    async fn run(mut self) {
        loop {
            match loopback::watch(&self.registry, ResourcePath::v1(GROUP, self.kind.plural)).await {
                Ok(frames) => self.consume(frames).await,
                Err(status) => {
                    tracing::warn!(kind = self.kind.plural, %status, "failed to watch RBAC objects")
                }
            }
            tokio::time::sleep(REWATCH_DELAY).await;
        }
    }

    async fn consume(&mut self, mut frames: Frames) {
        // Collect keys until the bookmark; any others were deleted while not watching.
        let mut initial = Some(HashSet::new());
        while let Some(frame) = frames.next().await {
            // A frame holds one event or several.
            for event in serde_json::Deserializer::from_slice(&frame).into_iter::<WatchEvent>() {
                match event {
                    Ok(event) if self.apply_event(&event, &mut initial) => {}
                    Ok(_) => return,
                    Err(error) => {
                        tracing::warn!(kind = self.kind.plural, %error, "failed to decode watch event");
                        return;
                    }
                }
            }
        }
    }

    /// Applies one event; `false` if it ends the watch.
    fn apply_event(&mut self, event: &WatchEvent, initial: &mut Option<HashSet<Key>>) -> bool {
        let key: Key = (meta::namespace(&event.object).to_owned(), meta::name(&event.object).to_owned());
        match event.kind.as_str() {
            "ADDED" | "MODIFIED" => {
                self.set(&key, &event.object);
                if let Some(initial) = initial {
                    initial.insert(key.clone());
                }
                self.known.insert(key);
            }
            "DELETED" => {
                self.remove(&key);
                self.known.remove(&key);
            }
            "BOOKMARK" => {
                if meta::annotation(&event.object, INITIAL_EVENTS_END) == Some("true")
                    && let Some(initial) = initial.take()
                {
                    self.finish_initial(&initial);
                }
            }
            _ => return false,
        }
        true
    }

    fn finish_initial(&mut self, listed: &HashSet<Key>) {
        let stale: Vec<Key> = self.known.difference(listed).cloned().collect();
        for key in stale {
            self.remove(&key);
            self.known.remove(&key);
        }
        if !self.has_synced {
            self.has_synced = true;
            self.synced.send_modify(|complete| *complete += 1);
        }
    }

    fn set(&self, (namespace, name): &Key, object: &Value) {
        let namespace = Some(namespace.as_str()).filter(|n| !n.is_empty());
        if self.kind.binding {
            let (subjects, role) = binding_of(object);
            self.index.write().set_binding(namespace, name, &subjects, &role);
        } else {
            let rules = rules_of(object);
            self.index.write().set_role(namespace, name, rules);
        }
    }

    fn remove(&self, (namespace, name): &Key) {
        let namespace = Some(namespace.as_str()).filter(|n| !n.is_empty());
        if self.kind.binding {
            self.index.write().remove_binding(namespace, name);
        } else {
            self.index.write().remove_role(namespace, name);
        }
    }
}
