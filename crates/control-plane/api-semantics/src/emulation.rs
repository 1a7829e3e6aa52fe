//! Removes the fields that an emulated Kubernetes release does not store from a built-in object.
//!
//! As in kube-apiserver, a field that the stored object already uses is kept. Objects written under a newer
//! release can therefore still be updated and deleted.

use std::collections::HashSet;

use coracle_api::history::{Absence, Missing};
use coracle_api::schema::Schema;
use coracle_api::{FieldPath, Status, Version};
use serde_json::Value;

use crate::decode::{FieldValidation, cannot_handle};
use crate::fit::UNKNOWN_MAX;
use crate::view::{has, list, list_mut, pod_spec, pod_spec_mut, text};

/// The volume source that is dropped together with its volume and mounts.
const IMAGE_VOLUME: (&str, &str) = ("io.k8s.api.core.v1.Volume", "image");
const CONTAINERS: [&str; 3] = ["containers", "initContainers", "ephemeralContainers"];

/// Prunes the fields that the release does not know, and returns warnings about them. `old` is the stored object.
///
/// # Errors
/// 400 if there are such fields and `validation` is strict.
pub fn prune_unknown(
    object: &mut Value,
    old: Option<&Value>,
    schema: &Schema,
    missing: &Missing,
    validation: FieldValidation,
) -> Result<Vec<String>, Status> {
    let mut unknown = new_uses(object, old, schema, missing);
    unknown.retain(|found| found.absence == Absence::Unknown);
    unknown.iter().for_each(|found| found.remove_from(object));
    let messages = unknown.iter().take(UNKNOWN_MAX).map(|found| format!("unknown field {:?}", found.path));
    let messages: Vec<String> = messages.collect();
    match validation {
        FieldValidation::Strict if !messages.is_empty() => {
            Err(cannot_handle(object, schema, &format!("strict decoding error: {}", messages.join(", "))))
        }
        FieldValidation::Ignore => Ok(Vec::new()),
        FieldValidation::Strict | FieldValidation::Warn => Ok(messages),
    }
}

/// Silently drops every field that the release does not store. Runs after mutating admission, which may add some.
pub fn drop_disabled(object: &mut Value, old: Option<&Value>, schema: &Schema, missing: &Missing) {
    let mut uses = new_uses(object, old, schema, missing);
    uses.retain(|found| !is_stored_by_mistake(found, schema, missing.version()));
    let (volumes, others): (Vec<_>, Vec<_>) = uses.iter().partition(|found| found.field == IMAGE_VOLUME);
    others.iter().for_each(|found| found.remove_from(object));
    // An object has at most one pod spec.
    let spec = volumes.first().and_then(|found| found.parent.rsplit_once("/volumes/"));
    if let Some(spec) = spec.and_then(|(pointer, _)| object.pointer_mut(pointer)) {
        drop_image_volumes(spec);
    }
    if missing.version() == Version::v1(34) && !old.is_some_and(|old| has_restart_policies(pod_spec(old))) {
        drop_restart_policies(object);
    }
}

/// Applies a kind's defaults with `default`, except for those that depend on a feature that the release has disabled.
pub fn apply_defaults(object: &mut Value, missing: &Missing, default: impl FnOnce(&mut Value)) {
    let (definition, source) = IMAGE_VOLUME;
    let is_disabled = missing.fields(definition).iter().any(|(name, _)| *name == source);
    if !is_disabled {
        return default(object);
    }

    let volumes = list(pod_spec(object), "volumes").iter();
    let images: Vec<Option<Value>> = volumes.map(|volume| volume.get(source).cloned()).collect();
    default(object);

    let Some(spec) = pod_spec_mut(object) else { return };
    for (volume, image) in list_mut(spec, "volumes").iter_mut().zip(images) {
        if let Some(image) = image {
            volume[source] = image;
        }
    }
}

/// Whether a container of this kind has a restart policy that does not make it a sidecar (KEP-5307).
fn has_restart_policy(container: &Value, kind: &str) -> bool {
    has(container, "restartPolicy") && (kind != "initContainers" || container["restartPolicy"] != "Always")
}

