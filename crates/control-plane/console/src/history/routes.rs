//! Request rate, error rate and latency per route, from the history that each node's gateway retains.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use coracle_traffic::{Counts, MINUTE_S, MINUTES, Report, minute_of, window_start};

use super::series::{Sample, Series};

/// Maximum number of routes per node; the rest are dropped.
const ROUTES_PER_NODE_MAX: usize = 20_000;

/// How much of a node's history the samples so far include.
pub(super) struct Cursor {
    /// The time of the last report, on the node's clock.
    time: i64,
    /// The counts of the minute that was in progress then.
    counted: HashMap<Series, Counts>,
}

/// The requests to each route in one sample, summed over all nodes.
#[derive(Default)]
pub(super) struct Routes {
    /// The requests since the previous sample, and the rates of all requests and of errors.
    current: HashMap<Series, (Counts, [f64; 2])>,
    /// The minutes before the first sample, by their start.
    earlier: HashMap<Series, BTreeMap<i64, Counts>>,
}

impl Routes {
    /// Adds the requests of a node that `cursor` does not include, and returns the next cursor. Without a cursor, the
    /// current minute is added, and the complete minutes become earlier samples.
    pub(super) fn add(&mut self, report: &Report, cursor: Option<Cursor>, now: i64) -> Cursor {
        let current_minute = minute_of(report.time);
        let is_first = cursor.is_none();
        let mut cursor = cursor.unwrap_or_else(|| Cursor { time: current_minute, counted: HashMap::new() });
        let mut next = Cursor { time: report.time, counted: HashMap::new() };
        let retained = window_start(now, MINUTES)..minute_of(now);

        let mut added = HashMap::<Series, Counts>::new();
        for route in report.routes.iter().take(ROUTES_PER_NODE_MAX) {
            let series = Series::of_route(&route.route);
            let counts = added.entry(series.clone()).or_default();
            for minute in &route.minutes {
                let start = minute_of(minute.start.saturating_add(report.clock_offset(now)));
                if minute.start >= minute_of(cursor.time) {
                    counts.merge(&minute.counts);
                } else if is_first && retained.contains(&start) {
                    let earlier = self.earlier.entry(series.clone()).or_default();
                    earlier.entry(start).or_default().merge(&minute.counts);
                }
                if minute.start == current_minute {
                    next.counted.entry(series.clone()).or_default().merge(&minute.counts);
                }
            }
        }

        let seconds = report.time.saturating_sub(cursor.time).max(1) as f64;
        for (series, mut counts) in added {
            counts.subtract(&cursor.counted.remove(&series).unwrap_or_default());
            let (sum, [requests, errors]) = self.current.entry(series).or_default();
            sum.merge(&counts);
            *requests += f64::from(counts.requests()) / seconds;
            *errors += f64::from(counts.server_errors) / seconds;
        }
        next
    }

    /// Adds a point for each route to `sample`.
    pub(super) fn add_points(&self, sample: &mut Sample) {
        for (series, (counts, rates)) in &self.current {
            sample.add(series.clone(), &values(counts, *rates));
        }
    }

    /// A sample for each complete minute since the oldest request, oldest first.
    pub(super) fn earlier_samples(self, now: i64) -> Vec<Sample> {
        let first = self.earlier.values().filter_map(|minutes| minutes.keys().next().copied()).min();
        let starts = (first.unwrap_or(now)..minute_of(now)).step_by(MINUTE_S as usize);
        let mut samples: BTreeMap<i64, Sample> = starts
            .map(|start| (start, Sample { has_only_routes: true, ..Sample::at(start + MINUTE_S - 1) }))
            .collect();

        for (series, minutes) in self.earlier {
            let series = Arc::new(series);
            for (start, counts) in minutes {
                let Some(sample) = samples.get_mut(&start) else { continue };
                let rates = [counts.requests(), counts.server_errors];
                let rates = rates.map(|count| f64::from(count) / MINUTE_S as f64);
                sample.add(Arc::clone(&series), &values(&counts, rates));
            }
        }
        samples.into_values().collect()
    }
}

/// Returns requests, errors, p50, p95 and p99.
fn values(counts: &Counts, [requests, errors]: [f64; 2]) -> [f64; 5] {
    let [p50, p95, p99] = counts.percentiles().unwrap_or([f64::NAN; 3]);
    [requests, errors, p50, p95, p99]
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use coracle_traffic::{History, Request, Route, Selection};

    use super::*;

    const START: i64 = 6_000_000;

    fn serve(history: &History, requests: usize, status: u16, time: i64) {
        let request = Request {
            route: Route { kind: "Ingress", namespace: "n", name: "web", uid: "1", service: "web" },
            method: "GET",
            path: b"/",
            status,
            duration: Duration::from_millis(1),
            error: None,
            is_interrupted: false,
        };
        for _ in 0..requests {
            history.record(&request, time);
        }
    }

    fn current_rates(routes: &Routes) -> Vec<f32> {
        let mut sample = Sample::default();
        routes.add_points(&mut sample);
        sample.values[..2].to_vec()
    }

    #[test]
    fn first_sample_is_preceded_by_the_minutes_of_all_nodes() {
        let history = History::new(START);
        serve(&history, 30, 503, START);
        serve(&history, 10, 200, START + 125);
        let now = START + 130;

        let mut routes = Routes::default();
        for _node in 0..2 {
            routes.add(&history.report(&Selection::default(), now), None, now);
        }
        assert_eq!(current_rates(&routes), [2.0, 0.0]);

        let samples = routes.earlier_samples(now);
        assert_eq!(Vec::from_iter(samples.iter().map(|sample| sample.time - START)), [59, 119]);
        assert_eq!(samples[0].values[..2], [1.0, 1.0]);
        assert!(samples[1].series.is_empty());
    }

    #[test]
    fn counts_each_request_once_across_minutes() {
        let history = History::new(START);
        serve(&history, 100, 200, START + 57);
        let report = history.report(&Selection::default(), START + 57);
        let cursor = Routes::default().add(&report, None, START + 57);

        serve(&history, 5, 200, START + 58);
        serve(&history, 10, 500, START + 61);
        let mut routes = Routes::default();
        routes.add(&history.report(&Selection::default(), START + 62), Some(cursor), START + 62);
        assert_eq!(current_rates(&routes), [3.0, 2.0]);
        assert!(routes.earlier_samples(START + 62).is_empty());
    }
}
