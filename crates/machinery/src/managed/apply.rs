//! Server-side apply (KEP-555): a manager states the fields that it cares about.
//!
//! The statement is laid over the live object; what the manager stated last time and nobody else
//! owns goes; fields that others own with another value are conflicts, unless they are forced. Two
//! managers may own a field that both state with one value.

use coracle_api::schema::Schema;
use coracle_api::{Gvk, Status, meta};
use serde_json::{Map, Value};

use super::changes::Changes;
use super::check::check;
use super::conflict::{Conflict, conflict_status};
use super::entries::{Entry, Managers, Operation};
use super::form::FieldContext;
use super::last_applied;
use super::merge::merge;
use super::owned::field_set;
use super::prune::prune;
use super::reset::strip_unowned;
use super::set::FieldSet;
use super::update::{Writer, release_changed_fields, track};
use crate::convert;

/// The manager of what was there before the first application.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";
/// The manager whose applications take over from `kubectl apply` without `--server-side`.
const KUBECTL: &str = "kubectl";

/// Applies `applied` to `live`, or to nothing. Answers the object with its managers; it is as the
/// client wrote it in parts, and must still be fitted, defaulted and validated.
///
/// # Errors
/// 400 when the statement is of another kind or names managers, 500 when it does not fit the
/// schema, 409 with a cause for each field that others own with another value.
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

/// Checks that a statement is of the kind, names no managers and fits the schema.
///
/// # Errors
/// 400 for the first two, 500 for the last.
pub fn check_applied(applied: &Value, schema: &Schema, gvk: &Gvk) -> Result<(), Status> {
    let (api_version, kind) = (meta::api_version(applied), meta::kind(applied));
    if api_version != gvk.api_version() || kind != gvk.kind {
        return Err(Status::bad_request(format!("invalid object type: {}", describe_type(applied))));
    }
    if applied.pointer("/metadata/managedFields").is_some_and(|fields| !fields.is_null()) {
        return Err(Status::bad_request("metadata.managedFields must be nil"));
    }
    let problems = check(applied, schema);
    if problems.is_empty() {
        return Ok(());
    }
    let problems = match problems.as_slice() {
        [one] => one.clone(),
        all => format!("errors:\n{}", all.iter().map(|p| format!("  {p}")).collect::<Vec<_>>().join("\n")),
    };
    Err(internal_error(format!(
        "failed to create typed patch object ({}): {problems}",
        describe_object(applied)
    )))
}

/// The failure to make an object of its kind of what an application has made. `why` is that of
/// [`crate::decode::merged`].
pub fn conversion_failure(object: &Value, reason: &str) -> Status {
    internal_error(format!(
        "failed to convert new object ({}) to proper version ({}): unable to convert unstructured object to {}: {reason}",
        describe_object(object),
        meta::api_version(object),
        describe_type(object)
    ))
}

/// What kube-apiserver takes for a failure of its own.
fn internal_error(reason: String) -> Status {
    Status::failure(500, "", reason)
}

/// An object as failures name it.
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
        // An application that changes nothing leaves no time behind.
        let time = if object == *self.live { last.and_then(|owner| owner.time) } else { self.writer.time() };
        if !fields.is_empty() {
            let api_version = self.writer.api_version.to_owned();
            managers.0.insert(id, Entry { api_version, time, fields, unparsed: None });
        }
        Ok((object, managers))
    }

    /// `merged` without what the manager stated last time and nobody states or owns now. What it
    /// stated is in the version of that time.
    fn prune_last_applied(
        &self,
        merged: Value,
        last: Option<&Entry>,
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
            return prune(merged, &last.fields, &all_owned, context);
        };
        let others = managers.0.values().filter(|owner| owner.api_version == last.api_version);
        let owned = others.fold(FieldSet::default(), |all, owner| all.union(&owner.fields));
        let pruned = prune(object, &last.fields, &owned, FieldContext::root(schema));
        match convert::to_version(&pruned, self.writer.api_version) {
            // What is stated now comes back, whoever owned it in the other form.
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
