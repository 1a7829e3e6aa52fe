//! Compares whether a generated CEL rule compiles within the cost limits, and what it evaluates to.
//!
//! A server evaluates the rules of a schema on its default, so a dry run of a CRD is enough.

use std::sync::LazyLock;

use anyhow::Result;
use proptest::strategy::BoxedStrategy;
use regex::Regex;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{grammar, try_definition};
use crate::cluster::Cluster;
use crate::suite::Suite;

/// The fields of `self`. The default of each is its value.
const FIELDS: &str = include_str!("rules.json");

/// Kubernetes generates the names of object types from the time.
#[expect(clippy::unwrap_used, reason = "the pattern is a constant")]
static TYPE_NAME: LazyLock<Regex> = LazyLock::new(|| Regex::new("selfType[0-9]+").unwrap());
#[expect(clippy::unwrap_used, reason = "the pattern is a constant")]
static FUNCTION: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"[a-zA-Z]+\(").unwrap());

pub struct Rules;

/// An item of `x-kubernetes-validations`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Case(Value);

impl Suite for Rules {
    type Case = Case;

    const NAME: &'static str = "rules";
    const CASES_PER_SEED: usize = 300;

    async fn cases(_kubernetes: &Cluster) -> Result<BoxedStrategy<Case>> {
        grammar::cases(include_str!("rules.grammar"))
    }

    fn label(case: &Case) -> String {
        if case.0["messageExpression"].is_null() { "rule" } else { "message" }.to_owned()
    }

    async fn prepare(_cluster: &Cluster) -> Result<()> {
        Ok(())
    }

    async fn observe(cluster: &Cluster, Case(rule): &Case) -> Result<Value> {
        // The path of a difference names a function, so that those in separate functions are reported separately.
        let source = rule.to_string();
        let function = FUNCTION.find_iter(&source).last().map_or("operator", |found| found.as_str());
        let function = function.trim_end_matches('(');

        // Small schemas keep the error messages short.
        let mut properties: Map<String, Value> = serde_json::from_str(FIELDS)?;
        properties.retain(|name, _| source.contains(name.split('-').next().unwrap_or(name)));
        let mut default = Map::new();
        for (name, property) in &mut properties {
            let value = property.as_object_mut().and_then(|property| property.remove("default"));
            default.extend(value.map(|value| (name.clone(), value)));
        }

        let field = json!({"type": "object", "properties": properties, "x-kubernetes-validations": [rule]});
        let mut schema = json!({"type": "object", "properties": {"f": field}});
        let mut compiled = try_definition(cluster, &schema).await?.outcome();
        compiled["object"].take();
        if let Some(message) = compiled["message"].as_str() {
            compiled["message"] = TYPE_NAME.replace_all(message, "selfType").into();
            return Ok(json!({function: {"steps": [compiled, null]}}));
        }

        schema["properties"]["f"]["default"] = default.into();
        let mut evaluated = try_definition(cluster, &schema).await?.outcome();
        evaluated["object"].take();
        evaluated["result"] = result_in(evaluated["message"].as_str().unwrap_or_default()).into();
        Ok(json!({function: {"steps": [compiled, evaluated]}}))
    }
}

/// Tells a rule that is false from one that fails. The grammar puts the value of a message between `<<` and `>>`.
fn result_in(message: &str) -> &str {
    match message.split_once("<<").and_then(|(_, rest)| rest.split_once(">>")) {
        Some((value, _)) => value,
        None if message.is_empty() => "true",
        None if message.contains("failed rule") => "false",
        None => "error",
    }
}
