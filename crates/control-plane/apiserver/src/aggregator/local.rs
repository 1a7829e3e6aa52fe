//! Registers APIServices for locally served group versions, so that clients find all of them there.
//!
//! As in kube-aggregator's autoregistration, built-in groups are reconciled once at startup, and custom
//! groups track their CRDs. Both carry a label; removing it opts out. A deleted APIService is always
//! recreated, since its group is still served. For built-in groups, kube-aggregator would wait until its next
//! start.

use std::collections::BTreeMap;
use std::time::Duration;

use coracle_api::meta;
use coracle_api::status::Status;
use futures::{StreamExt, stream};
use serde_json::{Value, json};

use super::{GROUP, PLURAL, RETRY_INTERVAL};
use crate::loopback::{self, DriftWatch, ResourcePath};
use crate::registry::Registry;
use crate::resources::ResourceIndex;

/// Marks managed APIServices; the value selects the mode.
const LABEL: &str = "kube-aggregator.kubernetes.io/automanaged";
/// Reconciled at startup only: built-in groups.
const ON_START: &str = "onstart";
/// Reconciled continuously, and deleted when no longer served: custom resources.
const ALWAYS: &str = "true";
/// Coalesces a burst of changes into one sync.
const DEBOUNCE: Duration = Duration::from_millis(100);
/// Maximum number of concurrent writes.
const WRITES_MAX: usize = 32;

/// The priority of built-in groups, as kube-apiserver has them; discovery lists high ones first.
const GROUP_PRIORITIES: &[(&str, u64)] = &[
    ("", 18_000),
    ("apps", 17_800),
    ("events.k8s.io", 17_750),
    ("authentication.k8s.io", 17_700),
    ("authorization.k8s.io", 17_600),
    ("autoscaling", 17_500),
    ("batch", 17_400),
    ("certificates.k8s.io", 17_300),
    ("networking.k8s.io", 17_200),
    ("policy", 17_100),
    ("rbac.authorization.k8s.io", 17_000),
    ("storage.k8s.io", 16_800),
    ("apiextensions.k8s.io", 16_700),
    ("admissionregistration.k8s.io", 16_700),
    ("scheduling.k8s.io", 16_600),
    ("coordination.k8s.io", 16_500),
    ("node.k8s.io", 16_300),
    ("discovery.k8s.io", 16_200),
    ("flowcontrol.apiserver.k8s.io", 16_100),
    ("resource.k8s.io", 15_900),
    ("storagemigration.k8s.io", 15_800),
];
/// The priority of Coracle's own built-in groups.
const OWN_GROUP_PRIORITY: u64 = 15_700;
/// The group and version priorities of custom resources.
const CUSTOM_PRIORITIES: (u64, u64) = (1_000, 100);

