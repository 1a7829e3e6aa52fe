//! `storage.k8s.io/v1`: CSIDriver, CSINode, CSIStorageCapacity and VolumeAttachment.

use std::collections::{HashMap, HashSet};

use coracle_api::{FieldError, FieldErrors, FieldPath, meta, names};
use serde_json::Value;

use super::{Kind, ValidationStep, check, naming, persistentvolumeclaim, pod, selector};
use crate::view::{at, entries, has, int, list, text};

/// Maximum length of a driver's `nodeID`.
const NODE_ID_BYTES_MAX: usize = 256;
/// The minimum `nodeAllocatableUpdatePeriodSeconds`.
const UPDATE_PERIOD_MIN_S: i64 = 10;
const GROUP_POLICIES: [&str; 3] = ["File", "None", "ReadWriteOnceWithFSType"];
const LIFECYCLES: [&str; 2] = ["Persistent", "Ephemeral"];
/// Maximum length of an attach or detach error message.
const MESSAGE_BYTES_MAX: usize = 1024;
/// Maximum total size of `attachmentMetadata`.
const METADATA_BYTES_MAX: usize = 256 * 1024;

/// The field that has service account tokens passed to the driver with the secrets.
const IN_SECRETS: &str = "serviceAccountTokenInSecrets";

/// `storage.k8s.io/v1 CSIDriver`.
pub(super) struct CsiDriver;

/// `storage.k8s.io/v1 CSINode`.
pub(super) struct CsiNode;

/// `storage.k8s.io/v1 CSIStorageCapacity`.
pub(super) struct CsiStorageCapacity;

/// `storage.k8s.io/v1 VolumeAttachment`.
pub(super) struct VolumeAttachment;

impl Kind for CsiDriver {
    fn prepare_update(&self, new: &mut Value, old: &Value) {
        // A new driver has no generation; it counts from its first change.
        if at(new, "spec") != at(old, "spec") {
            meta::set(new, "generation", meta::generation(old).saturating_add(1));
        }
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        if !has(spec, "attachRequired") {
            errors.push(FieldError::required(path.child("attachedRequired"), ""));
        }
        for name in ["podInfoOnMount", "storageCapacity"] {
            if !has(spec, name) {
                errors.push(FieldError::required(path.child(name), ""));
            }
        }
        fs_group_policy(spec, &path, errors);
        tokens(list(spec, "tokenRequests"), &path.child("tokenRequests"), errors);
        let at_modes = path.child("volumeLifecycleModes");
        for mode in list(spec, "volumeLifecycleModes").iter().filter_map(Value::as_str) {
            if !LIFECYCLES.contains(&mode) {
                errors.push(FieldError::not_supported(at_modes, mode, &LIFECYCLES));
            }
        }
        allocatable_update_period(spec, &path, errors);
        if has(spec, IN_SECRETS) && list(spec, "tokenRequests").is_empty() {
            let detail = "may only be set when tokenRequests is configured";
            errors.push(FieldError::invalid(path.child(IN_SECRETS), at(spec, IN_SECRETS).clone(), detail));
        }
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        let now = at(new, "spec.attachRequired");
        let before = at(old, "spec.attachRequired");
        if now != before {
            errors.push(FieldError::invalid("spec.attachedRequired", now.clone(), check::IMMUTABLE));
        }
        check::immutable(new, old, "spec.volumeLifecycleModes", errors);
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let spec = at(object, "spec");
        if list(spec, "tokenRequests").is_empty() || has(spec, IN_SECRETS) {
            return Vec::new();
        }
        vec![format!(
            "spec.tokenRequests: tokens are passed in the volume context; set spec.{IN_SECRETS} to pass them in secrets"
        )]
    }

    fn warnings_on_update(&self, new: &Value, old: &Value) -> Vec<String> {
        let requests = "spec.tokenRequests";
        if at(new, requests) == at(old, requests) { Vec::new() } else { self.warnings(new) }
    }
}

