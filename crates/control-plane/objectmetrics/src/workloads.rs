//! Metrics of Deployments, ReplicaSets, StatefulSets, and DaemonSets.

use coracle_api::meta;
use coracle_metrics::metrics;
use serde_json::Value;

use crate::Describe;
use crate::fields::{Record as _, conditions, count, created, flag, key, owners, statuses, text};

/// The values of the `reason` label of Deployment conditions. Any other reason is reported as `unknown`.
const DEPLOYMENT_REASONS: [&str; 11] = [
    "",
    "DeploymentPaused",
    "DeploymentResumed",
    "FoundNewReplicaSet",
    "MinimumReplicasAvailable",
    "MinimumReplicasUnavailable",
    "NewReplicaSetAvailable",
    "NewReplicaSetCreated",
    "ProgressDeadlineExceeded",
    "ReplicaSetCreateError",
    "ReplicaSetUpdated",
];

metrics! {
    /// Metrics of Deployments.
    pub(crate) struct DeploymentMetrics {
        /// Creation time in Unix seconds.
        created: Gauge("kube_deployment_created", ["namespace", "deployment"]),
        /// Generation of the desired state.
        generation: Gauge("kube_deployment_metadata_generation", ["namespace", "deployment"]),
        /// Latest generation that the controller has observed.
        observed_generation: Gauge("kube_deployment_status_observed_generation", ["namespace", "deployment"]),
        /// Desired number of pods.
        desired: Gauge("kube_deployment_spec_replicas", ["namespace", "deployment"]),
        /// Whether rollouts are paused.
        paused: Gauge("kube_deployment_spec_paused", ["namespace", "deployment"]),
        /// Number of pods.
        replicas: Gauge("kube_deployment_status_replicas", ["namespace", "deployment"]),
        /// Number of ready pods.
        ready: Gauge("kube_deployment_status_replicas_ready", ["namespace", "deployment"]),
        /// Number of available pods.
        available: Gauge("kube_deployment_status_replicas_available", ["namespace", "deployment"]),
        /// Number of desired pods that are not available.
        unavailable: Gauge("kube_deployment_status_replicas_unavailable", ["namespace", "deployment"]),
        /// Number of pods with the latest template.
        updated: Gauge("kube_deployment_status_replicas_updated", ["namespace", "deployment"]),
        /// 1 for the current status of a condition, and 0 for the others.
        condition: Gauge(
            "kube_deployment_status_condition",
            ["namespace", "deployment", "reason", "condition", "status"],
        ),
    }
}

impl Describe for DeploymentMetrics {
    fn describe(&self, deployment: &Value) {
        let key @ [namespace, name] = key(deployment);
        let spec = &deployment["spec"];
        let status = &deployment["status"];
        self.created.set_some(key, created(deployment));
        self.generation.set(key, meta::generation(deployment));
        self.observed_generation.set(key, count(&status["observedGeneration"]));
        self.desired.set_some(key, spec["replicas"].as_i64());
        self.paused.set(key, flag(&spec["paused"]));
        self.replicas.set(key, count(&status["replicas"]));
        self.ready.set(key, count(&status["readyReplicas"]));
        self.available.set(key, count(&status["availableReplicas"]));
        self.unavailable.set(key, count(&status["unavailableReplicas"]));
        self.updated.set(key, count(&status["updatedReplicas"]));
        for condition in conditions(deployment) {
            let reason = text(&condition["reason"]);
            let reason = if DEPLOYMENT_REASONS.contains(&reason) { reason } else { "unknown" };
            for (status, is_current) in statuses(condition) {
                self.condition.set([namespace, name, reason, text(&condition["type"]), status], is_current);
            }
        }
    }
}

metrics! {
    /// Metrics of ReplicaSets.
    pub(crate) struct ReplicaSetMetrics {
        /// Creation time in Unix seconds.
        created: Gauge("kube_replicaset_created", ["namespace", "replicaset"]),
        /// Always 1, for each owner. The owner labels are empty if there is none.
        owner: Gauge(
            "kube_replicaset_owner",
            ["namespace", "replicaset", "owner_kind", "owner_name", "owner_is_controller"],
        ),
        /// Generation of the desired state.
        generation: Gauge("kube_replicaset_metadata_generation", ["namespace", "replicaset"]),
        /// Latest generation that the controller has observed.
        observed_generation: Gauge("kube_replicaset_status_observed_generation", ["namespace", "replicaset"]),
        /// Desired number of pods.
        desired: Gauge("kube_replicaset_spec_replicas", ["namespace", "replicaset"]),
        /// Number of pods.
        replicas: Gauge("kube_replicaset_status_replicas", ["namespace", "replicaset"]),
        /// Number of ready pods.
        ready: Gauge("kube_replicaset_status_ready_replicas", ["namespace", "replicaset"]),
    }
}

impl Describe for ReplicaSetMetrics {
    fn describe(&self, replica_set: &Value) {
        let key @ [namespace, name] = key(replica_set);
        let status = &replica_set["status"];
        self.created.set_some(key, created(replica_set));
        for [kind, owner, is_controller] in owners(replica_set) {
            self.owner.set([namespace, name, kind, owner, is_controller], 1);
        }
        self.generation.set(key, meta::generation(replica_set));
        self.observed_generation.set(key, count(&status["observedGeneration"]));
        self.desired.set_some(key, replica_set["spec"]["replicas"].as_i64());
        self.replicas.set(key, count(&status["replicas"]));
        self.ready.set(key, count(&status["readyReplicas"]));
    }
}

