//! Installs a CRD with a generated schema, and compares which values it accepts and how it stores them.

use anyhow::{Result, ensure};
use http::Method;
use proptest::strategy::BoxedStrategy;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{DEFINITIONS, definition, grammar, remove_managers};
use crate::cluster::{APPLY, Cluster, JSON, MERGE_PATCH, Response};
use crate::difference::Difference;
use crate::suite::Suite;

const GRAMMAR: &str = concat!(include_str!("resources.grammar"), include_str!("schemas.grammar"));

pub struct Resources;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Case {
    /// The schema of the field `f`.
    schema: Value,
    /// The values that updates give to the field.
    values: Vec<Value>,
    /// Whether the first value is stored before the schema applies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_ratcheted: bool,
}

/// The only object of a CRD.
struct Widget<'a> {
    cluster: &'a Cluster,
    group: String,
    version: Value,
    /// How many of the requests that write the CRD and create the object were accepted.
    prepared: u32,
}

impl Suite for Resources {
    type Case = Case;

    const NAME: &'static str = "resources";
    const CASES_PER_SEED: usize = 50;
    const CONCURRENCY: usize = 8;
    const SHRINK_STEPS_MAX: usize = 16;

    async fn cases(_kubernetes: &Cluster) -> Result<BoxedStrategy<Case>> {
        grammar::cases(GRAMMAR)
    }

    fn label(case: &Case) -> String {
        case.schema["format"].as_str().or(case.schema["type"].as_str()).unwrap_or("untyped").to_owned()
    }

    async fn prepare(cluster: &Cluster) -> Result<()> {
        cluster.create_namespace("resources").await
    }

    async fn observe(cluster: &Cluster, case: &Case) -> Result<Value> {
        let group = format!("{}.example.com", cluster.unique_name());
        let mut widget = Widget { cluster, group, version: Value::Null, prepared: 0 };
        let outcomes = widget.run(case).await?;
        cluster.delete(&format!("{DEFINITIONS}/widgets.{}", widget.group)).await?;
        Ok(json!({"prepared": widget.prepared, "steps": outcomes}))
    }

    /// Only Coracle has accepted the schema, or the object.
    fn blocks_release(difference: &Difference, _kubernetes: &Value) -> bool {
        difference.path == "/prepared" && difference.actual.as_u64() > difference.expected.as_u64()
    }
}

impl Widget<'_> {
    async fn run(&mut self, case: &Case) -> Result<Vec<Value>> {
        let untyped = json!({"x-kubernetes-preserve-unknown-fields": true});
        let first = self.definition(if case.is_ratcheted { &untyped } else { &case.schema }, 1);
        if !self.cluster.send(Method::POST, DEFINITIONS, JSON, &first).await?.is_success() {
            return Ok(vec!["invalid schema".into()]);
        }
        self.prepared += 1;

        // Kubernetes delays a POST to a new CRD by two seconds, but not a patch.
        self.wait_for_revision(1).await?;
        let created = self.apply("a", "").await?;
        self.version = created.body["metadata"]["resourceVersion"].clone();
        if !created.is_success() {
            return Ok(vec![created.outcome()]);
        }
        self.prepared += 1;

        let mut outcomes = Vec::new();
        if case.is_ratcheted {
            outcomes.push(self.update(&case.values[0]).await?);
            let path = format!("{DEFINITIONS}/widgets.{}", self.group);
            let second = self.definition(&case.schema, 2);
            let patch = json!({"spec": {"versions": second["spec"]["versions"]}});
            if !self.cluster.send(Method::PATCH, &path, MERGE_PATCH, &patch).await?.is_success() {
                return Ok(vec!["invalid schema".into()]);
            }
            self.prepared += 1;
            self.wait_for_revision(2).await?;
        }
        for value in &case.values {
            outcomes.push(self.update(value).await?);
        }
        Ok(outcomes)
    }

    /// Returns a CRD whose deprecation warning shows the `revision`.
    fn definition(&self, field: &Value, revision: u32) -> Value {
        let mut definition = definition(&self.group, &json!({"type": "object", "properties": {"f": field}}));
        let version = &mut definition["spec"]["versions"][0];
        version["deprecated"] = true.into();
        version["deprecationWarning"] = format!("revision {revision}").into();
        definition
    }

    /// Waits until the server uses a revision of the CRD.
    async fn wait_for_revision(&self, revision: u32) -> Result<()> {
        let is_used = async || {
            let response = self.apply("probe", "&dryRun=All").await?;
            let expected = format!("revision {revision}");
            ensure!(response.warnings.iter().any(|warning| warning.contains(&expected)), "{}", response.body);
            Ok(())
        };
        self.cluster.wait_for("the CRD", is_used).await
    }

    async fn apply(&self, name: &str, query: &str) -> Result<Response> {
        let path = format!("{}/{name}?fieldManager=test{query}", self.collection());
        let object =
            json!({"apiVersion": format!("{}/v1", self.group), "kind": "Widget", "metadata": {"name": name}});
        self.cluster.send(Method::PATCH, &path, APPLY, &object).await
    }

    async fn update(&mut self, value: &Value) -> Result<Value> {
        let object = json!({
            "apiVersion": format!("{}/v1", self.group),
            "kind": "Widget",
            "metadata": {"name": "a", "resourceVersion": self.version},
            "f": value,
        });
        let mut response =
            self.cluster.send(Method::PUT, &format!("{}/a", self.collection()), JSON, &object).await?;
        if response.is_success() {
            self.version = response.body["metadata"]["resourceVersion"].clone();
            remove_managers(&mut response.body);
        }
        Ok(response.outcome())
    }

    fn collection(&self) -> String {
        format!("/apis/{}/v1/namespaces/resources/widgets", self.group)
    }
}
