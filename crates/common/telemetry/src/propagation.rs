//! Reads and writes the W3C Trace Context and Baggage headers.

use http::{HeaderMap, HeaderName, HeaderValue};
use opentelemetry::Context;
use opentelemetry::propagation::{Extractor, Injector, TextMapPropagator as _};
use opentelemetry::trace::{SpanContext, TraceContextExt as _};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use serde::{Deserialize, Serialize};

const TRACEPARENT: &str = "traceparent";
const TRACESTATE: &str = "tracestate";
const BAGGAGE: &str = "baggage";

/// The sizes that the specifications require to be propagated, in bytes. Longer values are not.
const TRACESTATE_BYTES_MAX: usize = 512;
const BAGGAGE_BYTES_MAX: usize = 8192;

/// The formats that `OTEL_PROPAGATORS` selects.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Propagators {
    pub(crate) trace_context: bool,
    pub(crate) baggage: bool,
}

impl Propagators {
    /// Returns the sender's span, if the headers have a valid one.
    pub(crate) fn extract(self, headers: &HeaderMap) -> Option<SpanContext> {
        let parent = headers.get(TRACEPARENT).filter(|_| self.trace_context)?.to_str().ok()?;
        let carrier = Carrier { parent, state: joined(headers, TRACESTATE, TRACESTATE_BYTES_MAX) };
        let context = TraceContextPropagator::new().extract_with_context(&Context::new(), &carrier);
        Some(context.span().span_context().clone()).filter(SpanContext::is_valid)
    }

    /// Makes `span` the parent of the receiver's spans.
    pub(crate) fn inject(self, span: &SpanContext, headers: &mut HeaderMap) {
        if self.trace_context {
            let context = Context::new().with_remote_span_context(span.clone());
            TraceContextPropagator::new().inject_context(&context, &mut Headers(headers));
        }
    }

    pub(crate) fn extract_baggage(self, headers: &HeaderMap) -> Option<String> {
        self.baggage.then(|| joined(headers, BAGGAGE, BAGGAGE_BYTES_MAX)).flatten()
    }
}

/// Adds baggage to a request that has none.
pub(crate) fn inject_baggage(baggage: &str, headers: &mut HeaderMap) {
    if !headers.contains_key(BAGGAGE) {
        Headers(headers).set(BAGGAGE, baggage.to_owned());
    }
}

/// Combines the lines of a list-valued header. Returns `None` if it is missing or too long.
fn joined(headers: &HeaderMap, name: &str, bytes_max: usize) -> Option<String> {
    let lines: Vec<_> = headers.get_all(name).iter().filter_map(|line| line.to_str().ok()).collect();
    Some(lines.join(",")).filter(|text| (1..=bytes_max).contains(&text.len()))
}

struct Carrier<'a> {
    parent: &'a str,
    state: Option<String>,
}

impl Extractor for Carrier<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        match key {
            TRACEPARENT => Some(self.parent),
            TRACESTATE => self.state.as_deref(),
            _ => None,
        }
    }

    fn keys(&self) -> Vec<&str> {
        vec![TRACEPARENT, TRACESTATE]
    }
}

/// Unlike the injector of `opentelemetry-http`, it omits empty values and does not panic if a guest has filled the map.
struct Headers<'a>(&'a mut HeaderMap);

impl Injector for Headers<'_> {
    fn set(&mut self, key: &str, value: String) {
        if value.is_empty() {
            self.0.remove(key);
        } else if let (Ok(name), Ok(value)) = (HeaderName::try_from(key), HeaderValue::try_from(value)) {
            // The request is then sent without the header.
            let _ = self.0.try_insert(name, value);
        }
    }
}
