//! Metrics that describe API objects, with the names, labels, and values of kube-state-metrics.
//!
//! The API server passes the objects of each of the [`KINDS`] to [`Kind::encode`] on every scrape of
//! `/metrics/objects`. Nothing is retained between scrapes, and nothing here does I/O.
//!
//! Objects are read as plain JSON, so an unusual field value omits one series rather than failing the scrape.
//! Secrets, ConfigMaps, environment variables, and user-defined labels and annotations are never exposed.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod containers;
mod fields;
mod jobs;
mod namespaces;
mod nodes;
mod pods;
mod scaling;
mod volumes;
mod workloads;

use std::collections::BTreeMap;

use coracle_metrics::{Definition, Exposition, MetricSet};
use serde_json::Value;

/// The metrics that this crate defines.
pub const METRICS: &[&[Definition]] = &[
    pods::PodMetrics::DEFINITIONS,
    containers::ContainerMetrics::DEFINITIONS,
    containers::InitContainerMetrics::DEFINITIONS,
    workloads::DeploymentMetrics::DEFINITIONS,
    workloads::ReplicaSetMetrics::DEFINITIONS,
    workloads::StatefulSetMetrics::DEFINITIONS,
    workloads::DaemonSetMetrics::DEFINITIONS,
    jobs::JobMetrics::DEFINITIONS,
    jobs::CronJobMetrics::DEFINITIONS,
    scaling::AutoscalerMetrics::DEFINITIONS,
    scaling::DisruptionBudgetMetrics::DEFINITIONS,
    nodes::NodeMetrics::DEFINITIONS,
    namespaces::NamespaceMetrics::DEFINITIONS,
    namespaces::QuotaMetrics::DEFINITIONS,
    volumes::VolumeMetrics::DEFINITIONS,
    volumes::ClaimMetrics::DEFINITIONS,
];

/// The kinds that have metrics.
pub const KINDS: &[Kind] = &[
    Kind { group: "", plural: "pods", describe: describe_pods },
    Kind::new::<workloads::DeploymentMetrics>("apps", "deployments"),
    Kind::new::<workloads::ReplicaSetMetrics>("apps", "replicasets"),
    Kind::new::<workloads::StatefulSetMetrics>("apps", "statefulsets"),
    Kind::new::<workloads::DaemonSetMetrics>("apps", "daemonsets"),
    Kind::new::<jobs::JobMetrics>("batch", "jobs"),
    Kind::new::<jobs::CronJobMetrics>("batch", "cronjobs"),
    Kind::new::<scaling::AutoscalerMetrics>("autoscaling", "horizontalpodautoscalers"),
    Kind::new::<scaling::DisruptionBudgetMetrics>("policy", "poddisruptionbudgets"),
    Kind::new::<nodes::NodeMetrics>("", "nodes"),
    Kind::new::<namespaces::NamespaceMetrics>("", "namespaces"),
    Kind::new::<namespaces::QuotaMetrics>("", "resourcequotas"),
    Kind::new::<volumes::VolumeMetrics>("", "persistentvolumes"),
    Kind::new::<volumes::ClaimMetrics>("", "persistentvolumeclaims"),
];

/// Objects that are described at a time. Decoded objects and their series are several times larger than the
/// resulting text, so batches keep the memory of a scrape close to the size of its response.
const BATCH_OBJECTS: usize = 256;

/// A kind of object that has metrics.
#[derive(Debug)]
pub struct Kind {
    /// The API group, which is empty for the core group.
    pub group: &'static str,
    /// The resource name.
    pub plural: &'static str,
    describe: fn(&[Value], &mut Exposition),
}

/// An object is not valid JSON.
#[derive(Debug, thiserror::Error)]
#[error("failed to decode {plural}: {cause}")]
pub struct DecodeError {
    plural: &'static str,
    cause: serde_json::Error,
}

impl Kind {
    /// Returns the metrics of `objects`, which are JSON documents, as consecutive chunks of the Prometheus text
    /// format. This is CPU-bound.
    ///
    /// # Errors
    /// If an object cannot be decoded.
    pub fn encode(&self, objects: &[&[u8]]) -> Result<Vec<String>, DecodeError> {
        // The format requires all samples of a metric to follow its header.
        let mut samples_by_header = BTreeMap::<String, Vec<String>>::new();
        for batch in objects.chunks(BATCH_OBJECTS) {
            let batch =
                batch.iter().map(|json| serde_json::from_slice(json)).collect::<Result<Vec<Value>, _>>();
            let batch = batch.map_err(|cause| DecodeError { plural: self.plural, cause })?;
            let mut exposition = Exposition::default();
            (self.describe)(&batch, &mut exposition);
            for (header, samples) in split_metrics(&exposition.encode()) {
                samples_by_header.entry(header).or_default().push(samples);
            }
        }
        let metrics = samples_by_header.into_iter();
        Ok(metrics.flat_map(|(header, samples)| std::iter::once(header).chain(samples)).collect())
    }

    const fn new<S: Describe>(group: &'static str, plural: &'static str) -> Self {
        Self { group, plural, describe: describe::<S> }
    }
}

/// The metrics of one kind of object.
trait Describe: MetricSet {
    /// Adds the series of one object.
    fn describe(&self, object: &Value);
}

fn describe<S: Describe>(objects: &[Value], exposition: &mut Exposition) {
    let metrics = S::for_scrape();
    objects.iter().for_each(|object| metrics.describe(object));
    exposition.add(&metrics);
}

fn describe_pods(pods: &[Value], exposition: &mut Exposition) {
    describe::<pods::PodMetrics>(pods, exposition);
    describe::<containers::ContainerMetrics>(pods, exposition);
    describe::<containers::InitContainerMetrics>(pods, exposition);
}

/// Returns the comment lines and the sample lines of each metric. Newlines in label values are escaped.
fn split_metrics(text: &str) -> Vec<(String, String)> {
    let lines: Vec<_> = text.split_inclusive('\n').collect();
    let mut runs = lines.chunk_by(|a, b| a.starts_with('#') == b.starts_with('#')).map(<[&str]>::concat);
    std::iter::from_fn(|| runs.next().zip(runs.next())).collect()
}

#[cfg(test)]
mod tests;
