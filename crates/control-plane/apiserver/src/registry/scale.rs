//! The scale subresource: `autoscaling/v1 Scale` as a view of a workload.

use std::sync::Arc;

use bytes::Bytes;
use coracle_api::Gvk;
use coracle_api::field::FieldError;
use coracle_api::meta;
use coracle_api::resource::Subresource;
use coracle_api::schema::{self, Schema};
use coracle_api::status::Status;
use coracle_api_semantics::decode::{self, FieldValidation};
use coracle_api_semantics::{kinds, managed, patch};
use serde_json::{Value, json};

use crate::registry::apply::{self, ApplyConfiguration};
use crate::registry::guaranteed_update::{ObjectUpdate, UpdateTarget, UpdatedObject};
use crate::registry::managed_fields::{self, FieldTracking};
use crate::registry::patch::{PatchType, is_apply};
use crate::registry::read::{namespace_of, object_key};
use crate::registry::scale_conversion::{paths, scale_of, set_scale};
use crate::registry::strategy::ObjectPart;
use crate::registry::{Payload, Registry, Reply, bodies};
use crate::request::{Call, Verb};
use crate::resources::custom::{json_path, value_at};
use crate::resources::{ResourceRow, ServedObject, failure};
use crate::storage::VersionMatch;

/// A write to the Scale.
enum ScaleWrite {
    Replace(Value),
    Patch(PatchType, Bytes),
    /// The apply configuration and the `force` flag.
    Apply(ApplyConfiguration, bool),
}

/// Applies a Scale write to the underlying object.
struct SetScale<'a> {
    row: &'a ResourceRow,
    request: ScaleWrite,
    schema: &'a Schema,
    validation: FieldValidation,
    manager: &'a str,
    namespace: &'a str,
    name: &'a str,
}

impl SetScale<'_> {
    /// Records the owner of the replicas field in `managedFields`.
    fn track_ownership(&self, stored: &Value, object: &mut Value) -> Result<(), Status> {
        let own = ["spec".to_owned(), "replicas".to_owned()];
        let path = paths(self.row).map_or(&own[..], |paths| &paths.spec_replicas);
        let writer = managed_fields::writer(self.row, self.manager, "scale");
        match &self.request {
            ScaleWrite::Apply(applied, force) => {
                let sets_replicas =
                    applied.value.pointer("/spec/replicas").is_some_and(|replicas| !replicas.is_null());
                managed::apply_scale(stored, object, path, sets_replicas, &writer, *force)
            }
            ScaleWrite::Replace(_) | ScaleWrite::Patch(..) => {
                managed::update_scale(stored, object, path, &writer);
                Ok(())
            }
        }
    }
}

impl ObjectUpdate for SetScale<'_> {
    fn apply(&self, stored: &Value) -> Result<UpdatedObject, Status> {
        let UpdatedObject { object: mut desired, warnings } = match &self.request {
            ScaleWrite::Replace(scale) => UpdatedObject::from(scale.clone()),
            ScaleWrite::Patch(kind, body) => {
                kind.apply(&scale_of(self.row, stored), body, self.schema, &gvk(), self.validation)?
            }
            ScaleWrite::Apply(configuration, _) => {
                let applied = &configuration.value;
                managed::check_applied(applied, self.schema, &gvk())?;
                let mut scale = patch::merge(&scale_of(self.row, stored), applied)?;
                decode::check_merged(&mut scale, self.schema)
                    .map_err(|why| managed::conversion_failure(&scale, &why.to_string()))?;
                configuration.check_strict()?;
                UpdatedObject::from(scale)
            }
        };
        bodies::ensure_namespace(&mut desired, self.namespace)?;
        bodies::check_name(&desired, self.name)?;
        if let Some(paths) = paths(self.row)
            && let Some(replicas) =
                desired.pointer("/spec/replicas").and_then(Value::as_i64).filter(|n| *n < 0)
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
        let errors = kinds::validate_scale(&desired);
        if !errors.is_empty() {
            return Err(Status::invalid("autoscaling", "Scale", self.name, errors));
        }
        let uid = meta::uid(&desired);
        let own = meta::uid(stored);
        if !uid.is_empty() && uid != own {
            let subresource = if matches!(self.request, ScaleWrite::Replace(_)) { "" } else { "/scale" };
            return Err(failure::uid_mismatch(self.row, subresource, self.name, uid, own));
        }
        let mut object = stored.clone();
        set_scale(self.row, &mut object, &desired);
        self.track_ownership(stored, &mut object)?;
        let version = meta::resource_version(&desired);
        meta::set(
            &mut object,
            "resourceVersion",
            if version.is_empty() { Value::Null } else { json!(version) },
        );
        Ok(UpdatedObject { object: ServedObject(object), warnings })
    }
}

/// GET, PUT or PATCH of a scale subresource.
pub(super) async fn handle(
    registry: &Registry,
    row: &Arc<ResourceRow>,
    call: &Call,
) -> Result<Reply, Status> {
    let key = object_key(row, call)?;
    if call.info.verb == Verb::Get {
        let object = registry.0.storage.get(&row.stored, &key, VersionMatch::MostRecent).await?;
        let object = object.ok_or_else(|| failure::object_not_found(row, key.name()))?;
        let object = row.decode(object.json())?;
        if let Some(paths) = paths(row).filter(|paths| value_at(&object, &paths.spec_replicas).is_none()) {
            let path = json_path(&paths.spec_replicas);
            return Err(Status::internal(format!("the spec replicas field {path:?} does not exist")));
        }
        return Ok(Reply::ok(Payload::Scale(row.clone(), scale_of(row, &object))));
    }
    let subresource = row.resource.subresource("scale").ok_or_else(failure::resource_not_found)?;
    let namespace = namespace_of(row, call).unwrap_or_default();
    let mut warnings = Vec::new();
    let request = if is_apply(call) && call.info.verb == Verb::Patch {
        let mut configuration = ApplyConfiguration::from_call(call)?;
        warnings = std::mem::take(&mut configuration.warnings);
        ScaleWrite::Apply(configuration, apply::is_forced(call))
    } else if call.info.verb == Verb::Patch {
        ScaleWrite::Patch(PatchType::from_call(row, call)?, call.body.clone())
    } else {
        let mut decoded = bodies::decode_subresource(row, subresource, call, None)?;
        warnings = decoded.warnings;
        bodies::ensure_namespace(&mut decoded.value, namespace)?;
        bodies::check_name(&decoded.value, key.name())?;
        ScaleWrite::Replace(decoded.value)
    };
    let schema = schema::builtin(Subresource::SCALE_SCHEMA)
        .ok_or_else(|| Status::internal(format!("schema {} not found", Subresource::SCALE_SCHEMA)))?;
    let validation = call.field_validation;
    let manager = call.field_manager.as_str();
    let update = SetScale { row, request, schema, validation, manager, namespace, name: key.name() };
    let options = call.write_options();
    let tracking = FieldTracking::Done;
    let target =
        UpdateTarget { tracking, ..UpdateTarget::from_call(row, &key, ObjectPart::Scale, call, &options) };
    let updated = registry.guaranteed_update(&target, &update).await?;
    let object = row.decode(&updated.body)?;
    warnings.extend(updated.warnings);
    Ok(Reply::ok(Payload::Scale(row.clone(), scale_of(row, &object))).with_warnings(warnings))
}

/// The subresource's kind.
fn gvk() -> Gvk {
    Gvk::new("autoscaling", "v1", "Scale")
}
