//! LimitRanger: enforces a namespace's LimitRanges on containers, pods and claims. Missing requests and
//! limits are defaulted; values out of range are rejected.

use std::collections::{BTreeMap, HashSet};

use coracle_api::excerpt::CAUSES_MAX;
use coracle_api::meta::{self, text};
use coracle_api::quantity::Quantity;
use coracle_api::status::Status;
use futures::future::BoxFuture;
use serde_json::{Value, json};

use crate::admission::{Attributes, Handles, Operation, Plugin, get_or_insert, items};

/// The pod annotation that lists the defaults applied.
const ANNOTATION: &str = "kubernetes.io/limit-ranger";
/// Fixed-point scale for printing ratios with six decimals.
const RATIO_SCALE: i128 = 1_000_000;

/// Quantities by resource name.
type ResourceList = BTreeMap<String, Quantity>;

/// The plugin.
pub(super) struct LimitRanger;

impl Plugin for LimitRanger {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        sets_pod_resources(attributes)
            || attributes.is(Operation::Create, "", "persistentvolumeclaims")
            || attributes.is(Operation::Update, "", "persistentvolumeclaims")
    }

    fn admit<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a mut Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            if sets_pod_resources(attributes) && !meta::is_deleting(object) {
                for range in limit_ranges(attributes.namespace, handles).await? {
                    apply_defaults(object, &range);
                }
            }
            Ok(())
        })
    }

    fn validate<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            if meta::is_deleting(object) {
                return Ok(());
            }
            for range in limit_ranges(attributes.namespace, handles).await? {
                let violations = if sets_pod_resources(attributes) {
                    pod_violations(object, &range)
                } else {
                    claim_violations(object, &range)
                };
                match violations.as_slice() {
                    [] => {}
                    [one] => return Err(attributes.forbidden(one)),
                    more => return Err(attributes.forbidden(format!("[{}]", more.join(", ")))),
                }
            }
            Ok(())
        })
    }
}

/// Whether the request sets a pod's resources: a create or a resize.
fn sets_pod_resources(attributes: &Attributes<'_>) -> bool {
    let is_resize = attributes.operation == Operation::Update && attributes.subresource == "resize";
    attributes.is(Operation::Create, "", "pods") || (is_resize && attributes.row.is("", "pods"))
}

/// Lists a namespace's LimitRanges, including any that this server has just created.
async fn limit_ranges(namespace: &str, handles: &Handles) -> Result<Vec<Value>, Status> {
    let found = handles.lister.list_in("", "limitranges", namespace).await?;
    Ok(found.iter().filter_map(|range| range.value()).collect())
}

fn limits(range: &Value) -> &[Value] {
    range.get("spec").map(|spec| items(spec, "limits")).unwrap_or_default()
}

/// Parses the map of quantities at a JSON pointer, skipping invalid entries.
fn resource_list(object: &Value, pointer: &str) -> ResourceList {
    let map = object.pointer(pointer).and_then(Value::as_object);
    map.into_iter()
        .flatten()
        .filter_map(|(name, value)| Some((name.clone(), Quantity::from_value(value).ok()?)))
        .collect()
}

/// Applies a LimitRange's default requests and limits to a pod's containers.
fn apply_defaults(pod: &mut Value, range: &Value) {
    let mut requests = ResourceList::new();
    let mut most = ResourceList::new();
    for limit in limits(range).iter().filter(|limit| text(limit, "type") == "Container") {
        requests.extend(resource_list(limit, "/defaultRequest"));
        most.extend(resource_list(limit, "/default"));
    }
    let mut applied: Vec<String> = Vec::new();
    for (list, noun) in [("containers", "container"), ("initContainers", "init container")] {
        let containers = pod.pointer_mut(&format!("/spec/{list}")).and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten() {
            let name = text(container, "name").to_owned();
            for (kind, defaults) in [("request", &requests), ("limit", &most)] {
                let set = add_missing(container, &format!("{kind}s"), defaults);
                if !set.is_empty() {
                    applied.push(format!("{} {kind} for {noun} {name}", set.join(", ")));
                }
            }
        }
    }
    if applied.is_empty() {
        return;
    }
    let annotations =
        get_or_insert(pod, "metadata", json!({})).and_then(|m| get_or_insert(m, "annotations", json!({})));
    if let Some(annotations) = annotations.and_then(Value::as_object_mut) {
        let reported = format!("LimitRanger plugin set: {}", applied.join("; "));
        annotations.insert(ANNOTATION.to_owned(), reported.into());
    }
}

