//! Metrics of Namespaces and ResourceQuotas.

use coracle_api::meta;
use coracle_metrics::metrics;
use serde_json::Value;

use crate::Describe;
use crate::fields::{Record as _, created, entries, key, phases, quantity};

metrics! {
    /// Metrics of Namespaces.
    pub(crate) struct NamespaceMetrics {
        /// Creation time in Unix seconds.
        created: Gauge("kube_namespace_created", ["namespace"]),
        /// 1 for the current phase, and 0 for the other.
        phase: Gauge("kube_namespace_status_phase", ["namespace", "phase"]),
    }
}

impl Describe for NamespaceMetrics {
    fn describe(&self, namespace: &Value) {
        let name = meta::name(namespace);
        self.created.set_some([name], created(namespace));
        for (phase, is_current) in phases(namespace, &["Active", "Terminating"]) {
            self.phase.set([name, phase], is_current);
        }
    }
}

metrics! {
    /// Metrics of ResourceQuotas.
    pub(crate) struct QuotaMetrics {
        /// The limit (`type="hard"`) or usage (`type="used"`) of a resource.
        amount: Gauge("kube_resourcequota", ["namespace", "resourcequota", "resource", "type"]),
    }
}

impl Describe for QuotaMetrics {
    fn describe(&self, quota: &Value) {
        let [namespace, name] = key(quota);
        for field in ["hard", "used"] {
            for (resource, amount) in entries(&quota["status"][field]) {
                self.amount.set_some([namespace, name, resource, field], quantity(amount));
            }
        }
    }
}
