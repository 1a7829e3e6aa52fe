//! What numbers are about, and the numbers of one moment.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use serde::Serialize;

/// Sorts of series.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum SeriesKind {
    Node,
    Namespace,
    Pod,
    Route,
}

impl SeriesKind {
    /// Values of a point: cores and bytes; for a route requests, errors and three percentiles.
    fn width(self) -> usize {
        if self == Self::Route { 5 } else { 2 }
    }
}

/// One thing that is measured.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Series {
    /// A hash of the rest, by which it is looked up.
    #[serde(skip)]
    pub(super) fingerprint: u64,
    pub(super) kind: SeriesKind,
    /// Empty for a node; a namespace has its own.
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

    /// Of the gateway's labels.
    pub(super) fn route<'a>(label: impl Fn(&str) -> &'a str) -> Self {
        Self::from_labels(SeriesKind::Route, ["namespace", "ingress", "kind", "service"].map(label))
    }

    fn from_labels(kind: SeriesKind, labels: [&str; 4]) -> Self {
        let mut hasher = DefaultHasher::new();
        (kind, labels).hash(&mut hasher);
        let [namespace, name, route_kind, service] = labels.map(Box::from);
        Self { fingerprint: hasher.finish(), kind, namespace, name, route_kind, service }
    }

    /// What it takes of memory, with its counts and its place in a table.
    pub(super) fn bytes(&self) -> usize {
        let labels = [&self.namespace, &self.name, &self.route_kind, &self.service];
        size_of::<Self>() + 48 + labels.iter().map(|label| label.len().next_multiple_of(8)).sum::<usize>()
    }
}

/// The points of one moment.
#[derive(Debug, Default)]
pub(super) struct Sample {
    /// Unix seconds.
    pub(super) time: i64,
    pub(super) series: Vec<Arc<Series>>,
    /// Those of each series, one after the other; NaN where there is none.
    pub(super) values: Vec<f32>,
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

    /// What it takes of memory, without its series.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + 32 + size_of_val(&self.series[..]) + size_of_val(&self.values[..])
    }
}