/// Adds missing entries to a container's limits or requests and returns their resource names.
fn add_missing(container: &mut Value, kind: &str, defaults: &ResourceList) -> Vec<String> {
    let mut added = Vec::new();
    if defaults.is_empty() {
        return added;
    }
    let resources =
        get_or_insert(container, "resources", json!({})).and_then(|r| get_or_insert(r, kind, json!({})));
    let Some(own) = resources.and_then(Value::as_object_mut) else { return added };
    for (name, amount) in defaults {
        if !own.contains_key(name) {
            own.insert(name.clone(), amount.to_string().into());
            added.push(name.clone());
        }
    }
    added
}

/// Returns a pod's violations of a LimitRange, deduplicated.
fn pod_violations(pod: &Value, range: &Value) -> Vec<String> {
    let mut violations = Violations::default();
    let spec = pod.get("spec").unwrap_or(&Value::Null);
    for limit in limits(range) {
        match text(limit, "type") {
            "Container" => {
                for container in items(spec, "containers").iter().chain(items(spec, "initContainers")) {
                    let requests = resource_list(container, "/resources/requests");
                    violations.check(limit, &requests, &resource_list(container, "/resources/limits"));
                }
            }
            "Pod" => violations.check(limit, &pod_total(spec, "requests"), &pod_total(spec, "limits")),
            _ => {}
        }
    }
    violations.messages
}

/// Returns a claim's violations of a LimitRange. Only requests are checked.
fn claim_violations(claim: &Value, range: &Value) -> Vec<String> {
    let mut violations = Violations::default();
    let requests = resource_list(claim, "/spec/resources/requests");
    for limit in limits(range).iter().filter(|limit| text(limit, "type") == "PersistentVolumeClaim") {
        for (name, bound) in resource_list(limit, "/min") {
            violations.check_min("PersistentVolumeClaim", &name, bound, requests.get(&name), None);
        }
        for (name, bound) in resource_list(limit, "/max") {
            let constraint = format!("maximum {name} usage per PersistentVolumeClaim is {bound}");
            match requests.get(&name) {
                None => violations.add(format!("{constraint}.  No request is specified")),
                Some(request) if *request > bound => {
                    violations.add(format!("{constraint}, but request is {request}"));
                }
                Some(_) => {}
            }
        }
    }
    violations.messages
}

/// Violation messages, worded as in kube-apiserver, in order and without duplicates.
#[derive(Default)]
struct Violations {
    messages: Vec<String>,
    reported: HashSet<String>,
}

impl Violations {
    /// Every container can violate every bound, so only the first [`CAUSES_MAX`] messages are stored.
    fn add(&mut self, violation: String) {
        if self.messages.len() < CAUSES_MAX && self.reported.insert(violation.clone()) {
            self.messages.push(violation);
        }
    }

    fn check(&mut self, limit: &Value, requests: &ResourceList, limits: &ResourceList) {
        let ty = text(limit, "type");
        for (name, bound) in resource_list(limit, "/min") {
            self.check_min(ty, &name, bound, requests.get(&name), limits.get(&name));
        }
        for (name, bound) in resource_list(limit, "/max") {
            self.check_max(ty, &name, bound, requests.get(&name), limits.get(&name));
        }
        for (name, bound) in resource_list(limit, "/maxLimitRequestRatio") {
            self.check_ratio(ty, &name, bound, requests.get(&name), limits.get(&name));
        }
    }

