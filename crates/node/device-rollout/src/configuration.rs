//! Ties the ConfigMaps and Secrets of a DaemonSet's pod to its version (decision 53).
//!
//! Tools such as Helm change those objects first, and the pod template a moment later. A pod on an autonomous node
//! therefore adopts a change only if its template has not changed within [`SETTLING_TIME`].

use coracle_objects::object;
use k8s_openapi::api::core::v1::{Container, Pod, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use crate::SUPERSEDED;

/// How long a changed object waits for a change of the template.
pub const SETTLING_TIME: SignedDuration = SignedDuration::from_secs(30);

/// The ConfigMap with the cluster's CAs, which belongs to no version.
pub const ROOT_CA: &str = "kube-root-ca.crt";

/// Whether a pod has the [`SUPERSEDED`] annotation.
#[must_use]
pub fn is_superseded(pod: &Pod) -> bool {
    object::annotation(&pod.metadata, SUPERSEDED).is_some()
}

/// Whether an object was last written at least [`SETTLING_TIME`] before `now`, which is the server's time.
#[must_use]
pub fn has_settled(metadata: &ObjectMeta, now: Timestamp) -> bool {
    let writes = metadata.managed_fields.iter().flatten().filter_map(|entry| entry.time.as_ref());
    let written_at = writes.chain(&metadata.creation_timestamp).map(|time| time.0).max();
    // A time far in the future is from a wrong clock, and must not delay the change.
    written_at.is_none_or(|at| now.duration_since(at).abs() >= SETTLING_TIME)
}

/// Whether a pod reads a ConfigMap or a Secret, other than [`ROOT_CA`].
#[must_use]
pub fn is_configured(pod: &Pod) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let mut containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    containers.any(reads_objects) || spec.volumes.iter().flatten().any(mounts_objects)
}

fn reads_objects(container: &Container) -> bool {
    let mut sources = container.env.iter().flatten().filter_map(|variable| variable.value_from.as_ref());
    container.env_from.as_ref().is_some_and(|sources| !sources.is_empty())
        || sources.any(|source| source.config_map_key_ref.is_some() || source.secret_key_ref.is_some())
}

fn mounts_objects(volume: &Volume) -> bool {
    let mut projections = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
    volume.config_map.is_some()
        || volume.secret.is_some()
        || projections.any(|projection| {
            projection.secret.is_some()
                || projection.config_map.as_ref().is_some_and(|map| map.name != ROOT_CA)
        })
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, Time};

    use super::*;

    #[test]
    fn change_settles_after_its_last_write() {
        let at = |seconds| Timestamp::from_second(seconds).unwrap();
        let write = |seconds| ManagedFieldsEntry { time: Some(Time(at(seconds))), ..Default::default() };
        let metadata = ObjectMeta {
            creation_timestamp: Some(Time(at(0))),
            managed_fields: Some(vec![write(1000), write(500)]),
            ..ObjectMeta::default()
        };
        for (now, expected) in [(999, false), (1029, false), (1030, true), (100, true)] {
            assert_eq!(has_settled(&metadata, at(now)), expected, "{now}");
        }
    }
}
