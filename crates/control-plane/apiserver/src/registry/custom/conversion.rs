//! Conversion between custom resource versions: the `None` strategy, which only rewrites `apiVersion`, or a
//! webhook (`ConversionReview`, apiextensions.k8s.io/v1).

use std::sync::Arc;
use std::time::Duration;

use coracle_api::field::FieldError;
use coracle_api::resource::Resource;
use coracle_api::status::Status;
use coracle_api::{meta, names};
use coracle_api_semantics::convert::Conversion;
use coracle_api_semantics::decode;
use serde_json::{Value, json};
use tokio::runtime::Handle;

use crate::outbound::{self, AddressError, CallError, Outbound, ReviewError, ReviewKind, Server};
use crate::resources::schema::{CustomSchema, SchemaRef};
use crate::resources::{StoredKind, failure};

/// Timeout of a webhook call, as in kube-apiserver.
const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(30);

/// A version and its schema.
type VersionSchema = (String, Arc<CustomSchema>);

/// The conversion between the storage version and a served one; `None` if none is needed. Pass `webhook`
/// whenever stored objects may be in another version.
pub(super) fn for_served_version(
    stored: &StoredKind,
    resource: &Resource,
    schema: &Arc<CustomSchema>,
    webhook: Option<&Webhook>,
) -> Option<Box<dyn Conversion>> {
    let SchemaRef::Custom(own) = stored.schema() else { return None };
    let api_version = resource.api_version();
    if stored.api_version == api_version && webhook.is_none() {
        return None;
    }
    let served = (api_version, schema.clone());
    let stored = (stored.api_version.clone(), own.clone());
    Some(match webhook {
        Some(webhook) => Box::new(WebhookConversion { webhook: webhook.clone(), served, stored }),
        None => Box::new(NoneConversion { kind: resource.kind.to_string(), served, stored }),
    })
}

