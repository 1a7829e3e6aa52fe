//! From what was measured to how many pods that takes.
//!
//! Pods that have just started, and pods of which nothing is known, are taken to speak against a
//! change: as if they used nothing when the others want more of them, and all they may when they want
//! less (kube-controller-manager's rules).

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricStatus, ExternalMetricStatus, HPAScalingRules, HorizontalPodAutoscalerSpec,
    MetricSpec, MetricStatus, MetricTarget, MetricValueStatus, ObjectMetricStatus, PodsMetricStatus,
    ResourceMetricStatus,
};
use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use serde_json::Value;

use super::figures::{Sample, milli, of_containers, of_pods, text, total};
use crate::object;

/// How far the figures may be off before the size changes, unless told otherwise.
const TOLERANCE: f64 = 0.1;
/// How long the CPU time of a new pod may be that of its start, in seconds.
const CPU_START_S: i64 = 300;
/// How long after its start a pod becomes ready for the first time at the latest, in seconds.
const FIRST_READY_S: i64 = 30;

/// What one metric asks for.
#[derive(Clone, Debug)]
pub(super) struct Proposal {
    pub(super) replicas: i32,
    /// The metric, as events call it.
    pub(super) name: String,
    /// What is shown of it.
    pub(super) status: MetricStatus,
}

/// Why a metric yields no replica count.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct MetricError {
    /// The reason of the condition.
    pub(super) reason: &'static str,
    pub(super) why: String,
}

/// What all metrics of a workload are held against.
pub(super) struct Scope<'a> {
    pods: &'a [Arc<Pod>],
    /// What the workload is to have, and has.
    current: i32,
    shown: i32,
    /// By how much less or more than its target a figure changes nothing.
    less: f64,
    more: f64,
    now: Timestamp,
}

/// Thousandths by pod.
type ByPod<'a> = BTreeMap<&'a str, i64>;

/// What each pod is to use.
enum Goal<'a> {
    /// A percentage of what it requests.
    Share(i64, &'a ByPod<'a>),
    /// Thousandths.
    Amount(i64),
}

/// How far the pods are from their goal, and what they use on average.
struct Use {
    ratio: f64,
    share: Option<i64>,
    milli: i64,
}

impl Goal<'_> {
    fn held_against(&self, used: &ByPod<'_>) -> Result<Use, String> {
        let total: i64 = used.values().sum();
        let milli = total / i64::try_from(used.len()).unwrap_or(i64::MAX).max(1);
        match self {
            Self::Amount(wanted) => Ok(Use { ratio: ratio(milli, *wanted), share: None, milli }),
            Self::Share(wanted, requests) => {
                let requested: i64 = used.keys().filter_map(|pod| requests.get(pod)).sum();
                if requested <= 0 {
                    return Err("no metrics returned matched known pods".to_owned());
                }
                let share = total.saturating_mul(100) / requested;
                Ok(Use { ratio: ratio(share, *wanted), share: Some(share), milli })
            }
        }
    }

    /// What a pod uses that does all it may.
    fn full(&self, pod: &str) -> i64 {
        match self {
            Self::Amount(wanted) => *wanted,
            Self::Share(wanted, requests) => {
                requests.get(pod).copied().unwrap_or(0).saturating_mul(*wanted.max(&100)) / 100
            }
        }
    }
}

fn ratio(used: i64, wanted: i64) -> f64 {
    used as f64 / wanted.max(1) as f64
}

/// The whole pods that a share of some makes.
fn pods(share: f64) -> i32 {
    share.ceil() as i32
}

impl<'a> Scope<'a> {
    pub(super) fn new(
        spec: &HorizontalPodAutoscalerSpec,
        pods: &'a [Arc<Pod>],
        current: i32,
        shown: i32,
        now: Timestamp,
    ) -> Self {
        let tolerance = |rules: Option<&HPAScalingRules>| {
            let told = rules.and_then(|rules| rules.tolerance.as_ref()).and_then(milli);
            told.map_or(TOLERANCE, |milli| milli as f64 / 1000.0)
        };
        let behavior = spec.behavior.as_ref();
        Scope {
            pods,
            current,
            shown,
            less: tolerance(behavior.and_then(|behavior| behavior.scale_down.as_ref())),
            more: tolerance(behavior.and_then(|behavior| behavior.scale_up.as_ref())),
            now,
        }
    }

    fn is_near(&self, ratio: f64) -> bool {
        (1.0 - self.less..=1.0 + self.more).contains(&ratio)
    }