    fn check_min(
        &mut self,
        ty: &str,
        name: &str,
        bound: Quantity,
        request: Option<&Quantity>,
        limit: Option<&Quantity>,
    ) {
        let constraint = format!("minimum {name} usage per {ty} is {bound}");
        match (request, limit) {
            (None, _) => self.add(format!("{constraint}.  No request is specified")),
            (Some(request), _) if *request < bound => {
                self.add(format!("{constraint}, but request is {request}"))
            }
            (_, Some(limit)) if *limit < bound => self.add(format!("{constraint}, but limit is {limit}")),
            _ => {}
        }
    }

    fn check_max(
        &mut self,
        ty: &str,
        name: &str,
        bound: Quantity,
        request: Option<&Quantity>,
        limit: Option<&Quantity>,
    ) {
        let constraint = format!("maximum {name} usage per {ty} is {bound}");
        match (request, limit) {
            (_, None) => self.add(format!("{constraint}.  No limit is specified")),
            (_, Some(limit)) if *limit > bound => self.add(format!("{constraint}, but limit is {limit}")),
            (Some(request), _) if *request > bound => {
                self.add(format!("{constraint}, but request is {request}"))
            }
            _ => {}
        }
    }

    fn check_ratio(
        &mut self,
        ty: &str,
        name: &str,
        bound: Quantity,
        request: Option<&Quantity>,
        limit: Option<&Quantity>,
    ) {
        let constraint = format!("{name} max limit to request ratio per {ty} is {bound}");
        let Some(request) = request.filter(|request| !request.is_zero() && !request.is_negative()) else {
            return self.add(format!("{constraint}, but no request is specified or request is 0"));
        };
        let Some(limit) = limit.filter(|limit| !limit.is_zero()) else {
            return self.add(format!("{constraint}, but no limit is specified or limit is 0"));
        };
        let request = request.nano();
        let found = limit.nano().saturating_mul(RATIO_SCALE).saturating_add(request / 2) / request;
        if limit.nano().saturating_mul(1000) > bound.milli().saturating_mul(request) {
            let whole = found / RATIO_SCALE;
            let part = found % RATIO_SCALE;
            self.add(format!("{constraint}, but provided ratio is {whole}.{part:06}"));
        }
    }
}

/// A pod's effective requests or limits. Sidecars run alongside the containers; other init containers run
/// before them, one at a time. Pod-level resources take precedence.
fn pod_total(spec: &Value, kind: &str) -> ResourceList {
    let pointer = format!("/resources/{kind}");
    let mut sum = ResourceList::new();
    let mut sidecars = ResourceList::new();
    let mut peak = ResourceList::new();
    for container in items(spec, "containers") {
        add(&mut sum, &resource_list(container, &pointer));
    }
    for container in items(spec, "initContainers") {
        let own = resource_list(container, &pointer);
        // Resources that only earlier sidecars have are already covered by `sum`.
        let with_sidecars = own.iter().map(|(name, amount)| {
            (name.clone(), sidecars.get(name).map_or(*amount, |known| known.plus(*amount)))
        });
        let with_sidecars: ResourceList = with_sidecars.collect();
        merge_max(&mut peak, &with_sidecars);
        if text(container, "restartPolicy") == "Always" {
            add(&mut sum, &own);
            sidecars.extend(with_sidecars);
        }
    }
    merge_max(&mut sum, &peak);
    sum.extend(resource_list(spec, &pointer));
    sum
}

fn add(sum: &mut ResourceList, more: &ResourceList) {
    for (name, amount) in more {
        let all = sum.get(name).map_or(*amount, |known| known.plus(*amount));
        sum.insert(name.clone(), all);
    }
}

