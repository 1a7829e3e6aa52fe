//! The result of a scrape, in the Prometheus text format.

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, prometheus_text};
use prometheus_client::metrics::MetricType;

use crate::{Definition, Family, Instrument, Kind, MetricSet};

/// The media type of [`Exposition::encode`].
pub const CONTENT_TYPE: &str = prometheus_text::CONTENT_TYPE;

/// The metrics of one scrape. Series of the same metric from several sets are written together, as the format
/// requires, and must differ in their labels.
#[derive(Debug, Default)]
pub struct Exposition {
    metrics: BTreeMap<&'static str, (&'static Definition, Families)>,
}

/// The families that contribute series to one metric.
type Families = Vec<Box<dyn EncodeSeries>>;

impl Exposition {
    /// Creates an exposition of one set.
    #[must_use]
    pub fn of(set: &impl MetricSet) -> Self {
        let mut exposition = Self::default();
        exposition.add(set);
        exposition
    }

    /// Adds the metrics of a set that have at least one series.
    pub fn add(&mut self, set: &impl MetricSet) {
        set.expose(self);
    }

    #[doc(hidden)]
    pub fn add_family<I: Instrument, const N: usize>(&mut self, family: &Family<I, N>) {
        if !family.is_empty() {
            let definition = family.definition;
            let (_, families) = self.metrics.entry(definition.name).or_insert((definition, Vec::new()));
            families.push(Box::new(family.clone()));
        }
    }

    /// Writes the current values, ordered by metric name.
    #[must_use]
    pub fn encode(self) -> String {
        let mut registry = prometheus_client::registry::Registry::default();
        registry.register_collector(Box::new(self));
        let mut text = String::new();
        // Writing to a String cannot fail.
        let _ = prometheus_text::encode(&mut text, &registry);
        text
    }
}

impl Collector for Exposition {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, (definition, families)) in &self.metrics {
            // The encoder appends `_total` to every counter.
            let (name, metric_type) = match (definition.kind, name.strip_suffix("_total")) {
                (Kind::Counter, Some(stem)) => (stem, MetricType::Counter),
                (Kind::Counter, None) => (*name, MetricType::Unknown),
                (Kind::Gauge, _) => (*name, MetricType::Gauge),
                (Kind::Histogram, _) => (*name, MetricType::Histogram),
            };
            let mut encoder = encoder.encode_descriptor(name, definition.help(), None, metric_type)?;
            families.iter().try_for_each(|family| family.encode(&mut encoder))?;
        }
        Ok(())
    }
}

/// A [`Family`] of any type.
pub(crate) trait EncodeSeries: fmt::Debug + Send + Sync {
    fn is_empty(&self) -> bool;
    fn encode(&self, encoder: &mut MetricEncoder<'_>) -> fmt::Result;
}
