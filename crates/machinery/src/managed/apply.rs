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
use super::conflict::{Conflict, refusal};
use super::entries::{Managers, Operation, Owner};
use super::form::FieldContext;
use super::last_applied;
use super::merge::merge;
use super::owned::owned;
use super::prune::prune;
use super::reset::strip;
use super::set::Set;
use super::update::{Writer, release_changed_fields, track};
use crate::convert;

/// The manager of what was there before the first application.
const BEFORE: &str = "before-first-apply";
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
    check_statement(applied, schema, gvk)?;
    let mut bare = live.cloned().unwrap_or_else(|| Value::Object(Map::new()));
    let mut managers = Managers::of(&bare);
    meta::set(&mut bare, "managedFields", Value::Null);
    if managers.is_empty() && live.is_some() {
        let before = Writer { manager: BEFORE, ..*writer };
        track(&mut managers, &Value::Object(Map::new()), &bare, schema, &before);
    }
    let application = Application { live: &bare, applied, schema, managers: &managers, writer };
    let outcome = match application.run(force) {
        Err(conflicts) if writer.manager == KUBECTL => {
            let allowed = last_applied::owned_by_annotation(&bare, schema, writer.api_version);
            let left = allowed.map(|allowed| conflicts.iter().filter_map(|c| c.without(&allowed)).collect());
            match left {
                Some(left) if Vec::is_empty(&left) => application.run(true),
                Some(left) => Err(left),
                None => Err(conflicts),
            }
        }
        other => other,
    };
    let (mut object, managers) = outcome.map_err(|conflicts| refusal(&conflicts))?;
    if writer.manager == KUBECTL {
        last_applied::refresh(&mut object, applied);
    }
    managers.put(&mut object);
    Ok(object)
}

/// Checks that a statement is of the kind, names no managers and fits the schema.
///
/// # Errors
/// 400 for the first two, 500 for the last.
pub fn check_statement(applied: &Value, schema: &Schema, gvk: &Gvk) -> Result<(), Status> {
    let (api_version, kind) = (meta::api_version(applied), meta::kind(applied));
    if api_version != gvk.api_version() || kind != gvk.kind {
        return Err(Status::bad_request(format!("invalid object type: {}", shown_type(applied))));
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
    Err(failed(format!("failed to create typed patch object ({}): {problems}", shown(applied))))
}

/// The failure to make an object of its kind of what an application has made. `why` is that of
/// [`crate::decode::merged`].
pub fn unfit(object: &Value, why: &str) -> Status {
    failed(format!(
        "failed to convert new object ({}) to proper version ({}): unable to convert unstructured object to {}: {why}",
        shown(object),
        meta::api_version(object),
        shown_type(object)
    ))
}

/// What kube-apiserver takes for a failure of its own.
fn failed(why: String) -> Status {
    Status::failure(500, "", why)
}

/// An object as failures name it.
fn shown(object: &Value) -> String {
    format!("{}/{}; {}", meta::namespace(object), meta::name(object), shown_type(object))
}

/// A kind as Go prints it: the core group leaves the part before the slash empty.
fn shown_type(object: &Value) -> String {
    let api_version = meta::api_version(object);
    let slash = if api_version.contains('/') { "" } else { "/" };
    format!("{slash}{api_version}, Kind={}", meta::kind(object))
}

struct Application<'a> {
    live: &'a Value,
    applied: &'a Value,
    schema: &'a Schema,
    managers: &'a Managers,
    writer: &'a Writer<'a>,
}

impl Application<'_> {
    fn run(&self, force: bool) -> Result<(Value, Managers), Vec<Conflict>> {
        let place = FieldContext::root(self.schema);
        let id = self.writer.id(Operation::Apply);
        let mut managers = self.managers.clone();
        let stated = self.writer.reset.filter(owned(self.applied, place));
        let last = managers.0.remove(&id);
        let merged = merge(self.live, self.applied, place);
        let object = self.without_last(merged, last.as_ref(), &managers, &stated);

        let changes = Changes::find(self.live, &object, self.schema, self.writer, &managers);
        let conflicts = self.conflicts(&managers, &changes);
        if !force && !conflicts.is_empty() {
            return Err(conflicts);
        }
        release_changed_fields(&mut managers, &changes);
        let fields = strip(stated);
        // An application that changes nothing leaves no time behind.
        let time = if object == *self.live { last.and_then(|owner| owner.time) } else { self.writer.time() };
        if !fields.is_empty() {
            let api_version = self.writer.api_version.to_owned();
            managers.0.insert(id, Owner { api_version, time, fields, unread: None });
        }
        Ok((object, managers))
    }

    /// `merged` without what the manager stated last time and nobody states or owns now. What it
    /// stated is in the version of that time.
    fn without_last(&self, merged: Value, last: Option<&Owner>, managers: &Managers, stated: &Set) -> Value {
        let Some(last) = last else { return merged };
        let place = FieldContext::root(self.schema);
        let other = (last.api_version != self.writer.api_version)
            .then(|| convert::between(&merged, &last.api_version))
            .flatten();
        let Some((object, schema)) = other else {
            let everybody = managers.0.values().fold(stated.clone(), |all, owner| all.union(&owner.fields));
            return prune(merged, &last.fields, &everybody, place);
        };
        let others = managers.0.values().filter(|owner| owner.api_version == last.api_version);
        let owned = others.fold(Set::default(), |all, owner| all.union(&owner.fields));
        let pruned = prune(object, &last.fields, &owned, FieldContext::root(schema));
        match convert::between(&pruned, self.writer.api_version) {
            // What is stated now comes back, whoever owned it in the other form.
            Some((object, _)) => merge(&object, self.applied, place),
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
