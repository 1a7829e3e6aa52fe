//! Reduces the objects of a case to what depends on neither chance nor the order of concurrent writes. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use regex::Regex;
use serde_json::{Map, Value, json};

use super::kubelet;
use crate::normalize::normalize;
use crate::scene::{condition, is_deleting, items, name_of, text};

/// The length of the suffix that `generateName` adds.
const SUFFIX_LENGTH: usize = 5;
/// Warnings that a controller also reports when its cache is briefly stale.
const TRANSIENT_WARNINGS: [&str; 7] = [
    "CalculateExpectedPodCountFailed",
    "FailedDelete",
    "FailedToCreateEndpoint",
    "FailedToUpdateEndpoint",
    "FailedToUpdateEndpointSlices",
    "FailedUpdate",
    "UnexpectedJob",
];
/// Arrays whose order has no meaning.
const UNORDERED: [&str; 7] =
    ["active", "addresses", "endpoints", "notReadyAddresses", "ownerReferences", "ports", "subsets"];

/// Times, and the padding of long names, whose length depends on that of a hash.
#[expect(clippy::unwrap_used, reason = "the pattern is a constant")]
static VARIABLE: LazyLock<Regex> = LazyLock::new(|| Regex::new("[0-9-]{10}T[0-9:]{8}Z|x{100,}").unwrap());

/// Replacements for the parts of names that a controller chose.
#[derive(Default)]
pub struct Aliases {
    /// Generated names, and the prefix of each.
    names: BTreeMap<String, String>,
    /// Hashes of templates and scheduled times of Jobs, in the order of their first appearance.
    revisions: Vec<String>,
}

impl Aliases {
    pub fn learn(&mut self, object: &Value) {
        let name = name_of(object);
        // A pod of a StatefulSet has a `generateName` that is not used.
        let is_ordinal = object["metadata"]["labels"]["apps.kubernetes.io/pod-index"].is_string();
        if object["metadata"]["generateName"].is_string() && !is_ordinal {
            let prefix = &name[..name.len().saturating_sub(SUFFIX_LENGTH)];
            self.names.insert(name.to_owned(), format!("{prefix}*"));
        }

        let owner = &object["metadata"]["ownerReferences"][0]["kind"];
        let has_revision =
            object["kind"] == "ControllerRevision" || owner == "Deployment" || owner == "CronJob";
        if has_revision
            && let Some((_, revision)) = name.rsplit_once('-')
            && !self.revisions.iter().any(|known| known == revision)
        {
            self.revisions.push(revision.to_owned());
        }
    }

    fn replace(&self, original: &str) -> String {
        let mut replaced = original.to_owned();
        for (name, alias) in &self.names {
            replaced = replaced.replace(name, alias);
        }
        for (index, revision) in self.revisions.iter().enumerate() {
            replaced = replaced.replace(revision, &format!("REVISION{index}"));
        }
        VARIABLE.replace_all(&replaced, "...").into_owned()
    }

    /// Replaces the names in all strings, and sorts the arrays that are [`UNORDERED`].
    fn apply(&self, value: Value) -> Value {
        match value {
            Value::String(original) => self.replace(&original).into(),
            Value::Array(items) => items.into_iter().map(|item| self.apply(item)).collect(),
            Value::Object(fields) => {
                let fields = fields.into_iter().map(|(name, value)| {
                    let mut value = self.apply(value);
                    if let Value::Array(items) = &mut value
                        && UNORDERED.contains(&name.as_str())
                    {
                        items.sort_by_cached_key(Value::to_string);
                    }
                    (self.replace(&name), value)
                });
                Value::Object(fields.collect::<BTreeMap<_, _>>().into_iter().collect())
            }
            other => other,
        }
    }
}

/// Returns the summaries by kind and name, and the reasons of warnings. Objects with the same prefix are numbered.
pub fn of_all<'a>(objects: impl Iterator<Item = &'a Value>, aliases: &Aliases) -> Value {
    let mut objects = Vec::from_iter(objects);
    // Kubernetes creates the revision of a deleted StatefulSet again, while the garbage collector deletes it.
    if objects.iter().any(|object| object["kind"] == "StatefulSet" && is_deleting(object)) {
        objects.retain(|object| object["kind"] != "ControllerRevision");
    }

    let mut warnings = BTreeSet::new();
    let mut groups = BTreeMap::<String, Vec<Value>>::new();
    for object in objects {
        if object["kind"] == "Event" {
            let kind = text(&object["involvedObject"]["kind"]);
            let reason = text(&object["reason"]);
            if kind != "Pod" && !TRANSIENT_WARNINGS.contains(&reason) {
                warnings.insert(format!("{kind} {reason}"));
            }
        } else if name_of(object) != "kube-root-ca.crt" {
            let key = format!("{} {}", text(&object["kind"]), aliases.replace(name_of(object)));
            groups.entry(key).or_default().push(of(object, aliases));
        }
    }

    let mut summaries = Map::new();
    for (key, mut group) in groups {
        group.sort_by_cached_key(Value::to_string);
        for (index, summary) in group.into_iter().enumerate() {
            let number = if key.ends_with('*') { index.to_string() } else { String::new() };
            summaries.insert(format!("{key}{number}"), summary);
        }
    }
    json!({"names": Vec::from_iter(summaries.keys()), "objects": summaries, "events": warnings})
}

pub fn of(object: &Value, aliases: &Aliases) -> Value {
    let mut summary = object.clone();
    remove(&mut summary, &["apiVersion", "kind"]);
    let volatile = ["creationTimestamp", "deletionGracePeriodSeconds", "generation", "managedFields"];
    remove(&mut summary["metadata"], &volatile);
    remove(&mut summary["metadata"], &["namespace", "resourceVersion", "uid"]);
    if let Some(annotations) = summary.pointer_mut("/metadata/annotations") {
        remove(annotations, &["endpoints.kubernetes.io/last-change-trigger-time"]);
        if *annotations == json!({}) {
            remove(&mut summary["metadata"], &["annotations"]);
        }
    }

    if object["kind"] == "Pod" {
        summary["status"] = json!({
            "phase": object["status"]["phase"],
            "ready": kubelet::is_ready(object),
            "disruption": condition(object, "DisruptionTarget").map(|condition| &condition["reason"]),
        });
    } else if summary["status"].is_object() {
        summarize_status(&mut summary["status"], object);
    }
    aliases.apply(normalize(summary))
}

fn summarize_status(status: &mut Value, object: &Value) {
    // The number of generations depends on the steps in which a controller scaled the object.
    if let Some(observed) = status.get_mut("observedGeneration") {
        *observed = (*observed == object["metadata"]["generation"] || is_deleting(object)).into();
    }
    if let Some(conditions) = status.get_mut("conditions") {
        let by_type = items(conditions).iter().map(|condition| {
            let mut condition = condition.clone();
            remove(&mut condition, &["observedGeneration"]);
            // The message names an object that was never created.
            if condition["type"] == "ReplicaFailure" || condition["reason"] == "ReplicaSetCreateError" {
                remove(&mut condition, &["message"]);
            }
            (text(&condition["type"]).to_owned(), condition)
        });
        *conditions = Value::Object(by_type.collect());
    }
}

fn remove(object: &mut Value, names: &[&str]) {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|name, _| !names.contains(&name.as_str()));
    }
}