    /// The size that brings the pods to their goal.
    fn by_pods(
        &self,
        samples: &BTreeMap<String, Sample>,
        goal: &Goal<'_>,
        is_cpu: bool,
    ) -> Result<(i32, Use), String> {
        if self.pods.is_empty() {
            return Err("no pods returned by selector while calculating replica count".to_owned());
        }
        let (mut used, mut starting, mut silent) = (ByPod::new(), Vec::new(), Vec::new());
        for pod in self.pods.iter().filter(|pod| !object::is_deleting(&pod.metadata)) {
            let name = object::name(&pod.metadata);
            match (object::phase(pod), samples.get(name)) {
                ("Failed", _) => {}
                ("Pending", _) => starting.push(name),
                (_, None) => silent.push(name),
                (_, Some(sample)) if is_cpu && self.is_starting(pod, sample) => starting.push(name),
                (_, Some(sample)) => {
                    used.insert(name, sample.milli);
                }
            }
        }
        if used.is_empty() {
            return Err("did not receive metrics for targeted pods (pods might be unready)".to_owned());
        }
        let first = goal.held_against(&used)?;
        let some_start = !starting.is_empty() && first.ratio > 1.0;
        if !some_start && silent.is_empty() {
            let size =
                if self.is_near(first.ratio) { self.current } else { pods(first.ratio * used.len() as f64) };
            return Ok((size, first));
        }
        for pod in silent.into_iter().filter(|_| first.ratio != 1.0) {
            used.insert(pod, if first.ratio < 1.0 { goal.full(pod) } else { 0 });
        }
        for pod in starting.into_iter().filter(|_| some_start) {
            used.insert(pod, 0);
        }
        let second = goal.held_against(&used)?.ratio;
        let turned = (first.ratio < 1.0) != (second < 1.0);
        let size = pods(second * used.len() as f64);
        let contradicts = if second < 1.0 { size > self.current } else { size < self.current };
        Ok((if turned || contradicts || self.is_near(second) { self.current } else { size }, first))
    }

    /// Whether the CPU time of a pod may be that of its start, or it does not work yet.
    fn is_starting(&self, pod: &Pod, sample: &Sample) -> bool {
        let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
        let (Some(ready), Some(started)) = (object::pod_condition(pod, "Ready"), started) else {
            return true;
        };
        let since = ready.last_transition_time.as_ref().map_or(started.0, |since| since.0);
        let is_ready = ready.status == "True";
        if object::after(started.0, CPU_START_S) > self.now {
            return !is_ready || sample.at < since.saturating_add(sample.over).unwrap_or(since);
        }
        !is_ready && object::after(started.0, FIRST_READY_S) > since
    }

    /// The size by one figure for the whole workload.
    fn by_total(&self, total: i64, target: &MetricTarget) -> Result<(i32, MetricValueStatus), String> {
        if let Some(wanted) = target.value.as_ref().and_then(milli) {
            let ratio = ratio(total, wanted);
            let working = self.pods.iter().filter(|pod| object::is_ready(pod)).count();
            let size = match self.current {
                0 => pods(ratio),
                current if self.is_near(ratio) => current,
                _ => pods(ratio * working as f64),
            };
            return Ok((
                size,
                MetricValueStatus { value: Some(text(total)), ..MetricValueStatus::default() },
            ));
        }
        let wanted = target.average_value.as_ref().and_then(milli).ok_or("it has no target")?;
        let each = total / i64::from(self.shown.max(1));
        let size = if self.shown > 0 && self.is_near(ratio(total, wanted.saturating_mul(self.shown.into()))) {
            self.shown
        } else {
            pods(ratio(total, wanted))
        };
        Ok((size, MetricValueStatus { average_value: Some(text(each)), ..MetricValueStatus::default() }))
    }
}