fn has_restart_policies(spec: &Value) -> bool {
    CONTAINERS.iter().any(|kind| list(spec, kind).iter().any(|container| has_restart_policy(container, kind)))
}

fn drop_restart_policies(object: &mut Value) {
    let Some(spec) = pod_spec_mut(object) else { return };
    for kind in CONTAINERS {
        for container in list_mut(spec, kind) {
            if has_restart_policy(container, kind)
                && let Some(container) = container.as_object_mut()
            {
                container.remove("restartPolicy");
            }
        }
    }
}

/// Kubernetes 1.34 does not check the feature gates of some fields in claims and claim templates.
fn is_stored_by_mistake(found: &Use<'_>, schema: &Schema, version: Version) -> bool {
    version == Version::v1(34)
        && matches!(
            (schema.short_definition(), found.field.1),
            ("ResourceClaim" | "ResourceClaimTemplate", "tolerations" | "distinctAttribute")
        )
}

fn drop_image_volumes(spec: &mut Value) {
    let volumes = list(spec, "volumes").iter().filter(|volume| has(volume, "image"));
    let names: HashSet<String> = volumes.map(|volume| text(volume, "name").to_owned()).collect();
    let drop_items = |owner: &mut Value, field: &str, is_dropped: &dyn Fn(&Value) -> bool| {
        let Some(owner) = owner.as_object_mut() else { return };
        let Some(Value::Array(items)) = owner.get_mut(field) else { return };
        items.retain(|item| !is_dropped(item));
        if items.is_empty() {
            owner.remove(field);
        }
    };
    drop_items(spec, "volumes", &|volume| has(volume, "image"));
    for containers in CONTAINERS {
        for container in list_mut(spec, containers) {
            drop_items(container, "volumeMounts", &|mount| names.contains(text(mount, "name")));
        }
    }
}

/// An occurrence of a missing field.
struct Use<'a> {
    /// Its definition and name.
    field: (&'a str, &'static str),
    absence: Absence,
    /// The JSON pointer of the object that has it.
    parent: String,
    /// Its path, for messages.
    path: String,
}

impl Use<'_> {
    fn remove_from(&self, object: &mut Value) {
        if let Some(parent) = object.pointer_mut(&self.parent).and_then(Value::as_object_mut) {
            parent.remove(self.field.1);
        }
    }
}

/// The uses in `object` of missing fields that `old` does not use anywhere.
fn new_uses<'a>(object: &Value, old: Option<&Value>, schema: &'a Schema, missing: &Missing) -> Vec<Use<'a>> {
    let find = |value: &Value| {
        let mut search = Search { missing, pointer: String::new(), found: Vec::new() };
        search.value(value, schema, &FieldPath::ROOT);
        search.found
    };
    let mut uses = find(object);
    if let Some(old) = old.filter(|_| !uses.is_empty()) {
        let in_use: HashSet<_> = find(old).iter().map(|found| found.field).collect();
        uses.retain(|found| !in_use.contains(&found.field));
    }
    uses
}

struct Search<'a, 'm> {
    missing: &'m Missing,
    /// The JSON pointer of the current value.
    pointer: String,
    found: Vec<Use<'a>>,
}

impl<'a> Search<'a, '_> {
    fn value(&mut self, value: &Value, schema: &'a Schema, path: &FieldPath<'_>) {
        match value {
            Value::Object(members) => {
                let missing = self.missing.fields(&schema.definition);
                for &(name, absence) in missing.iter().filter(|field| members.contains_key(field.0)) {
                    let parent = self.pointer.clone();
                    let path = path.child(name).with_dotted_keys();
                    self.found.push(Use { field: (&schema.definition, name), absence, parent, path });
                }
                for (name, member) in members.iter().filter(|(_, member)| is_container(member)) {
                    let step = name.replace('~', "~0").replace('/', "~1");
                    self.descend(&step, member, schema.child(name), &path.child(name));
                }
            }
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate().filter(|(_, item)| is_container(item)) {
                    self.descend(&index.to_string(), item, schema.item(), &path.index(index));
                }
            }
            _ => {}
        }
    }

    fn descend(&mut self, step: &str, value: &Value, schema: Option<&'a Schema>, path: &FieldPath<'_>) {
        let Some(schema) = schema else { return };
        let length = self.pointer.len();
        self.pointer.extend(["/", step]);
        self.value(value, schema, path);
        self.pointer.truncate(length);
    }
}

