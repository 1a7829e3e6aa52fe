//! Metrics of pods. Those of their containers are in `containers`.

use coracle_api::meta;
use coracle_metrics::metrics;
use serde_json::Value;

use crate::Describe;
use crate::fields::{
    Record as _, bool_label, condition, conditions, created, flag, items, owners, phases, statuses, text,
    time,
};

const PHASES: &[&str] = &["Pending", "Running", "Succeeded", "Failed", "Unknown"];
/// The values of the `reason` label. Any other `status.reason` is reported as `Other`.
const REASONS: [&str; 8] = [
    "Evicted",
    "NodeAffinity",
    "NodeLost",
    "PreemptionByScheduler",
    "SchedulingGated",
    "Shutdown",
    "TerminationByKubelet",
    "UnexpectedAdmissionError",
];

metrics! {
    /// Metrics of pods.
    pub(crate) struct PodMetrics {
        /// Always 1. The labels give the pod's placement and controller.
        info: Gauge(
            "kube_pod_info",
            [
                "namespace", "pod", "uid", "host_ip", "pod_ip", "node", "created_by_kind",
                "created_by_name", "priority_class", "host_network",
            ],
        ),
        /// Always 1, for each owner. The owner labels are empty if there is none.
        owner: Gauge(
            "kube_pod_owner",
            ["namespace", "pod", "uid", "owner_kind", "owner_name", "owner_is_controller"],
        ),
        /// Creation time in Unix seconds.
        created: Gauge("kube_pod_created", ["namespace", "pod", "uid"]),
        /// Time at which the kubelet accepted the pod, in Unix seconds.
        start_time: Gauge("kube_pod_start_time", ["namespace", "pod", "uid"]),
        /// Latest exit time of the pod's terminated containers, in Unix seconds.
        completion_time: Gauge("kube_pod_completion_time", ["namespace", "pod", "uid"]),
        /// End of a terminating pod's grace period, in Unix seconds.
        deletion_time: Gauge("kube_pod_deletion_timestamp", ["namespace", "pod", "uid"]),
        /// 1 for the current phase, and 0 for the others.
        phase: Gauge("kube_pod_status_phase", ["namespace", "pod", "uid", "phase"]),
        /// 1 for the current status of the Ready condition, and 0 for the others.
        ready: Gauge("kube_pod_status_ready", ["namespace", "pod", "uid", "condition"]),
        /// 1 for the current status of the PodScheduled condition, and 0 for the others.
        scheduled: Gauge("kube_pod_status_scheduled", ["namespace", "pod", "uid", "condition"]),
        /// 1 while the PodScheduled condition is false.
        unschedulable: Gauge("kube_pod_status_unschedulable", ["namespace", "pod", "uid"]),
        /// 1 for each reason why the pod was stopped or is held back.
        reason: Gauge("kube_pod_status_reason", ["namespace", "pod", "uid", "reason"]),
    }
}

impl Describe for PodMetrics {
    fn describe(&self, pod: &Value) {
        let key @ [namespace, name, uid] = pod_key(pod);
        let spec = &pod["spec"];
        let status = &pod["status"];
        let (controller_kind, controller_name) =
            meta::controller_of(pod).map(|owner| (owner.kind, owner.name)).unwrap_or_default();
        let info = [
            namespace,
            name,
            uid,
            text(&status["hostIP"]),
            text(&status["podIP"]),
            text(&spec["nodeName"]),
            controller_kind,
            controller_name,
            text(&spec["priorityClassName"]),
            bool_label(flag(&spec["hostNetwork"])),
        ];
        self.info.set(info, 1);
        for [kind, owner, is_controller] in owners(pod) {
            self.owner.set([namespace, name, uid, kind, owner, is_controller], 1);
        }
        self.created.set_some(key, created(pod));
        self.start_time.set_some(key, time(&status["startTime"]));
        self.completion_time.set_some(
            key,
            terminations(pod).filter_map(|termination| time(&termination["finishedAt"])).max(),
        );
        self.deletion_time.set_some(key, time(&pod["metadata"]["deletionTimestamp"]));
        self.describe_state(pod);
    }
}

impl PodMetrics {
    fn describe_state(&self, pod: &Value) {
        let key @ [namespace, name, uid] = pod_key(pod);
        for (phase, is_current) in phases(pod, PHASES) {
            self.phase.set([namespace, name, uid, phase], is_current);
        }
        let scheduled = condition(pod, "PodScheduled");
        for (family, condition) in [(&self.ready, condition(pod, "Ready")), (&self.scheduled, scheduled)] {
            for (status, is_current) in condition.into_iter().flat_map(statuses) {
                family.set([namespace, name, uid, status], is_current);
            }
        }
        if scheduled.is_some_and(|condition| condition["status"] == "False") {
            self.unschedulable.set(key, 1);
        }
        for reason in reasons(pod) {
            self.reason.set([namespace, name, uid, reason], 1);
        }
    }
}

/// The namespace, name, and UID.
pub(crate) fn pod_key(pod: &Value) -> [&str; 3] {
    [meta::namespace(pod), meta::name(pod), meta::uid(pod)]
}

fn reasons(pod: &Value) -> impl Iterator<Item = &str> {
    let own = Some(text(&pod["status"]["reason"])).filter(|reason| !reason.is_empty());
    let own = own.map(|reason| if REASONS.contains(&reason) { reason } else { "Other" });
    let details = conditions(pod).iter().chain(terminations(pod)).map(|detail| text(&detail["reason"]));
    details.filter(|reason| REASONS.contains(reason)).chain(own)
}

/// The states of the containers that have terminated.
fn terminations(pod: &Value) -> impl Iterator<Item = &Value> {
    items(&pod["status"]["containerStatuses"]).iter().filter_map(|status| status["state"].get("terminated"))
}
