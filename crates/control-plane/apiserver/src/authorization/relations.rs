//! Finds the objects that a node's pods reference, for the Node authorizer.

use std::sync::Arc;

use coracle_api::meta;
use coracle_api_semantics::managed;
use coracle_authorization::node_access::{needs_image, pod_refers_to, volume_uses_secret};
use coracle_objects::storage::local_path;
use coracle_objects::well_known::MIRROR;
use memchr::memmem;
use serde_json::Value;

use crate::storage::{Caches, KeyScope, Object, OnCorrupt, key};

/// A view of the watch caches; cheap to clone.
#[derive(Clone)]
pub(crate) struct NodeRelations(Caches);

impl NodeRelations {
    pub(crate) fn new(caches: Caches) -> Self {
        Self(caches)
    }

    /// Whether the object is a pod on `node` or is referenced by one, directly or through a volume. `false`
    /// until the pod cache has synced.
    pub(crate) fn is_related(&self, node: &str, namespace: &str, plural: &str, name: &str) -> bool {
        self.is_referred_to(node, namespace, plural, name)
            || (plural == "secrets" && self.is_volume_secret(node, namespace, name))
    }

    fn is_referred_to(&self, node: &str, namespace: &str, plural: &str, name: &str) -> bool {
        let pods = self.readable("", "pods", &KeyScope::Namespace(namespace.to_owned()), Some(node));
        pods.iter().any(|pod| {
            // Avoid parsing most pods, since every pod start requests a token. Claims skip this filter: an
            // ephemeral volume's claim name is derived and does not appear in the pod.
            let may_refer =
                || plural == "persistentvolumeclaims" || memmem::find(pod.json(), name.as_bytes()).is_some();
            (plural == "serviceaccounts" && pod.attributes.field("spec.serviceAccountName") == Some(name))
                || may_refer()
                    && managed::parse_stored(pod.json()).is_ok_and(|pod| pod_refers_to(&pod, plural, name))
        })
    }

    /// Looks up a Node in the watch cache.
    pub(crate) fn node(&self, name: &str) -> Option<Arc<Object>> {
        self.0.get_if_ready(&key::kind_path("", "nodes"))?.get(name).ok()?
    }

    /// Whether a pod on `node` needs an image accepted by `is_match`. Mirror pods do not count, since nodes
    /// write them. With a `namespace`, only its pods count.
    pub(crate) fn has_image(
        &self,
        node: &str,
        namespace: Option<&str>,
        is_match: &dyn Fn(&str) -> bool,
    ) -> bool {
        let scope = namespace.map_or(KeyScope::All, |namespace| KeyScope::Namespace(namespace.to_owned()));
        let pods = self.readable("", "pods", &scope, Some(node));
        pods.iter().filter_map(|pod| pod.value()).any(|pod| needs_image(&pod, is_match))
    }

    /// The number of mirror pods on `node`.
    pub(crate) fn count_mirror_pods(&self, node: &str) -> usize {
        let pods = self.readable("", "pods", &KeyScope::All, Some(node));
        let pods = pods.iter().filter_map(|pod| pod.value());
        pods.filter(|pod| meta::annotation(pod, MIRROR).is_some()).count()
    }

    /// Whether an object's `spec.nodeName` is `node`. `name` starts with `<namespace>/` if it has one.
    pub(crate) fn is_assigned_to(&self, node: &str, group: &str, plural: &str, name: &str) -> bool {
        let objects = self.readable(group, plural, &KeyScope::Object(name.to_owned()), None);
        let object = objects.first().and_then(|object| object.value());
        object.is_some_and(|object| object.pointer("/spec/nodeName").is_some_and(|own| own == node))
    }

    /// Whether a volume is a local-path volume of `node`, or is bound to a claim used by a pod there.
    pub(crate) fn has_volume(&self, node: &str, name: &str) -> bool {
        let volumes = self.volumes(&KeyScope::Object(name.to_owned()));
        let Some(volume) = volumes.first().and_then(|volume| volume.value()) else { return false };
        let label = meta::labels(&volume).and_then(|labels| labels.get(local_path::NODE));
        label.is_some_and(|label| label == node) || self.is_claimed(node, &volume)
    }

    /// Whether `node` needs a secret to mount a volume that a pod there claims.
    fn is_volume_secret(&self, node: &str, namespace: &str, secret: &str) -> bool {
        // Hardly any volume has a secret: most need not be parsed.
        let names = |volume: &&Arc<Object>| memmem::find(volume.json(), secret.as_bytes()).is_some();
        let volumes = self.volumes(&KeyScope::All);
        let mut volumes = volumes.iter().filter(names).filter_map(|volume| volume.value());
        volumes.any(|volume| volume_uses_secret(&volume, namespace, secret) && self.is_claimed(node, &volume))
    }

    /// Whether a pod on `node` refers to the claim that a volume is bound to.
    fn is_claimed(&self, node: &str, volume: &Value) -> bool {
        let Some(claim) = volume.pointer("/spec/claimRef") else { return false };
        let namespace = meta::text(claim, "namespace");
        let name = meta::text(claim, "name");
        !name.is_empty() && self.is_referred_to(node, namespace, "persistentvolumeclaims", name)
    }

    fn volumes(&self, scope: &KeyScope) -> Vec<Arc<Object>> {
        self.readable("", "persistentvolumes", scope, None)
    }

    /// The cached objects in `scope`, or only those assigned to `node`. An object that cannot be read grants no
    /// access.
    fn readable(&self, group: &str, plural: &str, scope: &KeyScope, node: Option<&str>) -> Vec<Arc<Object>> {
        let cache = self.0.get_if_ready(&key::kind_path(group, plural));
        let snapshot = cache.and_then(|cache| cache.snapshot(scope, node, OnCorrupt::Skip).ok());
        snapshot.map(|snapshot| snapshot.objects).unwrap_or_default()
    }
}
