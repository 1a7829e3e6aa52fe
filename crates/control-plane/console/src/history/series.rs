//! Time series identities and samples.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use coracle_traffic::Route;
use serde::Serialize;

/// The kind of object that a series measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum SeriesKind {
    Node,
    Namespace,
    Pod,
    Route,
}

impl SeriesKind {
    /// Number of values per point: cores and bytes, or for a route requests, errors and three percentiles.
    fn width(self) -> usize {
        if self == Self::Route { 5 } else { 2 }
    }
}

/// The labels that identify a time series.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Series {
    /// A hash of the other fields, used as the lookup key.
    #[serde(skip)]
    pub(super) fingerprint: u64,
    pub(super) kind: SeriesKind,
    /// Empty for a node; for a namespace, its own name.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub(super) namespace: Box<str>,
    pub(super) name: Box<str>,
    #[serde(skip_serializing_if = "str::is_empty")]
    route_kind: Box<str>,
    #[serde(skip_serializing_if = "str::is_empty")]
    service: Box<str>,
}

impl Series {
    pub(super) fn new(kind: SeriesKind, namespace: &str, name: &str) -> Self {
        Self::from_labels(kind, [namespace, name, "", ""])
    }

    /// Builds a route series from the gateway's metric labels.
    pub(super) fn route<'a>(label: impl Fn(&str) -> &'a str) -> Self {
        Self::from_labels(SeriesKind::Route, ["namespace", "ingress", "kind", "service"].map(label))
    }

    /// Builds a route series from a gateway's history.
    pub(super) fn of_route(route: &Route<String>) -> Self {
        Self::from_labels(SeriesKind::Route, [&route.namespace, &route.name, &route.kind, &route.service])
    }

    fn from_labels(kind: SeriesKind, labels: [&str; 4]) -> Self {
        let mut hasher = DefaultHasher::new();
        (kind, labels).hash(&mut hasher);
        let [namespace, name, route_kind, service] = labels.map(Box::from);
        Self { fingerprint: hasher.finish(), kind, namespace, name, route_kind, service }
    }

    /// Approximate memory use, including reference counts and its hash table entry.
    pub(super) fn size_bytes(&self) -> usize {
        let labels = [&self.namespace, &self.name, &self.route_kind, &self.service];
        size_of::<Self>() + 48 + labels.iter().map(|label| label.len().next_multiple_of(8)).sum::<usize>()
    }
}

/// The points of all series at one time.
#[derive(Debug, Default)]
pub(super) struct Sample {
    /// Unix seconds.
    pub(super) time: i64,
    pub(super) series: Vec<Arc<Series>>,
    /// The values of all series, concatenated; NaN if missing.
    pub(super) values: Vec<f32>,
    /// Whether it predates sampling, so that only the gateways' histories have data for it.
    pub(super) has_only_routes: bool,
}

impl Sample {
    pub(super) fn at(time: i64) -> Self {
        Self { time, ..Self::default() }
    }

    pub(super) fn add(&mut self, series: impl Into<Arc<Series>>, values: &[f64]) {
        let series = series.into();
        let padded = values.iter().map(|value| *value as f32).chain(std::iter::repeat(f32::NAN));
        self.values.extend(padded.take(series.kind.width()));
        self.series.push(series);
    }

    pub(super) fn points(&self) -> impl Iterator<Item = (&Series, &[f32])> {
        self.series
            .iter()
            .scan(&self.values[..], |rest, series| Some((&**series, rest.split_off(..series.kind.width())?)))
    }

    /// Approximate memory use, excluding the shared series.
    pub(super) fn size_bytes(&self) -> usize {
        size_of::<Self>() + 32 + size_of_val(&self.series[..]) + size_of_val(&self.values[..])
    }
}
