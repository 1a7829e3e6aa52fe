//! A pod with its scheduling data precomputed.

use std::sync::Arc;

use coracle_objects::pod::resources::{Resources, pod_non_zero_requests, pod_requests};
use coracle_objects::pod::{HostPort, host_ports, node_name};
use k8s_openapi::api::core::v1::{Affinity, Pod, PodAffinityTerm, PodSpec, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

/// How much a pod's required affinity attracts the pods that it matches (`hardPodAffinityWeight`).
const REQUIRED_AFFINITY_WEIGHT: i64 = 1;

/// Identifies a pod by uid, so that a recreated pod of the same name is distinct.
pub type Uid = Arc<str>;

/// A pod as the scheduler sees it.
#[derive(Debug, Clone)]
pub struct PodInfo {
    /// The object.
    pub pod: Arc<Pod>,
    /// Its uid; where it has none, its namespace and name.
    pub uid: Uid,
    /// Higher goes first.
    pub priority: i32,
    /// Its effective requests.
    pub requests: Resources,
    /// Its requests with defaults for unset CPU and memory, for scoring.
    pub usage: Resources,
    /// Its host ports.
    pub host_ports: Vec<HostPort>,
    /// The selector of the default topology spread constraints. Set only during a scheduling cycle.
    pub default_spread: Option<Box<LabelSelector>>,
}

/// What an affinity or anti-affinity term of an existing pod does to a new pod that it matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TermEffect {
    /// Keeps it out of the domain.
    Excludes,
    /// Adds this to the score of the domain's nodes.
    Weighs(i64),
}

impl PodInfo {
    /// Precomputes a pod's scheduling data.
    pub fn new(pod: Arc<Pod>) -> Self {
        let none = PodSpec::default();
        let spec = pod.spec.as_ref().unwrap_or(&none);
        Self {
            uid: uid(&pod),
            priority: spec.priority.unwrap_or(0),
            requests: pod_requests(spec),
            usage: pod_non_zero_requests(spec),
            host_ports: host_ports(spec),
            default_spread: None,
            pod,
        }
    }

    /// Namespace of the pod.
    pub fn namespace(&self) -> &str {
        self.pod.metadata.namespace.as_deref().unwrap_or_default()
    }

    /// Name of the pod.
    pub fn name(&self) -> &str {
        self.pod.metadata.name.as_deref().unwrap_or_default()
    }

    /// The spec, if the object has one.
    pub fn spec(&self) -> Option<&PodSpec> {
        self.pod.spec.as_ref()
    }

    /// Its `spec.nodeName`, if set.
    pub fn node_name(&self) -> Option<&str> {
        node_name(&self.pod)
    }

    /// Its required anti-affinity terms. A pod with too many is never admitted, but can name its node.
    pub fn anti_affinity(&self) -> &[PodAffinityTerm] {
        let affinity = self.spec().and_then(|spec| spec.affinity.as_ref()?.pod_anti_affinity.as_ref());
        let required =
            affinity.and_then(|all| all.required_during_scheduling_ignored_during_execution.as_deref());
        required
            .filter(|terms| terms.len() <= coracle_objects::pod_limits::TOPOLOGY_TERMS_MAX)
            .unwrap_or_default()
    }

    /// Its required pod affinity terms.
    pub fn required_affinity(&self) -> &[PodAffinityTerm] {
        let affinity = self.spec().and_then(|spec| spec.affinity.as_ref()?.pod_affinity.as_ref());
        affinity
            .and_then(|all| all.required_during_scheduling_ignored_during_execution.as_deref())
            .unwrap_or_default()
    }

    /// Its preferred terms, with weights that are negative for anti-affinity.
    pub fn preferences(&self) -> impl Iterator<Item = (&PodAffinityTerm, i64)> {
        let affinity = self.spec().and_then(|spec| spec.affinity.as_ref());
        let near = affinity.and_then(|all| {
            all.pod_affinity.as_ref()?.preferred_during_scheduling_ignored_during_execution.as_ref()
        });
        let away = affinity.and_then(|all| {
            all.pod_anti_affinity.as_ref()?.preferred_during_scheduling_ignored_during_execution.as_ref()
        });
        let near = near.into_iter().flatten().map(|term| (&term.pod_affinity_term, i64::from(term.weight)));
        near.chain(away.into_iter().flatten().map(|term| (&term.pod_affinity_term, -i64::from(term.weight))))
    }

    /// All its pod affinity and anti-affinity terms, with their effects on other pods.
    pub fn affinity_terms(&self) -> impl Iterator<Item = (&PodAffinityTerm, TermEffect)> {
        let excluding = self.anti_affinity().iter().map(|term| (term, TermEffect::Excludes));
        let attracting = self.required_affinity().iter().map(|term| (term, REQUIRED_AFFINITY_WEIGHT));
        let weighing =
            attracting.chain(self.preferences()).take(coracle_objects::pod_limits::TOPOLOGY_TERMS_MAX);
        excluding.chain(weighing.map(|(term, weight)| (term, TermEffect::Weighs(weight))))
    }

    /// Whether it has preferred affinity terms or `ScheduleAnyway` spread constraints.
    pub fn has_preferences(&self) -> bool {
        let Some(spec) = self.spec() else { return false };
        let mut constraints = spec.topology_spread_constraints.iter().flatten();
        let prefers = |all: &Affinity| {
            let node = &all.node_affinity;
            let near = &all.pod_affinity;
            let away = &all.pod_anti_affinity;
            node.as_ref().is_some_and(|affinity| {
                affinity.preferred_during_scheduling_ignored_during_execution.is_some()
            }) || near.as_ref().is_some_and(|affinity| {
                affinity.preferred_during_scheduling_ignored_during_execution.is_some()
            }) || away.as_ref().is_some_and(|affinity| {
                affinity.preferred_during_scheduling_ignored_during_execution.is_some()
            })
        };
        constraints.any(|constraint| constraint.when_unsatisfiable == "ScheduleAnyway")
            || spec.affinity.as_ref().is_some_and(prefers)
    }

    /// Its tolerations.
    pub fn tolerations(&self) -> &[Toleration] {
        self.spec().and_then(|spec| spec.tolerations.as_deref()).unwrap_or_default()
    }
}

/// The uid of a pod; where it has none, its namespace and name.
pub fn uid(pod: &Pod) -> Uid {
    match pod.metadata.uid.as_deref() {
        Some(uid) if !uid.is_empty() => uid.into(),
        _ => {
            let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
            let name = pod.metadata.name.as_deref().unwrap_or_default();
            format!("{namespace}/{name}").into()
        }
    }
}
