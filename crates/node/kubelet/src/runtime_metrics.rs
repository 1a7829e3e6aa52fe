//! Polls the runtime's metrics for problems of containers that keep running, which nothing else would reveal.

use std::collections::HashMap;
use std::time::Duration;

use coracle_cri::runtime::v1::Metric;
use coracle_cri::{REQUESTS_FAILED, messaging};
use jiff::Timestamp;

use crate::cri::Runtime;
use crate::events::EventRecorder;
use crate::plan::messaging::{Reporter, Sample};
use crate::plan::{ContainerPhase, ContainerRecord};
use crate::pods::PodManager;
use crate::requests::RequestMonitor;

/// Poll interval.
const PERIOD: Duration = Duration::from_secs(30);

/// The metrics of each container, by its ID.
type Metrics = HashMap<String, Vec<Metric>>;

/// Never returns.
pub(crate) async fn poll(runtime: &Runtime, events: &EventRecorder, pods: &PodManager) {
    let mut requests = RequestMonitor::default();
    let mut reporters: HashMap<String, Reporter> = HashMap::new();
    loop {
        tokio::time::sleep(PERIOD).await;
        // Other runtimes count nothing, or have no such call.
        let Ok(metrics) = runtime.container_metrics().await else { continue };

        let failed = metrics.iter().filter_map(|(id, all)| Some((id.clone(), value(all, REQUESTS_FAILED)?)));
        requests.observe(failed.collect(), events, pods);

        let mut earlier = std::mem::take(&mut reporters);
        for entry in pods.all() {
            let mut reporter = earlier.remove(&entry.id.uid).unwrap_or_default();
            // Ages come from the host's clock, even if the cluster's is simulated.
            let sample = sample(&entry.observed().containers, &metrics);
            if let Some(report) = reporter.observe(sample, Timestamp::now()) {
                pods.report_messaging(&entry, report);
            }
            reporters.insert(entry.id.uid.clone(), reporter);
        }
    }
}

fn sample(containers: &[ContainerRecord], metrics: &Metrics) -> Sample {
    let values = |name: &'static str| {
        let running = containers.iter().filter(|record| record.state == ContainerPhase::Running);
        running.filter_map(move |record| value(metrics.get(&record.id)?, name))
    };
    let sum = |name| values(name).fold(0, u64::saturating_add);
    Sample {
        outbox_messages: sum(messaging::OUTBOX_MESSAGES),
        outbox_age_s: values(messaging::OUTBOX_AGE).max().unwrap_or(0),
        outbox_failures: sum(messaging::OUTBOX_FAILURES),
        corrupt_bytes: sum(messaging::CORRUPT_BYTES),
        set_aside: sum(messaging::SET_ASIDE),
        handler_failures: sum(messaging::TRIGGER_FAILURES),
    }
}

fn value(metrics: &[Metric], name: &str) -> Option<u64> {
    Some(metrics.iter().find(|metric| metric.name == name)?.value?.value)
}
