//! LimitRanger: what a namespace's LimitRanges say of containers, pods and claims. Containers that
//! ask for nothing get its defaults; what is outside of its bounds is refused.

use std::collections::{BTreeMap, HashSet};

use async_trait::async_trait;
use coracle_api::meta::{self, text};
use coracle_api::quantity::Quantity;
use coracle_api::status::Status;
use serde_json::{Value, json};

use crate::admission::{Attributes, Handles, Operation, Plugin, items, member};

/// Tells on a pod what it was given.
const ANNOTATION: &str = "kubernetes.io/limit-ranger";
/// Digits of a ratio that are shown.
const RATIO_SCALE: i128 = 1_000_000;

/// Amounts by the names of their resources.
type Amounts = BTreeMap<String, Quantity>;

/// The plugin.
pub(super) struct LimitRanger;

#[async_trait]
impl Plugin for LimitRanger {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        is_about_pod(attributes)
            || attributes.is(Operation::Create, "", "persistentvolumeclaims")
            || attributes.is(Operation::Update, "", "persistentvolumeclaims")
    }

    async fn admit(
        &self,
        attributes: &Attributes<'_>,
        object: &mut Value,
        handles: &Handles,
    ) -> Result<(), Status> {
        if is_about_pod(attributes) && !meta::is_deleting(object) {
            for range in ranges(attributes.namespace, handles).await? {
                fill(object, &range);
            }
        }
        Ok(())
    }

    async fn validate(
        &self,
        attributes: &Attributes<'_>,
        object: &Value,
        handles: &Handles,
    ) -> Result<(), Status> {
        if meta::is_deleting(object) {
            return Ok(());
        }
        for range in ranges(attributes.namespace, handles).await? {
            let problems = if is_about_pod(attributes) {
                pod_problems(object, &range)
            } else {
                claim_problems(object, &range)
            };
            match problems.as_slice() {
                [] => {}
                [one] => return Err(attributes.forbidden(one)),
                more => return Err(attributes.forbidden(format!("[{}]", more.join(", ")))),
            }
        }
        Ok(())
    }
}

/// A pod's resources are set when it is made, and by a resize.
fn is_about_pod(attributes: &Attributes<'_>) -> bool {
    let is_resize = attributes.operation == Operation::Update && attributes.subresource == "resize";
    attributes.is(Operation::Create, "", "pods") || (is_resize && attributes.row.is("", "pods"))
}

/// The LimitRanges of a namespace. One that this master has just made counts.
async fn ranges(namespace: &str, handles: &Handles) -> Result<Vec<Value>, Status> {
    let found = handles.lister.cached_in("", "limitranges", namespace).await?;
    Ok(found.iter().filter_map(|range| range.value()).collect())
}

fn limits(range: &Value) -> &[Value] {
    range.get("spec").map(|spec| items(spec, "limits")).unwrap_or_default()
}

/// The quantities of the map at a pointer; what is none is left out.
fn amounts(of: &Value, pointer: &str) -> Amounts {
    let map = of.pointer(pointer).and_then(Value::as_object);
    map.into_iter()
        .flatten()
        .filter_map(|(name, value)| Some((name.clone(), Quantity::from_value(value).ok()?)))
        .collect()
}

/// Gives the containers of a pod what a LimitRange has for those that ask for nothing.
fn fill(pod: &mut Value, range: &Value) {
    let (mut requests, mut most) = (Amounts::new(), Amounts::new());
    for limit in limits(range).iter().filter(|limit| text(limit, "type") == "Container") {
        requests.extend(amounts(limit, "/defaultRequest"));
        most.extend(amounts(limit, "/default"));
    }
    let mut given: Vec<String> = Vec::new();
    for (list, noun) in [("containers", "container"), ("initContainers", "init container")] {
        let containers = pod.pointer_mut(&format!("/spec/{list}")).and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten() {
            let name = text(container, "name").to_owned();
            for (kind, defaults) in [("request", &requests), ("limit", &most)] {
                let set = complete(container, &format!("{kind}s"), defaults);
                if !set.is_empty() {
                    given.push(format!("{} {kind} for {noun} {name}", set.join(", ")));
                }
            }
        }
    }
    if given.is_empty() {
        return;
    }
    let annotations = member(pod, "metadata", json!({})).and_then(|m| member(m, "annotations", json!({})));
    if let Some(annotations) = annotations.and_then(Value::as_object_mut) {
        let told = format!("LimitRanger plugin set: {}", given.join("; "));
        annotations.insert(ANNOTATION.to_owned(), told.into());
    }
}

