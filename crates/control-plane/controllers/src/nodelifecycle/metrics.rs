//! The node lifecycle controller's metrics, under kube-controller-manager's names.

use coracle_metrics::{Exposition, MetricSet as _, Source, metrics};
use futures::future::BoxFuture;

use super::SharedZones;

metrics! {
    pub(crate) struct ZoneMetrics {
        /// Percentage of the nodes in a zone that are ready.
        health: Gauge("node_collector_zone_health", ["zone"]),
        /// Number of nodes in a zone.
        size: Gauge("node_collector_zone_size", ["zone"]),
        /// Number of nodes in a zone that are not ready.
        unready: Gauge("node_collector_unhealthy_nodes_in_zone", ["zone"]),
        /// Number of times that the pods of a node in a zone were evicted.
        evictions: Counter("node_collector_evictions_total", ["zone"]),
    }
}

/// Computes [`ZoneMetrics`] on scrape.
pub(crate) struct ZoneSource(pub(crate) SharedZones);

impl Source for ZoneSource {
    fn collect<'a>(&'a self, exposition: &'a mut Exposition) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let metrics = ZoneMetrics::for_scrape();
            for zone in self.0.lock().statistics() {
                let ready_percent = (100 * (zone.size - zone.unready)).checked_div(zone.size).unwrap_or(100);
                metrics.health.with([zone.key]).set(ready_percent);
                metrics.size.with([zone.key]).set(zone.size);
                metrics.unready.with([zone.key]).set(zone.unready);
                metrics.evictions.with([zone.key]).add(zone.evictions);
            }
            exposition.add(&metrics);
        })
    }
}