/// A webhook failure, worded as in kube-apiserver to follow "conversion webhook for …".
#[derive(Debug, thiserror::Error)]
enum ConversionError {
    /// The CRD's `clientConfig` is invalid.
    #[error("failed: {0}")]
    Address(Arc<AddressError>),
    #[error("failed: {0}")]
    Call(#[from] CallError),
    #[error("failed: {0}")]
    Review(#[from] ReviewError),
    #[error("failed: expected webhook response of {expected}, got {received}")]
    Type { expected: String, received: String },
    #[error("failed: no response provided")]
    NoResponse,
    #[error("failed: expected response.uid={expected:?}, got {received:?}")]
    Uid { expected: String, received: String },
    /// The webhook reported a failure without a message.
    #[error("failed: response.result.status was '{status}', not 'Success'")]
    Status { status: String },
    #[error("failed: {message}")]
    Refused { message: String },
    #[error("returned {received} objects, expected {expected}")]
    Count { received: usize, expected: usize },
    /// `location` gives the object's index, or is empty.
    #[error("returned invalid object{location}: {source}")]
    Object { location: String, source: ObjectError },
    #[error("returned invalid metadata: {0}")]
    Metadata(MetadataError),
    /// A converted object cannot be decoded. Unlike the others, this message does not name the webhook.
    #[error("{0}")]
    Undecodable(String),
}

/// Invalid labels or annotations of a converted object.
#[derive(Debug, thiserror::Error)]
enum MetadataError {
    #[error("invalid metadata.{field} of type {found} in converted object")]
    NotMap { field: &'static str, found: &'static str },
    #[error("metadata.{field}[{key}] must be a string, but is {found} in converted object")]
    NotString { field: &'static str, key: String, found: &'static str },
    #[error("{0}")]
    Value(FieldError),
}

/// A mismatch between a converted object and the request.
#[derive(Debug, thiserror::Error)]
enum ObjectError {
    #[error("invalid groupVersion (expected {expected}, received {received})")]
    Version { expected: String, received: String },
    #[error("invalid kind (expected {expected}, received {received})")]
    Kind { expected: String, received: String },
    #[error("must have the same {field}: {before} != {after}")]
    Identity { field: &'static str, before: String, after: String },
}

/// The webhook of a definition.
#[derive(Clone)]
pub(super) struct Webhook {
    outbound: Outbound,
    /// The server and path, or the error in `clientConfig`.
    location: Result<(Server, String), Arc<AddressError>>,
    review_version: String,
}

impl Webhook {
    /// Reads the webhook from a CRD spec; `None` unless the strategy is `Webhook`.
    pub(super) fn from_spec(spec: &Value, outbound: &Outbound) -> Option<Self> {
        let conversion = spec.get("conversion").filter(|value| meta::text(value, "strategy") == "Webhook")?;
        let client = conversion.pointer("/webhook/clientConfig").unwrap_or(&Value::Null);
        let versions = conversion.pointer("/webhook/conversionReviewVersions").and_then(Value::as_array);
        let known = |version: &&str| matches!(*version, "v1" | "v1beta1");
        let review = versions.into_iter().flatten().filter_map(Value::as_str).find(known).unwrap_or("v1");
        let location = outbound::parse_client_config(client).map_err(Arc::new);
        Some(Self { outbound: outbound.clone(), location, review_version: review.to_owned() })
    }

    /// Converts objects to the version `desired`, preserving their order.
    ///
    /// # Errors
    /// If the call fails or the response is invalid.
    async fn convert(&self, mut objects: Vec<Value>, desired: &str) -> Result<Vec<Value>, ConversionError> {
        let (server, path) =
            self.location.as_ref().map_err(|error| ConversionError::Address(error.clone()))?;
        if self.outbound.skips(server).webhooks {
            objects.iter_mut().for_each(|object| object["apiVersion"] = desired.into());
            return Ok(objects);
        }
        let uid = uuid::Uuid::new_v4().to_string();
        let review = json!({
            "kind": "ConversionReview",
            "apiVersion": format!("apiextensions.k8s.io/{}", self.review_version),
            "request": { "uid": uid, "desiredAPIVersion": desired, "objects": objects },
        });
        let mut reply = self.outbound.post_json(server, path, &review, WEBHOOK_TIMEOUT).await?;
        ReviewKind::CONVERSION.check(&reply, &self.review_version)?;
        if let Some((expected, received)) =
            ReviewKind::CONVERSION.undeclared_type(&reply, &self.review_version)
        {
            return Err(ConversionError::Type { expected, received });
        }
        let mut response = reply["response"].take();
        if response.is_null() {
            return Err(ConversionError::NoResponse);
        }
        let value = meta::text(&response, "uid");
        if self.review_version == "v1" && value != uid {
            return Err(ConversionError::Uid { expected: uid, received: value.to_owned() });
        }
        let result = response.get("result").unwrap_or(&Value::Null);
        let status = meta::text(result, "status");
        if status != "Success" {
            return Err(match meta::text(result, "message") {
                "" => ConversionError::Status { status: status.to_owned() },
                message => ConversionError::Refused { message: message.to_owned() },
            });
        }
        let mut converted = match response["convertedObjects"].take() {
            Value::Array(converted) => converted,
            _ => Vec::new(),
        };
        if converted.len() != objects.len() {
            return Err(ConversionError::Count { received: converted.len(), expected: objects.len() });
        }
        for (at, (converted, input)) in converted.iter_mut().zip(&objects).enumerate() {
            check_decodable(converted).map_err(ConversionError::Undecodable)?;
            check(converted, input, desired).map_err(|source| {
                let has_index = !matches!(source, ObjectError::Identity { .. });
                let location = if has_index { format!(" at index {at}") } else { String::new() };
                ConversionError::Object { location, source }
            })?;
            restore_metadata(converted, input).map_err(ConversionError::Metadata)?;
        }
        Ok(converted)
    }
}

fn check_decodable(converted: &Value) -> Result<(), String> {
    match converted {
        Value::Object(_) if meta::kind(converted).is_empty() => {
            Err(format!("Object 'Kind' is missing in '{converted}'"))
        }
        Value::Object(_) | Value::Null => Ok(()),
        other => {
            let found = coracle_api_semantics::go_json_type(other);
            Err(format!("json: cannot unmarshal {found} into Go value of type map[string]interface {{}}"))
        }
    }
}

/// Checks that a converted object has the desired version and the original's kind and identity.
fn check(converted: &Value, input: &Value, desired: &str) -> Result<(), ObjectError> {
    let version = meta::api_version(converted);
    let kind = meta::kind(converted);
    let expected = meta::kind(input);
    if version != desired {
        return Err(ObjectError::Version { expected: desired.to_owned(), received: version.to_owned() });
    }
    if kind != expected {
        return Err(ObjectError::Kind { expected: expected.to_owned(), received: kind.to_owned() });
    }
    let name: fn(&Value) -> &str = meta::name;
    for (field, of) in [("name", name), ("namespace", meta::namespace), ("UID", meta::uid)] {
        let before = of(input);
        let after = of(converted);
        if before != after {
            let before = before.to_owned();
            let after = after.to_owned();
            return Err(ObjectError::Identity { field, before, after });
        }
    }
    Ok(())
}

/// Restores the original metadata; a webhook may change only labels and annotations.
fn restore_metadata(converted: &mut Value, input: &Value) -> Result<(), MetadataError> {
    let mut metadata = input.get("metadata").cloned().unwrap_or_default();
    for field in ["labels", "annotations"] {
        let given = converted.pointer(&format!("/metadata/{field}")).cloned().unwrap_or_default();
        if !given.is_null() && !given.is_object() {
            return Err(MetadataError::NotMap { field, found: coracle_api_semantics::go_type(&given) });
        }
        for (key, value) in given.as_object().into_iter().flatten() {
            if !value.is_string() {
                return Err(MetadataError::NotString {
                    field,
                    key: key.clone(),
                    found: coracle_api_semantics::go_type(value),
                });
            }
            if let Some(error) = entry_error(field, key, value.as_str().unwrap_or_default()) {
                return Err(MetadataError::Value(error));
            }
        }
        match (metadata.as_object_mut(), given) {
            (Some(metadata), Value::Null) => drop(metadata.remove(field)),
            (Some(metadata), given) => drop(metadata.insert(field.to_owned(), given)),
            (None, _) => {}
        }
    }
    converted["metadata"] = metadata;
    Ok(())
}

/// Returns the first error of a label or an annotation.
fn entry_error(field: &str, key: &str, value: &str) -> Option<FieldError> {
    let first = |path: &str, text: &str, messages: Vec<String>| {
        messages.into_iter().next().map(|message| FieldError::invalid(path, text, message))
    };
    if field == "labels" {
        first("metadata.labels", key, names::qualified_name(key))
            .or_else(|| first("metadata.labels", value, names::label_value(value)))
    } else {
        // Only annotations may have capitals in their prefix. kube-apiserver names the field in the singular.
        first("metadata.annotation", key, names::qualified_name(&key.to_lowercase()))
    }
}

/// The `Webhook` conversion strategy.
struct WebhookConversion {
    webhook: Webhook,
    served: VersionSchema,
    stored: VersionSchema,
}

impl WebhookConversion {
    /// Blocks on the webhook with `block_in_place`. This is rare, since converted objects are cached (see
    /// [`crate::resources`]).
    fn convert(
        &self,
        mut objects: Vec<Value>,
        (desired, schema): &VersionSchema,
    ) -> Result<Vec<Value>, Status> {
        // Objects written under an earlier storage version may already be in the desired one.
        let differ: Vec<usize> =
            (0..objects.len()).filter(|at| meta::api_version(&objects[*at]) != desired).collect();
        if !differ.is_empty() {
            let foreign: Vec<Value> = differ.iter().map(|at| objects[*at].take()).collect();
            let first = foreign.first().unwrap_or(&Value::Null);
            let from = format!("{}, Kind={}", meta::api_version(first), meta::kind(first));
            let input = || Handle::current().block_on(self.webhook.convert(foreign, desired));
            let converted = tokio::task::block_in_place(input).map_err(|error| {
                failure::internal_without_reason(match error {
                    ConversionError::Undecodable(message) => message,
                    error => format!("conversion webhook for {from} {error}"),
                })
            })?;
            for (at, converted) in differ.into_iter().zip(converted) {
                objects[at] = converted;
            }
        }
        let schema = schema.get()?;
        for object in &mut objects {
            decode::prune(object, schema);
        }
        Ok(objects)
    }

    fn convert_one(&self, object: Value, target: &VersionSchema) -> Result<Value, Status> {
        let mut converted = self.convert(vec![object], target)?;
        converted.pop().ok_or_else(|| Status::internal("conversion returned no object"))
    }
}

impl Conversion for WebhookConversion {
    fn to_served(&self, stored: Value) -> Result<Value, Status> {
        self.convert_one(stored, &self.served)
    }

    fn to_stored(&self, served: Value) -> Result<Value, Status> {
        self.convert_one(served, &self.stored)
    }

    fn all_to_served(&self, stored: Vec<Value>) -> Result<Vec<Value>, Status> {
        self.convert(stored, &self.served)
    }
}

/// The `None` conversion strategy: rewrites `apiVersion` and prunes to the target schema.
struct NoneConversion {
    kind: String,
    served: VersionSchema,
    stored: VersionSchema,
}

impl NoneConversion {
    fn rename(&self, mut object: Value, (api_version, schema): &VersionSchema) -> Result<Value, Status> {
        meta::set_type(&mut object, api_version, &self.kind);
        decode::prune(&mut object, schema.get()?);
        Ok(object)
    }
}

impl Conversion for NoneConversion {
    fn to_served(&self, stored: Value) -> Result<Value, Status> {
        self.rename(stored, &self.served)
    }

    fn to_stored(&self, served: Value) -> Result<Value, Status> {
        self.rename(served, &self.stored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restricts_conversion_webhook_changes() {
        let input = json!({"apiVersion": "g/v1", "kind": "K", "metadata": {"name": "a", "finalizers": ["x/y"],
            "labels": {"old": "1"}}});
        let reply = |metadata: Value| json!({"apiVersion": "g/v2", "kind": "K", "metadata": metadata});
        let mut good = reply(json!({"name": "a", "annotations": {"new": "2"}}));
        check(&good, &input, "g/v2").unwrap();
        restore_metadata(&mut good, &input).unwrap();
        assert_eq!(
            good["metadata"],
            json!({"name": "a", "finalizers": ["x/y"], "annotations": {"new": "2"}})
        );
        assert!(restore_metadata(&mut reply(json!({"name": "a", "labels": {"a b": ""}})), &input).is_err());
        let rows = [
            (reply(json!({"name": "b"})), "g/v2", "must have the same name: a != b"),
            (reply(json!({"name": "a"})), "g/v3", "invalid groupVersion (expected g/v3, received g/v2)"),
        ];
        for (converted, desired, want) in rows {
            assert_eq!(check(&converted, &input, desired).unwrap_err().to_string(), want);
        }
    }
}
