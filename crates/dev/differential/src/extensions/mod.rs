//! The suites for API extensions: CRDs, their CEL rules and objects, and webhooks.

mod admission;
mod certificates;
mod conversion;
mod definitions;
mod grammar;
mod openapi;
mod resources;
mod rules;
mod webhook;

use anyhow::Result;
use http::Method;
use serde_json::{Value, json};

use crate::cluster::{Cluster, JSON, Response};

pub use admission::Admission;
pub use certificates::Certificates;
pub use conversion::Conversion;
pub use definitions::Definitions;
pub use openapi::OpenApi;
pub use resources::Resources;
pub use rules::Rules;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// Returns a CRD of the kind `Widget` with the version `v1`.
fn definition(group: &str, schema: &Value) -> Value {
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("widgets.{group}")},
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "names": {"kind": "Widget", "plural": "widgets"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
        },
    })
}

/// Adds the version `v2`, which is like `v1` but is not stored.
fn add_second_version(definition: &mut Value) {
    let first = definition["spec"]["versions"][0].take();
    let mut second = first.clone();
    second["name"] = "v2".into();
    second["storage"] = false.into();
    definition["spec"]["versions"] = json!([first, second]);
}

/// Creates a CRD as a dry run. The body of a successful response is only the schema.
async fn try_definition(cluster: &Cluster, schema: &Value) -> Result<Response> {
    let path = format!("{DEFINITIONS}?dryRun=All");
    let mut response = cluster.send(Method::POST, &path, JSON, &definition("example.com", schema)).await?;
    if response.is_success() {
        response.body = response.body["spec"]["versions"][0]["schema"]["openAPIV3Schema"].take();
    }
    Ok(response)
}

/// Removes `managedFields`, which the suite for patches compares.
fn remove_managers(object: &mut Value) {
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata.remove("managedFields");
    }
}
