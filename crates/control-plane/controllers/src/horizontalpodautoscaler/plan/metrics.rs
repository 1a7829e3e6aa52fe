//! Computes replica counts from metric values.
//!
//! Starting pods and pods without metrics damp a change. When scaling up, both count as using nothing; when
//! scaling down, those without metrics count as fully used (kube-controller-manager's rules).

use std::collections::BTreeMap;
use std::sync::Arc;

use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricStatus, ExternalMetricStatus, HPAScalingRules, HorizontalPodAutoscalerSpec,
    MetricSpec, MetricStatus, MetricTarget, MetricValueStatus, ObjectMetricStatus, PodsMetricStatus,
    ResourceMetricStatus,
};
use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use serde_json::Value;

use super::samples::{Sample, milli, pod_samples, resource_samples, sum_milli, to_quantity};

/// The default tolerance of the usage ratio around 1.0.
const TOLERANCE: f64 = 0.1;
/// How long a new pod's CPU usage may still reflect its start-up, in seconds.
const CPU_INITIALIZATION_S: i64 = 300;
/// A pod that has been unready since this soon after its start was never ready, in seconds.
const INITIAL_READINESS_DELAY_S: i64 = 30;

/// The replica count that one metric proposes.
#[derive(Clone, Debug)]
pub(super) struct Proposal {
    pub(super) replicas: i32,
    /// The metric's description in events.
    pub(super) name: String,
    /// Its entry in `status.currentMetrics`.
    pub(super) status: MetricStatus,
}

/// Why a metric yields no replica count.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct MetricError {
    /// The reason of the condition.
    pub(super) reason: &'static str,
    pub(super) message: String,
}

/// The workload state that all metrics are evaluated against.
pub(super) struct ReplicaCalculator<'a> {
    pods: &'a [Arc<Pod>],
    /// The scale's `spec.replicas` and `status.replicas`.
    current: i32,
    observed: i32,
    /// The tolerances below and above the target.
    down_tolerance: f64,
    up_tolerance: f64,
    now: Timestamp,
}

/// Milli-values by pod name.
type ByPod<'a> = BTreeMap<&'a str, i64>;

/// The target usage per pod.
enum PodTarget<'a> {
    /// A percentage of what it requests.
    Utilization(i64, &'a ByPod<'a>),
    /// An average value in milli-units.
    AverageValue(i64),
}

/// The pods' average usage and its ratio to the target.
struct Usage {
    ratio: f64,
    utilization: Option<i64>,
    milli: i64,
}

impl PodTarget<'_> {
    fn usage(&self, used: &ByPod<'_>) -> Result<Usage, String> {
        let total: i64 = used.values().copied().fold(0, i64::saturating_add);
        let milli = total / i64::try_from(used.len()).unwrap_or(i64::MAX).max(1);
        match self {
            Self::AverageValue(target_value) => {
                Ok(Usage { ratio: ratio(milli, *target_value), utilization: None, milli })
            }
            Self::Utilization(target_value, requests) => {
                let requested: i64 =
                    used.keys().filter_map(|pod| requests.get(pod).copied()).fold(0, i64::saturating_add);
                if requested <= 0 {
                    return Err("no metrics returned matched known pods".to_owned());
                }
                let share = total.saturating_mul(100) / requested;
                Ok(Usage { ratio: ratio(share, *target_value), utilization: Some(share), milli })
            }
        }
    }

    /// The usage assumed for a pod without metrics when scaling down.
    fn fallback_usage(&self, pod: &str) -> i64 {
        match self {
            Self::AverageValue(target_value) => *target_value,
            Self::Utilization(target_value, requests) => {
                requests.get(pod).copied().unwrap_or(0).saturating_mul(*target_value.max(&100)) / 100
            }
        }
    }
}

fn ratio(used: i64, target_value: i64) -> f64 {
    used as f64 / target_value.max(1) as f64
}

/// Rounds a fractional replica count up.
fn ceil_replicas(share: f64) -> i32 {
    share.ceil() as i32
}

impl<'a> ReplicaCalculator<'a> {
    pub(super) fn new(
        spec: &HorizontalPodAutoscalerSpec,
        pods: &'a [Arc<Pod>],
        current: i32,
        observed: i32,
        now: Timestamp,
    ) -> Self {
        let tolerance = |rules: Option<&HPAScalingRules>| {
            let configured = rules.and_then(|rules| rules.tolerance.as_ref()).and_then(milli);
            configured.map_or(TOLERANCE, |milli| milli as f64 / 1000.0)
        };
        let behavior = spec.behavior.as_ref();
        ReplicaCalculator {
            pods,
            current,
            observed,
            down_tolerance: tolerance(behavior.and_then(|behavior| behavior.scale_down.as_ref())),
            up_tolerance: tolerance(behavior.and_then(|behavior| behavior.scale_up.as_ref())),
            now,
        }
    }

