//! Error statuses for resource requests.

use coracle_api::status::Status;

use crate::request::Verb;
use crate::resources::ResourceRow;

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

/// 409 after repeated conflicts over an IP, a port or a quota.
pub(crate) fn allocation_conflict() -> Status {
    Status::failure(
        409,
        "Conflict",
        "other masters were faster with an address, a port or a quota; try again",
    )
}

/// 500 without a reason, which kube-apiserver returns for non-API errors such as a non-numeric
/// resourceVersion.
pub(crate) fn internal_without_reason(message: impl Into<String>) -> Status {
    Status::failure(500, "", message)
}
