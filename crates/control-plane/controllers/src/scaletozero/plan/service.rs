//! A Service's activation annotation. It is present while the Service selects a workload that scales to zero,
//! and carries a reason while no pod can start. An ordinary wake-up does not change it, so nodes have nothing
//! to rebuild.

use std::sync::Arc;

use coracle_objects::action::{Plan, Severity, Write};
use coracle_objects::object;
use coracle_objects::pod::health::{self, FailureReason};
use coracle_objects::pod::reason::CRASH_LOOP_BACK_OFF;
use coracle_objects::well_known::ACTIVATION;
use coracle_routing::services::activation::Activation;
use k8s_openapi::api::core::v1::{Pod, Service};
use serde_json::json;

use super::workload::Workload;

/// Reasons are truncated to this length: they go to every node, and to clients in a 503.
const REASON_CHARS_MAX: usize = 512;

/// What a Service's activation depends on.
#[derive(Debug, Clone)]
pub struct ServiceSnapshot {
    /// The Service.
    pub service: Arc<Service>,
    /// The workloads whose pods it selects, in a stable order, with those pods. The first one's settings hold.
    pub workloads: Vec<(Workload, Vec<Arc<Pod>>)>,
}

/// Whether connections to a Service pass a node that can hold them: it has a cluster IP and a TCP port.
#[must_use]
pub fn can_activate(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| {
        let has_tcp = spec
            .ports
            .iter()
            .flatten()
            .any(|port| port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP"));
        has_tcp && spec.cluster_ip.as_deref().is_some_and(|address| !matches!(address, "" | "None"))
    })
}

/// The reason why a pod cannot be scheduled or started, if any.
#[must_use]
pub fn blocked_reason(pod: &Pod) -> Option<String> {
    let describe = |reason: &str, message: &Option<String>| match message {
        Some(message) => format!("{reason}: {message}"),
        None => reason.to_owned(),
    };
    if let Some(condition) =
        object::pod_condition(pod, "PodScheduled").filter(|condition| condition.status == "False")
    {
        return Some(describe(condition.reason.as_deref().unwrap_or("Unschedulable"), &condition.message));
    }

    let failure = health::failure(pod)?;
    match failure.reason {
        // The reason is sent to clients, which must not see the container's termination message.
        FailureReason::Crashed | FailureReason::Completed => {
            Some(format!("{CRASH_LOOP_BACK_OFF}: the container keeps exiting"))
        }
        FailureReason::Interrupted | FailureReason::TriggersFailing => None,
        _ => Some(failure.message),
    }
}

/// Sets, changes or removes a Service's activation.
#[must_use]
pub fn plan_service(snapshot: &ServiceSnapshot) -> Plan {
    let service = &*snapshot.service;
    let mut plan = Plan::default();
    let blocked = blocked(&snapshot.workloads);
    let activation =
        snapshot.workloads.first().filter(|_| can_activate(service)).map(|(workload, _)| Activation {
            reason: blocked.as_ref().map(|(_, reason)| reason.clone()),
            ..workload.settings.activation.clone()
        });
    let text = activation.as_ref().and_then(|activation| serde_json::to_string(activation).ok());
    if text.as_deref() == object::annotation(&service.metadata, ACTIVATION) {
        return plan;
    }
    plan.write(Write::merge(service, json!({"metadata": {"annotations": {ACTIVATION: text}}})));
    if let Some((workload, reason)) = blocked.filter(|_| activation.is_some()) {
        plan.event(workload.reference(), Severity::Warning, "FailedActivation", reason);
    }
    plan
}

/// The first scaled-up workload whose pods cannot start, and why. `None` while any pod is ready.
fn blocked(workloads: &[(Workload, Vec<Arc<Pod>>)]) -> Option<(&Workload, String)> {
    if workloads.iter().flat_map(|(_, pods)| pods).any(|pod| object::is_active(pod) && object::is_ready(pod))
    {
        return None;
    }
    workloads.iter().filter(|(workload, _)| workload.replicas > 0).find_map(|(workload, pods)| {
        let pod_reason = pods.iter().filter(|pod| object::is_active(pod)).find_map(|pod| blocked_reason(pod));
        let reason = pod_reason.or_else(|| workload.failure.as_deref().map(creation_failure))?;
        Some((workload, reason.chars().take(REASON_CHARS_MAX).collect()))
    })
}

/// Formats a creation error without the rejected pod's name, which changes with every attempt.
fn creation_failure(message: &str) -> String {
    let cause = message.split_once(" is forbidden: ").map_or(message, |(_, cause)| cause);
    format!("FailedCreate: {cause}")
}
