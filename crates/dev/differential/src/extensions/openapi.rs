//! Compares the list types, the scalar types and the references to objects in the OpenAPI documents.
//!
//! Coracle takes its descriptions and fields from the newest Kubernetes release, so this compares only which
//! descriptions are present.

use anyhow::Result;
use proptest::sample::select;
use proptest::strategy::{BoxedStrategy, Strategy as _};
use serde_json::{Map, Value, json};

use super::{DEFINITIONS, definition};
use crate::cluster::Cluster;
use crate::suite::Suite;

const CUSTOM: &str = "apis/example.com/v1";
const DOCUMENTS: [&str; 5] = ["api/v1", "apis/apps/v1", "apis/batch/v1", "apis/policy/v1", CUSTOM];
/// The endings of the names of definitions that many kinds use, and that are the same in all releases.
const SHARED_TYPES: [&str; 6] =
    [".IntOrString", ".Quantity", ".Time", ".LocalObjectReference", "EnvSource", ".SecretKeySelector"];

pub struct OpenApi;

impl Suite for OpenApi {
    /// The path of a document below `/openapi/v3`.
    type Case = String;

    const NAME: &'static str = "openapi";
    const CASES_PER_SEED: usize = 6;

    async fn cases(_kubernetes: &Cluster) -> Result<BoxedStrategy<String>> {
        Ok(select(&DOCUMENTS).no_shrink().prop_map(str::to_owned).boxed())
    }

    fn label(case: &String) -> String {
        case.clone()
    }

    async fn prepare(cluster: &Cluster) -> Result<()> {
        cluster.create(DEFINITIONS, &definition("example.com", &json!({"type": "object"}))).await?;
        cluster
            .wait_for("the CRD", async || cluster.get(&format!("/openapi/v3/{CUSTOM}")).await.map(drop))
            .await
    }

    async fn observe(cluster: &Cluster, case: &String) -> Result<Value> {
        let document = cluster.get(&format!("/openapi/v3/{case}")).await?;
        let schemas = document["components"]["schemas"].as_object().into_iter().flatten();
        let observed = schemas.filter_map(|(name, schema)| {
            let observation = if name.ends_with("List") && schema["properties"]["items"].is_object() {
                outline(schema)
            } else if SHARED_TYPES.iter().any(|suffix| name.ends_with(suffix)) {
                keywords(schema)
            } else {
                return None;
            };
            Some((name.clone(), observation))
        });
        Ok(Value::Object(observed.collect()))
    }
}

fn outline(schema: &Value) -> Value {
    let properties = schema["properties"].as_object().into_iter().flatten();
    let described: Map<String, Value> = properties
        .map(|(name, property)| (name.clone(), property["description"].is_string().into()))
        .collect();
    json!({"isDescribed": schema["description"].is_string(), "properties": described, "required": schema["required"]})
}

fn keywords(schema: &Value) -> Value {
    let names = ["type", "format", "oneOf", "required", "x-kubernetes-int-or-string"];
    names.into_iter().map(|name| (name, schema[name].clone())).collect()
}
