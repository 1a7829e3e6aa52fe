//! Takes over the fields that stand for an application's options from other field managers.
//!
//! Server-side apply removes a field only if no other manager owns it. `kubectl apply` and `kubectl rollout undo` own
//! the fields that they write, so a release could neither unset those nor replace a port or a probe. Unlike client-go's
//! `csaupgrade`, this leaves all other fields with their managers, so that releases preserve them.

use coracle_api::status::Status;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::{Map, Value, json};

use crate::caller::{Client, object_path};
use crate::id::{AppId, MANAGED_BY};
use crate::objects;
use crate::release::Record;
use crate::snapshot::{Snapshot, applied_release};

/// Attempts to update an object that a controller is also changing; 409 after that.
const ATTEMPTS_MAX: u32 = 5;
/// The fields that are taken with all that they contain, because the API server adds defaults to them.
const DEFAULTED: [&str; 2] = ["f:httpGet", "f:tcpSocket"];

/// Makes the API the only manager of the fields that the applied release sets. No value changes.
pub(crate) async fn take_over(client: &Client, id: &AppId, live: &Snapshot) -> Result<(), Status> {
    let applied = applied_release(&live.deployment).and_then(|number| live.history.get(number));
    let record =
        applied.cloned().unwrap_or_else(|| Record { spec: live.applied_spec(), ..Record::default() });
    let deployment = objects::deployment(id, &record, Some(&*live.deployment));
    update(client, &object_path::<Deployment>(id), &deployment).await?;
    update(client, &object_path::<Ingress>(id), &objects::ingress(id, &record.spec)).await
}

async fn update(client: &Client, path: &str, applied: &Value) -> Result<(), Status> {
    let mut attempts = 1;
    loop {
        let live = client.read::<Value>(path).await?.unwrap_or_default();
        let Some(entries) = transfer(&live["metadata"]["managedFields"], applied) else { return Ok(()) };
        let version = &live["metadata"]["resourceVersion"];
        let patch = json!({"metadata": {"resourceVersion": version, "managedFields": entries}});
        match client.merge(path, &patch).await {
            Err(status) if status.code == 409 && attempts < ATTEMPTS_MAX => attempts += 1,
            result => return result,
        }
    }
}

/// Returns the new `managedFields`; `None` if no other manager has a field of `applied`.
fn transfer(entries: &Value, applied: &Value) -> Option<Vec<Value>> {
    let is_own = |entry: &Value| entry["manager"] == MANAGED_BY.1 && entry["operation"] == "Apply";
    let (mut own, mut entries): (Vec<_>, Vec<_>) = entries.as_array()?.iter().cloned().partition(is_own);
    let mut own = own.pop().unwrap_or_else(|| {
        json!({"manager": MANAGED_BY.1, "operation": "Apply", "apiVersion": applied["apiVersion"],
            "fieldsType": "FieldsV1", "fieldsV1": {}})
    });
    let mut is_changed = false;
    for entry in entries.iter_mut().filter(|entry| entry["subresource"].is_null()) {
        let taken = extract(&mut entry["fieldsV1"], applied, "");
        is_changed |= !taken.is_empty();
        insert(&mut own["fieldsV1"], &taken.into());
    }
    entries.retain(|entry| !is_leaf(&entry["fieldsV1"]));
    entries.push(own);
    is_changed.then_some(entries)
}

/// Removes the fields that `applied` has from a set in the `FieldsV1` format, and returns them.
fn extract(set: &mut Value, applied: &Value, parent: &str) -> Map<String, Value> {
    let mut taken = Map::new();
    let Some(set) = set.as_object_mut() else { return taken };
    set.retain(|key, subset| {
        let Some(value) = select(applied, key) else { return true };
        // A list item cannot be removed while another manager owns any part of it.
        let is_item = key.starts_with("k:") && parent != "f:containers";
        if is_item || is_leaf(subset) || DEFAULTED.contains(&key.as_str()) {
            taken.insert(key.clone(), subset.take());
            return false;
        }
        let inner = extract(subset, value, key);
        if !inner.is_empty() {
            taken.insert(key.clone(), inner.into());
        }
        !is_leaf(subset)
    });
    taken
}

/// The field or list item that a key names. An item may omit key fields that have defaults.
fn select<'a>(value: &'a Value, key: &str) -> Option<&'a Value> {
    if let Some(name) = key.strip_prefix("f:") {
        return value.get(name);
    }
    let fields: Map<String, Value> = serde_json::from_str(key.strip_prefix("k:")?).ok()?;
    let mut items = value.as_array()?.iter();
    items.find(|item| {
        fields.iter().all(|(name, expected)| item.get(name).is_none_or(|actual| actual == expected))
    })
}

fn insert(set: &mut Value, added: &Value) {
    let (Some(set), Some(added)) = (set.as_object_mut(), added.as_object()) else { return };
    for (key, subset) in added {
        insert(set.entry(key.as_str()).or_insert_with(|| json!({})), subset);
    }
}

fn is_leaf(set: &Value) -> bool {
    set.as_object().is_none_or(Map::is_empty)
}
