//! Server-side apply (KEP-555): a manager declares the fields that it cares about.
//!
//! The applied configuration is merged into the live object. Fields that the manager applied last time, now
//! omits and no other manager owns are removed. Changing a field that another manager owns is a conflict,
//! unless forced. Managers that apply the same value share ownership.

use coracle_api::schema::Schema;
use coracle_api::{Gvk, Status, meta};
use serde_json::{Map, Value};

use super::changes::Changes;
use super::check::{check, check_stored};
use super::conflict::{Conflict, conflict_status};
use super::entries::{ManagerEntry, Managers, Operation};
use super::last_applied;
use super::merge::merge;
use super::owned::field_set;
use super::prune::prune;
use super::reset::strip_unowned;
use super::set::FieldSet;
use super::shape::FieldContext;
use super::update::{Writer, release_changed_fields, track};
use crate::convert;

/// The manager of the fields that existed before the first apply.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";
/// The manager that may take over fields from client-side `kubectl apply`.
const KUBECTL: &str = "kubectl";

/// Applies `applied` to `live` (`None` on create). Returns the object with its `managedFields`. It contains
/// raw client input, and must still be fitted to the schema, defaulted and validated.
///
/// # Errors
/// 400 if `applied` is of another kind or has `managedFields`, 500 if it does not match the schema, 409 with
/// a cause for each conflicting field.
pub fn apply(
    live: Option<&Value>,
    applied: &Value,
    schema: &Schema,
    gvk: &Gvk,
    writer: &Writer<'_>,
    force: bool,
) -> Result<Value, Status> {
    check_applied(applied, schema, gvk)?;
    let mut bare = live.cloned().unwrap_or_else(|| Value::Object(Map::new()));
    let mut managers = Managers::from_object(&bare);
    meta::set(&mut bare, "managedFields", Value::Null);
    if managers.is_empty() && live.is_some() {
        if let Some(problems) = describe_problems(&check_stored(&bare, schema)) {
            return Err(internal_error(format!(
                "failed to create manager for existing fields: failed to convert new object ({}) to smd typed: {problems}",
                describe_object(&bare)
            )));
        }
        let before = Writer { manager: BEFORE_FIRST_APPLY, ..*writer };
        track(&mut managers, &Value::Object(Map::new()), &bare, schema, &before);
    }
    let request = ApplyRequest { live: &bare, applied, schema, managers: &managers, writer };
    let outcome = match request.run(force) {
        Err(conflicts) if writer.manager == KUBECTL => {
            let allowed = last_applied::owned_by_annotation(&bare, schema, writer.api_version);
            let remaining =
                allowed.map(|allowed| conflicts.iter().filter_map(|c| c.without(&allowed)).collect());
            match remaining {
                Some(remaining) if Vec::is_empty(&remaining) => request.run(true),
                Some(remaining) => Err(remaining),
                None => Err(conflicts),
            }
        }
        other => other,
    };
    let (mut object, managers) = outcome.map_err(|conflicts| conflict_status(&conflicts))?;
    if writer.manager == KUBECTL {
        last_applied::refresh(&mut object, applied);
    }
    managers.write_to(&mut object);
    Ok(object)
}

/// Checks that an applied configuration has the right kind, has no `managedFields` and matches the schema.
///
/// # Errors
/// 400 for the first two, 500 for the last.
pub fn check_applied(applied: &Value, schema: &Schema, gvk: &Gvk) -> Result<(), Status> {
    let api_version = meta::api_version(applied);
    let kind = meta::kind(applied);
    if api_version != gvk.api_version() || kind != gvk.kind {
        return Err(Status::bad_request(format!("invalid object type: {}", describe_type(applied))));
    }
    if applied.pointer("/metadata/managedFields").is_some_and(|fields| !fields.is_null()) {
        return Err(Status::bad_request("metadata.managedFields must be nil"));
    }
    let Some(problems) = describe_problems(&check(applied, schema)) else { return Ok(()) };
    Err(internal_error(format!(
        "failed to create typed patch object ({}): {problems}",
        describe_object(applied)
    )))
}

fn describe_problems(problems: &[String]) -> Option<String> {
    match problems {
        [] => None,
        [one] => Some(one.clone()),
        all => Some(format!("errors:\n  {}", all.join("\n  "))),
    }
}

