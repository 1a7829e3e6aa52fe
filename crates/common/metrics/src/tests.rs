//! Tests of the text format, the series limit, and component selection.

use futures::executor::block_on;

use crate::{Component, Exposition, MetricSet as _, Registry, SERIES_MAX, buckets};

crate::metrics! {
    struct Example {
        /// Number of
        /// requests.
        requests: Counter("requests_total", ["verb", "path"]),
        /// Number of legacy requests.
        legacy: Counter("legacy_requests", []),
        /// Temperature.
        temperature: Gauge("temperature", []),
        /// Latency.
        latency: Histogram("latency_seconds", ["verb"], &buckets::exponential::<2>(0.5, 2.0)),
    }
}

#[test]
fn the_example_in_the_crate_documentation_works() {
    crate::metrics! {
        /// Metrics of an example server.
        struct RequestMetrics {
            /// Number of completed requests.
            requests: Counter("example_requests_total", ["verb"]),
            /// Request latency in seconds.
            latency: Histogram("example_request_duration_seconds", [], &buckets::DEFAULT),
        }
    }

    let metrics = RequestMetrics::default();
    metrics.requests.with(["GET"]).inc();
    metrics.latency.with([]).observe(0.02);
    assert!(Exposition::of(&metrics).encode().contains("example_requests_total{verb=\"GET\"} 1\n"));
}

#[test]
fn encodes_the_prometheus_text_format() {
    let metrics = Example::default();
    metrics.requests.with(["GET", "a\"\\\n"]).add(2);
    metrics.latency.with(["GET"]).observe(0.75);
    let expected = r#"# HELP latency_seconds Latency.
# TYPE latency_seconds histogram
latency_seconds_bucket{verb="GET",le="0.5"} 0
latency_seconds_bucket{verb="GET",le="1"} 1
latency_seconds_bucket{verb="GET",le="+Inf"} 1
latency_seconds_sum{verb="GET"} 0.75
latency_seconds_count{verb="GET"} 1
# HELP legacy_requests Number of legacy requests.
# TYPE legacy_requests untyped
legacy_requests 0
# HELP requests_total Number of requests.
# TYPE requests_total counter
requests_total{verb="GET",path="a\"\\\n"} 2
"#;
    assert_eq!(Exposition::of(&metrics).encode(), expected);
}

// Threat model: Metric series
#[test]
fn series_beyond_the_limit_share_an_overflow_series() {
    let bounded = Example::default();
    let scraped = Example::for_scrape();
    for path in (0..SERIES_MAX + 3).chain([0]) {
        bounded.requests.with(["GET", &path.to_string()]).inc();
        scraped.requests.with(["GET", &path.to_string()]).inc();
    }
    let text = Exposition::of(&bounded).encode();
    assert_eq!(text.matches("\nrequests_total{").count(), SERIES_MAX + 1);
    assert!(text.contains("{verb=\"other\",path=\"other\"} 3\n") && text.contains("path=\"0\"} 2\n"));
    assert_eq!(Exposition::of(&scraped).encode().matches("\nrequests_total{").count(), SERIES_MAX + 3);
}

#[test]
fn scrape_selects_components_and_merges_their_series() {
    let registry = Registry::default();
    let [scheduler, _proxy] = [Component::Scheduler, Component::Proxy].map(|component| {
        let metrics = Example::default();
        metrics.requests.with(["GET", component.name()]).inc();
        registry.register(component, metrics)
    });
    let scrape = |query| block_on(registry.scrape(query));

    let all = scrape(None).unwrap();
    assert_eq!(all.matches("# TYPE requests_total").count(), 1);
    assert!(all.contains("path=\"scheduler\"") && all.contains("path=\"proxy\""), "{all}");
    let selected = scrape(Some("component=proxy")).unwrap();
    assert!(!selected.contains("path=\"scheduler\"") && selected.contains("path=\"proxy\""), "{selected}");
    assert!(selected.contains("\nprocess_resident_memory_bytes "), "{selected}");
    assert!(scrape(Some("component=dns")).unwrap_err().to_string().starts_with("invalid component \"dns\""));

    drop(scheduler);
    assert!(!scrape(None).unwrap().contains("path=\"scheduler\""));
}
