//! Request rate, error rate and latency per route, from each node's gateway histograms.

use std::collections::{BTreeMap, HashMap};

use super::series::Series;

/// The gateway's histogram.
pub(super) const BUCKETS: &str = "nginx_ingress_controller_request_duration_seconds_bucket";
/// The percentiles of a point.
pub(super) const QUANTILES: [f64; 3] = [0.5, 0.95, 0.99];

/// One route's request counts: either totals or per-second rates.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Histogram {
    /// Cumulative counts, keyed by the `f64` bits of the upper bound in seconds, which sort correctly for
    /// positive numbers.
    buckets: BTreeMap<u64, f64>,
    errors: f64,
}

/// Parses the route histograms from a node's `/metrics`.
pub(super) fn parse(text: &str) -> HashMap<Series, Histogram> {
    let mut routes = HashMap::<Series, Histogram>::new();
    for line in text.lines() {
        let rest = line.strip_prefix(BUCKETS).and_then(|rest| rest.strip_prefix('{')?.rsplit_once("} "));
        let Some((labels, count)) = rest else { continue };
        // Label values are object names or numbers, so they contain no commas or quotes.
        let labels: Vec<_> = labels.split(',').filter_map(|label| label.split_once('=')).collect();
        let label = |name: &str| {
            labels.iter().find(|(key, _)| *key == name).map_or("", |(_, value)| value.trim_matches('"'))
        };
        let (Ok(bound), Ok(count)) = (label("le").parse::<f64>(), count.parse::<f64>()) else { continue };
        if label("ingress").is_empty() {
            continue;
        }
        let route = routes.entry(Series::route(label)).or_default();
        *route.buckets.entry(bound.to_bits()).or_default() += count;
        if bound.is_infinite() && label("status").starts_with('5') {
            route.errors += count;
        }
    }
    routes
}

impl Histogram {
    /// Adds the rate between two scrapes `seconds` apart. A decrease is treated as a counter reset.
    pub(super) fn add_rate(&mut self, before: Option<&Self>, now: &Self, seconds: f64) {
        let before = before.filter(|before| before.total() <= now.total());
        for (bound, count) in &now.buckets {
            let earlier = before.and_then(|before| before.buckets.get(bound)).unwrap_or(&0.0);
            *self.buckets.entry(*bound).or_default() += (count - earlier).max(0.0) / seconds;
        }
        self.errors += (now.errors - before.map_or(0.0, |before| before.errors)).max(0.0) / seconds;
    }

    /// Returns requests, errors, p50, p95 and p99.
    pub(super) fn rates_and_percentiles(&self) -> [f64; 5] {
        let [p50, p95, p99] = QUANTILES.map(|quantile| self.quantile(quantile));
        [self.total(), self.errors, p50, p95, p99]
    }

    fn total(&self) -> f64 {
        self.buckets.last_key_value().map_or(0.0, |(_, count)| *count)
    }

    /// As Prometheus' `histogram_quantile`: linear within a bucket, and never beyond the last bound.
    fn quantile(&self, quantile: f64) -> f64 {
        let rank = quantile * self.total();
        let mut lower = 0.0;
        let mut below = 0.0;
        for (upper, count) in self.buckets.iter().map(|(bound, count)| (f64::from_bits(*bound), *count)) {
            if count >= rank && count > 0.0 {
                let share = (rank - below) / (count - below);
                return if upper.is_finite() { lower + (upper - lower) * share } else { lower };
            }
            lower = upper;
            below = count;
        }
        f64::NAN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a route histogram with the given numbers of fast requests, slow requests and slow errors.
    fn counted(fast: u32, slow: u32, errors: u32) -> Histogram {
        let rows =
            [(200, "1", fast), (200, "2", fast + slow), (200, "+Inf", fast + slow), (503, "+Inf", errors)];
        let text = rows.map(|(status, le, count)| {
            format!("{BUCKETS}{{ingress=\"web\",status=\"{status}\",le=\"{le}\"}} {count}\n{BUCKETS}{{le=\"1\"}} 9")
        });
        let routes = parse(&text.join("\n"));
        assert_eq!(routes.len(), 1, "requests that match no route are ignored");
        routes.into_values().next().unwrap()
    }

    #[test]
    fn sums_nodes_and_handles_counter_resets() {
        let mut rate = Histogram::default();
        rate.add_rate(Some(&counted(100, 0, 7)), &counted(100, 0, 7), 2.0);
        assert!(rate.rates_and_percentiles()[0] == 0.0 && rate.rates_and_percentiles()[2].is_nan());
        rate.add_rate(Some(&counted(10, 0, 0)), &counted(90, 0, 0), 2.0);
        rate.add_rate(Some(&counted(5000, 0, 50)), &counted(0, 58, 2), 1.0);
        let close = rate
            .rates_and_percentiles()
            .iter()
            .zip([100.0, 2.0, 1.172, 1.948, 2.0])
            .all(|(a, b)| (a - b).abs() < 0.001);
        assert!(close, "{:?}", rate.rates_and_percentiles());
    }
}
