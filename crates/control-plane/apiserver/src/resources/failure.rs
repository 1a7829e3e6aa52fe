//! Error statuses for resource requests.

use coracle_api::status::{Details, Status};
use coracle_api::{FieldErrors, meta};
use coracle_api_semantics::quote;
use serde_json::Value;

use crate::request::Verb;
use crate::resources::ResourceRow;
use crate::storage::ObjectKey;
use crate::storage::{CORRUPT_OBJECTS_MAX, CorruptObject, EnvelopeError, StorageError, key};

/// The `Retry-After` of a transient failure.
const RETRY_AFTER_S: u32 = 1;
/// The reason of a failed list that covers corrupt objects, and of the cause of a failed read of one.
const STORAGE_READ_ERROR: &str = "StorageReadError";

/// 404 for a resource that the group and version do not have.
pub(crate) fn resource_not_found() -> Status {
    Status::no_such_path()
}

/// 405 for an unsupported verb. The message names the resource if it is custom, or for a watch of a list-only
/// resource.
pub(crate) fn no_such_verb(row: &ResourceRow, verb: Verb) -> Status {
    let resource = &row.resource;
    if row.is_custom() || (verb == Verb::Watch && resource.has_verb(Verb::List.as_str())) {
        return Status::method_not_allowed(&resource.group, &resource.plural, verb.as_str());
    }
    Status::method_unknown()
}

/// 404 for an unknown subresource.
pub(crate) fn no_such_subresource(row: &ResourceRow, name: Option<&str>) -> Status {
    if row.is_custom() { object_not_found(row, name.unwrap_or_default()) } else { resource_not_found() }
}

/// 404 for an object.
pub(crate) fn object_not_found(row: &ResourceRow, name: &str) -> Status {
    Status::not_found(&row.resource.group, &row.resource.plural, name)
}

/// 409 for a conflicting write that is not retried.
pub(crate) fn object_modified(row: &ResourceRow, name: &str) -> Status {
    Status::modified(&row.resource.group, &row.resource.plural, name)
}

/// 409 for a failed UID precondition. `subresource` is a suffix such as `/scale`; `found` is empty if the
/// object is missing.
pub(crate) fn uid_mismatch(
    row: &ResourceRow,
    subresource: &str,
    name: &str,
    expected: &str,
    found: &str,
) -> Status {
    let plural = format!("{}{subresource}", row.resource.plural);
    let message =
        format!("Precondition failed: UID in precondition: {expected}, UID in object meta: {found}");
    Status::conflict(&row.resource.group, &plural, name, message)
}

/// 409 for an update whose UID is not that of the stored object. kube-apiserver's storage layer reports this, and names
/// its own key, without the prefix in a dry run.
pub(crate) fn stored_uid_mismatch(
    row: &ResourceRow,
    key: &ObjectKey,
    dry_run: bool,
    expected: &str,
    found: &str,
) -> Status {
    let group = &*row.resource.group;
    let plural = &*row.resource.plural;
    let directory = match plural {
        _ if row.is_custom() => format!("{group}/{plural}"),
        "apiservices" | "customresourcedefinitions" => format!("{group}/{plural}"),
        "endpoints" => "services/endpoints".to_owned(),
        "ingresses" => "ingress".to_owned(),
        "nodes" => "minions".to_owned(),
        "replicationcontrollers" => "controllers".to_owned(),
        "services" => "services/specs".to_owned(),
        _ => plural.to_owned(),
    };
    let prefix = if dry_run { "" } else { "/registry" };
    let message = format!(
        "StorageError: invalid object, Code: 4, Key: {prefix}/{directory}/{}, ResourceVersion: 0, \
         AdditionalErrorMsg: Precondition failed: UID in precondition: {expected}, UID in object meta: {found}",
        key.suffix()
    );
    Status::conflict(group, plural, key.name(), message)
}

/// 422 for an object that failed validation.
pub(crate) fn invalid_object(row: &ResourceRow, object: &Value, mut errors: FieldErrors) -> Status {
    let stored = &row.stored;
    if !row.is_custom() {
        quote::quote_objects(&mut errors, object, &stored.group, &stored.kind, row.release());
    }
    Status::invalid(&stored.group, &stored.kind, meta::name(object), errors)
}

