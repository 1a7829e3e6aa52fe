//! Patch: JSON, merge and strategic merge patches.

use std::sync::Arc;

use bytes::Bytes;
use coracle_api::Gvk;
use coracle_api::field::FieldError;
use coracle_api::meta;
use coracle_api::schema::Schema;
use coracle_api::status::Status;
use coracle_api_semantics::decode::{self, FieldValidation};
use coracle_api_semantics::{managed, patch};
use serde_json::Value;

use crate::registry::guaranteed_update::{ObjectUpdate, UpdateTarget, UpdatedObject};
use crate::registry::read::{namespace_of, object_key};
use crate::registry::strategy::ObjectPart;
use crate::registry::{Registry, Reply, bodies};
use crate::request::Call;
use crate::resources::{ResourceRow, ServedObject};

/// The patch types of built-in kinds.
const BUILTIN_TYPES: &[&str] = &[
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    APPLY,
];
/// Those of custom resources, whose schemas have no merge strategies.
const CUSTOM_TYPES: &[&str] = &["application/json-patch+json", "application/merge-patch+json", APPLY];
/// Server-side apply. The CBOR variant is not supported.
const APPLY: &str = "application/apply-patch+yaml";

/// The format of a patch body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PatchType {
    /// RFC 6902.
    Json,
    /// RFC 7396.
    Merge,
    /// Kubernetes' strategic merge patch.
    Strategic,
}

/// Whether a call is a server-side apply.
pub(super) fn is_apply(call: &Call) -> bool {
    call.content_type.as_deref() == Some(APPLY)
}

/// 415 for a media type that is not a patch type.
fn unsupported_patch_type() -> Status {
    let mut status = Status::failure(415, "UnsupportedMediaType", "415: Unsupported Media Type");
    status.details = Some(Box::default());
    status
}

impl PatchType {
    /// The patch type of a request's `Content-Type`.
    ///
    /// # Errors
    /// 415 if it is not a patch type that the resource supports.
    pub(super) fn from_call(row: &ResourceRow, call: &Call) -> Result<Self, Status> {
        let supported = if row.is_custom() { CUSTOM_TYPES } else { BUILTIN_TYPES };
        match call.content_type.as_deref() {
            Some("application/json-patch+json") => Ok(Self::Json),
            Some("application/merge-patch+json") => Ok(Self::Merge),
            Some("application/strategic-merge-patch+json") if !row.is_custom() => Ok(Self::Strategic),
            Some("application/strategic-merge-patch+json" | "application/apply-patch+cbor") => {
                Err(Status::unsupported_media_type(supported))
            }
            _ => Err(unsupported_patch_type()),
        }
    }

    /// Applies a patch to an object and decodes the result against the schema.
    ///
    /// # Errors
    /// 400 for a malformed patch; 422 if it cannot be applied or the result does not decode.
    pub(super) fn apply(
        self,
        object: &Value,
        body: &[u8],
        schema: &Schema,
        gvk: &Gvk,
        validation: FieldValidation,
    ) -> Result<UpdatedObject, Status> {
        let (mut patched, mut warnings) = self.merge(object, body, schema, validation)?;
        let invalid = |detail: String| {
            let value = self.error_value(object, body, schema);
            Status::invalid("", "", "", vec![FieldError::invalid("patch", value, detail)])
        };
        if self == Self::Strategic {
            // A strategic merge patch cannot change `apiVersion` or `kind`.
            meta::set_type(&mut patched, &gvk.api_version(), &gvk.kind);
            warnings.extend(
                decode::check_merged_changes(&mut patched, object, schema)
                    .map_err(|error| invalid(error.to_string()))?,
            );
        } else {
            warnings.extend(
                decode::check_patched(&mut patched, schema).map_err(|error| invalid(error.to_string()))?,
            );
            decode::check_patched_type(&mut patched, gvk).map_err(|status| invalid(status.message))?;
        }
        match validation {
            FieldValidation::Ignore => warnings.clear(),
            FieldValidation::Strict if !warnings.is_empty() => {
                return Err(invalid(format!("strict decoding error: {}", warnings.join(", "))));
            }
            FieldValidation::Strict | FieldValidation::Warn => {}
        }
        Ok(UpdatedObject { object: ServedObject(patched), warnings })
    }

    /// Returns the patched object and warnings about the patch itself.
    fn merge(
        self,
        object: &Value,
        body: &[u8],
        schema: &Schema,
        validation: FieldValidation,
    ) -> Result<(Value, Vec<String>), Status> {
        match self {
            Self::Json => {
                let warnings = match validation {
                    FieldValidation::Ignore => Vec::new(),
                    FieldValidation::Strict | FieldValidation::Warn => patch::check_json(body)?,
                };
                let mut object = object.clone();
                managed::parse_fields_v1(&mut object);
                Ok((patch::json(&object, body)?, warnings))
            }
            Self::Merge => {
                let (patch, warnings) = patch::parse(body).map_err(patch::undecodable)?;
                Ok((patch::merge(object, &patch)?, warnings))
            }
            Self::Strategic => {
                let (patch, warnings) =
                    patch::parse(body).map_err(|error| Status::bad_request(error.to_string()))?;
                Ok((patch::strategic(object, patch, schema)?, warnings))
            }
        }
    }

    /// The value quoted in errors: the patched object, or for a strategic merge the patch.
    fn error_value(self, object: &Value, body: &[u8], schema: &Schema) -> String {
        if self == Self::Strategic {
            return patch::parse(body).map(|(patch, _)| patch::format_for_error(&patch)).unwrap_or_default();
        }
        let Ok((mut patched, _)) = self.merge(object, body, schema, FieldValidation::Ignore) else {
            return String::new();
        };
        managed::parse_fields_v1(&mut patched);
        patched.to_string()
    }
}

/// A patch of an object.
struct PatchObject<'a> {
    kind: PatchType,
    body: Bytes,
    schema: &'a Schema,
    validation: FieldValidation,
    gvk: Gvk,
    namespace: &'a str,
    name: &'a str,
}

impl ObjectUpdate for PatchObject<'_> {
    fn apply(&self, stored: &Value) -> Result<UpdatedObject, Status> {
        let mut patched = self.kind.apply(stored, &self.body, self.schema, &self.gvk, self.validation)?;
        decode::drop_nulls(&mut patched.object, self.schema);
        bodies::ensure_namespace(&mut patched.object, self.namespace)?;
        bodies::check_name(&patched.object, self.name)?;
        Ok(patched)
    }
}

impl Registry {
    /// PATCH of an object, or of a subresource of the same kind.
    pub(super) async fn patch(
        &self,
        row: &Arc<ResourceRow>,
        call: &Call,
        part: ObjectPart,
    ) -> Result<Reply, Status> {
        if is_apply(call) {
            return self.apply(row, call, part).await;
        }
        let key = object_key(row, call)?;
        let kind = PatchType::from_call(row, call)?;
        let namespace = namespace_of(row, call).unwrap_or_default();
        let update = PatchObject {
            kind,
            body: call.body.clone(),
            schema: row.schema.get()?,
            validation: call.field_validation,
            gvk: row.resource.gvk(),
            namespace,
            name: key.name(),
        };
        let options = call.write_options();
        let target = UpdateTarget::from_call(row, &key, part, call, &options);
        let updated = self.guaranteed_update(&target, &update).await?;
        Ok(Reply::object(row, 200, updated.body).with_warnings(updated.warnings))
    }
}
