//! Server-side apply: PATCH with `application/apply-patch+yaml`, which creates the object if it is missing.

use std::sync::Arc;

use coracle_api::Gvk;
use coracle_api::meta;
use coracle_api::schema::Schema;
use coracle_api::status::Status;
use coracle_api_semantics::decode::{self, FieldValidation};
use coracle_api_semantics::managed;
use serde_json::{Map, Value};

use crate::registry::guaranteed_update::{ObjectUpdate, UpdateTarget, UpdatedObject};
use crate::registry::managed_fields::{self, FieldTracking};
use crate::registry::read::{namespace_of, object_key};
use crate::registry::strategy::ObjectPart;
use crate::registry::{Registry, Reply, bodies};
use crate::request::Call;
use crate::resources::{ResourceRow, ServedObject};

/// Maximum attempts when the object is concurrently created and deleted.
const ATTEMPTS_MAX: usize = 4;

/// The parsed body of an apply request.
pub(super) struct ApplyConfiguration {
    /// The partial object.
    pub(super) value: Value,
    /// Decoding warnings.
    pub(super) warnings: Vec<String>,
    /// The deferred error of strict field validation.
    strict_error: Option<String>,
}

impl ApplyConfiguration {
    /// Parses a request's body.
    ///
    /// # Errors
    /// 400 unless it is a YAML mapping.
    pub(super) fn from_call(call: &Call) -> Result<Self, Status> {
        let (mut value, errors) = decode::yaml_document(&call.body)
            .map_err(|error| Status::bad_request(format!("error decoding YAML: {error}")))?;
        decode::normalize_numbers(&mut value);
        let value = match value {
            Value::Null => Value::Object(Map::new()),
            value @ Value::Object(_) => value,
            _ => {
                let message = "json: cannot unmarshal into Go value of type map[string]interface {}";
                return Err(Status::bad_request(format!(
                    "error decoding YAML: error unmarshaling JSON: {message}"
                )));
            }
        };
        let mut warnings = Vec::new();
        let mut strict_error = None;
        match call.field_validation {
            FieldValidation::Strict if !errors.is_empty() => {
                let message = format!("error strict decoding YAML: error converting YAML to JSON: {errors}");
                strict_error = Some(message);
            }
            FieldValidation::Warn => warnings = errors.into_warnings(),
            FieldValidation::Strict | FieldValidation::Ignore => {}
        }
        Ok(Self { value, warnings, strict_error })
    }

    /// Rejects duplicate fields under strict validation. Kubernetes checks this after merging, so merge
    /// errors take precedence.
    ///
    /// # Errors
    /// 400.
    pub(super) fn check_strict(&self) -> Result<(), Status> {
        self.strict_error.as_ref().map_or(Ok(()), |message| Err(Status::bad_request(message.as_str())))
    }
}

/// An update by server-side apply.
struct ApplyObject<'a> {
    row: &'a ResourceRow,
    configuration: &'a ApplyConfiguration,
    schema: &'a Schema,
    gvk: Gvk,
    manager: &'a str,
    part: ObjectPart,
    force: bool,
    namespace: &'a str,
    name: &'a str,
}

impl ApplyObject<'_> {
    /// Merges the configuration into `stored`. The result is canonical and has its `managedFields`.
    fn merge(&self, stored: Option<&Value>) -> Result<Value, Status> {
        let writer = managed_fields::writer(self.row, self.manager, self.part.as_str());
        let mut object =
            managed::apply(stored, &self.configuration.value, self.schema, &self.gvk, &writer, self.force)?;
        let managers = managed_fields::take(&mut object);
        // Unknown fields were rejected; this drops nulls and makes values canonical.
        decode::check_merged(&mut object, self.schema)
            .map_err(|error| managed::conversion_failure(&object, &error.to_string()))?;
        self.configuration.check_strict()?;
        managed_fields::put(&mut object, managers);
        bodies::ensure_namespace(&mut object, self.namespace)?;
        bodies::check_name(&object, self.name)?;
        Ok(object)
    }
}

impl ObjectUpdate for ApplyObject<'_> {
    fn apply(&self, stored: &Value) -> Result<UpdatedObject, Status> {
        self.merge(Some(stored)).map(UpdatedObject::from)
    }
}

impl Registry {
    /// Server-side apply of an object, or of a subresource of the same kind.
    pub(super) async fn apply(
        &self,
        row: &Arc<ResourceRow>,
        call: &Call,
        part: ObjectPart,
    ) -> Result<Reply, Status> {
        let key = object_key(row, call)?;
        let mut configuration = ApplyConfiguration::from_call(call)?;
        let mut warnings = std::mem::take(&mut configuration.warnings);
        let namespace = namespace_of(row, call).unwrap_or_default();
        let update = ApplyObject {
            row,
            configuration: &configuration,
            schema: row.schema.get()?,
            gvk: row.resource.gvk(),
            manager: &call.field_manager,
            part,
            force: is_forced(call),
            namespace,
            name: key.name(),
        };
        let options = call.write_options();
        let tracking = FieldTracking::Done;
        let target = UpdateTarget { tracking, ..UpdateTarget::from_call(row, &key, part, call, &options) };
        for attempt in 1.. {
            let missing = match self.guaranteed_update(&target, &update).await {
                Ok(updated) => {
                    warnings.extend(updated.warnings);
                    return Ok(Reply::object(row, 200, updated.body).with_warnings(warnings));
                }
                Err(status) if status.code == 404 && part == ObjectPart::Object => status,
                Err(status) => return Err(status),
            };
            match self.create_on_apply(&update, row, call).await {
                Ok((body, more)) => {
                    warnings.extend(more);
                    return Ok(Reply::object(row, 201, body).with_warnings(warnings));
                }
                Err(status) if status.reason == "AlreadyExists" && attempt < ATTEMPTS_MAX => {}
                Err(status) if status.reason == "AlreadyExists" => return Err(missing),
                Err(status) => return Err(status),
            }
        }
        Err(Status::internal("server-side apply finished without a result"))
    }

    /// Creates the object from the apply configuration alone.
    async fn create_on_apply(
        &self,
        update: &ApplyObject<'_>,
        row: &Arc<ResourceRow>,
        call: &Call,
    ) -> Result<(bytes::Bytes, Vec<String>), Status> {
        let mut object = update.merge(None)?;
        let uid = meta::uid(&object);
        if !uid.is_empty() {
            let message = format!(
                "uid mismatch: the provided object specified uid {uid}, and no existing object was found"
            );
            return Err(Status::conflict(&row.resource.group, &row.resource.plural, update.name, message));
        }
        call.authorize_create()?;
        // A stale resourceVersion does not prevent creation.
        meta::set(&mut object, "resourceVersion", Value::Null);
        self.create_object(row, call, update.namespace, ServedObject(object), FieldTracking::Done).await
    }
}

/// Whether the `force` parameter is set, which overrides field conflicts.
pub(super) fn is_forced(call: &Call) -> bool {
    call.info.query.flag("force").unwrap_or_default()
}
