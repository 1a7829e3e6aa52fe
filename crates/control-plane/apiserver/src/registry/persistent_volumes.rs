//! PersistentVolumes: the server records when the phase changes.

use coracle_api::time;
use serde_json::Value;

use crate::registry::strategy::{ObjectPart, Strategy};

const TRANSITION_TIME: &str = "lastPhaseTransitionTime";

pub(super) struct PersistentVolumeStrategy;

impl Strategy for PersistentVolumeStrategy {
    fn prepare_for_update(&self, part: ObjectPart, new: &mut Value, old: &Value) {
        let old = &old["status"];
        let Some(status) = new.get_mut("status").and_then(Value::as_object_mut) else { return };
        let is_set_by_client = status.get(TRANSITION_TIME).is_some_and(|time| *time != old[TRANSITION_TIME]);
        if part != ObjectPart::Status || is_set_by_client {
            return;
        }

        if status.get("phase") != old.get("phase") {
            status.insert(TRANSITION_TIME.to_owned(), time::format_seconds(crate::clock::now()).into());
        } else if let Some(time) = old.get(TRANSITION_TIME) {
            status.insert(TRANSITION_TIME.to_owned(), time.clone());
        }
    }
}