/// The error for an apply result that does not convert to its kind. `reason` comes from
/// [`crate::decode::check_merged`].
pub fn conversion_failure(object: &Value, reason: &str) -> Status {
    internal_error(format!(
        "failed to convert new object ({}) to proper version ({}): unable to convert unstructured object to {}: {reason}",
        describe_object(object),
        meta::api_version(object),
        describe_type(object)
    ))
}

/// kube-apiserver reports these as internal errors.
fn internal_error(reason: String) -> Status {
    Status::failure(500, "", reason)
}

/// Names an object in error messages.
fn describe_object(object: &Value) -> String {
    format!("{}/{}; {}", meta::namespace(object), meta::name(object), describe_type(object))
}

/// A kind as Go prints it: the core group leaves the part before the slash empty.
fn describe_type(object: &Value) -> String {
    let api_version = meta::api_version(object);
    let slash = if api_version.contains('/') { "" } else { "/" };
    format!("{slash}{api_version}, Kind={}", meta::kind(object))
}

struct ApplyRequest<'a> {
    live: &'a Value,
    applied: &'a Value,
    schema: &'a Schema,
    managers: &'a Managers,
    writer: &'a Writer<'a>,
}

impl ApplyRequest<'_> {
    fn run(&self, force: bool) -> Result<(Value, Managers), Vec<Conflict>> {
        let context = FieldContext::root(self.schema);
        let id = self.writer.id(Operation::Apply);
        let mut managers = self.managers.clone();
        let applied_fields = self.writer.reset.filter(field_set(self.applied, context));
        let last = managers.0.remove(&id);
        let merged = merge(self.live, self.applied, context);
        let object = self.prune_last_applied(merged, last.as_ref(), &managers, &applied_fields);

        let changes = Changes::compute(self.live, &object, self.schema, self.writer, &managers);
        let conflicts = self.conflicts(&managers, &changes);
        if !force && !conflicts.is_empty() {
            return Err(conflicts);
        }
        release_changed_fields(&mut managers, &changes);
        let fields = strip_unowned(applied_fields);
        // A no-op apply does not update the entry's time.
        let time = if object == *self.live { last.and_then(|owner| owner.time) } else { self.writer.time() };
        if !fields.is_empty() {
            let api_version = self.writer.api_version.to_owned();
            managers.0.insert(id, ManagerEntry { api_version, time, fields, unparsed: None });
        }
        Ok((object, managers))
    }

    /// Removes from `merged` the fields that the manager applied last time and no manager applies or owns
    /// now. Those fields are in the API version of that apply.
    fn prune_last_applied(
        &self,
        merged: Value,
        last: Option<&ManagerEntry>,
        managers: &Managers,
        applied_fields: &FieldSet,
    ) -> Value {
        let Some(last) = last else { return merged };
        let context = FieldContext::root(self.schema);
        let other = (last.api_version != self.writer.api_version)
            .then(|| convert::to_version(&merged, &last.api_version))
            .flatten();
        let Some((object, schema)) = other else {
            let all_owned =
                managers.0.values().fold(applied_fields.clone(), |all, owner| all.union(&owner.fields));
            return prune(merged, &last.fields, &all_owned, context, self.writer.release);
        };
        let others = managers.0.values().filter(|owner| owner.api_version == last.api_version);
        let owned = others.fold(FieldSet::default(), |all, owner| all.union(&owner.fields));
        let pruned = prune(object, &last.fields, &owned, FieldContext::root(schema), self.writer.release);
        match convert::to_version(&pruned, self.writer.api_version) {
            // Merge again: pruning in the other version may have removed fields that are applied now.
            Some((object, _)) => merge(&object, self.applied, context),
            None => merged,
        }
    }

    fn conflicts(&self, managers: &Managers, changes: &Changes) -> Vec<Conflict> {
        let mut conflicts = Vec::new();
        for (id, owner) in &managers.0 {
            let fields = owner.fields.intersection(changes.in_version(&owner.api_version));
            if !fields.is_empty() {
                conflicts.push(Conflict { manager: id.display_name(&owner.api_version), fields });
            }
        }
        conflicts
    }
}
