//! The value of one series: a counter, a gauge, or a histogram. Clones share the value.

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::encoding::{EncodeMetric as _, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::{counter, gauge, histogram};

use crate::Definition;

/// A number that can be recorded. A `Duration` is recorded in seconds, and a `bool` as 0 or 1.
pub trait Value {
    /// Converts to a sample value.
    fn into_f64(self) -> f64;
}

macro_rules! numeric_values {
    ($($type:ty),+) => {
        $(impl Value for $type {
            fn into_f64(self) -> f64 {
                self as f64
            }
        })+
    };
}

numeric_values!(f64, i32, i64, u16, u32, u64, usize);

impl Value for bool {
    fn into_f64(self) -> f64 {
        f64::from(self)
    }
}

impl Value for Duration {
    fn into_f64(self) -> f64 {
        self.as_secs_f64()
    }
}

/// Implemented by [`Counter`], [`Gauge`], and [`Histogram`].
pub trait Instrument: Clone + fmt::Debug + Send + Sync + 'static {
    #[doc(hidden)]
    fn new(definition: &Definition) -> Self;

    #[doc(hidden)]
    fn encode(&self, encoder: MetricEncoder<'_>) -> fmt::Result;
}

/// A value that only increases.
#[derive(Debug, Clone, Default)]
pub struct Counter(counter::Counter<f64, AtomicU64>);

impl Counter {
    /// Adds one.
    pub fn inc(&self) {
        self.0.inc();
    }

    /// Adds a value, which must not be negative.
    pub fn add(&self, value: impl Value) {
        self.0.inc_by(value.into_f64());
    }

    /// The current value.
    #[must_use]
    pub fn get(&self) -> f64 {
        self.0.get()
    }
}

impl Instrument for Counter {
    fn new(_: &Definition) -> Self {
        Self::default()
    }

    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let value = self.get();
        match as_integer(value).and_then(|integer| u64::try_from(integer).ok()) {
            Some(integer) => encoder.encode_counter::<NoLabelSet, _, f64>(&integer, None),
            None => encoder.encode_counter::<NoLabelSet, _, f64>(&value, None),
        }
    }
}

/// A value that can increase and decrease.
#[derive(Debug, Clone, Default)]
pub struct Gauge(gauge::Gauge<f64, AtomicU64>);

impl Gauge {
    /// Replaces the value.
    pub fn set(&self, value: impl Value) {
        self.0.set(value.into_f64());
    }

    /// Adds a value, which can be negative.
    pub fn add(&self, value: impl Value) {
        self.0.inc_by(value.into_f64());
    }

    /// Adds one until the guard is dropped.
    #[must_use]
    pub fn track(self) -> GaugeGuard {
        self.add(1);
        GaugeGuard(self)
    }

    /// The current value.
    #[must_use]
    pub fn get(&self) -> f64 {
        self.0.get()
    }
}

impl Instrument for Gauge {
    fn new(_: &Definition) -> Self {
        Self::default()
    }

    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let value = self.get();
        match as_integer(value) {
            Some(integer) => encoder.encode_gauge(&integer),
            None => encoder.encode_gauge(&value),
        }
    }
}

/// Decrements a gauge on drop.
#[derive(Debug)]
pub struct GaugeGuard(Gauge);

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.add(-1);
    }
}

/// A distribution of observations.
#[derive(Debug, Clone)]
pub struct Histogram(histogram::Histogram);

impl Histogram {
    /// Records an observation.
    pub fn observe(&self, value: impl Value) {
        self.0.observe(value.into_f64());
    }
}

impl Instrument for Histogram {
    fn new(definition: &Definition) -> Self {
        Self(histogram::Histogram::new(definition.buckets.iter().copied()))
    }

    fn encode(&self, encoder: MetricEncoder<'_>) -> fmt::Result {
        self.0.encode(encoder)
    }
}

/// Whole numbers are written without a fraction, as in Kubernetes, because scripts compare them as text.
fn as_integer(value: f64) -> Option<i64> {
    let integer = value as i64;
    (integer as f64 == value).then_some(integer)
}
