//! `GET traffic`: the last hour of an application's requests, summed over the histories of all gateways.
//!
//! Gateways are queried on request, so any server can respond and nothing is stored. Only the requests that matched the
//! App's own Ingress are read, which is identified by its UID. Reports come from nodes and are not trusted to be bounded.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use axum::body::Body;
use coracle_api::status::Status;
use coracle_apps_types::App;
use coracle_objects::gateway::nodes::PORTS;
use coracle_objects::{autonomy, device, object};
use coracle_traffic::{Counts, FAILURES_MAX, Failure, MINUTE_S, MINUTES, Report, minute_of, window_start};
use futures::stream::{self, StreamExt as _};
use http::Request;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::networking::v1::Ingress;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::caller::Client;
use crate::id::AppId;

/// Maximum number of gateways that one request queries. Further ones are reported as `NotQueried`.
const GATEWAYS_MAX: usize = 64;
/// Number of gateways that are queried at the same time.
const QUERIES_MAX: usize = 32;
/// A gateway that takes longer is reported as `Unreachable`.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of one gateway's report, in bytes. A gateway with a larger one is reported as `Unreachable`.
const REPORT_BYTES_MAX: usize = 256 << 10;
/// Maximum number of incomplete gateways that are listed by name. The rest are only counted.
const LISTED_GATEWAYS_MAX: usize = 20;

/// The requests that gateways have served for an application's hosts in the last hour.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Traffic {
    /// The sum of all intervals. Absent if the application has no hosts, or no gateway responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total: Option<TrafficInterval>,
    /// Up to 60 consecutive intervals of a minute, oldest first. The first and the last one can be shorter.
    pub intervals: Vec<TrafficInterval>,
    /// The ten latest requests that got a 5xx response or whose response was interrupted, newest first.
    pub failures: Vec<FailedRequest>,
    /// The number of gateways that may have served the application.
    pub gateways: u32,
    /// The number of gateways whose requests are missing, in whole or in part.
    pub incomplete_gateways: u32,
    /// Up to 20 of those gateways.
    pub gaps: Vec<TrafficGap>,
}

/// The requests that were completed in an interval.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TrafficInterval {
    /// The start of the interval.
    pub start: Timestamp,
    /// The length of the interval in seconds, at least 1.
    pub seconds: u32,
    /// The number of requests.
    pub requests: u32,
    /// The number of 4xx responses, and of requests that the client abandoned.
    pub client_errors: u32,
    /// The number of 5xx responses.
    pub server_errors: u32,
    /// The time until the responses were complete. Absent if there were no requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latency: Option<Latency>,
}

/// Latency percentiles in seconds. They are estimated from a histogram that ends at 10 seconds.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Latency {
    /// The median.
    pub p50: f64,
    /// The 95th percentile.
    pub p95: f64,
    /// The 99th percentile.
    pub p99: f64,
}

/// A request that got a 5xx response, or whose response was interrupted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FailedRequest {
    /// When the request ended.
    pub time: Timestamp,
    /// The HTTP method.
    pub method: String,
    /// The first 128 bytes of the path, without the query string.
    pub path: String,
    /// The HTTP status.
    pub status: u16,
    /// The time until the request ended, in seconds.
    pub seconds: f64,
    /// The gateway's explanation. Absent if the application sent the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// A gateway whose requests are missing, in whole or in part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TrafficGap {
    /// The gateway's node.
    pub node: String,
    /// Why its requests are missing.
    pub reason: TrafficGapReason,
}

/// Why a gateway's requests are missing: its node is `Offline`, it is `Unreachable`, it was `NotQueried` because the
/// cluster has more than 64 gateways, it was `StartedLater` than the first interval, or it had `TooManyRoutes` to record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "documented variants would turn the schema's enum into a oneOf")]
pub enum TrafficGapReason {
    Offline,
    Unreachable,
    NotQueried,
    StartedLater,
    TooManyRoutes,
}

/// A node whose gateway serves routes. The order is the order in which gateways are queried.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Gateway {
    is_offline: bool,
    is_device: bool,
    node: String,
}

/// The result of querying one gateway.
struct Reading {
    node: String,
    report: Result<Report, TrafficGapReason>,
}

/// Reads the traffic of an application. The caller must be authorized to get the App.
pub(crate) async fn read(client: &Client, app: &App) -> Result<Traffic, Status> {
    let privileged = client.privileged();
    let id = AppId::of(app);
    let ingress = privileged.get::<Ingress>(&id).await?;
    let is_own = |ingress: &Ingress| object::is_controlled_by(&ingress.metadata, object::uid(&app.metadata));
    let Some(ingress) = ingress.filter(is_own) else { return Ok(Traffic::default()) };

    let mut gateways = privileged.find(None, "", |node: Node| Gateway::of(&node)).await?;
    gateways.sort();
    let path = format!("traffic?namespace={}&uid={}", id.namespace, object::uid(&ingress.metadata));
    let mut queries = Vec::new();
    for (index, gateway) in gateways.into_iter().enumerate() {
        queries.push(gateway.query(index, &privileged, &path));
    }
    // Gateways that respond at once have not seen the requests that arrive while another one times out.
    let now = Timestamp::now().as_second();
    let readings: Vec<Reading> = stream::iter(queries).buffered(QUERIES_MAX).collect().await;

    let created = ingress.metadata.creation_timestamp.as_ref().map_or(0, |time| time.0.as_second());
    Ok(summarize(readings, created, now))
}

