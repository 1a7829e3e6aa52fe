//! The proxy's metrics, under kube-proxy's names.

use std::collections::HashMap;
use std::time::Duration;

use coracle_client::{Delta, ObjectKey};
use coracle_metrics::{buckets, metrics};
use coracle_objects::object;
use coracle_objects::well_known::LAST_CHANGE_TRIGGER_TIME;
use jiff::Timestamp;
use k8s_openapi::api::discovery::v1::EndpointSlice;

/// One sync covers all Services, so its series have the family of the pod network.
const IP_FAMILY: [&str; 1] = ["IPv4"];
const SYNC_BUCKETS: [f64; 15] = buckets::exponential(0.001, 2.0);
const PROGRAMMING_BUCKETS: [f64; 80] = [
    0.25, 0.5, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0, 8.0, 9.0, 10.0, 11.0, 12.0, 13.0, 14.0, 15.0, 16.0, 17.0,
    18.0, 19.0, 20.0, 21.0, 22.0, 23.0, 24.0, 25.0, 26.0, 27.0, 28.0, 29.0, 30.0, 31.0, 32.0, 33.0, 34.0,
    35.0, 36.0, 37.0, 38.0, 39.0, 40.0, 41.0, 42.0, 43.0, 44.0, 45.0, 46.0, 47.0, 48.0, 49.0, 50.0, 51.0,
    52.0, 53.0, 54.0, 55.0, 56.0, 57.0, 58.0, 59.0, 60.0, 65.0, 70.0, 75.0, 80.0, 85.0, 90.0, 95.0, 100.0,
    105.0, 110.0, 115.0, 120.0, 150.0, 180.0, 210.0, 240.0, 270.0, 300.0,
];

metrics! {
    pub(crate) struct ProxyMetrics {
        /// Duration of a successful sync of the node's routes in seconds.
        sync_duration: Histogram("kubeproxy_sync_proxy_rules_duration_seconds", ["ip_family"], &SYNC_BUCKETS),
        /// Time of the last successful sync in seconds since the Unix epoch.
        last_sync: Gauge("kubeproxy_sync_proxy_rules_last_timestamp_seconds", ["ip_family"]),
        /// Time of the last Service or EndpointSlice change in seconds since the Unix epoch. If it stays later than
        /// the last sync, the routes are stale.
        last_queued: Gauge("kubeproxy_sync_proxy_rules_last_queued_timestamp_seconds", ["ip_family"]),
        /// Number of Service changes that the proxy has received.
        service_changes: Counter("kubeproxy_sync_proxy_rules_service_changes_total", []),
        /// Number of EndpointSlice changes that the proxy has received.
        endpoint_changes: Counter("kubeproxy_sync_proxy_rules_endpoint_changes_total", []),
        /// Time in seconds from a Service's creation or a pod's readiness change until this node's routes included
        /// it. As in Kubernetes, the start is rounded down to a second, and clock skew affects the result.
        programming_duration: Histogram(
            "kubeproxy_network_programming_duration_seconds",
            ["ip_family"],
            &PROGRAMMING_BUCKETS,
        ),
    }
}

/// What a sync has covered.
#[derive(Clone, Copy)]
pub(crate) enum Synced<'a> {
    All,
    /// One Service, after a change to itself or to this EndpointSlice.
    Service(Option<&'a EndpointSlice>),
}

/// Records changes, and the syncs that apply them.
pub(crate) struct Observer {
    metrics: ProxyMetrics,
    started_at: Timestamp,
    /// The earliest trigger time of each existing EndpointSlice that has changed since it was last synced.
    triggers: HashMap<ObjectKey, Timestamp>,
}

impl Observer {
    pub(crate) fn new(metrics: ProxyMetrics, now: Timestamp) -> Self {
        Self { metrics, started_at: now, triggers: HashMap::new() }
    }

    pub(crate) fn service_changed(&self, now: Timestamp) {
        self.metrics.service_changes.with([]).inc();
        self.metrics.last_queued.with(IP_FAMILY).set(unix_seconds(now));
    }