/// 409 after repeated conflicts over an IP, a port or a quota.
pub(crate) fn allocation_conflict() -> Status {
    Status::failure(
        409,
        "Conflict",
        "another server concurrently allocated the same IP address, port or quota; try again",
    )
}

/// 500 without a reason, which kube-apiserver returns for non-API errors such as a non-numeric
/// resourceVersion.
pub(crate) fn internal_without_reason(message: impl Into<String>) -> Status {
    Status::failure(500, "", message)
}

/// Whether a request failed because it had to read a corrupt object.
pub(crate) fn is_corrupt_object(status: &Status) -> bool {
    let mut causes = status.details.iter().flat_map(|details| &details.causes);
    status.reason == STORAGE_READ_ERROR || causes.any(|cause| cause.reason == STORAGE_READ_ERROR)
}

/// 500 for a list that covers corrupt objects, with one cause per object (KEP-3926).
fn storage_read_error(prefix: &str, objects: &[CorruptObject]) -> Status {
    let path = prefix.strip_prefix(key::ROOT).and_then(|path| path.trim_end_matches('/').split_once('/'));
    let (group, plural) = path.unwrap_or_default();
    let (group, resource) =
        if group == "core" { ("", plural.to_owned()) } else { (group, format!("{plural}.{group}")) };
    let first = objects.first().map(ToString::to_string).unwrap_or_default();
    let more = if objects.len() > 1 { format!(" (and {} more)", objects.len() - 1) } else { String::new() };
    let message = format!("failed to read one or more {resource} from the storage: {first}{more}");
    let mut status = Status::failure(500, STORAGE_READ_ERROR, message);
    status.details = Some(Box::new(Details {
        name: prefix.to_owned(),
        group: group.to_owned(),
        kind: plural.to_owned(),
        ..Details::default()
    }));
    for object in objects {
        status = status.with_cause("UnexpectedServerResponse", object.to_string(), &object.key);
    }
    if objects.len() == CORRUPT_OBJECTS_MAX {
        status = status.with_cause("FieldValueTooMany", "too many errors, the list is truncated", "");
    }
    status
}

/// Unavailability maps to 503 and timeouts to 504. Store errors without a dedicated status are a 500 with
/// the store's message, as in kube-apiserver.
impl From<StorageError> for Status {
    fn from(error: StorageError) -> Self {
        use coracle_store::Error;
        match &error {
            StorageError::Store(source) => match source {
                Error::Compacted { .. } => {
                    Self::expired("The resourceVersion for the provided list is too old.")
                }
                Error::NoLeader | Error::Closed | Error::Unavailable(_) | Error::TooManyRequests => {
                    Self::service_unavailable(source.to_string())
                }
                Error::Timeout | Error::LeaderChanged | Error::WatchLagging => {
                    Self::timeout(source, RETRY_AFTER_S)
                }
                Error::RequestTooLarge => {
                    Self::too_large(format!("limit is {}", coracle_store::REQUEST_BYTES_MAX))
                }
                _ => Self::failure(500, "", source.to_string()),
            },
            StorageError::Envelope(source) => Self::internal(source),
            StorageError::Corrupt(source) => source.clone().into(),
            StorageError::CorruptList { prefix, objects } => storage_read_error(prefix, objects),
            StorageError::TooLargeResourceVersion { .. } => Self::timeout(&error, RETRY_AFTER_S).with_cause(
                "ResourceVersionTooLarge",
                "Too large resource version",
                "",
            ),
        }
    }
}

impl From<CorruptObject> for Status {
    fn from(error: CorruptObject) -> Self {
        let status = Self { details: None, ..Self::internal(&error) };
        status.with_cause(STORAGE_READ_ERROR, error.to_string(), "")
    }
}

impl From<EnvelopeError> for Status {
    fn from(error: EnvelopeError) -> Self {
        Self::internal(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_change_has_the_text_that_helm_retries_on() {
        let status = Status::from(StorageError::Store(coracle_store::Error::LeaderChanged));
        assert_eq!(status.code, 504);
        assert!(status.message.ends_with("etcdserver: leader changed"), "{status}");
    }

    #[test]
    fn a_message_cannot_imitate_a_corrupt_object() {
        assert!(!is_corrupt_object(&Status::internal("webhook failed: StorageError: corrupt object")));
    }
}