impl Gateway {
    /// A gateway without open ports has no routes.
    fn of(node: &Node) -> Option<Self> {
        if object::annotation(&node.metadata, PORTS)?.is_empty() {
            return None;
        }
        Some(Self {
            is_offline: autonomy::is_offline(node),
            is_device: device::is_device(node),
            node: object::name(&node.metadata).to_owned(),
        })
    }

    async fn query(self, index: usize, privileged: &Client, path: &str) -> Reading {
        let report = if self.is_offline {
            Err(TrafficGapReason::Offline)
        } else if index >= GATEWAYS_MAX {
            Err(TrafficGapReason::NotQueried)
        } else {
            let fetched = tokio::time::timeout(GATEWAY_TIMEOUT, Box::pin(self.fetch(privileged, path))).await;
            fetched.ok().flatten().ok_or(TrafficGapReason::Unreachable)
        };
        Reading { node: self.node, report }
    }

    /// Discards the cause of a failure, which can contain the addresses of nodes.
    async fn fetch(&self, privileged: &Client, path: &str) -> Option<Report> {
        let request = Request::get(format!("/api/v1/nodes/{}/proxy/{path}", self.node));
        let body = privileged.open(request, Body::empty()).await.ok()?;
        let body = axum::body::to_bytes(body, REPORT_BYTES_MAX).await.ok()?;
        serde_json::from_slice(&body).ok()
    }
}

/// Adds up the gateways' reports for an Ingress that was created at `created`. Times are in Unix seconds.
fn summarize(readings: Vec<Reading>, created: i64, now: i64) -> Traffic {
    let window = window_start(now, MINUTES);
    let reports = || readings.iter().filter_map(|reading| reading.report.as_ref().ok());
    let minutes = sum_minutes(reports(), now);
    let mut traffic = Traffic {
        failures: latest_failures(reports(), now),
        gateways: u32::try_from(readings.len()).unwrap_or(u32::MAX),
        ..Traffic::default()
    };

    // Before the first gateway started, the traffic is unknown rather than zero.
    let first_start = reports().map(|report| started_at(report, now)).min();
    let mut since = first_start.unwrap_or(now).max(created).clamp(window, now);
    // Clocks differ, so never leave out a minute that has requests.
    if let Some(first) = minutes.keys().next()
        && *first < minute_of(since)
    {
        since = *first;
    }

    if first_start.is_some() {
        let mut total = Counts::default();
        for minute in (minute_of(since)..=now).step_by(MINUTE_S as usize) {
            let counts = minutes.get(&minute).copied().unwrap_or_default();
            total.merge(&counts);
            traffic.intervals.push(interval(minute.max(since), (minute + MINUTE_S).min(now + 1), &counts));
        }
        traffic.total = Some(interval(since, now + 1, &total));
    }

    for Reading { node, report } in readings {
        let reason = match report {
            Err(reason) => reason,
            Ok(report) if report.has_overflowed => TrafficGapReason::TooManyRoutes,
            Ok(report) if started_at(&report, now) > since + MINUTE_S => TrafficGapReason::StartedLater,
            Ok(_) => continue,
        };
        traffic.incomplete_gateways += 1;
        if traffic.gaps.len() < LISTED_GATEWAYS_MAX {
            traffic.gaps.push(TrafficGap { node, reason });
        }
    }
    traffic
}

/// When a gateway started, on this server's clock.
fn started_at(report: &Report, now: i64) -> i64 {
    report.started_at.saturating_add(report.clock_offset(now))
}

/// The counts of each minute in the last hour, by its start.
fn sum_minutes<'a>(reports: impl Iterator<Item = &'a Report>, now: i64) -> BTreeMap<i64, Counts> {
    let mut sums = BTreeMap::<i64, Counts>::new();
    for report in reports {
        for minute in report.routes.iter().flat_map(|route| &route.minutes) {
            // A gateway's clock can be a few seconds ahead, and already in the next minute.
            let start = minute_of(minute.start.saturating_add(report.clock_offset(now)).min(now));
            if start >= window_start(now, MINUTES) {
                sums.entry(start).or_default().merge(&minute.counts);
            }
        }
    }
    sums
}

fn latest_failures<'a>(reports: impl Iterator<Item = &'a Report>, now: i64) -> Vec<FailedRequest> {
    let mut failures = Vec::new();
    for report in reports {
        for failure in report.routes.iter().flat_map(|route| route.failures.iter().rev()) {
            let Failure { time, method, path, status, duration_ms, message } = failure.clone().sanitized();
            let time = time.saturating_add(report.clock_offset(now)).clamp(window_start(now, MINUTES), now);
            let seconds = f64::from(duration_ms) / 1000.0;
            failures.push(FailedRequest { time: timestamp(time), method, path, status, seconds, message });
        }
    }
    failures.sort_by_key(|failure| Reverse(failure.time));
    failures.truncate(FAILURES_MAX);
    failures
}