/// What a metric asks for, by what the metrics API answered.
pub(super) fn propose(
    metric: &MetricSpec,
    answer: &Result<Value, String>,
    scope: &Scope<'_>,
) -> Result<Proposal, MetricError> {
    let mut status = MetricStatus { type_: metric.type_.clone(), ..MetricStatus::default() };
    let (reason, name, outcome) = if let Some(source) = &metric.resource {
        let outcome = of_resource(&source.name, None, &source.target, answer, scope);
        let name = resource_name(&source.name, "resource", &source.target);
        let outcome = outcome.map(|(size, current)| {
            status.resource = Some(ResourceMetricStatus { name: source.name.clone(), current });
            size
        });
        ("FailedGetResourceMetric", name, outcome)
    } else if let Some(source) = &metric.container_resource {
        let outcome = of_resource(&source.name, Some(&source.container), &source.target, answer, scope);
        let name = resource_name(&source.name, "container resource", &source.target);
        let outcome = outcome.map(|(size, current)| {
            let (container, name) = (source.container.clone(), source.name.clone());
            status.container_resource = Some(ContainerResourceMetricStatus { container, current, name });
            size
        });
        ("FailedGetContainerResourceMetric", name, outcome)
    } else if let Some(source) = &metric.pods {
        let outcome = answered(answer).and_then(|list| {
            let wanted = source.target.average_value.as_ref().and_then(milli).ok_or("it has no target")?;
            let (size, seen) = scope.by_pods(&of_pods(list), &Goal::Amount(wanted), false)?;
            let current = MetricValueStatus { average_value: Some(text(seen.milli)), ..Default::default() };
            status.pods = Some(PodsMetricStatus { current, metric: source.metric.clone() });
            Ok(size)
        });
        ("FailedGetPodsMetric", format!("pods metric {}", source.metric.name), outcome)
    } else if let Some(source) = &metric.object {
        let outcome = answered(answer).and_then(|list| {
            let (size, current) = scope.by_total(total(list)?, &source.target)?;
            status.object = Some(ObjectMetricStatus {
                current,
                described_object: source.described_object.clone(),
                metric: source.metric.clone(),
            });
            Ok(size)
        });
        (
            "FailedGetObjectMetric",
            format!("{} metric {}", source.described_object.kind, source.metric.name),
            outcome,
        )
    } else if let Some(source) = &metric.external {
        let outcome = answered(answer).and_then(|list| {
            let (size, current) = scope.by_total(total(list)?, &source.target)?;
            status.external = Some(ExternalMetricStatus { current, metric: source.metric.clone() });
            Ok(size)
        });
        ("FailedGetExternalMetric", format!("external metric {}", source.metric.name), outcome)
    } else {
        let why = format!("unknown metric source type {:?}", metric.type_);
        return Err(MetricError { reason: "InvalidMetricSourceType", why });
    };
    match outcome {
        Ok(replicas) => Ok(Proposal { replicas, name, status }),
        Err(why) => Err(MetricError { reason, why: format!("failed to get {name}: {why}") }),
    }
}

fn resource_name(resource: &str, what: &str, target: &MetricTarget) -> String {
    match target.average_utilization {
        Some(_) => format!("{resource} {what} utilization (percentage of request)"),
        None => format!("{resource} {what}"),
    }
}

fn answered(answer: &Result<Value, String>) -> Result<&Value, String> {
    answer.as_ref().map_err(Clone::clone)
}

fn of_resource(
    resource: &str,
    container: Option<&str>,
    target: &MetricTarget,
    answer: &Result<Value, String>,
    scope: &Scope<'_>,
) -> Result<(i32, MetricValueStatus), String> {
    let samples = of_containers(answered(answer)?, resource, container);
    let requests;
    let goal = match target.average_utilization {
        Some(share) => {
            let all = scope.pods.iter();
            let asked =
                all.map(|pod| Ok((object::name(&pod.metadata), requested(pod, resource, container)?)));
            requests = asked.collect::<Result<ByPod<'_>, String>>()?;
            Goal::Share(share.into(), &requests)
        }
        None => Goal::Amount(target.average_value.as_ref().and_then(milli).ok_or("it has no target")?),
    };
    let (size, seen) = scope.by_pods(&samples, &goal, resource == "cpu")?;
    let current = MetricValueStatus {
        average_utilization: seen.share.map(|share| i32::try_from(share).unwrap_or(i32::MAX)),
        average_value: Some(text(seen.milli)),
        value: None,
    };
    Ok((size, current))
}

/// What a pod requests, or one of its containers, in thousandths.
fn requested(pod: &Pod, resource: &str, container: Option<&str>) -> Result<i64, String> {
    let of = |resources: Option<&ResourceRequirements>| {
        resources.and_then(|all| all.requests.as_ref()).and_then(|all| all.get(resource)).and_then(milli)
    };
    let Some(spec) = &pod.spec else { return Ok(0) };
    if let Some(whole) = of(spec.resources.as_ref()).filter(|_| container.is_none()) {
        return Ok(whole);
    }
    let sidecars = spec.init_containers.iter().flatten();
    let sidecars = sidecars.filter(|one| one.restart_policy.as_deref() == Some("Always"));
    let all = spec.containers.iter().chain(sidecars);
    all.filter(|one| container.is_none_or(|name| one.name == name))
        .map(|one| {
            of(one.resources.as_ref()).ok_or_else(|| {
                let pod = object::name(&pod.metadata);
                format!("missing request for {resource} in container {} of Pod {pod}", one.name)
            })
        })
        .sum()
}