metrics! {
    /// Metrics of StatefulSets.
    pub(crate) struct StatefulSetMetrics {
        /// Creation time in Unix seconds.
        created: Gauge("kube_statefulset_created", ["namespace", "statefulset"]),
        /// Generation of the desired state.
        generation: Gauge("kube_statefulset_metadata_generation", ["namespace", "statefulset"]),
        /// Latest generation that the controller has observed.
        observed_generation: Gauge(
            "kube_statefulset_status_observed_generation",
            ["namespace", "statefulset"],
        ),
        /// Desired number of pods.
        desired: Gauge("kube_statefulset_replicas", ["namespace", "statefulset"]),
        /// Number of pods.
        replicas: Gauge("kube_statefulset_status_replicas", ["namespace", "statefulset"]),
        /// Number of ready pods.
        ready: Gauge("kube_statefulset_status_replicas_ready", ["namespace", "statefulset"]),
        /// Number of available pods.
        available: Gauge("kube_statefulset_status_replicas_available", ["namespace", "statefulset"]),
        /// Number of pods at the current revision.
        current: Gauge("kube_statefulset_status_replicas_current", ["namespace", "statefulset"]),
        /// Number of pods at the update revision.
        updated: Gauge("kube_statefulset_status_replicas_updated", ["namespace", "statefulset"]),
        /// Always 1. The label gives the revision that a rollout replaces.
        current_revision: Gauge(
            "kube_statefulset_status_current_revision",
            ["namespace", "statefulset", "revision"],
        ),
        /// Always 1. The label gives the revision of the latest template.
        update_revision: Gauge(
            "kube_statefulset_status_update_revision",
            ["namespace", "statefulset", "revision"],
        ),
    }
}

impl Describe for StatefulSetMetrics {
    fn describe(&self, stateful_set: &Value) {
        let key @ [namespace, name] = key(stateful_set);
        let status = &stateful_set["status"];
        self.created.set_some(key, created(stateful_set));
        self.generation.set(key, meta::generation(stateful_set));
        self.observed_generation.set(key, count(&status["observedGeneration"]));
        self.desired.set_some(key, stateful_set["spec"]["replicas"].as_i64());
        self.replicas.set(key, count(&status["replicas"]));
        self.ready.set(key, count(&status["readyReplicas"]));
        self.available.set(key, count(&status["availableReplicas"]));
        self.current.set(key, count(&status["currentReplicas"]));
        self.updated.set(key, count(&status["updatedReplicas"]));
        self.current_revision.set([namespace, name, text(&status["currentRevision"])], 1);
        self.update_revision.set([namespace, name, text(&status["updateRevision"])], 1);
    }
}

metrics! {
    /// Metrics of DaemonSets.
    pub(crate) struct DaemonSetMetrics {
        /// Creation time in Unix seconds.
        created: Gauge("kube_daemonset_created", ["namespace", "daemonset"]),
        /// Generation of the desired state.
        generation: Gauge("kube_daemonset_metadata_generation", ["namespace", "daemonset"]),
        /// Latest generation that the controller has observed.
        observed_generation: Gauge("kube_daemonset_status_observed_generation", ["namespace", "daemonset"]),
        /// Number of nodes that should run the pod.
        desired: Gauge("kube_daemonset_status_desired_number_scheduled", ["namespace", "daemonset"]),
        /// Number of nodes that should run the pod and do.
        scheduled: Gauge("kube_daemonset_status_current_number_scheduled", ["namespace", "daemonset"]),
        /// Number of nodes that run the pod but should not.
        misscheduled: Gauge("kube_daemonset_status_number_misscheduled", ["namespace", "daemonset"]),
        /// Number of nodes on which the pod is ready.
        ready: Gauge("kube_daemonset_status_number_ready", ["namespace", "daemonset"]),
        /// Number of nodes on which the pod is available.
        available: Gauge("kube_daemonset_status_number_available", ["namespace", "daemonset"]),
        /// Number of nodes that lack an available pod.
        unavailable: Gauge("kube_daemonset_status_number_unavailable", ["namespace", "daemonset"]),
        /// Number of nodes that run the latest template.
        updated: Gauge("kube_daemonset_status_updated_number_scheduled", ["namespace", "daemonset"]),
    }
}

impl Describe for DaemonSetMetrics {
    fn describe(&self, daemon_set: &Value) {
        let key = key(daemon_set);
        let status = &daemon_set["status"];
        self.created.set_some(key, created(daemon_set));
        self.generation.set(key, meta::generation(daemon_set));
        self.observed_generation.set(key, count(&status["observedGeneration"]));
        self.desired.set(key, count(&status["desiredNumberScheduled"]));
        self.scheduled.set(key, count(&status["currentNumberScheduled"]));
        self.misscheduled.set(key, count(&status["numberMisscheduled"]));
        self.ready.set(key, count(&status["numberReady"]));
        self.available.set(key, count(&status["numberAvailable"]));
        self.unavailable.set(key, count(&status["numberUnavailable"]));
        self.updated.set(key, count(&status["updatedNumberScheduled"]));
    }
}
