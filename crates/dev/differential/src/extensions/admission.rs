//! Compares the reviews that admission webhooks receive, and the effects of their generated responses.
//!
//! Every variant of a webhook is registered once. Each case has a namespace, whose labels select its variants.

use std::collections::{BTreeMap, HashSet};
use std::sync::LazyLock;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use proptest::strategy::BoxedStrategy;
use regex::Regex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::webhook::{self, HttpResponse, Reply, Scripts};
use super::{DEFINITIONS, add_second_version, definition, grammar, remove_managers};
use crate::cluster::{APPLY, Cluster, JSON, MERGE_PATCH, Response};
use crate::difference::Difference;
use crate::normalize::normalize;
use crate::severity::is_success;
use crate::suite::Suite;

/// The collection and the object of each subject. `NAMESPACE` stands for the namespace of a case.
const SUBJECTS: &str = include_str!("admission.json");

static SCRIPTS: LazyLock<Scripts<Script>> = LazyLock::new(Scripts::new);
#[expect(clippy::unwrap_used, reason = "the pattern is a constant")]
static GENERATED_NAME: LazyLock<Regex> = LazyLock::new(|| Regex::new("generated-[a-z0-9]{5}").unwrap());

pub struct Admission;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Case {
    subject: String,
    /// An HTTP method, `APPLY` or `DELETECOLLECTION`.
    method: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    subresource: Option<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    query: String,
    /// The body of the request. When the subject is created, this replaces its metadata.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    body: Value,
    /// Whether the object does not exist before the request. This is implied when it is created with `POST`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_absent: bool,
    /// The mutating webhooks `first` and `second`, and `validating`.
    hooks: BTreeMap<String, Hook>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Hook {
    version: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    fails_open: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_reinvoked: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    patch: Option<Value>,
    #[serde(flatten)]
    reply: Reply,
}

struct Script {
    hooks: BTreeMap<String, Hook>,
    /// What the webhooks have received, in order.
    reviews: Vec<Value>,
}

impl Suite for Admission {
    type Case = Case;

    const NAME: &'static str = "admission";
    const CASES_PER_SEED: usize = 150;

    async fn cases(_kubernetes: &Cluster) -> Result<BoxedStrategy<Case>> {
        grammar::cases(include_str!("admission.grammar"))
    }

    fn label(case: &Case) -> String {
        format!("{} {}", case.method, case.subject)
    }

    async fn prepare(cluster: &Cluster) -> Result<()> {
        let replicas =
            json!({"type": "object", "properties": {"replicas": {"type": "integer", "default": 1}}});
        let schema = json!({"type": "object", "properties": {"spec": replicas, "status": replicas}});
        let mut definition = definition("example.com", &schema);
        let scale = json!({"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"});
        definition["spec"]["versions"][0]["subresources"] = json!({"status": {}, "scale": scale});
        add_second_version(&mut definition);
        cluster.create(DEFINITIONS, &definition).await?;

        let client = webhook::start_trusted(respond).await?;
        let configurations = [("mutating", &["first", "second"][..]), ("validating", &["validating"])];
        for (kind, roles) in configurations {
            let webhooks: Vec<Value> = roles.iter().flat_map(|role| variants(role, &client)).collect();
            let path = format!("/apis/admissionregistration.k8s.io/v1/{kind}webhookconfigurations");
            cluster.create(&path, &json!({"metadata": {"name": kind}, "webhooks": webhooks})).await?;
        }

        let hook = json!({"version": "v1"});
        let probe =
            json!({"subject": "widget-v2", "method": "POST", "hooks": {"first": hook, "validating": hook}});
        let probe = serde_json::from_value(probe)?;
        let are_called = async || {
            let observation = Self::observe(cluster, &probe).await?;
            ensure!(observation["steps"][0]["called"] == json!(["first", "validating"]), "{observation}");
            Ok(())
        };
        cluster.wait_for("the webhooks", are_called).await
    }

    async fn observe(cluster: &Cluster, case: &Case) -> Result<Value> {
        let namespace = SCRIPTS.unique_name();
        let subjects: Value = serde_json::from_str(&SUBJECTS.replace("NAMESPACE", &namespace))?;
        let collection = subjects[&case.subject]["collection"].as_str().context("unknown subject")?;
        let mut object = subjects[&case.subject]["object"].clone();
        let path = format!("{collection}/{}", object["metadata"]["name"].as_str().unwrap_or_default());

        let labels: Value = case.hooks.iter().map(|(role, hook)| (role, hook.variant())).collect();
        if case.subject == "namespace" {
            object["metadata"]["labels"] = labels;
        } else {
            cluster
                .create("/api/v1/namespaces", &json!({"metadata": {"name": namespace, "labels": labels}}))
                .await?;
        }
        if case.subject == "pod" {
            let accounts = format!("/api/v1/namespaces/{namespace}/serviceaccounts");
            cluster.create(&accounts, &json!({"metadata": {"name": "default"}})).await?;
        }
        if !case.is_absent && !case.is_create() {
            let created = cluster.create(collection, &object).await?;
            if case.method == "PUT" {
                object = created;
                object["metadata"]["finalizers"] = json!(["example.com/a"]);
            }
        }

        let script = Script { hooks: case.hooks.clone(), reviews: Vec::new() };
        SCRIPTS.with(|scripts| scripts.insert(namespace.clone(), script));
        let mut response = case.send(cluster, collection, &path, object).await?;
        let mut script =
            SCRIPTS.with(|scripts| scripts.remove(&namespace)).context("the script is missing")?;
        if case.subject == "pod" && case.method.starts_with("DELETE") {
            script.remove_repeated_reviews();
        }
        let mut stored = cluster.send(Method::GET, &path, JSON, &Value::Null).await?;

        remove_managers(&mut response.body);
        remove_managers(&mut stored.body);
        if let Some(Value::Array(items)) = response.body.get_mut("items") {
            items.iter_mut().for_each(remove_managers);
        }
        let called: Vec<&Value> = script.reviews.iter().map(|review| &review["role"]).collect();
        let steps = json!([
            {"called": called, "outcome": response.outcome()},
            {"steps": script.reviews},
            stored.outcome(),
        ]);
        let steps = GENERATED_NAME.replace_all(&steps.to_string(), "generated").parse::<Value>()?;
        Ok(normalize(json!({"steps": steps})))
    }

