//! Formats an application's traffic for `coracle app status`.

use coracle_apps_api::{FailedRequest, Latency, Traffic, TrafficGap, TrafficGapReason, TrafficInterval};

/// The length of the period for which the current request rate is shown, in intervals of a minute.
const RECENT_INTERVALS: usize = 5;

/// Returns labeled lines. There are none for an application without hosts.
pub(super) fn fields(traffic: &Traffic) -> [(&'static str, Vec<String>); 5] {
    let total = traffic.total.as_ref();
    let requests = match total {
        Some(total) => vec![requests(total, &traffic.intervals)],
        None if traffic.gateways > 0 => vec!["unknown, because no gateway responded".to_owned()],
        None => Vec::new(),
    };
    [
        ("Requests:", requests),
        ("Errors:", total.and_then(errors).into_iter().collect()),
        ("Latency:", total.and_then(|total| total.latency).map(latency).into_iter().collect()),
        ("Not counted:", gaps(traffic)),
        ("Failed requests:", traffic.failures.iter().map(failure).collect()),
    ]
}

fn requests(total: &TrafficInterval, intervals: &[TrafficInterval]) -> String {
    let minutes = total.seconds.div_ceil(60);
    let period = if minutes == 1 { "minute".to_owned() } else { format!("{minutes} minutes") };
    let overall = rate(std::slice::from_ref(total));
    let mut text = format!("{} in the last {period} ({overall})", total.requests);
    if intervals.len() > RECENT_INTERVALS {
        let recent = rate(&intervals[intervals.len() - RECENT_INTERVALS..]);
        text.push_str(&format!(", {recent} in the last {RECENT_INTERVALS} minutes"));
    }
    text
}

fn rate(intervals: &[TrafficInterval]) -> String {
    let requests: f64 = intervals.iter().map(|interval| f64::from(interval.requests)).sum();
    let seconds: f64 = intervals.iter().map(|interval| f64::from(interval.seconds)).sum();
    format!("{:.2}/s", requests / seconds)
}

fn errors(total: &TrafficInterval) -> Option<String> {
    if total.requests == 0 {
        return None;
    }
    let percent = 100.0 * f64::from(total.server_errors) / f64::from(total.requests);
    Some(format!("{} with 5xx ({percent:.1}%), {} with 4xx", total.server_errors, total.client_errors))
}

fn latency(Latency { p50, p95, p99 }: Latency) -> String {
    format!("p50 {}, p95 {}, p99 {}", duration(p50), duration(p95), duration(p99))
}

fn gaps(traffic: &Traffic) -> Vec<String> {
    let mut lines: Vec<String> = traffic.gaps.iter().map(gap).collect();
    let unlisted = (traffic.incomplete_gateways as usize).saturating_sub(lines.len());
    if unlisted > 0 {
        lines.push(format!("and {unlisted} more"));
    }
    lines
}

fn gap(TrafficGap { node, reason }: &TrafficGap) -> String {
    let explanation = match reason {
        TrafficGapReason::Offline => "is offline",
        TrafficGapReason::Unreachable => "did not respond",
        TrafficGapReason::NotQueried => "was not queried, because there are too many gateways",
        TrafficGapReason::StartedLater => "started during this period",
        TrafficGapReason::TooManyRoutes => "has too many active routes to record them all",
    };
    format!("gateway on {node} {explanation}")
}

fn failure(request: &FailedRequest) -> String {
    let FailedRequest { time, method, path, status, seconds, message } = request;
    let message = message.as_ref().map(|message| format!(": {message}")).unwrap_or_default();
    format!("{time:.0} {status} {method} {path} ({}){message}", duration(*seconds))
}

fn duration(seconds: f64) -> String {
    match seconds {
        ..0.01 => format!("{:.1}ms", seconds * 1000.0),
        ..1.0 => format!("{:.0}ms", seconds * 1000.0),
        _ => format!("{seconds:.1}s"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn lines(traffic: &Traffic) -> Vec<String> {
        fields(traffic).into_iter().flat_map(|(_, lines)| lines).collect()
    }

    #[test]
    fn shows_totals_gaps_and_failures() {
        let time = "2026-01-01T00:00:00Z";
        let minute =
            json!({"start": time, "seconds": 60, "requests": 6, "clientErrors": 0, "serverErrors": 0});
        let traffic = json!({
            "total": {
                "start": time, "seconds": 3570, "requests": 7140, "clientErrors": 9, "serverErrors": 14,
                "latency": {"p50": 0.0021, "p95": 0.048, "p99": 1.5},
            },
            "intervals": vec![minute; 60],
            "failures": [
                {"time": time, "method": "GET", "path": "/a", "status": 504, "seconds": 60.0, "message": "timed out"},
            ],
            "gateways": 4,
            "incompleteGateways": 3,
            "gaps": [{"node": "b", "reason": "Unreachable"}],
        });
        let expected = [
            "7140 in the last 60 minutes (2.00/s), 0.10/s in the last 5 minutes",
            "14 with 5xx (0.2%), 9 with 4xx",
            "p50 2.1ms, p95 48ms, p99 1.5s",
            "gateway on b did not respond",
            "and 2 more",
            "2026-01-01T00:00:00Z 504 GET /a (60.0s): timed out",
        ];
        assert_eq!(lines(&serde_json::from_value(traffic).unwrap()), expected);
    }

    #[test]
    fn distinguishes_unknown_traffic_from_having_no_hosts() {
        assert!(lines(&Traffic::default()).is_empty());
        let unknown = Traffic { gateways: 1, ..Traffic::default() };
        assert_eq!(lines(&unknown), ["unknown, because no gateway responded"]);
    }
}