fn fs_group_policy(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let policy = text(spec, "fsGroupPolicy");
    let at_policy = path.child("fsGroupPolicy");
    if !has(spec, "fsGroupPolicy") {
        errors.push(FieldError::required(at_policy, ""));
    } else if !GROUP_POLICIES.contains(&policy) {
        errors.push(FieldError::not_supported(at_policy, policy, &GROUP_POLICIES));
    }
}

fn allocatable_update_period(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let period = int(spec, "nodeAllocatableUpdatePeriodSeconds");
    if let Some(period) = period.filter(|period| *period < UPDATE_PERIOD_MIN_S) {
        let detail = format!("must be greater than or equal to {UPDATE_PERIOD_MIN_S} seconds");
        errors.push(FieldError::invalid(path.child("nodeAllocatableUpdatePeriodSeconds"), period, detail));
    }
}

fn tokens(requests: &[Value], path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let mut audiences: HashSet<&str> = HashSet::new();
    for (i, request) in requests.iter().enumerate() {
        let item = path.index(i);
        let audience = text(request, "audience");
        if !audiences.insert(audience) {
            errors.push(FieldError::duplicate(item.child("audience"), audience));
            continue;
        }
        if let Some(seconds) = int(request, "expirationSeconds") {
            check::token_lifetime(seconds, &item.child("expirationSeconds"), errors);
        }
    }
}

impl Kind for CsiNode {
    fn has_status(&self) -> bool {
        true
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = FieldPath::new("spec");
        let path = spec.child("drivers");
        let mut seen: HashSet<&str> = HashSet::new();
        for (i, driver) in list(object, "spec.drivers").iter().enumerate() {
            let item = path.index(i);
            let name = text(driver, "name");
            naming::validate_csi_driver(name, &item.child("name"), errors);
            let id = text(driver, "nodeID");
            if id.is_empty() {
                errors.push(FieldError::required(item.child("nodeID"), ""));
            } else if id.len() > NODE_ID_BYTES_MAX {
                let detail = format!("must be {NODE_ID_BYTES_MAX} characters or less");
                errors.push(FieldError::invalid(item.child("nodeID"), id, detail));
            }
            let at_allocatable = item.child("allocatable");
            check::not_negative(at(driver, "allocatable"), "count", &at_allocatable, errors);
            if !seen.insert(name) {
                errors.push(FieldError::duplicate(item.child("name"), name));
            }
            topology_keys(list(driver, "topologyKeys"), &item, errors);
        }
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        let drivers: HashMap<&str, &Value> =
            list(new, "spec.drivers").iter().map(|driver| (text(driver, "name"), driver)).collect();
        for before in list(old, "spec.drivers") {
            if let Some(&driver) = drivers.get(text(before, "name"))
                && driver != before
            {
                let error = FieldError::invalid("spec.drivers", driver.clone(), check::IMMUTABLE);
                let changes_only_count = immutable_fields(driver).eq(immutable_fields(before));
                errors.push(if changes_only_count { error.before(35) } else { error });
            }
        }
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::AS_CREATE_TWICE
    }
}

/// A driver's immutable fields: all but `allocatable`.
fn immutable_fields(driver: &Value) -> impl Iterator<Item = (&String, &Value)> {
    driver.as_object().into_iter().flatten().filter(|(name, _)| name.as_str() != "allocatable")
}

fn topology_keys(keys: &[Value], path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let mut seen: HashSet<&str> = HashSet::new();
    for key in keys.iter().map(|key| key.as_str().unwrap_or_default()) {
        if key.is_empty() {
            errors.push(FieldError::required(path, ""));
        }
        if !seen.insert(key) {
            errors.push(FieldError::duplicate(path, key));
        }
        check::report_invalid(key, names::qualified_name(key), path, errors);
    }
}