/// Adds to a container's limits or requests what it lacks. Answers the names of what was added.
fn complete(container: &mut Value, kind: &str, defaults: &Amounts) -> Vec<String> {
    let mut added = Vec::new();
    if defaults.is_empty() {
        return added;
    }
    let resources = member(container, "resources", json!({})).and_then(|r| member(r, kind, json!({})));
    let Some(own) = resources.and_then(Value::as_object_mut) else { return added };
    for (name, amount) in defaults {
        if !own.contains_key(name) {
            own.insert(name.clone(), amount.to_string().into());
            added.push(name.clone());
        }
    }
    added
}

/// What is wrong with a pod, each problem once.
fn pod_problems(pod: &Value, range: &Value) -> Vec<String> {
    let mut problems = Problems::default();
    let spec = pod.get("spec").unwrap_or(&Value::Null);
    for limit in limits(range) {
        match text(limit, "type") {
            "Container" => {
                for container in items(spec, "containers").iter().chain(items(spec, "initContainers")) {
                    let requests = amounts(container, "/resources/requests");
                    problems.check(limit, &requests, &amounts(container, "/resources/limits"));
                }
            }
            "Pod" => problems.check(limit, &total(spec, "requests"), &total(spec, "limits")),
            _ => {}
        }
    }
    problems.once()
}

/// What is wrong with a claim: only what it asks for counts.
fn claim_problems(claim: &Value, range: &Value) -> Vec<String> {
    let mut problems = Problems::default();
    let requests = amounts(claim, "/spec/resources/requests");
    for limit in limits(range).iter().filter(|limit| text(limit, "type") == "PersistentVolumeClaim") {
        for (name, bound) in amounts(limit, "/min") {
            problems.least("PersistentVolumeClaim", &name, bound, requests.get(&name), None);
        }
        for (name, bound) in amounts(limit, "/max") {
            let what = format!("maximum {name} usage per PersistentVolumeClaim is {bound}");
            match requests.get(&name) {
                None => problems.add(format!("{what}.  No request is specified")),
                Some(request) if *request > bound => {
                    problems.add(format!("{what}, but request is {request}"));
                }
                Some(_) => {}
            }
        }
    }
    problems.once()
}

/// What is wrong, in the words of kube-apiserver.
#[derive(Default)]
struct Problems(Vec<String>);

impl Problems {
    fn add(&mut self, problem: String) {
        self.0.push(problem);
    }

    /// Nothing is told twice.
    fn once(mut self) -> Vec<String> {
        let mut told = HashSet::new();
        self.0.retain(|problem| told.insert(problem.clone()));
        self.0
    }

    fn check(&mut self, limit: &Value, requests: &Amounts, limits: &Amounts) {
        let ty = text(limit, "type");
        for (name, bound) in amounts(limit, "/min") {
            self.least(ty, &name, bound, requests.get(&name), limits.get(&name));
        }
        for (name, bound) in amounts(limit, "/max") {
            self.most(ty, &name, bound, requests.get(&name), limits.get(&name));
        }
        for (name, bound) in amounts(limit, "/maxLimitRequestRatio") {
            self.ratio(ty, &name, bound, requests.get(&name), limits.get(&name));
        }
    }

    fn least(
        &mut self,
        ty: &str,
        name: &str,
        bound: Quantity,
        request: Option<&Quantity>,
        limit: Option<&Quantity>,
    ) {
        let what = format!("minimum {name} usage per {ty} is {bound}");
        match (request, limit) {
            (None, _) => self.add(format!("{what}.  No request is specified")),
            (Some(request), _) if *request < bound => self.add(format!("{what}, but request is {request}")),
            (_, Some(limit)) if *limit < bound => self.add(format!("{what}, but limit is {limit}")),
            _ => {}
        }
    }

    fn most(
        &mut self,
        ty: &str,
        name: &str,
        bound: Quantity,
        request: Option<&Quantity>,
        limit: Option<&Quantity>,
    ) {
        let what = format!("maximum {name} usage per {ty} is {bound}");
        match (request, limit) {
            (_, None) => self.add(format!("{what}.  No limit is specified")),
            (_, Some(limit)) if *limit > bound => self.add(format!("{what}, but limit is {limit}")),
            (Some(request), _) if *request > bound => self.add(format!("{what}, but request is {request}")),
            _ => {}
        }
    }

