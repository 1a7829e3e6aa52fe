//! The series of one metric, keyed by label values. The number of series is bounded.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use indexmap::{Equivalent, IndexMap};
use parking_lot::RwLock;
use prometheus_client::encoding::{EncodeLabel as _, EncodeLabelSet, LabelSetEncoder, MetricEncoder};

use crate::exposition::EncodeSeries;
use crate::{Definition, Instrument, Kind};

/// Maximum series per metric, which limits the memory that label values can consume. Further label
/// combinations share one series, in which every label has the value [`OVERFLOW_LABEL`].
pub const SERIES_MAX: usize = 10_000;

/// The label value of the series that absorbs label combinations beyond [`SERIES_MAX`].
pub const OVERFLOW_LABEL: &str = "other";

/// A metric with `N` labels. Clones share the series.
#[derive(Debug, Clone)]
pub struct Family<I, const N: usize> {
    pub(crate) definition: &'static Definition,
    series_max: usize,
    series: Arc<RwLock<IndexMap<[Box<str>; N], I>>>,
}

impl<I: Instrument, const N: usize> Family<I, N> {
    #[doc(hidden)]
    #[must_use]
    pub fn new(definition: &'static Definition, series_max: usize) -> Self {
        let family = Self { definition, series_max, series: Arc::default() };
        // `increase()` misses the first event unless the series starts at zero. A gauge has no value until set.
        if N == 0 && definition.kind != Kind::Gauge {
            family.with([""; N]);
        }
        family
    }

    /// Returns the series with these label values, in the order of the definition. It is created on first use.
    /// Looking up an existing series does not allocate.
    pub fn with(&self, labels: [&str; N]) -> I {
        if let Some(instrument) = self.series.read().get(&Lookup(labels)) {
            return instrument.clone();
        }
        let mut series = self.series.write();
        let is_full = series.len() >= self.series_max && !series.contains_key(&Lookup(labels));
        let labels = if is_full { [OVERFLOW_LABEL; N] } else { labels };
        series.entry(labels.map(Box::from)).or_insert_with(|| I::new(self.definition)).clone()
    }

    /// Removes a series.
    pub fn remove(&self, labels: [&str; N]) {
        self.series.write().swap_remove(&Lookup(labels));
    }

    /// Removes the series for which `keep` returns false. This visits every series.
    pub fn retain(&self, mut keep: impl FnMut([&str; N]) -> bool) {
        self.series.write().retain(|labels, _| keep(labels.each_ref().map(|label| &**label)));
    }
}

impl<I: Instrument, const N: usize> EncodeSeries for Family<I, N> {
    fn is_empty(&self) -> bool {
        self.series.read().is_empty()
    }

    fn encode(&self, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        self.series.read().iter().try_for_each(|(values, instrument)| {
            instrument.encode(encoder.encode_family(&Labels { names: self.definition.labels, values })?)
        })
    }
}

/// Borrowed label values, which hash like the owned key.
struct Lookup<'a, const N: usize>([&'a str; N]);

impl<const N: usize> Hash for Lookup<'_, N> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl<const N: usize> Equivalent<[Box<str>; N]> for Lookup<'_, N> {
    fn equivalent(&self, key: &[Box<str>; N]) -> bool {
        self.0.iter().zip(key).all(|(borrowed, owned)| *borrowed == &**owned)
    }
}

struct Labels<'a> {
    names: &'a [&'a str],
    values: &'a [Box<str>],
}

impl EncodeLabelSet for Labels<'_> {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> fmt::Result {
        let mut labels = self.names.iter().zip(self.values);
        labels.try_for_each(|(name, value)| (*name, &**value).encode(encoder.encode_label()))
    }
}
