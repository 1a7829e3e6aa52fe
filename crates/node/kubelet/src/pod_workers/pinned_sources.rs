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
use tokio::time::Instant;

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
    config_maps: Objects<ConfigMap>,
    secrets: Objects<Secret>,
    /// When a pinned object was first found to be deleted, which the API does not record.
    deleted_at: Option<Instant>,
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
        includes_deletions: bool,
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
        differs(&pinned.config_maps, &fetched.config_maps) || differs(&pinned.secrets, &fetched.secrets);
    let adoption = if !has_changed || !has_run(state) {
        Adoption::All
    } else if is_superseded || is_superseded_on_server(workers, entry).await? {
        Adoption::Nothing
    } else {
        let now = workers.config.server_time().unwrap_or_else(Timestamp::now);
        let has_deletion = is_any_deleted(&pinned.config_maps, &fetched.config_maps)
            || is_any_deleted(&pinned.secrets, &fetched.secrets);
        let includes_deletions = has_deletion
            && pinned.deleted_at.get_or_insert_with(Instant::now).elapsed() >= SETTLING_TIME.unsigned_abs();
        Adoption::Settled { now, includes_deletions }
    };

    let root_ca = fetched.config_maps.remove_entry(ROOT_CA);
    let has_new_config_maps = merge(&mut pinned.config_maps, &mut fetched.config_maps, adoption);
    let has_new_secrets = merge(&mut pinned.secrets, &mut fetched.secrets, adoption);
    fetched.config_maps.extend(root_ca);
    if has_new_config_maps || has_new_secrets {
        pinned.deleted_at = None;
        let saved = Saved { config_maps: encode(&pinned.config_maps), secrets: encode(&pinned.secrets) };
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

fn differs<K: Resource>(pinned: &Objects<K>, fetched: &Objects<K>) -> bool {
    fetched
        .iter()
        .any(|(name, new)| pinned.get(name).is_some_and(|old| !is_same(old.as_deref(), new.as_deref())))
}

fn is_any_deleted<K>(pinned: &Objects<K>, fetched: &Objects<K>) -> bool {
    fetched.iter().any(|(name, new)| new.is_none() && pinned.get(name).is_some_and(Option::is_some))
}

fn is_same<K: Resource>(old: Option<&K>, new: Option<&K>) -> bool {
    old.map(|old| &old.meta().resource_version) == new.map(|new| &new.meta().resource_version)
}

/// Makes both maps agree on the objects in `fetched`. Returns whether `pinned` has changed.
fn merge<K: Resource>(pinned: &mut Objects<K>, fetched: &mut Objects<K>, adoption: Adoption) -> bool {
    let mut has_changed = false;
    for (name, new) in fetched {
        let is_adopted = match adoption {
            Adoption::All => true,
            Adoption::Settled { now, includes_deletions } => {
                new.as_ref().map_or(includes_deletions, |new| configuration::has_settled(new.meta(), now))
            }
            Adoption::Nothing => false,
        };
        match pinned.get(name) {
            // A missing object protects nothing, and can keep the pod from starting.
            Some(old) if (!is_adopted && old.is_some()) || is_same(old.as_deref(), new.as_deref()) => {
                new.clone_from(old)
            }
            _ => {
                pinned.insert(name.clone(), new.clone());
                has_changed = true;
            }
        }
    }
    has_changed
}

fn load(workers: &PodWorkers, entry: &PodEntry) -> Pinned {
    let saved: Saved = checkpoint::load_sources(&workers.config, &entry.id.uid).unwrap_or_default();
    Pinned { config_maps: decode(saved.config_maps), secrets: decode(saved.secrets), deleted_at: None }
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

    #[test]
    fn pod_runs_with_what_it_has_adopted() {
        let settled =
            |includes_deletions| Adoption::Settled { now: Timestamp::UNIX_EPOCH, includes_deletions };
        for (old, new, adoption, expected) in [
            (Some("1"), Some("2"), Adoption::Nothing, Some("1")),
            (Some("1"), Some("2"), settled(false), Some("2")),
            (Some("1"), None, Adoption::Nothing, Some("1")),
            (Some("1"), None, settled(false), Some("1")),
            (Some("1"), None, settled(true), None),
            (None, Some("2"), Adoption::Nothing, Some("2")),
        ] {
            let mut pinned = objects(old);
            let mut fetched = objects(new);
            assert_eq!(merge(&mut pinned, &mut fetched, adoption), expected != old);
            assert_eq!([pinned, fetched], [objects(expected), objects(expected)], "{old:?} {new:?}");
        }
    }
}
