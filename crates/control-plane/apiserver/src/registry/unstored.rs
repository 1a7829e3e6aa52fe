//! Admission of requests whose object is not stored: connections, reviews and action subresources.

use coracle_api::meta;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use serde_json::Value;

use crate::admission::{AdmissionOutput, Attributes, Operation};
use crate::registry::{Registry, bodies, create};
use crate::request::{Call, RequestInfo};
use crate::resources::{ResourceRow, failure};

/// Runs admission on a `CONNECT` to a pod, Service or node. Returns the mutated `options`.
///
/// # Errors
/// The admission rejection.
pub(crate) async fn admit_connection(
    registry: &Registry,
    info: &RequestInfo,
    user: &UserInfo,
    mut options: Value,
) -> Result<Value, Status> {
    let index = registry.resources();
    let attributes = Attributes {
        operation: Operation::Connect,
        row: index.find("", "v1", &info.plural).ok_or_else(failure::resource_not_found)?,
        subresource: info.subresource.as_deref().unwrap_or_default(),
        namespace: info.namespace.as_deref().unwrap_or_default(),
        name: info.name.as_deref().unwrap_or_default(),
        generate_name: "",
        user,
        dry_run: false,
        options: &Value::Null,
        managed_fields: &Value::Null,
        old: None,
        output: AdmissionOutput::default(),
    };
    registry.0.admission.admit(&attributes, &mut options).await?;
    registry.0.admission.validate(&attributes, &options).await?;
    Ok(options)
}

/// Runs mutating and validating admission on a posted object, such as a review. Returns the warnings.
///
/// # Errors
/// 400 on a namespace mismatch, or the admission rejection.
pub(crate) async fn admit_posted(
    registry: &Registry,
    call: &Call,
    object: &mut Value,
) -> Result<Vec<String>, Status> {
    let info = &call.info;
    let options = call.write_options();
    bodies::ensure_namespace(object, info.namespace.as_deref().unwrap_or_default())?;
    let index = registry.resources();
    let row = index.find(&info.group, &info.version, &info.plural);
    let row = row.ok_or_else(failure::resource_not_found)?;
    let name = info.name.clone().unwrap_or_else(|| meta::name(object).to_owned());
    let subresource = info.subresource.as_deref().unwrap_or_default();
    let attributes = posted_attributes(row, subresource, &name, call, &options);
    registry.0.admission.admit(&attributes, object).await?;
    let mut warnings = create::dedup_owner_references(object);
    registry.0.admission.validate(&attributes, object).await?;
    warnings.extend(attributes.output.into_warnings());
    Ok(warnings)
}

/// Builds the admission attributes of a POST to a subresource.
pub(super) fn posted_attributes<'a>(
    row: &'a ResourceRow,
    subresource: &'a str,
    name: &'a str,
    call: &'a Call,
    options: &'a Value,
) -> Attributes<'a> {
    Attributes {
        operation: Operation::Create,
        row,
        subresource,
        namespace: call.info.namespace.as_deref().unwrap_or_default(),
        name,
        generate_name: "",
        user: &call.user,
        dry_run: call.dry_run,
        options,
        managed_fields: &Value::Null,
        old: None,
        output: AdmissionOutput::default(),
    }
}