/// Reconciles the local APIServices until the future is dropped.
pub(super) async fn run(registry: &Registry) {
    let mut changes = registry.index_changes();
    let mut drift = DriftWatch::new(vec![ResourcePath::v1(GROUP, PLURAL)]);
    let mut is_start = true;
    loop {
        changes.mark_unchanged();
        // Start watching first, so that a concurrent deletion is not missed.
        let armed = drift.arm(registry).await;
        match armed.and(reconcile(registry, is_start).await) {
            Ok(()) => {
                is_start = false;
                tokio::select! {
                    changed = changes.changed() => if changed.is_err() { return },
                    () = drift.drifted() => {}
                }
                tokio::time::sleep(DEBOUNCE).await;
            }
            Err(status) => {
                tracing::warn!(%status, "failed to register local APIServices");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// A pending write to one APIService.
#[derive(Debug, PartialEq)]
enum Step {
    Create(Value),
    Update(Value),
    Delete(String),
}

async fn reconcile(registry: &Registry, is_start: bool) -> Result<(), Status> {
    let stored = registry.lister().list_readable(GROUP, PLURAL).await?;
    let stored: Vec<Value> = stored.iter().filter_map(|object| object.value()).collect();
    let steps = plan(desired_services(&registry.resources()), &stored, is_start);
    let mut written = stream::iter(steps).map(|step| execute(registry, step)).buffer_unordered(WRITES_MAX);
    while let Some(outcome) = written.next().await {
        outcome?;
    }
    Ok(())
}

async fn execute(registry: &Registry, step: Step) -> Result<(), Status> {
    let all = ResourcePath::v1(GROUP, PLURAL);
    let outcome = match &step {
        Step::Create(service) => loopback::create(registry, all, service).await.map(drop),
        Step::Update(service) => {
            loopback::update(registry, all.named(meta::name(service)), service).await.map(drop)
        }
        Step::Delete(name) => loopback::delete(registry, all.named(name)).await,
    };
    match outcome {
        // A conflict with another server or client; the next sync picks it up.
        Err(status) if matches!(status.code, 404 | 409) => Ok(()),
        other => other,
    }
}

/// One APIService for each group version of the index, by name.
fn desired_services(index: &ResourceIndex) -> BTreeMap<String, Value> {
    let mut desired = BTreeMap::new();
    for row in index.rows() {
        let group = &*row.resource.group;
        let version = &*row.resource.version;
        let name = format!("{version}.{group}");
        if desired.contains_key(&name) {
            continue;
        }
        let (label, (group_priority, priority)) = match row.is_custom() {
            true => (ALWAYS, CUSTOM_PRIORITIES),
            false => (ON_START, priorities(group, version)),
        };
        let mut spec =
            json!({"version": version, "groupPriorityMinimum": group_priority, "versionPriority": priority});
        if !group.is_empty() {
            spec["group"] = group.into();
        }
        let service = json!({
            "apiVersion": format!("{GROUP}/v1"),
            "kind": "APIService",
            "metadata": { "name": name, "labels": { LABEL: label } },
            "spec": spec,
        });
        desired.insert(name, service);
    }
    desired
}

/// The group and version priorities of a built-in group version.
fn priorities(group: &str, version: &str) -> (u64, u64) {
    let group_priority = GROUP_PRIORITIES
        .iter()
        .find(|(known, _)| *known == group)
        .map_or(OWN_GROUP_PRIORITY, |(_, priority)| *priority);
    let version_priority = match (group, version) {
        ("", _) => 1,
        ("autoscaling", "v2") => 30,
        ("flowcontrol.apiserver.k8s.io", _) => 21,
        (_, version) if version.contains("alpha") => 9,
        (_, version) if version.contains("beta") => 12,
        _ => 15,
    };
    (group_priority, version_priority)
}

fn plan(mut desired: BTreeMap<String, Value>, stored: &[Value], is_start: bool) -> Vec<Step> {
    let mut steps = Vec::new();
    let is_managed = |label: &str| label == ALWAYS || is_start && label == ON_START;
    for service in stored {
        let label = meta::labels(service).and_then(|labels| labels.get(LABEL)).and_then(Value::as_str);
        match (desired.remove(meta::name(service)), label) {
            (Some(desired), Some(label)) if is_managed(label) && service["spec"] != desired["spec"] => {
                let mut updated = service.clone();
                updated["spec"] = desired["spec"].clone();
                steps.push(Step::Update(updated));
            }
            (None, Some(label)) if is_managed(label) => {
                steps.push(Step::Delete(meta::name(service).to_owned()))
            }
            _ => {}
        }
    }
    steps.extend(desired.into_values().map(Step::Create));
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    fn desired_builtin() -> BTreeMap<String, Value> {
        desired_services(&ResourceIndex::builtin())
    }

    #[test]
    fn registers_each_group_version_once() {
        let desired = desired_builtin();
        let names = ["v1.", "v1.apps", "v2.autoscaling", "v1.apiregistration.k8s.io"];
        assert!(names.iter().take(3).all(|name| desired.contains_key(*name)), "{:?}", desired.keys());
        let core = &desired["v1."];
        assert_eq!(
            core["spec"],
            json!({"version": "v1", "groupPriorityMinimum": 18_000, "versionPriority": 1})
        );
        assert_eq!(desired["v1.apps"]["spec"]["group"], "apps");
    }

    #[test]
    fn ignores_api_services_without_the_managed_label() {
        let with = |label: Option<&str>, spec: Value| {
            let labels = label.map(|label| json!({ LABEL: label })).unwrap_or_else(|| json!({}));
            json!({"metadata": {"name": "v1.apps", "labels": labels}, "spec": spec})
        };
        let only = || BTreeMap::from([("v1.apps".to_owned(), with(Some(ON_START), json!({"a": 1})))]);
        let other = json!({"a": 2});
        assert_eq!(plan(only(), &[with(None, other.clone())], true), []);
        assert_eq!(plan(only(), &[with(Some(ON_START), other.clone())], false), []);
        let updated = Step::Update(with(Some(ON_START), json!({"a": 1})));
        assert_eq!(plan(only(), &[with(Some(ON_START), other)], true), [updated]);
        assert_eq!(plan(only(), &[], false).len(), 1, "a deleted APIService is recreated");
        assert_eq!(plan(only(), &[], true).len(), 1);
    }

    #[test]
    fn deletes_api_services_of_removed_custom_resources() {
        let gone = json!({"metadata": {"name": "v1.gold.test", "labels": { LABEL: ALWAYS }}, "spec": {}});
        assert_eq!(plan(BTreeMap::new(), &[gone], false), [Step::Delete("v1.gold.test".to_owned())]);
    }

    #[test]
    fn deletes_api_services_of_unserved_built_in_groups_at_startup() {
        let stale = [json!({"metadata": {"name": "v1.resource.k8s.io", "labels": { LABEL: ON_START }}})];
        assert_eq!(plan(BTreeMap::new(), &stale, true), [Step::Delete("v1.resource.k8s.io".to_owned())]);
        assert_eq!(plan(BTreeMap::new(), &stale, false), []);
    }
}