fn merge_max(sum: &mut ResourceList, other: &ResourceList) {
    for (name, amount) in other {
        let most = sum.get(name).map_or(*amount, |known| (*known).max(*amount));
        sum.insert(name.clone(), most);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(limit: Value) -> Value {
        json!({"spec": {"limits": [limit]}})
    }

    #[test]
    fn defaults_unset_container_resources() {
        let range = range(json!({"type": "Container", "default": {"cpu": "500m", "memory": "1Gi"},
            "defaultRequest": {"cpu": "500m", "memory": "128Mi"}}));
        let mut pod = json!({"metadata": {}, "spec": {"containers": [{"name": "app"},
            {"name": "given", "resources": {"requests": {"cpu": "200m"}}}], "initContainers": [{"name": "i",
            "resources": {"requests": {"cpu": "1", "memory": "1"}, "limits": {"cpu": "1", "memory": "1"}}}]}});
        apply_defaults(&mut pod, &range);
        assert_eq!(
            pod["spec"]["containers"][1]["resources"],
            json!({"limits": {"cpu": "500m", "memory": "1Gi"}, "requests": {"cpu": "200m", "memory": "128Mi"}})
        );
        assert_eq!(
            pod["metadata"]["annotations"][ANNOTATION],
            "LimitRanger plugin set: cpu, memory request for container app; cpu, memory limit for container app; \
             memory request for container given; cpu, memory limit for container given"
        );
    }

    #[test]
    fn reports_limit_violations() {
        let pod = |requests: Value, limits: Value| json!({"spec": {"containers": [{"name": "a", "resources": {"requests": requests, "limits": limits}}]}});
        let rows = [
            (
                json!({"type": "Container", "max": {"cpu": "2"}}),
                pod(json!({}), json!({"cpu": "3"})),
                vec!["maximum cpu usage per Container is 2, but limit is 3"],
            ),
            (
                json!({"type": "Container", "max": {"cpu": "2"}, "min": {"memory": "1Gi"}}),
                pod(json!({"memory": "1Mi"}), json!({})),
                vec![
                    "minimum memory usage per Container is 1Gi, but request is 1Mi",
                    "maximum cpu usage per Container is 2.  No limit is specified",
                ],
            ),
            (
                json!({"type": "Pod", "maxLimitRequestRatio": {"cpu": "2"}}),
                pod(json!({"cpu": "1"}), json!({"cpu": "2500m"})),
                vec!["cpu max limit to request ratio per Pod is 2, but provided ratio is 2.500000"],
            ),
            (
                json!({"type": "Pod", "max": {"cpu": "2"}}),
                pod(json!({"cpu": "1"}), json!({"cpu": "2"})),
                vec![],
            ),
        ];
        for (limit, pod, expected) in rows {
            assert_eq!(pod_violations(&pod, &range(limit.clone())), expected, "{limit}");
        }
        let claims = range(json!({"type": "PersistentVolumeClaim", "min": {"storage": "1Gi"}}));
        let claim = json!({"spec": {"resources": {"requests": {"storage": "1Mi"}}}});
        assert_eq!(
            claim_violations(&claim, &claims),
            ["minimum storage usage per PersistentVolumeClaim is 1Gi, but request is 1Mi"]
        );
    }

    #[test]
    fn init_containers_run_before_the_others() {
        let object = |cpu: &str| json!({"resources": {"requests": {"cpu": cpu}}});
        let mut sidecar = object("1");
        sidecar["restartPolicy"] = json!("Always");
        let spec =
            json!({"containers": [object("1"), object("2")], "initContainers": [sidecar, object("6")]});
        assert_eq!(pod_total(&spec, "requests")["cpu"].to_string(), "7");
        let spec = json!({"containers": [object("1"), object("2")], "initContainers": [object("1")]});
        assert_eq!(pod_total(&spec, "requests")["cpu"].to_string(), "3");
    }
}
