//! The scale subresource: `autoscaling/v1 Scale` as a view of a workload.

use std::sync::Arc;

use bytes::Bytes;
use coracle_api::Gvk;
use coracle_api::field::FieldError;
use coracle_api::meta;
use coracle_api::schema::{self, Schema};
use coracle_api::status::Status;
use coracle_machinery::decode::{self, FieldValidation};
use coracle_machinery::{kinds, managed, patch};
use serde_json::{Value, json};

use crate::registry::apply::{self, Statement};
use crate::registry::change::{ObjectPart, ObjectUpdate, UpdateTarget, UpdatedObject};
use crate::registry::fields::{self, Managers};
use crate::registry::patch::{PatchKind, is_apply};
use crate::registry::read::{namespace_of, target};
use crate::registry::{Registry, Reply, bodies, render};
use crate::request::{Call, Verb};
use crate::resources::custom::{at, json_path};
use crate::resources::{Row, SCALE, ScalePaths, ServedObject, failure};
use crate::storage::VersionMatch;

/// What a request wants of the Scale.
enum Request {
    Replace(Value),
    Patch(PatchKind, Bytes),
    /// What is applied, and whether conflicts are to be won.
    Apply(Statement, bool),
}

/// A write of the Scale as a change of the object behind it.
struct SetScale<'a> {
    row: &'a Row,
    request: Request,
    schema: &'a Schema,
    validation: FieldValidation,
    manager: &'a str,
    namespace: &'a str,
    name: &'a str,
}

impl SetScale<'_> {
    /// Writes down who owns the replicas now.
    fn settle(&self, stored: &Value, object: &mut Value) -> Result<(), Status> {
        let own = ["spec".to_owned(), "replicas".to_owned()];
        let path = paths(self.row).map_or(&own[..], |paths| &paths.spec_replicas);
        let writer = fields::writer(self.row, self.manager, "scale");
        match &self.request {
            Request::Apply(stated, force) => {
                let states =
                    stated.value.pointer("/spec/replicas").is_some_and(|replicas| !replicas.is_null());
                managed::apply_scale(stored, object, path, states, &writer, *force)
            }
            Request::Replace(_) | Request::Patch(..) => {
                managed::update_scale(stored, object, path, &writer);
                Ok(())
            }
        }
    }
}

impl ObjectUpdate for SetScale<'_> {
    fn apply(&self, stored: &Value) -> Result<UpdatedObject, Status> {
        let UpdatedObject { object: mut wanted, warnings } = match &self.request {
            Request::Replace(scale) => UpdatedObject::from(scale.clone()),
            Request::Patch(kind, body) => {
                kind.apply(&scale_of(self.row, stored), body, self.schema, &gvk(), self.validation)?
            }
            Request::Apply(statement, _) => {
                let stated = &statement.value;
                managed::check_statement(stated, self.schema, &gvk())?;
                let mut scale = patch::merge(&scale_of(self.row, stored), stated)?;
                decode::merged(&mut scale, self.schema).map_err(|why| managed::unfit(&scale, &why))?;
                statement.check_strictly()?;
                UpdatedObject::from(scale)
            }
        };
        bodies::ensure_namespace(&mut wanted, self.namespace)?;
        bodies::check_name(&wanted, self.name)?;
        if let Some(paths) = paths(self.row)
            && let Some(replicas) =
                wanted.pointer("/spec/replicas").and_then(Value::as_i64).filter(|n| *n < 0)
        {
            let path = json_path(&paths.spec_replicas);
            let error = FieldError::invalid(path, replicas, "should be a non-negative integer");
            return Err(Status::invalid(
                &self.row.resource.group,
                &self.row.resource.kind,
                self.name,
                vec![error],
            ));
        }
        let errors = kinds::validate_scale(&wanted);
        if !errors.is_empty() {
            return Err(Status::invalid("autoscaling", "Scale", self.name, errors));
        }
        let (uid, own) = (meta::uid(&wanted), meta::uid(stored));
        if !uid.is_empty() && uid != own {
            let part = if matches!(self.request, Request::Replace(_)) { "" } else { "/scale" };
            return Err(failure::other_uid(self.row, part, self.name, uid, own));
        }
        let mut object = stored.clone();
        set_scale(self.row, &mut object, &wanted);
        self.settle(stored, &mut object)?;
        let version = meta::resource_version(&wanted);
        meta::set(
            &mut object,
            "resourceVersion",
            if version.is_empty() { Value::Null } else { json!(version) },
        );
        Ok(UpdatedObject { object: ServedObject(object), warnings })
    }
}

