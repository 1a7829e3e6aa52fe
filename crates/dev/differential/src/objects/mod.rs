//! Creates and updates mutated objects of every built-in kind, and compares what is accepted and stored.
//!
//! A case starts from one of the valid objects in `examples.yaml`. Its requests are dry runs, so cases are independent.

mod mutation;
mod schema;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use anyhow::{Context as _, Result, ensure};
use http::Method;
use proptest::prelude::*;
use proptest::strategy::Union;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::mutation::{Mutation, Mutator};
use self::schema::Document;
use self::values::Vocabulary;
use crate::cluster::{Cluster, JSON};
use crate::suite::Suite;

/// In an example, this character stands for a digit that distinguishes the stored object from a new one.
const PLACEHOLDER: char = '#';
const MUTATIONS_MAX: usize = 4;

#[expect(clippy::expect_used, reason = "the file is a constant")]
static EXAMPLES: LazyLock<Vec<Example>> =
    LazyLock::new(|| coracle_json::yaml::decode(include_str!("examples.yaml")).expect("invalid examples"));

pub struct Objects;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Case {
    /// The name of an example.
    example: String,
    operation: Operation,
    mutations: Vec<Mutation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Operation {
    Create,
    Update,
    /// An update of the `status` subresource.
    Status,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Example {
    /// The resource, followed by `-` and a variant if it has several examples. This is also the object's namespace.
    name: String,
    #[serde(default)]
    is_cluster_scoped: bool,
    /// Whether the server only responds, and stores nothing.
    #[serde(default)]
    is_review: bool,
    object: Value,
}

impl Suite for Objects {
    type Case = Case;

    const NAME: &'static str = "objects";
    const CASES_PER_SEED: usize = 1500;

    async fn cases(kubernetes: &Cluster) -> Result<BoxedStrategy<Case>> {
        ensure_every_kind_has_an_example(kubernetes).await?;
        let vocabulary =
            Arc::new(Vocabulary::of(EXAMPLES.iter().map(|example| example.object(Operation::Create))));

        // The documents are large, and most groups have several examples.
        let mut groups = BTreeMap::new();
        for path in EXAMPLES.iter().map(Example::group_path).collect::<BTreeSet<_>>() {
            let document = Arc::new(Document::new(kubernetes.get(&format!("/openapi/v3{path}")).await?));
            let resources = kubernetes.get(&path).await?;
            groups.insert(path, (document, resources));
        }

        let mut weighted = Vec::new();
        for example in &*EXAMPLES {
            let (document, resources) = &groups[&example.group_path()];
            let status = format!("{}/status", example.resource());
            let has_status = items(&resources["resources"]).any(|resource| resource["name"] == *status);

            for operation in [Operation::Create, Operation::Update, Operation::Status] {
                let is_served = match operation {
                    Operation::Create => true,
                    Operation::Update => !example.is_review,
                    Operation::Status => has_status,
                };
                if is_served {
                    let object = example.object(operation);
                    let mutator =
                        Mutator::new(document, &vocabulary, object, operation == Operation::Status)?;
                    // Large kinds need more cases, but much of their size is the pod template that they share.
                    let weight = u32::try_from(mutator.field_count().isqrt())?;
                    weighted.push((weight, cases_of(example, operation, mutator)));
                }
            }
        }
        // Another example would not be a smaller case.
        let choice =
            Union::new_weighted(weighted.into_iter().map(|(weight, cases)| (weight, Just(cases))).collect());
        Ok(choice.no_shrink().prop_flat_map(|cases| cases).boxed())
    }

    fn label(case: &Case) -> String {
        case.example.clone()
    }

    async fn prepare(cluster: &Cluster) -> Result<()> {
        for example in &*EXAMPLES {
            if !example.is_cluster_scoped {
                cluster.create_namespace(&example.name).await?;
            }
            if !example.is_review {
                cluster.create(&example.collection(), &example.object(Operation::Update)).await?;
            }
        }
        Ok(())
    }

    async fn observe(cluster: &Cluster, case: &Case) -> Result<Value> {
        let example =
            EXAMPLES.iter().find(|example| example.name == case.example).context("unknown example")?;
        let mut object = example.object(case.operation);
        let mut path = example.collection();
        let mut method = Method::POST;
        if case.operation != Operation::Create {
            path = format!("{path}/{}", object["metadata"]["name"].as_str().context("missing name")?);
            method = Method::PUT;

            let status = object["status"].take();
            object = cluster.get(&path).await?;
            if case.operation == Operation::Status {
                path += "/status";
                if !status.is_null() {
                    object["status"] = status;
                }
            }
        }

        for mutation in &case.mutations {
            mutation.apply(&mut object);
        }
        let mut response = cluster.send(method, &format!("{path}?dryRun=All"), JSON, &object).await?;
        if response.is_success() && object["metadata"]["name"].as_str().is_none_or(str::is_empty) {
            // The server has generated the name, and copied it to labels and selectors.
            if let Some(name) = response.body["metadata"]["name"].as_str().filter(|name| !name.is_empty()) {
                response.body = serde_json::from_str(&response.body.to_string().replace(name, "GENERATED"))?;
            }
        }
        if let Some(metadata) = response.body.get_mut("metadata").and_then(Value::as_object_mut) {
            // Only a dry run returns these as they were sent. The storage replaces them.
            metadata.remove("resourceVersion");
            metadata.remove("selfLink");
        }
        Ok(response.outcome())
    }
}

fn cases_of(example: &'static Example, operation: Operation, mutator: Mutator) -> BoxedStrategy<Case> {
    let choices = prop::collection::vec(any::<u64>().no_shrink(), 1..=MUTATIONS_MAX);
    let to_case = move |(focus, choices): (u64, Vec<u64>)| Case {
        example: example.name.clone(),
        operation,
        mutations: mutator.mutations(focus, &choices),
    };
    (any::<u64>().no_shrink(), choices).prop_map(to_case).boxed()
}

/// A newer version of Kubernetes can have a kind that nothing would test.
async fn ensure_every_kind_has_an_example(kubernetes: &Cluster) -> Result<()> {
    let mut paths = BTreeSet::from(["/api/v1".to_owned()]);
    for group in items(&kubernetes.get("/apis").await?["groups"]) {
        let versions = items(&group["versions"]).filter_map(|version| version["groupVersion"].as_str());
        paths.extend(
            versions
                .filter(|version| !version.contains("example.com"))
                .map(|version| format!("/apis/{version}")),
        );
    }

    for path in paths {
        for resource in items(&kubernetes.get(&path).await?["resources"]) {
            let name = resource["name"].as_str().unwrap_or_default();
            let is_tested =
                EXAMPLES.iter().any(|example| example.group_path() == path && example.resource() == name);
            let can_be_created =
                !name.contains('/') && items(&resource["verbs"]).any(|verb| verb == "create");
            ensure!(is_tested || !can_be_created, "examples.yaml has no example for {path}/{name}");
        }
    }
    Ok(())
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

impl Example {
    fn resource(&self) -> &str {
        self.name.split('-').next().unwrap_or_default()
    }

    fn group_path(&self) -> String {
        match self.object["apiVersion"].as_str().unwrap_or_default() {
            "v1" => "/api/v1".to_owned(),
            version => format!("/apis/{version}"),
        }
    }

    fn collection(&self) -> String {
        let scope = if self.is_cluster_scoped { String::new() } else { format!("/namespaces/{}", self.name) };
        format!("{}{scope}/{}", self.group_path(), self.resource())
    }

    /// The object to create, or the stored object that other operations start from.
    fn object(&self, operation: Operation) -> Value {
        let mut object = self.object.clone();
        if !self.is_review && object["metadata"]["name"].is_null() {
            object["metadata"]["name"] = format!("{}{PLACEHOLDER}", self.name).into();
        }
        replace_placeholder(&mut object, if operation == Operation::Create { "1" } else { "2" });
        object
    }
}

fn replace_placeholder(value: &mut Value, digit: &str) {
    match value {
        Value::String(text) => *text = text.replace(PLACEHOLDER, digit),
        Value::Array(items) => items.iter_mut().for_each(|item| replace_placeholder(item, digit)),
        Value::Object(fields) => fields.values_mut().for_each(|field| replace_placeholder(field, digit)),
        _ => {}
    }
}
