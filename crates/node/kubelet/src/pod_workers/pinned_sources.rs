//! The ConfigMaps and Secrets that a DaemonSet's pod on an autonomous node runs with. They are checkpointed, and replace
//! newer ones that may be meant for another version. See [`coracle_device_rollout::configuration`].

use std::collections::BTreeMap;
use std::sync::Arc;

use coracle_client::Api;
use coracle_device_rollout::configuration::{self, ROOT_CA, SETTLING_TIME};
use coracle_json::{FromJson, ToJson};
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use kube::Resource;
use serde::{Deserialize, Serialize};

use super::worker::PodState;
use super::{PodWorkers, image};
use crate::checkpoint;
use crate::objects::{FetchError, fetch_with_timeout};
use crate::plan::containers;
use crate::plan::sources::Sources;
use crate::pods::PodEntry;

/// Objects by name. `None` means that an object does not exist.
type Objects<K> = BTreeMap<String, Option<Arc<K>>>;

/// The objects that one pod runs with.
pub(super) struct Pinned {
    config_maps: PinnedKind<ConfigMap>,
    secrets: PinnedKind<Secret>,
}

/// The pinned objects of one kind.
struct PinnedKind<K> {
    objects: Objects<K>,
    /// When each of them was first found to be deleted, which the API does not record.
    deleted_at: BTreeMap<String, Timestamp>,
}

/// The checkpoint, which has each object as JSON.
#[derive(Default, Serialize, Deserialize)]
struct Saved {
    config_maps: BTreeMap<String, Option<String>>,
    secrets: BTreeMap<String, Option<String>>,
}

/// Which of the changed objects a pod adopts.
#[derive(Clone, Copy)]
enum Adoption {
    All,
    /// Those that have settled at `now`.
    Settled {
        now: Timestamp,
    },
    Nothing,
}

/// Replaces the objects in `fetched` whose changes the pod must not see, and records the others.
///
/// # Errors
/// If an object has changed, and the pod cannot be read from the API server.
pub(super) async fn apply(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &PodState,
    fetched: &mut Sources,
) -> Result<(), FetchError> {
    let is_superseded = state.update.has_replacement || configuration::is_superseded(&state.pod);
    let is_daemon = object::controller_of(&state.pod.metadata).is_some_and(|owner| owner.kind == "DaemonSet");
    if !is_daemon || !(is_superseded || workers.node.is_autonomous(&workers.config)) {
        return Ok(());
    }

    let mut pinned = state.update.pinned.lock().await;
    let pinned = pinned.get_or_insert_with(|| Box::new(load(workers, entry)));
    let has_changed =
        pinned.config_maps.differs(&fetched.config_maps) || pinned.secrets.differs(&fetched.secrets);
    let adoption = if !has_changed || !has_run(state) {
        Adoption::All
    } else if is_superseded || is_superseded_on_server(workers, entry).await? {
        Adoption::Nothing
    } else {
        Adoption::Settled { now: workers.config.server_time().unwrap_or_else(Timestamp::now) }
    };

    let root_ca = fetched.config_maps.remove_entry(ROOT_CA);
    let has_new_config_maps = pinned.config_maps.merge(&mut fetched.config_maps, adoption);
    let has_new_secrets = pinned.secrets.merge(&mut fetched.secrets, adoption);
    fetched.config_maps.extend(root_ca);
    if has_new_config_maps || has_new_secrets {
        let saved = Saved {
            config_maps: encode(&pinned.config_maps.objects),
            secrets: encode(&pinned.secrets.objects),
        };
        checkpoint::save_sources(&workers.config, &entry.id.uid, &saved);
    }
    Ok(())
}

fn has_run(state: &PodState) -> bool {
    let mut all = state.pod.spec.iter().flat_map(containers);
    all.any(|(_, container)| image::previous_image(state, &container.name).is_some())
}

/// After an outage, the watch of the pods can deliver the annotation later than an object is fetched.
async fn is_superseded_on_server(workers: &PodWorkers, entry: &PodEntry) -> Result<bool, FetchError> {
    let pods: Api<Pod> = Api::namespaced(workers.client.clone(), &entry.id.namespace);
    let pod = fetch_with_timeout(format!("pod \"{}\"", entry.id.name), pods.get_opt(&entry.id.name)).await?;
    Ok(pod.is_none_or(|pod| configuration::is_superseded(&pod)))
}

impl<K: Resource> PinnedKind<K> {
    fn new(objects: Objects<K>) -> Self {
        Self { objects, deleted_at: BTreeMap::new() }
    }