impl Kind for CsiStorageCapacity {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        selector::validate(at(object, "nodeTopology"), &FieldPath::new("nodeTopology"), errors);
        let class = text(object, "storageClassName");
        check::report_invalid(
            class,
            names::dns1123_subdomain(class),
            &FieldPath::new("storageClassName"),
            errors,
        );
        check::quantity(at(object, "capacity"), &FieldPath::new("capacity"), errors);
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        for name in ["nodeTopology", "storageClassName"] {
            check::immutable(new, old, name, errors);
        }
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::AS_CREATE_THEN_CHANGES
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let label_keys = entries(object, "nodeTopology.matchLabels").map(|(key, _)| key.as_str());
        let more = list(object, "nodeTopology.matchExpressions").iter().map(|one| text(one, "key"));
        let old = label_keys.chain(more).filter_map(|key| Some((key, pod::label_deprecation(key)?)));
        old.map(|(key, detail)| format!("nodeTopology: {key} is {detail}")).collect()
    }
}

impl Kind for VolumeAttachment {
    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        // CSI controllers may write only the status, not the metadata.
        let managers = at(new, "metadata.managedFields").clone();
        if let Some(metadata) = new.get_mut("metadata") {
            metadata.clone_from(at(old, "metadata"));
        }
        meta::set(new, "managedFields", managers);
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        naming::validate_csi_driver(text(spec, "attacher"), &path.child("attacher"), errors);
        let source = at(spec, "source");
        let at_source = path.child("source");
        let at_volume = at_source.child("persistentVolumeName");
        let volume = text(source, "persistentVolumeName");
        let is_named = has(source, "persistentVolumeName");
        let is_inline = has(source, "inlineVolumeSpec");
        match (is_named, is_inline) {
            (false, false) => {
                let detail = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
                errors.push(FieldError::required(at_source, detail));
            }
            (true, true) => {
                let detail = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
                errors.push(FieldError::forbidden(at_source, detail));
            }
            (true, false) if volume.is_empty() => {
                errors.push(FieldError::required(at_volume, "must specify non empty persistentVolumeName"));
            }
            (true, false) => {}
            (false, true) => {
                inline_volume(at(source, "inlineVolumeSpec"), &at_source.child("inlineVolumeSpec"), errors);
            }
        }
        let node = text(spec, "nodeName");
        check::report_invalid(node, names::dns1123_subdomain(node), &path.child("nodeName"), errors);
        if is_named {
            check::report_invalid(volume, names::dns1123_subdomain(volume), &at_volume, errors);
        }
    }

    fn validate_status(&self, new: &Value, _old: &Value, errors: &mut FieldErrors) {
        let status = at(new, "status");
        let path = FieldPath::new("status");
        let metadata = entries(status, "attachmentMetadata");
        let size: usize = metadata.map(|(key, value)| key.len() + value.as_str().map_or(0, str::len)).sum();
        if size > METADATA_BYTES_MAX {
            errors.push(FieldError::too_long(path.child("attachmentMetadata"), METADATA_BYTES_MAX));
        }
        for name in ["attachError", "detachError"] {
            let error = at(status, name);
            let at_error = path.child(name);
            if text(error, "message").len() > MESSAGE_BYTES_MAX {
                errors.push(FieldError::too_long(at_error.child("message"), MESSAGE_BYTES_MAX));
            }
            check::not_negative(error, "errorCode", &at_error, errors);
        }
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        check::immutable(new, old, "spec", errors);
    }

    fn has_status(&self) -> bool {
        true
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[ValidationStep::Metadata, ValidationStep::Fields, ValidationStep::Changes]
    }
}

