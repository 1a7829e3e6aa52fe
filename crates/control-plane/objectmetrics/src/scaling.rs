//! Metrics of HorizontalPodAutoscalers and PodDisruptionBudgets.

use coracle_metrics::metrics;
use serde_json::Value;

use crate::Describe;
use crate::fields::{Record as _, conditions, count, key, statuses, text};

metrics! {
    /// Metrics of HorizontalPodAutoscalers.
    pub(crate) struct AutoscalerMetrics {
        /// Always 1. The labels give the scaled workload.
        info: Gauge(
            "kube_horizontalpodautoscaler_info",
            [
                "namespace", "horizontalpodautoscaler", "scaletargetref_api_version",
                "scaletargetref_kind", "scaletargetref_name",
            ],
        ),
        /// Minimum number of pods.
        min: Gauge(
            "kube_horizontalpodautoscaler_spec_min_replicas",
            ["namespace", "horizontalpodautoscaler"],
        ),
        /// Maximum number of pods.
        max: Gauge(
            "kube_horizontalpodautoscaler_spec_max_replicas",
            ["namespace", "horizontalpodautoscaler"],
        ),
        /// Number of pods that the autoscaler last observed.
        current: Gauge(
            "kube_horizontalpodautoscaler_status_current_replicas",
            ["namespace", "horizontalpodautoscaler"],
        ),
        /// Number of pods that the autoscaler last calculated.
        desired: Gauge(
            "kube_horizontalpodautoscaler_status_desired_replicas",
            ["namespace", "horizontalpodautoscaler"],
        ),
        /// 1 for the current status of a condition, and 0 for the others.
        condition: Gauge(
            "kube_horizontalpodautoscaler_status_condition",
            ["namespace", "horizontalpodautoscaler", "condition", "status"],
        ),
    }
}

impl Describe for AutoscalerMetrics {
    fn describe(&self, autoscaler: &Value) {
        let key @ [namespace, name] = key(autoscaler);
        let spec = &autoscaler["spec"];
        let status = &autoscaler["status"];
        let [version, kind, target] =
            ["apiVersion", "kind", "name"].map(|field| text(&spec["scaleTargetRef"][field]));
        self.info.set([namespace, name, version, kind, target], 1);
        self.min.set_some(key, spec["minReplicas"].as_i64());
        self.max.set(key, count(&spec["maxReplicas"]));
        self.current.set(key, count(&status["currentReplicas"]));
        self.desired.set(key, count(&status["desiredReplicas"]));
        for condition in conditions(autoscaler) {
            for (status, is_current) in statuses(condition) {
                self.condition.set([namespace, name, text(&condition["type"]), status], is_current);
            }
        }
    }
}

metrics! {
    /// Metrics of PodDisruptionBudgets.
    pub(crate) struct DisruptionBudgetMetrics {
        /// Number of healthy pods.
        current_healthy: Gauge(
            "kube_poddisruptionbudget_status_current_healthy",
            ["namespace", "poddisruptionbudget"],
        ),
        /// Minimum number of healthy pods.
        desired_healthy: Gauge(
            "kube_poddisruptionbudget_status_desired_healthy",
            ["namespace", "poddisruptionbudget"],
        ),
        /// Number of pods that the budget covers.
        expected: Gauge(
            "kube_poddisruptionbudget_status_expected_pods",
            ["namespace", "poddisruptionbudget"],
        ),
        /// Number of pods that can be evicted now.
        allowed: Gauge(
            "kube_poddisruptionbudget_status_pod_disruptions_allowed",
            ["namespace", "poddisruptionbudget"],
        ),
    }
}

impl Describe for DisruptionBudgetMetrics {
    fn describe(&self, budget: &Value) {
        let key = key(budget);
        let status = &budget["status"];
        self.current_healthy.set(key, count(&status["currentHealthy"]));
        self.desired_healthy.set(key, count(&status["desiredHealthy"]));
        self.expected.set(key, count(&status["expectedPods"]));
        self.allowed.set(key, count(&status["disruptionsAllowed"]));
    }
}
