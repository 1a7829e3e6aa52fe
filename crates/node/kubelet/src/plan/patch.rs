//! The strategic merge patch that brings a stored pod status up to date.
//!
//! Only what differs is sent, and of the conditions only those that differ, so that a
//! kubelet never overwrites conditions of others. The pod's uid is a precondition: a new
//! pod of the same name is never given an old one's status.

use std::borrow::Cow;
use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ContainerState, ContainerStatus, PodCondition, PodStatus};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use super::conditions::TRANSIENT;

/// A pod's uid and the changes of its status.
#[derive(Debug, Serialize)]
pub struct StatusPatch {
    metadata: Precondition,
    status: Changes,
}

#[derive(Debug, Serialize)]
struct Precondition {
    uid: String,
}

/// The patch from `stored` to `desired`, limited to the kubelet's fields; `None` if nothing differs.
///
/// # Errors
/// Only if a status cannot be serialized.
pub fn status_patch(
    uid: &str,
    stored: &PodStatus,
    desired: &PodStatus,
) -> Result<Option<StatusPatch>, serde_json::Error> {
    let mut status = Changes::default();
    status.field("phase", &stored.phase, &desired.phase)?;
    status.field("reason", &stored.reason, &desired.reason)?;
    status.field("message", &stored.message, &desired.message)?;
    status.field("hostIP", &stored.host_ip, &desired.host_ip)?;
    status.merged_list("hostIPs", &stored.host_ips, &desired.host_ips)?;
    status.field("podIP", &stored.pod_ip, &desired.pod_ip)?;
    status.merged_list("podIPs", &stored.pod_ips, &desired.pod_ips)?;
    status.field("startTime", &stored.start_time, &desired.start_time)?;
    container_statuses(&mut status, stored, desired)?;
    status.field("resources", &stored.resources, &desired.resources)?;
    status.field("allocatedResources", &stored.allocated_resources, &desired.allocated_resources)?;
    status.field("observedGeneration", &stored.observed_generation, &desired.observed_generation)?;
    status.conditions(
        stored.conditions.as_deref().unwrap_or_default(),
        desired.conditions.as_deref().unwrap_or_default(),
    )?;
    let metadata = Precondition { uid: uid.to_owned() };
    Ok((!status.0.is_empty()).then_some(StatusPatch { metadata, status }))
}

/// Adds the lists of container statuses that changed.
fn container_statuses(
    status: &mut Changes,
    stored: &PodStatus,
    desired: &PodStatus,
) -> Result<(), serde_json::Error> {
    let containers = [
        ("containerStatuses", &stored.container_statuses, &desired.container_statuses),
        ("initContainerStatuses", &stored.init_container_statuses, &desired.init_container_statuses),
        (
            "ephemeralContainerStatuses",
            &stored.ephemeral_container_statuses,
            &desired.ephemeral_container_statuses,
        ),
    ];
    for (name, stored, desired) in containers {
        status.field(name, &without_empty_states(stored), &without_empty_states(desired))?;
    }
    Ok(())
}

/// Normalizes empty states to `None`: the API server returns absent states as empty ones.
fn without_empty_states(containers: &Option<Vec<ContainerStatus>>) -> Cow<'_, Option<Vec<ContainerStatus>>> {
    let empty = Some(ContainerState::default());
    let mut all = containers.iter().flatten();
    if !all.any(|container| container.state == empty || container.last_state == empty) {
        return Cow::Borrowed(containers);
    }
    let mut containers = containers.clone();
    for container in containers.iter_mut().flatten() {
        for state in [&mut container.state, &mut container.last_state] {
            if *state == empty {
                *state = None;
            }
        }
    }
    Cow::Owned(containers)
}

/// A patch entry for one condition.
#[derive(Serialize)]
#[serde(untagged)]
enum ConditionPatch<'a> {
    /// A new condition, in full.
    New(&'a PodCondition),
    /// An update or deletion of a stored condition.
    Change(Value),
}