impl Registry {
    /// GET, PUT or PATCH of a scale subresource.
    pub(super) async fn scale(&self, row: &Arc<Row>, call: &Call) -> Result<Reply, Status> {
        let key = target(row, call)?;
        if call.info.verb == Verb::Get {
            let object = self.0.storage.get(&row.stored, &key, VersionMatch::MostRecent).await?;
            let object = object.ok_or_else(|| failure::object_not_found(row, key.name()))?;
            let object = row.decode(object.json())?;
            if let Some(paths) = paths(row).filter(|paths| at(&object, &paths.spec_replicas).is_none()) {
                let path = json_path(&paths.spec_replicas);
                return Err(Status::internal(format!("the spec replicas field {path:?} does not exist")));
            }
            return render::scale(row, &scale_of(row, &object), call.format.shape);
        }
        let part = row.resource.subresource("scale").ok_or_else(failure::resource_not_found)?;
        let namespace = namespace_of(row, call).unwrap_or_default();
        let mut warnings = Vec::new();
        let request = if is_apply(call) && call.info.verb == Verb::Patch {
            let mut statement = Statement::of_call(call)?;
            warnings = std::mem::take(&mut statement.warnings);
            Request::Apply(statement, apply::is_forced(call))
        } else if call.info.verb == Verb::Patch {
            Request::Patch(PatchKind::of_call(row, call)?, call.body.clone())
        } else {
            let mut decoded = bodies::part(row, part, call)?;
            warnings = decoded.warnings;
            bodies::ensure_namespace(&mut decoded.value, namespace)?;
            bodies::check_name(&decoded.value, key.name())?;
            Request::Replace(decoded.value)
        };
        let schema = schema::builtin(SCALE)
            .ok_or_else(|| Status::internal(format!("there is no schema called {}", SCALE)))?;
        let (validation, manager) = (call.field_validation, call.field_manager.as_str());
        let change = SetScale { row, request, schema, validation, manager, namespace, name: key.name() };
        let (options, managers) = (call.write_options(), Managers::Settled);
        let target =
            UpdateTarget { managers, ..UpdateTarget::of_call(row, &key, ObjectPart::Scale, call, &options) };
        let changed = self.change(&target, &change).await?;
        let object = row.decode(&changed.body)?;
        warnings.extend(changed.warnings);
        Ok(render::scale(row, &scale_of(row, &object), call.format.shape)?.with_warnings(warnings))
    }
}

/// The kind that the subresource speaks.
fn gvk() -> Gvk {
    Gvk::new("autoscaling", "v1", "Scale")
}

/// Where a custom resource keeps what its Scale shows; `None` for built-in workloads.
fn paths(row: &Row) -> Option<&ScalePaths> {
    row.custom.as_ref()?.scale.as_ref()
}

/// The Scale of a workload.
pub(super) fn scale_of(row: &Row, object: &Value) -> Value {
    let mut scale = kinds::scale_of(object);
    let Some(paths) = paths(row) else { return scale };
    let number = |path: &[String]| at(object, path).and_then(Value::as_i64).unwrap_or_default();
    let selector = at(object, &paths.label_selector).and_then(Value::as_str).unwrap_or_default();
    let wanted = number(&paths.spec_replicas);
    scale["spec"] = if wanted == 0 { json!({}) } else { json!({"replicas": wanted}) };
    scale["status"] = json!({"replicas": number(&paths.status_replicas)});
    if !selector.is_empty() {
        scale["status"]["selector"] = json!(selector);
    }
    scale
}

/// Gives a workload the replicas of a Scale.
pub(super) fn set_scale(row: &Row, object: &mut Value, scale: &Value) {
    let Some(paths) = paths(row) else { return kinds::set_scale(object, scale) };
    let mut at = object;
    for step in &paths.spec_replicas {
        if !at.is_object() {
            *at = json!({});
        }
        at = &mut at[step.as_str()];
    }
    *at = scale.pointer("/spec/replicas").cloned().unwrap_or_else(|| json!(0));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::ResourceIndex;

    #[test]
    fn a_deployment_shows_and_takes_its_replicas() {
        let index = ResourceIndex::builtin();
        let row = index.find("apps", "v1", "deployments").unwrap();
        let mut object = json!({"kind": "Deployment", "metadata": {"name": "d", "resourceVersion": "4"},
            "spec": {"replicas": 0, "selector": {"matchLabels": {"crew": "pump"},
                "matchExpressions": [{"key": "crew", "operator": "Exists"}, {"key": "old", "operator": "DoesNotExist"}]}}});
        let scale = scale_of(row, &object);
        assert_eq!(scale["spec"], json!({}));
        assert_eq!(scale["status"], json!({"replicas": 0, "selector": "crew=pump,crew,!old"}));
        set_scale(row, &mut object, &json!({"spec": {"replicas": 3}}));
        assert_eq!(scale_of(row, &object)["spec"]["replicas"], 3);
    }
}