    fn is_within_tolerance(&self, ratio: f64) -> bool {
        (1.0 - self.down_tolerance..=1.0 + self.up_tolerance).contains(&ratio)
    }

    /// The replica count for a per-pod metric, and the measured usage.
    fn replicas_for_pods(
        &self,
        samples: &BTreeMap<String, Sample>,
        pod_target: &PodTarget<'_>,
        is_cpu: bool,
    ) -> Result<(i32, Usage), String> {
        if self.pods.is_empty() {
            return Err("no pods returned by selector while calculating replica count".to_owned());
        }
        let mut used = ByPod::new();
        let mut starting = Vec::new();
        let mut missing = Vec::new();
        for pod in self.pods.iter().filter(|pod| !object::is_deleting(&pod.metadata)) {
            let name = object::name(&pod.metadata);
            match (object::phase(pod), samples.get(name)) {
                ("Failed", _) => {}
                ("Pending", _) => starting.push(name),
                (_, None) => missing.push(name),
                (_, Some(sample)) if is_cpu && self.is_starting(pod, sample) => starting.push(name),
                (_, Some(sample)) => {
                    used.insert(name, sample.milli);
                }
            }
        }
        if used.is_empty() {
            return Err("did not receive metrics for targeted pods (pods might be unready)".to_owned());
        }
        let first = pod_target.usage(&used)?;
        let some_start = !starting.is_empty() && first.ratio > 1.0;
        if !some_start && missing.is_empty() {
            let size = if self.is_within_tolerance(first.ratio) {
                self.current
            } else {
                ceil_replicas(first.ratio * used.len() as f64)
            };
            return Ok((size, first));
        }
        for pod in missing.into_iter().filter(|_| first.ratio != 1.0) {
            used.insert(pod, if first.ratio < 1.0 { pod_target.fallback_usage(pod) } else { 0 });
        }
        for pod in starting.into_iter().filter(|_| some_start) {
            used.insert(pod, 0);
        }
        let second = pod_target.usage(&used)?.ratio;
        let flipped = (first.ratio < 1.0) != (second < 1.0);
        let size = ceil_replicas(second * used.len() as f64);
        let contradicts = if second < 1.0 { size > self.current } else { size < self.current };
        Ok((
            if flipped || contradicts || self.is_within_tolerance(second) { self.current } else { size },
            first,
        ))
    }

    /// Whether a pod's CPU sample may reflect its start-up, or the pod has not become ready yet.
    fn is_starting(&self, pod: &Pod, sample: &Sample) -> bool {
        let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
        let (Some(ready), Some(started)) = (object::pod_condition(pod, "Ready"), started) else {
            return true;
        };
        let since = ready.last_transition_time.as_ref().map_or(started.0, |since| since.0);
        let is_ready = ready.status == "True";
        if object::after(started.0, CPU_INITIALIZATION_S) > self.now {
            return !is_ready || sample.at < since.saturating_add(sample.window).unwrap_or(since);
        }
        !is_ready && object::after(started.0, INITIAL_READINESS_DELAY_S) > since
    }

    /// The replica count for an object or external metric.
    fn replicas_for_total(
        &self,
        total: i64,
        target: &MetricTarget,
    ) -> Result<(i32, MetricValueStatus), String> {
        if let Some(target_value) = target.value.as_ref().and_then(milli) {
            let ratio = ratio(total, target_value);
            let ready = self.pods.iter().filter(|pod| object::is_ready(pod)).count();
            let size = match self.current {
                0 => ceil_replicas(ratio),
                current if self.is_within_tolerance(ratio) => current,
                _ => ceil_replicas(ratio * ready as f64),
            };
            return Ok((
                size,
                MetricValueStatus { value: Some(to_quantity(total)), ..MetricValueStatus::default() },
            ));
        }
        let target_value =
            target.average_value.as_ref().and_then(milli).ok_or("metric has no target value")?;
        let each = total / i64::from(self.observed.max(1));
        let size = if self.observed > 0
            && self.is_within_tolerance(ratio(total, target_value.saturating_mul(self.observed.into())))
        {
            self.observed
        } else {
            ceil_replicas(ratio(total, target_value))
        };
        Ok((
            size,
            MetricValueStatus { average_value: Some(to_quantity(each)), ..MetricValueStatus::default() },
        ))
    }
}

