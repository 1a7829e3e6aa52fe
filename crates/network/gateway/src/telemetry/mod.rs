//! Per-request telemetry: metrics and the traffic history always, and an access log line and a span if configured.
//! None of them delays a request.

mod access_log;
mod metrics;
mod spans;
mod traffic;

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use coracle_routing::gateway::table::RuleSource;
use coracle_telemetry::{Span, Tracer};
use http::{HeaderValue, Method, Uri, Version};

pub(crate) use self::access_log::AccessLog;
pub(crate) use self::metrics::{ColdStart, GatewayMetrics, Metrics, RouteMetrics};
pub(crate) use self::traffic::{RequestLine, Traffic};
use crate::settings::Config;

/// A gateway's metrics, traffic history, access log and tracer.
#[derive(Debug)]
pub(crate) struct Telemetry {
    pub(crate) metrics: Metrics,
    pub(crate) traffic: Traffic,
    pub(crate) access_log: Option<AccessLog>,
    pub(crate) tracer: Option<Tracer>,
}

/// A request as received, before any rewriting.
#[derive(Debug)]
pub(crate) struct RequestSummary {
    pub(crate) time: SystemTime,
    pub(crate) client: IpAddr,
    pub(crate) method: Method,
    pub(crate) host: Option<HeaderValue>,
    pub(crate) uri: Uri,
    pub(crate) version: Version,
    pub(crate) user_agent: Option<HeaderValue>,
    pub(crate) span: Option<Span>,
}

/// The outcome of a request.
#[derive(Debug)]
pub(crate) struct RequestOutcome<'a> {
    pub(crate) source: Option<&'a RuleSource>,
    /// Empty where none was chosen.
    pub(crate) service: &'a str,
    pub(crate) endpoint: Option<(&'a str, u16)>,
    /// 499 if the client disconnected before the response, as in nginx.
    pub(crate) status: u16,
    /// Why the gateway returned an error itself, or aborted the response.
    pub(crate) error: Option<&'a str>,
    pub(crate) duration: Duration,
    pub(crate) bytes_received: u64,
    pub(crate) bytes_sent: u64,
}

impl Telemetry {
    pub(crate) fn new(config: &Config, access_log: Option<AccessLog>) -> Self {
        Self {
            metrics: Metrics::new(&config.node_name, &config.metrics),
            traffic: Traffic::new(),
            access_log,
            tracer: config.telemetry.gateway(),
        }
    }

    /// Whether the access log or the tracer needs a [`RequestSummary`].
    pub(crate) fn wants_summaries(&self) -> bool {
        self.access_log.is_some() || self.tracer.is_some()
    }

    pub(crate) fn record(&self, request: RequestSummary, outcome: &RequestOutcome<'_>) {
        if let Some(log) = &self.access_log {
            log.write(&request, outcome);
        }
        if let Some(span) = request.span {
            spans::finish(span, &request.method, outcome);
        }
    }
}

fn text(value: Option<&HeaderValue>) -> Option<&str> {
    value?.to_str().ok()
}
