//! Applies and patches one object as several field managers, and compares the object after each request.

mod bodies;

use std::sync::LazyLock;

use anyhow::{Context as _, Result};
use http::Method;
use proptest::prelude::*;
use proptest::sample::select;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cluster::{APPLY, Cluster, JSON, JSON_PATCH, MERGE_PATCH, STRATEGIC_PATCH};
use crate::suite::Suite;

const STEPS_MAX: usize = 6;

#[expect(clippy::expect_used, reason = "the file is a constant")]
static SUBJECTS: LazyLock<Vec<Subject>> =
    LazyLock::new(|| coracle_json::yaml::decode(include_str!("subjects.yaml")).expect("invalid subjects"));

pub struct Patches;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Case {
    subject: String,
    steps: Vec<Step>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Step {
    verb: Verb,
    manager: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_status: bool,
    /// An object gets its name when it is sent.
    body: Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Verb {
    Apply,
    ForceApply,
    Update,
    MergePatch,
    StrategicPatch,
    JsonPatch,
}

/// See `subjects.yaml`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Subject {
    name: String,
    collection: String,
    #[serde(default)]
    has_status: bool,
    required: Value,
    fields: Value,
    /// The CRD of a custom resource.
    definition: Option<Value>,
}

impl Suite for Patches {
    type Case = Case;

    const NAME: &'static str = "patches";
    const CASES_PER_SEED: usize = 150;

    async fn cases(_kubernetes: &Cluster) -> Result<BoxedStrategy<Case>> {
        Ok(select(Vec::from_iter(&*SUBJECTS)).no_shrink().prop_flat_map(cases_of).boxed())
    }

    fn label(case: &Case) -> String {
        case.subject.clone()
    }

    async fn prepare(cluster: &Cluster) -> Result<()> {
        cluster.create_namespace("patches").await?;
        for subject in &*SUBJECTS {
            if let Some(definition) = &subject.definition {
                cluster.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition).await?;
                cluster
                    .wait_for("the CRD", async || cluster.get(&subject.collection).await.map(drop))
                    .await?;
            }
        }
        Ok(())
    }

    async fn observe(cluster: &Cluster, case: &Case) -> Result<Value> {
        let subject =
            SUBJECTS.iter().find(|subject| subject.name == case.subject).context("unknown subject")?;
        let name = cluster.unique_name();
        let path = format!("{}/{name}", subject.collection);

        let mut outcomes = Vec::new();
        let mut version = Value::Null;
        for Step { verb, manager, is_status, body } in &case.steps {
            let mut body = body.clone();
            if matches!(verb, Verb::Apply | Verb::ForceApply | Verb::Update) {
                body["metadata"]["name"] = name.as_str().into();
            }
            if *verb == Verb::Update && !version.is_null() {
                body["metadata"]["resourceVersion"] = version.clone();
            }
            let (method, content_type) = verb.request();
            let subresource = if *is_status { "/status" } else { "" };
            let force = if *verb == Verb::ForceApply { "&force=true" } else { "" };
            let url = format!("{path}{subresource}?fieldManager={manager}{force}");

            let mut response = cluster.send(method, &url, content_type, &body).await?;
            if response.is_success() {
                version = response.body["metadata"]["resourceVersion"].clone();
                index_managers(&mut response.body);
            }
            outcomes.push(response.outcome());
        }

        if !version.is_null() {
            // Services would otherwise use up the node ports.
            cluster.delete(&path).await?;
        }
        Ok(json!({"steps": outcomes}))
    }
}

fn cases_of(subject: &'static Subject) -> impl Strategy<Value = Case> {
    use Verb::{Apply, ForceApply, JsonPatch, MergePatch, StrategicPatch, Update};

    let step = |verbs: &'static [Verb], is_status: BoxedStrategy<bool>| {
        let parts = (select(verbs), select(&["a", "b", "c"]), is_status, any::<u64>());
        parts.no_shrink().prop_map(move |(verb, manager, is_status, seed)| Step {
            verb,
            manager: manager.to_owned(),
            is_status,
            body: bodies::generate(subject, verb, seed),
        })
    };
    let verbs = &[
        Apply,
        Apply,
        Apply,
        ForceApply,
        ForceApply,
        Update,
        MergePatch,
        StrategicPatch,
        StrategicPatch,
        JsonPatch,
    ];
    let is_status = prop::bool::weighted(if subject.has_status { 0.2 } else { 0.0 });
    let first = step(&[Apply], Just(false).boxed());
    let rest = prop::collection::vec(step(verbs, is_status.boxed()), 0..STEPS_MAX);
    (first, rest)
        .prop_map(|(first, rest)| Case { subject: subject.name.clone(), steps: [vec![first], rest].concat() })
}

/// Replaces the list of field managers with a map. Their order depends on the second in which each one wrote.
fn index_managers(object: &mut Value) {
    if let Some(managers) = object.pointer_mut("/metadata/managedFields")
        && let Value::Array(entries) = managers.take()
    {
        let key = |entry: &Value| {
            ["manager", "operation", "subresource"]
                .map(|name| entry[name].as_str().unwrap_or_default())
                .join(" ")
        };
        *managers = Value::Object(entries.into_iter().map(|entry| (key(&entry), entry)).collect());
    }
}

impl Verb {
    fn request(self) -> (Method, &'static str) {
        match self {
            Self::Apply | Self::ForceApply => (Method::PATCH, APPLY),
            Self::Update => (Method::PUT, JSON),
            Self::MergePatch => (Method::PATCH, MERGE_PATCH),
            Self::StrategicPatch => (Method::PATCH, STRATEGIC_PATCH),
            Self::JsonPatch => (Method::PATCH, JSON_PATCH),
        }
    }
}