/// Computes a metric's proposal from the metrics API's response.
pub(super) fn propose_replicas(
    metric: &MetricSpec,
    response: &Result<Value, String>,
    calculator: &ReplicaCalculator<'_>,
) -> Result<Proposal, MetricError> {
    let mut status = MetricStatus { type_: metric.type_.clone(), ..MetricStatus::default() };
    let (reason, name, outcome) = if let Some(source) = &metric.resource {
        let outcome = resource_replicas(&source.name, None, &source.target, response, calculator);
        let name = resource_name(&source.name, "resource", &source.target);
        let outcome = outcome.map(|(size, current)| {
            status.resource = Some(ResourceMetricStatus { name: source.name.clone(), current });
            size
        });
        ("FailedGetResourceMetric", name, outcome)
    } else if let Some(source) = &metric.container_resource {
        let outcome =
            resource_replicas(&source.name, Some(&source.container), &source.target, response, calculator);
        let name = resource_name(&source.name, "container resource", &source.target);
        let outcome = outcome.map(|(size, current)| {
            let container = source.container.clone();
            let name = source.name.clone();
            status.container_resource = Some(ContainerResourceMetricStatus { container, current, name });
            size
        });
        ("FailedGetContainerResourceMetric", name, outcome)
    } else if let Some(source) = &metric.pods {
        let outcome = response_body(response).and_then(|list| {
            let target_value =
                source.target.average_value.as_ref().and_then(milli).ok_or("metric has no target value")?;
            let (size, usage) = calculator.replicas_for_pods(
                &pod_samples(list),
                &PodTarget::AverageValue(target_value),
                false,
            )?;
            let current =
                MetricValueStatus { average_value: Some(to_quantity(usage.milli)), ..Default::default() };
            status.pods = Some(PodsMetricStatus { current, metric: source.metric.clone() });
            Ok(size)
        });
        ("FailedGetPodsMetric", format!("pods metric {}", source.metric.name), outcome)
    } else if let Some(source) = &metric.object {
        let outcome = response_body(response).and_then(|list| {
            let (size, current) = calculator.replicas_for_total(sum_milli(list)?, &source.target)?;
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
        let outcome = response_body(response).and_then(|list| {
            let (size, current) = calculator.replicas_for_total(sum_milli(list)?, &source.target)?;
            status.external = Some(ExternalMetricStatus { current, metric: source.metric.clone() });
            Ok(size)
        });
        ("FailedGetExternalMetric", format!("external metric {}", source.metric.name), outcome)
    } else {
        let message = format!("unknown metric source type {:?}", metric.type_);
        return Err(MetricError { reason: "InvalidMetricSourceType", message });
    };
    match outcome {
        Ok(replicas) => Ok(Proposal { replicas, name, status }),
        Err(message) => Err(MetricError { reason, message: format!("failed to get {name}: {message}") }),
    }
}

fn resource_name(resource: &str, what: &str, target: &MetricTarget) -> String {
    match target.average_utilization {
        Some(_) => format!("{resource} {what} utilization (percentage of request)"),
        None => format!("{resource} {what}"),
    }
}

fn response_body(response: &Result<Value, String>) -> Result<&Value, String> {
    response.as_ref().map_err(Clone::clone)
}

fn resource_replicas(
    resource: &str,
    container: Option<&str>,
    target: &MetricTarget,
    response: &Result<Value, String>,
    calculator: &ReplicaCalculator<'_>,
) -> Result<(i32, MetricValueStatus), String> {
    let samples = resource_samples(response_body(response)?, resource, container);
    let requests;
    let pod_target = match target.average_utilization {
        Some(share) => {
            let all = calculator.pods.iter();
            let per_pod =
                all.map(|pod| Ok((object::name(&pod.metadata), requested(pod, resource, container)?)));
            requests = per_pod.collect::<Result<ByPod<'_>, String>>()?;
            PodTarget::Utilization(share.into(), &requests)
        }
        None => PodTarget::AverageValue(
            target.average_value.as_ref().and_then(milli).ok_or("metric has no target value")?,
        ),
    };
    let (size, usage) = calculator.replicas_for_pods(&samples, &pod_target, resource == "cpu")?;
    let current = MetricValueStatus {
        average_utilization: usage.utilization.map(|share| i32::try_from(share).unwrap_or(i32::MAX)),
        average_value: Some(to_quantity(usage.milli)),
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
        .try_fold(0, |sum: i64, one: Result<i64, String>| Ok(sum.saturating_add(one?)))
}