    fn differs(&self, fetched: &Objects<K>) -> bool {
        fetched.iter().any(|(name, new)| {
            self.objects.get(name).is_some_and(|old| !is_same(old.as_deref(), new.as_deref()))
        })
    }

    /// Makes the pinned objects agree with those in `fetched`. Returns whether they have changed.
    fn merge(&mut self, fetched: &mut Objects<K>, adoption: Adoption) -> bool {
        let mut has_changed = false;
        for (name, new) in fetched {
            if new.is_some() {
                self.deleted_at.remove(name);
            }
            let is_adopted = match (adoption, &new) {
                (Adoption::All, _) => true,
                (Adoption::Settled { now }, Some(new)) => configuration::has_settled(new.meta(), now),
                (Adoption::Settled { now }, None) => {
                    let deleted_at = *self.deleted_at.entry(name.clone()).or_insert(now);
                    now.duration_since(deleted_at) >= SETTLING_TIME
                }
                (Adoption::Nothing, _) => false,
            };
            match self.objects.get(name) {
                // A missing object protects nothing, and can keep the pod from starting.
                Some(old) if (!is_adopted && old.is_some()) || is_same(old.as_deref(), new.as_deref()) => {
                    new.clone_from(old)
                }
                _ => {
                    self.objects.insert(name.clone(), new.clone());
                    has_changed = true;
                }
            }
        }
        has_changed
    }
}

fn is_same<K: Resource>(old: Option<&K>, new: Option<&K>) -> bool {
    old.map(|old| &old.meta().resource_version) == new.map(|new| &new.meta().resource_version)
}

fn load(workers: &PodWorkers, entry: &PodEntry) -> Pinned {
    let saved: Saved = checkpoint::load_sources(&workers.config, &entry.id.uid).unwrap_or_default();
    Pinned {
        config_maps: PinnedKind::new(decode(saved.config_maps)),
        secrets: PinnedKind::new(decode(saved.secrets)),
    }
}

fn encode<K: ToJson>(objects: &Objects<K>) -> BTreeMap<String, Option<String>> {
    let encoded = objects.iter().filter_map(|(name, object)| {
        let json = object.as_deref().map(K::to_json).transpose().ok()?;
        Some((name.clone(), json))
    });
    encoded.collect()
}

fn decode<K: FromJson>(saved: BTreeMap<String, Option<String>>) -> Objects<K> {
    let decoded = saved.into_iter().filter_map(|(name, json)| {
        let object = json.as_deref().map(K::from_json).transpose().ok()?;
        Some((name, object.map(Arc::new)))
    });
    decoded.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn objects(version: Option<&str>) -> Objects<Secret> {
        let secret = version.map(|version| {
            let mut secret = Secret::default();
            secret.metadata.resource_version = Some(version.to_owned());
            Arc::new(secret)
        });
        [("a".to_owned(), secret)].into()
    }

    fn settled(second: i64) -> Adoption {
        Adoption::Settled { now: Timestamp::from_second(second).unwrap() }
    }

    #[test]
    fn pod_runs_with_what_it_has_adopted() {
        for (old, new, adoption, expected) in [
            (Some("1"), Some("2"), Adoption::Nothing, Some("1")),
            (Some("1"), Some("2"), settled(0), Some("2")),
            (Some("1"), None, Adoption::Nothing, Some("1")),
            (Some("1"), None, settled(0), Some("1")),
            (Some("1"), None, Adoption::All, None),
            (None, Some("2"), Adoption::Nothing, Some("2")),
        ] {
            let mut pinned = PinnedKind::new(objects(old));
            let mut fetched = objects(new);
            assert_eq!(pinned.merge(&mut fetched, adoption), expected != old);
            assert_eq!([pinned.objects, fetched], [objects(expected), objects(expected)], "{old:?} {new:?}");
        }
    }

    #[test]
    fn each_deletion_settles_separately() {
        let existing = |names: &str| -> Objects<Secret> {
            let entry = |name: &str| (name.to_owned(), names.contains(name).then(Arc::default));
            ["a", "b"].map(entry).into()
        };
        let mut pinned = PinnedKind::new(existing("ab"));
        for (second, on_server, expected) in [
            (0, "b", "ab"),
            (29, "", "ab"),
            (30, "", "b"),
            // An object that is created and deleted again waits again.
            (40, "b", "b"),
            (59, "", "b"),
            (89, "", ""),
        ] {
            pinned.merge(&mut existing(on_server), settled(second));
            assert_eq!(pinned.objects, existing(expected), "after {second} s");
        }
    }
}