fn interval(start: i64, end: i64, counts: &Counts) -> TrafficInterval {
    TrafficInterval {
        start: timestamp(start),
        seconds: u32::try_from(end - start).unwrap_or(1),
        requests: counts.requests(),
        client_errors: counts.client_errors,
        server_errors: counts.server_errors,
        latency: counts.percentiles().map(|[p50, p95, p99]| Latency { p50, p95, p99 }),
    }
}

fn timestamp(seconds: i64) -> Timestamp {
    Timestamp::from_second(seconds).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use coracle_traffic::{History, Minute, Route, RouteReport, Selection};

    use super::*;

    const NOW: i64 = 6_000_029;

    /// A gateway whose clock shows `clock`. It started `uptime` seconds ago, and served requests with these ages.
    fn gateway(node: &str, clock: i64, uptime: i64, requests: &[(i64, u16)]) -> Reading {
        let history = History::new(clock - uptime);
        for (age, status) in requests {
            let request = coracle_traffic::Request {
                route: Route { uid: "1", ..Route::default() },
                method: "GET",
                path: node.as_bytes(),
                status: *status,
                duration: Duration::from_millis(1),
                error: None,
                is_interrupted: false,
            };
            history.record(&request, clock - age);
        }
        let selection = Selection { uid: Some("1".into()), ..Selection::default() };
        Reading { node: node.into(), report: Ok(history.report(&selection, clock)) }
    }

    fn reasons(traffic: &Traffic) -> Vec<(&str, TrafficGapReason)> {
        traffic.gaps.iter().map(|gap| (gap.node.as_str(), gap.reason)).collect()
    }

    #[test]
    fn adds_up_gateways_with_different_clocks() {
        let readings = vec![
            gateway("a", NOW, 9000, &[(4000, 500), (70, 502), (0, 200)]),
            gateway("b", NOW - 86_400, 100, &[(70, 404), (5, 503)]),
        ];
        let traffic = summarize(readings, 0, NOW);

        let total = traffic.total.as_ref().unwrap();
        assert_eq!(
            [total.seconds, total.requests, total.client_errors, total.server_errors],
            [3570, 4, 1, 2]
        );
        let last: Vec<_> = traffic.intervals[57..].iter().map(|one| [one.seconds, one.requests]).collect();
        assert_eq!(last, [[60, 0], [60, 2], [30, 2]]);
        let failures = traffic.failures.iter().map(|one| (one.path.as_str(), NOW - one.time.as_second()));
        assert_eq!(Vec::from_iter(failures), [("b", 5), ("a", 70)]);
        assert_eq!(reasons(&traffic), [("b", TrafficGapReason::StartedLater)]);
    }

    #[test]
    fn unreachable_gateways_are_not_reported_as_idle() {
        let unreachable = || Reading { node: "b".into(), report: Err(TrafficGapReason::Unreachable) };
        let traffic = summarize(std::iter::repeat_with(unreachable).take(30).collect(), 0, NOW);
        assert!(traffic.total.is_none() && traffic.intervals.is_empty());
        assert_eq!([traffic.gateways, traffic.incomplete_gateways], [30, 30]);
        assert_eq!(traffic.gaps.len(), LISTED_GATEWAYS_MAX);

        let traffic = summarize(vec![gateway("a", NOW, 9000, &[]), unreachable()], 0, NOW);
        assert_eq!(reasons(&traffic), [("b", TrafficGapReason::Unreachable)]);
        assert_eq!(traffic.total.unwrap().requests, 0);
    }

    #[test]
    fn begins_when_both_the_gateway_and_the_ingress_existed() {
        for (uptime, age, expected) in [(100, 9000, 101), (9000, 10, 11), (9000, -9000, 1)] {
            let traffic = summarize(vec![gateway("a", NOW, uptime, &[])], NOW - age, NOW);
            assert_eq!(reasons(&traffic), []);
            assert_eq!(traffic.total.unwrap().seconds, expected);
        }
    }

    #[test]
    fn tolerates_extreme_reports() {
        for time in [i64::MIN, -1, i64::MAX] {
            for other in [i64::MIN, NOW, i64::MAX] {
                let failure = Failure { time: other, path: "x".repeat(1000), ..Failure::default() };
                let route = RouteReport {
                    route: Route::default(),
                    minutes: vec![Minute { start: other, counts: Counts::default() }],
                    failures: vec![failure; 100],
                };
                let report = Report { time, started_at: other, has_overflowed: false, routes: vec![route] };
                let traffic = summarize(vec![Reading { node: "a".into(), report: Ok(report) }], 0, NOW);
                assert!(traffic.intervals.len() <= 60 && traffic.failures.len() == FAILURES_MAX);
                assert_eq!(traffic.failures[0].path.len(), 128);
            }
        }
    }
}
