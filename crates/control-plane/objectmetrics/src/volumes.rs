//! Metrics of PersistentVolumes and PersistentVolumeClaims.

use coracle_api::meta;
use coracle_metrics::metrics;
use serde_json::Value;

use crate::Describe;
use crate::fields::{Record as _, items, key, phases, quantity, text};

/// The spellings of the label that exempts a claim from kubernetes-mixin's alerts.
const EXCLUSION_LABELS: [&str; 2] = ["excluded-from-alerts", "excluded_from_alerts"];
/// The annotation that takes precedence over a claim's `storageClassName`.
const STORAGE_CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

metrics! {
    /// Metrics of PersistentVolumes.
    pub(crate) struct VolumeMetrics {
        /// Always 1. The labels give the volume's class and reclaim policy.
        info: Gauge("kube_persistentvolume_info", ["persistentvolume", "storageclass", "reclaim_policy"]),
        /// Always 1. The labels give the claim that the volume is bound to.
        claim: Gauge("kube_persistentvolume_claim_ref", ["persistentvolume", "claim_namespace", "name"]),
        /// Capacity in bytes.
        capacity: Gauge("kube_persistentvolume_capacity_bytes", ["persistentvolume"]),
        /// 1 for the current phase, and 0 for the others.
        phase: Gauge("kube_persistentvolume_status_phase", ["persistentvolume", "phase"]),
    }
}

impl Describe for VolumeMetrics {
    fn describe(&self, volume: &Value) {
        let name = meta::name(volume);
        let spec = &volume["spec"];
        self.info
            .set([name, text(&spec["storageClassName"]), text(&spec["persistentVolumeReclaimPolicy"])], 1);
        if let Some(claim) = spec.get("claimRef") {
            self.claim.set([name, text(&claim["namespace"]), text(&claim["name"])], 1);
        }
        self.capacity.set_some([name], quantity(&spec["capacity"]["storage"]));
        for (phase, is_current) in phases(volume, &["Pending", "Available", "Bound", "Released", "Failed"]) {
            self.phase.set([name, phase], is_current);
        }
    }
}

metrics! {
    /// Metrics of PersistentVolumeClaims.
    pub(crate) struct ClaimMetrics {
        /// Always 1. The labels give the claim's class and volume.
        info: Gauge(
            "kube_persistentvolumeclaim_info",
            ["namespace", "persistentvolumeclaim", "storageclass", "volumename", "volumemode"],
        ),
        /// 1 for a claim with the label `excluded-from-alerts=true`. No other label is exposed.
        labels: Gauge(
            "kube_persistentvolumeclaim_labels",
            ["namespace", "persistentvolumeclaim", "label_excluded_from_alerts"],
        ),
        /// Always 1, for each requested access mode.
        access_mode: Gauge(
            "kube_persistentvolumeclaim_access_mode",
            ["namespace", "persistentvolumeclaim", "access_mode"],
        ),
        /// Requested capacity in bytes.
        request: Gauge(
            "kube_persistentvolumeclaim_resource_requests_storage_bytes",
            ["namespace", "persistentvolumeclaim"],
        ),
        /// 1 for the current phase, and 0 for the others.
        phase: Gauge(
            "kube_persistentvolumeclaim_status_phase",
            ["namespace", "persistentvolumeclaim", "phase"],
        ),
    }
}

impl Describe for ClaimMetrics {
    fn describe(&self, claim: &Value) {
        let key @ [namespace, name] = key(claim);
        let spec = &claim["spec"];
        let class =
            meta::annotation(claim, STORAGE_CLASS_ANNOTATION).unwrap_or(text(&spec["storageClassName"]));
        self.info.set([namespace, name, class, text(&spec["volumeName"]), text(&spec["volumeMode"])], 1);
        if EXCLUSION_LABELS.iter().any(|label| claim["metadata"]["labels"][*label] == "true") {
            self.labels.set([namespace, name, "true"], 1);
        }
        for mode in items(&spec["accessModes"]) {
            self.access_mode.set([namespace, name, text(mode)], 1);
        }
        self.request.set_some(key, quantity(&spec["resources"]["requests"]["storage"]));
        for (phase, is_current) in phases(claim, &["Pending", "Bound", "Lost"]) {
            self.phase.set([namespace, name, phase], is_current);
        }
    }
}