/// The changed fields and their new JSON values.
#[derive(Debug, Default, Serialize)]
struct Changes(BTreeMap<&'static str, Box<RawValue>>);

impl Changes {
    /// Adds a field if it changed. Differences lost in JSON, such as fractions of a second, are ignored.
    fn field<T: PartialEq + Serialize>(
        &mut self,
        name: &'static str,
        stored: &Option<T>,
        desired: &Option<T>,
    ) -> Result<(), serde_json::Error> {
        if stored == desired {
            return Ok(());
        }
        let new = to_raw_value(desired)?;
        let is_same = match (stored, desired) {
            (Some(stored), Some(_)) => to_raw_value(stored)?.get() == new.get(),
            _ => false,
        };
        if !is_same {
            self.0.insert(name, new);
        }
        Ok(())
    }

    /// As [`Self::field`], for a list of which a strategic merge would keep old elements.
    fn merged_list<T: PartialEq + Serialize>(
        &mut self,
        name: &'static str,
        stored: &Option<Vec<T>>,
        desired: &Option<Vec<T>>,
    ) -> Result<(), serde_json::Error> {
        self.field(name, stored, desired)?;
        if let (Some(new), Some(_), Some(desired)) = (self.0.get_mut(name), stored, desired) {
            let mut list = vec![json!({ "$patch": "replace" })];
            for element in desired {
                list.push(serde_json::to_value(element)?);
            }
            *new = to_raw_value(&list)?;
        }
        Ok(())
    }

    /// Adds the new, changed and removed conditions. Fields that were cleared are set to null.
    fn conditions(
        &mut self,
        stored: &[PodCondition],
        desired: &[PodCondition],
    ) -> Result<(), serde_json::Error> {
        let is_in = |list: &[PodCondition], kind: &str| list.iter().any(|condition| condition.type_ == kind);
        let mut changed: Vec<ConditionPatch<'_>> = Vec::new();
        for kind in TRANSIENT.into_iter().filter(|kind| is_in(stored, kind) && !is_in(desired, kind)) {
            changed.push(ConditionPatch::Change(json!({ "type": kind, "$patch": "delete" })));
        }
        for condition in desired {
            let before = stored.iter().find(|before| before.type_ == condition.type_);
            let Some(before) = before else {
                changed.push(ConditionPatch::New(condition));
                continue;
            };
            if before == condition {
                continue;
            }
            let before = serde_json::to_value(before)?;
            let mut condition = serde_json::to_value(condition)?;
            if before == condition {
                continue;
            }
            if let (Some(fields), Some(before)) = (condition.as_object_mut(), before.as_object()) {
                for field in before.keys() {
                    fields.entry(field.clone()).or_insert(Value::Null);
                }
            }
            changed.push(ConditionPatch::Change(condition));
        }
        if !changed.is_empty() {
            self.0.insert("conditions", to_raw_value(&changed)?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(value: Value) -> PodStatus {
        serde_json::from_value(value).unwrap()
    }

    /// The patch as it is sent; null for none.
    fn patch(stored: &PodStatus, desired: &PodStatus) -> Value {
        serde_json::to_value(status_patch("u", stored, desired).unwrap()).unwrap()
    }

    #[test]
    fn only_differences_are_sent() {
        let stored = status(json!({
            "phase": "Pending", "qosClass": "BestEffort", "podIP": "10.0.0.1",
            "podIPs": [{"ip": "10.0.0.1"}],
            "conditions": [
                {"type": "PodScheduled", "status": "True"},
                {"type": "Ready", "status": "False", "reason": "ContainersNotReady"},
            ],
        }));
        let desired = status(json!({
            "phase": "Running", "qosClass": "BestEffort", "podIP": "10.0.0.2",
            "podIPs": [{"ip": "10.0.0.2"}],
            "conditions": [
                {"type": "Ready", "status": "True"},
                {"type": "PodScheduled", "status": "True"},
            ],
        }));
        assert_eq!(
            patch(&stored, &desired),
            json!({"metadata": {"uid": "u"}, "status": {
                "phase": "Running",
                "podIP": "10.0.0.2",
                "podIPs": [{"$patch": "replace"}, {"ip": "10.0.0.2"}],
                "conditions": [{"type": "Ready", "status": "True", "reason": null}],
            }})
        );
        assert_eq!(patch(&desired, &desired), Value::Null);
    }

    #[test]
    fn removes_stale_status() {
        let of = |kinds: &[&str]| {
            let conditions = kinds.iter().map(|kind| json!({"type": kind, "status": "True"}));
            status(json!({"conditions": conditions.collect::<Vec<_>>()}))
        };
        let patch = patch(&of(&["Other", "PodResizePending"]), &of(&["Ready"]));
        let expected = json!([
            {"type": "PodResizePending", "$patch": "delete"}, {"type": "Ready", "status": "True"},
        ]);
        assert_eq!(patch["status"]["conditions"], expected);
    }

    #[test]
    fn empty_state_equals_absent_state() {
        let container = json!({"name": "a", "image": "", "imageID": "", "ready": true, "restartCount": 0});
        let desired = status(json!({"containerStatuses": [container]}));
        let mut shown = serde_json::to_value(&desired).unwrap();
        shown["containerStatuses"][0]["lastState"] = json!({});
        shown["containerStatuses"][0]["state"] = json!({});
        assert_eq!(patch(&status(shown), &desired), Value::Null);
    }

    #[test]
    fn nulls_removed_fields_and_preserves_foreign_ones() {
        let stored = status(json!({"message": "m", "qosClass": "Burstable"}));
        assert_eq!(patch(&stored, &PodStatus::default())["status"], json!({"message": null}));
    }

    #[test]
    fn ignores_subsecond_differences() {
        let stored = status(json!({"startTime": "2026-01-01T00:00:01Z"}));
        let desired = status(json!({"startTime": "2026-01-01T00:00:01.5Z"}));
        assert_ne!(stored, desired);
        assert_eq!(patch(&stored, &desired), Value::Null);
    }
}