    pub(crate) fn slice_changed(&mut self, change: &Delta<EndpointSlice>, now: Timestamp) {
        self.metrics.endpoint_changes.with([]).inc();
        self.metrics.last_queued.with(IP_FAMILY).set(unix_seconds(now));
        let key = ObjectKey::of(&**change.object());
        if matches!(change, Delta::Deleted(_)) {
            self.triggers.remove(&key);
            return;
        }
        let previous = change.old().and_then(|old| trigger_time(old));
        // The initial list has slices that changed long before this proxy could have synced them.
        if let Some(trigger) = trigger_time(change.object())
            && trigger.as_second() >= self.started_at.as_second()
            && Some(trigger) != previous
        {
            self.triggers.entry(key).or_insert(trigger);
        }
    }

    /// Records a successful sync.
    pub(crate) fn synced(&mut self, synced: Synced<'_>, duration: Duration, now: Timestamp) {
        self.metrics.sync_duration.with(IP_FAMILY).observe(duration);
        self.metrics.last_sync.with(IP_FAMILY).set(unix_seconds(now));
        let triggers: Vec<Timestamp> = match synced {
            Synced::Service(slice) => {
                Vec::from_iter(slice.and_then(|slice| self.triggers.remove(&ObjectKey::of(slice))))
            }
            Synced::All => std::mem::take(&mut self.triggers).into_values().collect(),
        };
        for trigger in triggers {
            // The duration is unknown if another machine's clock is ahead.
            if let Ok(latency) = Duration::try_from(now.duration_since(trigger)) {
                self.metrics.programming_duration.with(IP_FAMILY).observe(latency);
            }
        }
    }
}

fn trigger_time(slice: &EndpointSlice) -> Option<Timestamp> {
    object::annotation(&slice.metadata, LAST_CHANGE_TRIGGER_TIME)?.parse().ok()
}

fn unix_seconds(time: Timestamp) -> f64 {
    time.as_duration().as_secs_f64()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use coracle_metrics::Exposition;

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn slice(name: &str, trigger_s: i64) -> Arc<EndpointSlice> {
        let mut slice = EndpointSlice::default();
        slice.metadata.name = Some(name.to_owned());
        slice.metadata.annotations =
            Some([(LAST_CHANGE_TRIGGER_TIME.to_owned(), at(trigger_s).to_string())].into());
        Arc::new(slice)
    }

    #[test]
    fn programming_latency_is_recorded_once_for_each_new_trigger() {
        let metrics = ProxyMetrics::default();
        let mut observer = Observer::new(metrics.clone(), at(100));
        for change in [
            Delta::Added(slice("before-start", 99)),
            Delta::Added(slice("clock-ahead", 200)),
            Delta::Updated { old: slice("same-trigger", 101), new: slice("same-trigger", 101) },
            Delta::Added(slice("deleted", 101)),
            Delta::Deleted(slice("deleted", 101)),
            Delta::Added(slice("twice", 102)),
            Delta::Updated { old: slice("twice", 102), new: slice("twice", 103) },
            Delta::Added(slice("partial", 104)),
        ] {
            observer.slice_changed(&change, at(104));
        }
        let total = |suffix: &str| {
            let series =
                format!("kubeproxy_network_programming_duration_seconds_{suffix}{{ip_family=\"IPv4\"}} ");
            Exposition::of(&metrics)
                .encode()
                .lines()
                .find_map(|line| line.strip_prefix(&series)?.parse().ok())
        };
        observer.synced(Synced::Service(Some(&slice("partial", 104))), Duration::ZERO, at(105));
        assert_eq!((total("count"), total("sum")), (Some(1.0), Some(1.0)));
        for second in [110, 300] {
            observer.synced(Synced::All, Duration::ZERO, at(second));
            assert_eq!((total("count"), total("sum")), (Some(2.0), Some(9.0)));
        }
    }
}