/// Validates `inlineVolumeSpec`: a CSI source with access modes, and no claim or capacity.
fn inline_volume(volume: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for name in ["claimRef", "capacity"].into_iter().filter(|name| has(volume, name)) {
        let detail = "may not be specified in the context of inline volumes";
        errors.push(FieldError::forbidden(path.child(name), detail));
    }
    let at_csi = path.child("csi");
    if !has(volume, "csi") {
        errors.push(FieldError::required(at_csi, "has to be specified in the context of inline volumes"));
    }
    persistentvolumeclaim::validate_access_modes(volume, path, errors);
    if has(volume, "csi") {
        pod::validate_volume_source("csi", volume, path, errors);
        check::required(at(volume, "csi"), "volumeHandle", &at_csi, errors);
    } else {
        errors.push(FieldError::required(path, "must specify a volume type"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn paths(rules: &dyn Kind, object: Value) -> Vec<String> {
        let mut errors = FieldErrors::new();
        rules.validate(&object, &mut errors);
        errors.into_iter().map(|error| error.path).collect()
    }

    #[test]
    fn node_drivers_are_unique_and_immutable() {
        let driver = |name: &str, id: &str| json!({"name": name, "nodeID": id, "topologyKeys": ["z"]});
        let node = |drivers: Value| json!({"spec": {"drivers": drivers}});
        let bad = node(json!([
            {"name": "a.example", "nodeID": "1", "topologyKeys": ["z", "z", "bad key"]},
            {"name": "a.example", "nodeID": ""},
            {"name": "Bad_Name", "nodeID": "i".repeat(193), "allocatable": {"count": -1}},
        ]));
        let want = [
            "spec.drivers[0]",
            "spec.drivers[0]",
            "spec.drivers[1].nodeID",
            "spec.drivers[1].name",
            "spec.drivers[2].name",
            "spec.drivers[2].allocatable.count",
        ];
        assert_eq!(paths(&CsiNode, bad), want);
        let changed = |new: Value| {
            let mut errors = FieldErrors::new();
            CsiNode.validate_update(&node(new), &node(json!([driver("a", "1")])), &mut errors);
            errors.iter().filter(|error| error.releases.contains(&coracle_api::Version::CURRENT)).count()
        };
        assert_eq!(changed(json!([driver("a", "1"), driver("b", "2")])), 0);
        assert_eq!(changed(json!([driver("b", "2")])), 0);
        assert_eq!(changed(json!([driver("a", "2")])), 1);
        let mut sized = driver("a", "1");
        sized["allocatable"] = json!({"count": 3});
        assert_eq!(changed(json!([sized])), 0);
    }

    #[test]
    fn attachment_requires_exactly_one_source() {
        let attachment =
            |source: Value| json!({"spec": {"attacher": "a.example", "nodeName": "n", "source": source}});
        let inline = "spec.source.inlineVolumeSpec";
        let of_inline = [format!("{inline}.csi"), format!("{inline}.accessModes"), inline.to_owned()];
        assert_eq!(paths(&VolumeAttachment, attachment(json!({"inlineVolumeSpec": {}}))), of_inline);
        let at_name = "spec.source.persistentVolumeName";
        let csi = json!({"driver": "a.example", "volumeHandle": "h"});
        let rows: [(Value, &[&str]); 5] = [
            (json!({"inlineVolumeSpec": {"accessModes": ["ReadWriteOnce"], "csi": csi}}), &[]),
            (json!({"persistentVolumeName": "pv"}), &[]),
            (json!({"persistentVolumeName": ""}), &[at_name, at_name]),
            (json!({}), &["spec.source"]),
            (json!({"persistentVolumeName": "pv", "inlineVolumeSpec": {}}), &["spec.source"]),
        ];
        for (source, expected) in rows {
            assert_eq!(paths(&VolumeAttachment, attachment(source.clone())), expected, "{source}");
        }
    }

    #[test]
    fn validates_driver_token_settings() {
        let driver = |spec: Value| {
            let mut object = json!({"spec": {"attachRequired": true, "podInfoOnMount": false, "storageCapacity": false,
                "fsGroupPolicy": "File"}});
            object["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
            object
        };
        let requesting = driver(json!({"tokenRequests": [{"audience": "x"}]}));
        let settled =
            driver(json!({"tokenRequests": [{"audience": "x"}], "serviceAccountTokenInSecrets": true}));
        assert_eq!((CsiDriver.warnings(&requesting).len(), CsiDriver.warnings(&settled).len()), (1, 0));
        assert_eq!(CsiDriver.warnings_on_update(&requesting, &requesting).len(), 0);
        assert_eq!(paths(&CsiDriver, settled), [""; 0]);
        let alone = driver(json!({"serviceAccountTokenInSecrets": false}));
        assert_eq!(paths(&CsiDriver, alone), ["spec.serviceAccountTokenInSecrets"]);
    }
}
