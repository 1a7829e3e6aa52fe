//! Managed fields for writes to the `scale` subresource.
//!
//! A Scale has one ownable field, which maps to the workload's replicas. As in kube-apiserver, its entries
//! are in the workload's version, have the subresource `scale`, and have no time.

use coracle_api::Status;
use serde_json::Value;

use super::conflict::{Conflict, conflict_status};
use super::entries::{ManagerEntry, Managers, Operation};
use super::set::FieldSet;
use super::update::Writer;

/// The path in a Scale, as conflicts name it.
const SCALE_REPLICAS: &[&str] = &["spec", "replicas"];
/// The version that conflicts name.
const SCALE_VERSION: &str = "autoscaling/v1";

/// Records in `new` who owns the replicas at `path` after an update or patch of the Scale.
pub fn update_scale(old: &Value, new: &mut Value, path: &[String], writer: &Writer<'_>) {
    let mut managers = Managers::from_object(old);
    if !managers.is_empty() && at(old, path) != at(new, path) {
        release(&mut managers, path);
        assign(&mut managers, path, writer, Operation::Update);
    }
    managers.write_to(new);
}

/// Records in `new` who owns the replicas at `path` after an apply of the Scale. `sets_replicas` is whether
/// the applied configuration had them.
///
/// # Errors
/// 409 if the replicas change, another manager owns them and `force` is not set.
pub fn apply_scale(
    old: &Value,
    new: &mut Value,
    path: &[String],
    sets_replicas: bool,
    writer: &Writer<'_>,
    force: bool,
) -> Result<(), Status> {
    let mut managers = Managers::from_object(old);
    let id = writer.id(Operation::Apply);
    if let Some(own) = managers.0.get_mut(&id) {
        own.fields.remove(path);
        managers.drop_empty();
    }
    if at(old, path) != at(new, path) {
        let conflicts: Vec<Conflict> = managers
            .0
            .iter()
            .filter(|(_, owner)| owner.fields.contains_path(path))
            .map(|(id, _)| Conflict {
                manager: id.display_name(SCALE_VERSION),
                fields: FieldSet::from_path(SCALE_REPLICAS),
            })
            .collect();
        if !force && !conflicts.is_empty() {
            return Err(conflict_status(&conflicts));
        }
        release(&mut managers, path);
    }
    if sets_replicas {
        assign(&mut managers, path, writer, Operation::Apply);
    }
    managers.write_to(new);
    Ok(())
}

fn at<'a>(object: &'a Value, path: &[String]) -> Option<&'a Value> {
    path.iter().try_fold(object, |at, step| at.get(step))
}

fn release(managers: &mut Managers, path: &[String]) {
    managers.0.values_mut().for_each(|owner| owner.fields.remove(path));
    managers.drop_empty();
}

fn assign(managers: &mut Managers, path: &[String], writer: &Writer<'_>, operation: Operation) {
    let owner = ManagerEntry {
        api_version: writer.api_version.to_owned(),
        time: None,
        fields: FieldSet::from_path(path),
        unparsed: None,
    };
    managers.0.insert(writer.id(operation), owner);
}