    /// The stored object differs after a request that Kubernetes has rejected.
    fn blocks_release(difference: &Difference, kubernetes: &Value) -> bool {
        difference.path.starts_with("/steps/2/") && !is_success(&kubernetes["steps"][0]["outcome"]["code"])
    }
}

impl Case {
    fn is_create(&self) -> bool {
        self.method == "POST" && self.subresource.is_none()
    }

    async fn send(
        &self,
        cluster: &Cluster,
        collection: &str,
        path: &str,
        mut object: Value,
    ) -> Result<Response> {
        let path = match &self.subresource {
            Some(subresource) => format!("{path}/{subresource}"),
            None if self.is_create() || self.method == "DELETECOLLECTION" => collection.to_owned(),
            None => path.to_owned(),
        };
        if self.is_create() && !self.body.is_null() && self.subject != "namespace" {
            object["metadata"] = self.body["metadata"].clone();
        }
        let (method, content_type, body) = match self.method.as_str() {
            "APPLY" => (Method::PATCH, APPLY, &object),
            "PATCH" => (Method::PATCH, MERGE_PATCH, &self.body),
            "PUT" => (Method::PUT, JSON, &object),
            "POST" if self.is_create() => (Method::POST, JSON, &object),
            "POST" => (Method::POST, JSON, &self.body),
            _ => (Method::DELETE, JSON, &self.body),
        };
        cluster.send(method, &format!("{path}?{}", self.query), content_type, body).await
    }
}

impl Script {
    /// kube-apiserver marks a pod as terminating and then removes it. If its cache has not yet seen the first write, it
    /// repeats the reviews of the old pod.
    fn remove_repeated_reviews(&mut self) {
        let mut seen = HashSet::new();
        self.reviews.retain(|review| seen.insert(normalize(review.clone())));
    }
}

impl Hook {
    /// The label value that selects a webhook with these settings.
    fn variant(&self) -> String {
        format!("{}-{}-{}", self.version, self.fails_open, self.is_reinvoked)
    }
}

/// Returns a webhook for each combination of settings.
fn variants(role: &str, client: &Value) -> Vec<Value> {
    let mut webhooks = Vec::new();
    for (version, fails_open) in [("v1", false), ("v1", true), ("v1beta1", false)] {
        for is_reinvoked in [false, true] {
            let variant =
                Hook { version: version.to_owned(), fails_open, is_reinvoked, ..Hook::default() }.variant();
            let rule = |resource: &str, scope: &str| json!({"apiGroups": ["*"], "apiVersions": ["v1"], "operations": ["*"], "resources": [resource], "scope": scope});
            let mut webhook = json!({
                "name": format!("{variant}.{role}.example.com"),
                "clientConfig": client,
                "admissionReviewVersions": [version],
                "failurePolicy": if fails_open { "Ignore" } else { "Fail" },
                "sideEffects": "None",
                "timeoutSeconds": 30,
                "namespaceSelector": {"matchLabels": {role: variant}},
                "rules": [rule("*/*", "Namespaced"), rule("namespaces", "Cluster")],
            });
            webhook["clientConfig"]["url"] =
                format!("{}/{role}", client["url"].as_str().unwrap_or_default()).into();
            if is_reinvoked && role != "validating" {
                webhook["reinvocationPolicy"] = "IfNeeded".into();
            }
            webhooks.push(webhook);
        }
    }
    webhooks
}

fn respond(uri: &http::Uri, review: Value) -> Result<HttpResponse> {
    let role = uri.path().trim_start_matches('/');
    let request = &review["request"];
    let namespace = request["namespace"].as_str().or(request["name"].as_str()).unwrap_or_default();
    let hook = SCRIPTS.with(|scripts| {
        let script = scripts.get_mut(namespace)?;
        script
            .reviews
            .push(json!({"role": role, "query": uri.query(), "review": comparable(review.clone())}));
        script.hooks.get(role).cloned()
    });
    // The requests that prepare a case have no script.
    let hook = hook.unwrap_or_default();

    let mut response = json!({"allowed": true});
    if let Some(patch) = &hook.patch {
        response["patch"] = STANDARD.encode(patch.to_string()).into();
        response["patchType"] = "JSONPatch".into();
    }
    hook.reply.to(&review, response)
}

/// Removes the administrator's identity, and reduces `managedFields` to whether it is present.
fn comparable(mut review: Value) -> Value {
    review["request"]["userInfo"].take();
    for name in ["object", "oldObject"] {
        if let Some(managers) = review.pointer_mut(&format!("/request/{name}/metadata/managedFields")) {
            *managers = "MANAGERS".into();
        }
    }
    review
}
