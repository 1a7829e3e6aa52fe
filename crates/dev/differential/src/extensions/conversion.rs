//! Compares the effects of a conversion webhook's generated responses, and whether a changed webhook is called again.

use std::sync::LazyLock;

use anyhow::Result;
use http::Method;
use proptest::strategy::BoxedStrategy;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::webhook::{self, HttpResponse, Reply, Scripts};
use super::{DEFINITIONS, add_second_version, definition, grammar, remove_managers};
use crate::cluster::{Cluster, JSON};
use crate::suite::Suite;

/// The versions of `ConversionReview`. Each has a CRD, in a group of that name.
const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];

/// The script for an object, by its name.
static SCRIPTS: LazyLock<Scripts<Script>> = LazyLock::new(Scripts::new);

pub struct Conversion;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Case {
    /// The version of the review.
    version: String,
    reply: Reply,
}

#[derive(Clone, Default)]
struct Script {
    reply: Reply,
    /// What the webhook writes to `spec.release`.
    release: u32,
}

impl Suite for Conversion {
    type Case = Case;

    const NAME: &'static str = "conversion";
    const CASES_PER_SEED: usize = 40;
    // Kubernetes delays each POST to a new CRD by two seconds.
    const CONCURRENCY: usize = 40;

    async fn cases(_kubernetes: &Cluster) -> Result<BoxedStrategy<Case>> {
        grammar::cases(include_str!("conversion.grammar"))
    }

    fn label(case: &Case) -> String {
        case.version.clone()
    }

    async fn prepare(cluster: &Cluster) -> Result<()> {
        cluster.create_namespace("conversion").await?;
        let client = webhook::start_trusted(respond).await?;
        let fields = json!({"size": {"type": "integer", "default": 7}, "release": {"type": "integer"}});
        let schema =
            json!({"type": "object", "properties": {"spec": {"type": "object", "properties": fields}}});
        for version in REVIEW_VERSIONS {
            let mut definition = definition(&format!("{version}.example.com"), &schema);
            add_second_version(&mut definition);
            let webhook = json!({"clientConfig": client, "conversionReviewVersions": [version]});
            definition["spec"]["conversion"] = json!({"strategy": "Webhook", "webhook": webhook});
            cluster.create(DEFINITIONS, &definition).await?;
            cluster.wait_for("the CRD", async || cluster.get(&collection(version)).await.map(drop)).await?;
        }
        Ok(())
    }

    async fn observe(cluster: &Cluster, case: &Case) -> Result<Value> {
        let name = SCRIPTS.unique_name();
        let collection = collection(&case.version);
        let path = format!("{collection}/{name}");
        let api_version = format!("{}.example.com/v2", case.version);
        let object = json!({"apiVersion": api_version, "kind": "Widget", "metadata": {"name": name}, "spec": {"size": 1}});

        // A faulty response for a stored object would break the watch cache that all cases share.
        let dry_run = format!("{collection}?dryRun=All");
        let steps = [
            (Method::POST, &dry_run, &object, Script { reply: case.reply.clone(), release: 1 }),
            (Method::POST, &collection, &object, Script { release: 1, ..Script::default() }),
            (Method::GET, &path, &Value::Null, Script { release: 1, ..Script::default() }),
            (Method::GET, &path, &Value::Null, Script { release: 2, ..Script::default() }),
        ];
        let mut outcomes = Vec::new();
        for (method, path, body, script) in steps {
            SCRIPTS.with(|scripts| scripts.insert(name.clone(), script));
            let mut response = cluster.send(method, path, JSON, body).await?;
            remove_managers(&mut response.body);
            outcomes.push(response.outcome());
        }
        SCRIPTS.with(|scripts| scripts.remove(&name));
        cluster.delete(&path).await?;
        Ok(json!({"steps": outcomes}))
    }
}

fn collection(review_version: &str) -> String {
    format!("/apis/{review_version}.example.com/v2/namespaces/conversion/widgets")
}

fn respond(_uri: &http::Uri, review: Value) -> Result<HttpResponse> {
    let mut objects = review["request"]["objects"].clone();
    let name = objects[0]["metadata"]["name"].as_str().unwrap_or_default();
    let script = SCRIPTS.with(|scripts| scripts.get(name).cloned()).unwrap_or_default();
    for object in objects.as_array_mut().into_iter().flatten() {
        object["apiVersion"] = review["request"]["desiredAPIVersion"].clone();
        object["spec"]["release"] = script.release.into();
    }
    script.reply.to(&review, json!({"result": {"status": "Success"}, "convertedObjects": objects}))
}