    fn ratio(
        &mut self,
        ty: &str,
        name: &str,
        bound: Quantity,
        request: Option<&Quantity>,
        limit: Option<&Quantity>,
    ) {
        let what = format!("{name} max limit to request ratio per {ty} is {bound}");
        let Some(request) = request.filter(|request| !request.is_zero() && !request.is_negative()) else {
            return self.add(format!("{what}, but no request is specified or request is 0"));
        };
        let Some(limit) = limit.filter(|limit| !limit.is_zero()) else {
            return self.add(format!("{what}, but no limit is specified or limit is 0"));
        };
        let request = request.nano();
        let found = limit.nano().saturating_mul(RATIO_SCALE).saturating_add(request / 2) / request;
        if limit.nano().saturating_mul(1000) > bound.milli().saturating_mul(request) {
            let (whole, part) = (found / RATIO_SCALE, found % RATIO_SCALE);
            self.add(format!("{what}, but provided ratio is {whole}.{part:06}"));
        }
    }
}

/// What all containers of a pod together have: sidecars run beside the others, other init
/// containers before them, one at a time. What the pod says of itself counts instead.
fn total(spec: &Value, kind: &str) -> Amounts {
    let pointer = format!("/resources/{kind}");
    let (mut sum, mut sidecars, mut peak) = (Amounts::new(), Amounts::new(), Amounts::new());
    for container in items(spec, "containers") {
        add(&mut sum, &amounts(container, &pointer));
    }
    for container in items(spec, "initContainers") {
        let own = amounts(container, &pointer);
        // What only the sidecars before it have is in the sum.
        let beside = own.iter().map(|(name, amount)| {
            (name.clone(), sidecars.get(name).map_or(*amount, |known| known.plus(*amount)))
        });
        let beside: Amounts = beside.collect();
        raise(&mut peak, &beside);
        if text(container, "restartPolicy") == "Always" {
            add(&mut sum, &own);
            sidecars.extend(beside);
        }
    }
    raise(&mut sum, &peak);
    sum.extend(amounts(spec, &pointer));
    sum
}

fn add(sum: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        let all = sum.get(name).map_or(*amount, |known| known.plus(*amount));
        sum.insert(name.clone(), all);
    }
}

fn raise(sum: &mut Amounts, least: &Amounts) {
    for (name, amount) in least {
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
    fn containers_get_what_they_do_not_say() {
        let range = range(json!({"type": "Container", "default": {"cpu": "500m", "memory": "1Gi"},
            "defaultRequest": {"cpu": "500m", "memory": "128Mi"}}));
        let mut pod = json!({"metadata": {}, "spec": {"containers": [{"name": "app"},
            {"name": "given", "resources": {"requests": {"cpu": "200m"}}}], "initContainers": [{"name": "i",
            "resources": {"requests": {"cpu": "1", "memory": "1"}, "limits": {"cpu": "1", "memory": "1"}}}]}});
        fill(&mut pod, &range);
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
    fn what_is_out_of_bounds_is_told() {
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
            assert_eq!(pod_problems(&pod, &range(limit.clone())), expected, "{limit}");
        }
        let claims = range(json!({"type": "PersistentVolumeClaim", "min": {"storage": "1Gi"}}));
        let claim = json!({"spec": {"resources": {"requests": {"storage": "1Mi"}}}});
        assert_eq!(
            claim_problems(&claim, &claims),
            ["minimum storage usage per PersistentVolumeClaim is 1Gi, but request is 1Mi"]
        );
    }

    #[test]
    fn init_containers_run_before_the_others() {
        let of = |cpu: &str| json!({"resources": {"requests": {"cpu": cpu}}});
        let mut sidecar = of("1");
        sidecar["restartPolicy"] = json!("Always");
        let spec = json!({"containers": [of("1"), of("2")], "initContainers": [sidecar, of("6")]});
        assert_eq!(total(&spec, "requests")["cpu"].to_string(), "7");
        let spec = json!({"containers": [of("1"), of("2")], "initContainers": [of("1")]});
        assert_eq!(total(&spec, "requests")["cpu"].to_string(), "3");
    }
}
