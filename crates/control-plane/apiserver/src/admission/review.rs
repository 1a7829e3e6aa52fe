//! Builds the AdmissionRequest (`admission.k8s.io/v1`) passed to CEL expressions and webhooks.

use serde_json::{Value, json};

use crate::admission::{Attributes, Operation};
use crate::resources::ResourceRow;

impl Operation {
    /// Its name in rules and reviews.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// Builds the request without `uid` and the objects. `matched` is the resource that the rules matched.
pub(super) fn request(attributes: &Attributes<'_>, matched: &ResourceRow) -> Value {
    let resource = |row: &ResourceRow| {
        let resource = &row.resource;
        json!({ "group": resource.group, "version": resource.version, "resource": resource.plural })
    };
    let kind = |row: &ResourceRow| {
        let resource = &row.resource;
        let mut group = &resource.group;
        let mut version = &resource.version;
        let mut kind = &resource.kind;
        if let Some(subresource) = resource.subresource(attributes.subresource) {
            kind = &subresource.kind;
            if !subresource.version.is_empty() {
                group = &subresource.group;
                version = &subresource.version;
            }
        }
        json!({ "group": group, "version": version, "kind": kind })
    };
    let mut options = attributes.options.clone();
    let kind_of_options = match attributes.operation {
        Operation::Create => Some("CreateOptions"),
        Operation::Update => Some("UpdateOptions"),
        Operation::Delete => Some("DeleteOptions"),
        Operation::Connect => None,
    };
    if let Some(kind) = kind_of_options {
        options["kind"] = json!(kind);
        options["apiVersion"] = json!("meta.k8s.io/v1");
    }
    let mut request = json!({
        "kind": kind(matched),
        "resource": resource(matched),
        "requestKind": kind(attributes.row),
        "requestResource": resource(attributes.row),
        "operation": attributes.operation.as_str(),
        "userInfo": attributes.user,
        "dryRun": attributes.dry_run,
        "options": options,
    });
    if !attributes.name.is_empty() {
        request["name"] = json!(attributes.name);
    }
    // For a Namespace, `namespace` is its own name.
    let is_namespace = attributes.row.is("", "namespaces");
    let namespace = if is_namespace { attributes.name } else { attributes.namespace };
    if !namespace.is_empty() {
        request["namespace"] = json!(namespace);
    }
    if !attributes.subresource.is_empty() {
        request["subResource"] = json!(attributes.subresource);
        request["requestSubResource"] = json!(attributes.subresource);
    }
    request
}
