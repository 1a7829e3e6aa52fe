//! Collects the metrics whose series belong to a resource, and removes those of deleted custom resources.

use std::collections::BTreeSet;

use coracle_metrics::Exposition;

use crate::metrics::RequestMetrics;
use crate::registry::Registry;
use crate::resources::ResourceIndex;
use crate::storage::UsageMetrics;

impl Registry {
    /// The metrics of requests to the served resources.
    pub(crate) fn request_metrics(&self) -> &RequestMetrics {
        &self.0.request_metrics
    }

    /// Adds the metrics of requests, admission and storage to a scrape.
    pub(crate) async fn collect_metrics(&self, exposition: &mut Exposition) {
        // A request that outlives its CustomResourceDefinition recreates series.
        self.remove_unserved_series();
        let index = self.resources();
        let storage = &self.0.storage;
        let kinds: Vec<_> = stored_kinds(&index).into_iter().collect();
        exposition.add(&UsageMetrics::measure(&*storage.kv, &storage.caches, &kinds).await);
        exposition.add(&storage.metrics);
        exposition.add(&self.0.request_metrics);
        self.0.admission.collect_metrics(exposition);
    }

    /// Removes the series of resources that are no longer served.
    pub(super) fn remove_unserved_series(&self) {
        // Rows hold on to their series, so an outdated index must not decide about those of a new row.
        let is_served = |group: &str, version: &str, plural: &str| {
            self.0.index.load().find(group, version, plural).is_some()
        };
        self.0.request_metrics.retain(is_served);
        let index = self.resources();
        let kinds = stored_kinds(&index);
        self.0.storage.metrics.retain(|group, plural| kinds.contains(&(group, plural)));
    }
}

/// The group and plural under which each served resource is stored.
fn stored_kinds(index: &ResourceIndex) -> BTreeSet<(&str, &str)> {
    let rows = index.rows().filter(|row| row.resource.is_stored());
    rows.map(|row| (&*row.stored.group, &*row.stored.plural)).collect()
}