fn is_container(value: &Value) -> bool {
    value.is_object() || value.is_array()
}

#[cfg(test)]
mod tests {
    use coracle_api::schema;
    use serde_json::json;

    use super::*;
    use crate::decode::{self, Format};

    fn schema(name: &str) -> &'static Schema {
        schema::builtin(&format!("io.k8s.api.{name}")).unwrap()
    }

    /// The pod spec that a release stores, and its warnings.
    fn stored(minor: u8, spec: &Value, old: Option<&Value>) -> (Value, Vec<String>) {
        let missing = Missing::new(Version::v1(minor));
        let schema = schema("core.v1.Pod");
        let mut pod = json!({ "spec": spec });
        let old = old.map(|spec| json!({ "spec": spec }));
        let warnings =
            prune_unknown(&mut pod, old.as_ref(), schema, &missing, FieldValidation::Warn).unwrap();
        drop_disabled(&mut pod, old.as_ref(), schema, &missing);
        (pod["spec"].take(), warnings)
    }

    #[test]
    fn unknown_fields_are_reported_and_disabled_ones_dropped() {
        let spec = json!({"containers": [{"name": "a"}, {"name": "b", "restartPolicyRules": [{}]}]});
        let without = json!({"containers": [{"name": "a"}, {"name": "b"}]});
        let warning = "unknown field \"spec.containers[1].restartPolicyRules\"".to_owned();
        assert_eq!(stored(33, &spec, None), (without.clone(), vec![warning]));
        assert_eq!(stored(34, &spec, None), (without, vec![]));
        assert_eq!(stored(35, &spec, None), (spec, vec![]));
    }

    #[test]
    fn fields_that_the_stored_object_uses_are_kept() {
        let old = json!({"hostnameOverride": "a"});
        let new = json!({"hostnameOverride": "b", "resources": {}});
        assert_eq!(stored(33, &new, Some(&old)), (json!({"hostnameOverride": "b"}), vec![]));
    }

    #[test]
    fn image_volumes_are_dropped_with_their_mounts() {
        let spec = json!({"volumes": [{"name": "a", "image": {}}, {"name": "b", "emptyDir": {}}],
            "containers": [{"volumeMounts": [{"name": "a"}, {"name": "b"}]}, {"volumeMounts": [{"name": "a"}]}]});
        let rest = json!({"volumes": [{"name": "b", "emptyDir": {}}], "containers": [{"volumeMounts": [{"name": "b"}]}, {}]});
        assert_eq!(stored(34, &spec, None).0, rest);
    }

    #[test]
    fn fields_below_map_keys_with_slashes_are_dropped() {
        let slice =
            |capacity| json!({"spec": {"devices": [{"capacity": {"example.com/~memory": capacity}}]}});
        let mut object = slice(json!({"value": "1", "requestPolicy": {}}));
        drop_disabled(&mut object, None, schema("resource.v1.ResourceSlice"), &Missing::new(Version::v1(34)));
        assert_eq!(object, slice(json!({"value": "1"})));
    }

    #[test]
    fn decoding_drops_fields_that_no_release_enables() {
        let pod =
            json!({"spec": {"schedulingGroup": {}, "volumes": [{"name": "a", "emptyDir": {"mode": 448}}]}});
        let decoded = decode::object(
            pod.to_string().as_bytes(),
            Format::Json,
            schema("core.v1.Pod"),
            FieldValidation::Strict,
        );
        assert_eq!(decoded.unwrap().value, json!({"spec": {"volumes": [{"name": "a", "emptyDir": {}}]}}));
    }
}
