//! Creates the spans of one resource, following OpenTelemetry's semantic conventions.
//!
//! Attributes never contain a query string, credentials, or the path of an outgoing request, which is a secret in many
//! webhook URLs.

use std::borrow::Cow;
use std::net::IpAddr;
use std::time::Duration;

use http::header::{HOST, USER_AGENT};
use http::request::Parts;
use http::uri::Authority;
use http::{Method, Version};
use opentelemetry::trace::{
    Event, Link, Span as _, SpanBuilder, SpanContext, SpanKind, Status, TraceContextExt as _, TraceId,
    Tracer as _, TracerProvider as _,
};
use opentelemetry::{Context, InstrumentationScope, KeyValue};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{
    self as sdk, Sampler, SdkTracer, SdkTracerProvider, SpanData, SpanLimits, SpanProcessor,
};

use crate::config::TraceSettings;
use crate::queue::attribute_bytes;
use crate::relay::Sink;

/// The instrumentation scope of the records that Coracle creates.
pub(crate) const SCOPE_NAME: &str = "coracle";
/// Longer names and attribute values are truncated to this many bytes.
const TEXT_BYTES_MAX: usize = 1024;
/// The start of the `User-Agent` of OTLP exporters. Tracing their requests would cause another export for each one.
const EXPORTER_AGENT: &[u8] = b"OTel-OTLP-Exporter-";
const KNOWN_METHODS: [&str; 9] =
    ["GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"];

/// Creates the spans of the gateway or of one container. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Tracer {
    sdk: SdkTracer,
    pub(crate) sink: Sink<SpanData>,
    pub(crate) settings: TraceSettings,
}

impl Tracer {
    pub(crate) fn new(settings: TraceSettings, sink: Sink<SpanData>) -> Self {
        let root = Sampler::TraceIdRatioBased(settings.ratio);
        let sampler = if settings.follows_parent { Sampler::ParentBased(Box::new(root)) } else { root };
        let provider = SdkTracerProvider::builder()
            .with_sampler(sampler)
            .with_span_limits(SpanLimits::default())
            .with_span_processor(sink.clone())
            .build();
        Self { sdk: provider.tracer(SCOPE_NAME), sink, settings }
    }

    /// Starts the span of an incoming request, and updates its headers so that the handler's spans are children.
    /// Returns `None` for the requests of OTLP exporters.
    pub fn start_server(&self, head: &mut Parts, scheme: &str, client: IpAddr) -> Option<Span> {
        let agent = head.headers.get(USER_AGENT);
        if agent.is_some_and(|agent| agent.as_bytes().starts_with(EXPORTER_AGENT)) {
            return None;
        }
        let parent = self.settings.propagators.extract(&head.headers);
        let mut span = self.start_http(&head.method, SpanKind::Server, parent);
        if span.is_recording() {
            let host = || Authority::try_from(head.headers.get(HOST)?.as_bytes()).ok();
            if let Some(authority) = head.uri.authority().cloned().or_else(host) {
                span.set_server(&authority, None);
            }
            if let Some(agent) = agent.and_then(|agent| agent.to_str().ok()) {
                span.set_text("user_agent.original", agent);
            }
            span.set_text("url.scheme", scheme);
            span.set_text("url.path", head.uri.path());
            span.set_text("client.address", &client.to_string());
            span.set_text("network.protocol.version", protocol_version(head.version));
        }
        self.settings.propagators.inject(span.context(), &mut head.headers);
        Some(span)
    }

    /// Starts a span for a step of the work that `parent` covers.
    pub fn start_step(&self, name: &'static str, parent: &SpanContext) -> Span {
        self.start(name.into(), SpanKind::Internal, Some(parent.clone()))
    }

    pub(crate) fn start_http(&self, method: &Method, kind: SpanKind, parent: Option<SpanContext>) -> Span {
        let known = KNOWN_METHODS.into_iter().find(|known| *known == method.as_str());
        let mut span = self.start(known.unwrap_or("HTTP").into(), kind, parent);
        span.sdk.set_attribute(KeyValue::new("http.request.method", known.unwrap_or("_OTHER")));
        span
    }

    pub(crate) fn start(&self, name: Cow<'static, str>, kind: SpanKind, parent: Option<SpanContext>) -> Span {
        let context =
            parent.map_or_else(Context::new, |parent| Context::new().with_remote_span_context(parent));
        let error_status_min = if kind == SpanKind::Server { 500 } else { 400 };
        let sdk = self.sdk.build_with_context(SpanBuilder::from_name(name).with_kind(kind), &context);
        Span { sdk: Box::new(sdk), error_status_min, has_failed: false }
    }
}

/// A span, which ends when it is dropped. If it is not sampled, it only carries the IDs to propagate.
#[derive(Debug)]
pub struct Span {
    sdk: Box<sdk::Span>,
    /// The lowest HTTP status that counts as a failure.
    error_status_min: u16,
    has_failed: bool,
}

impl Span {
    /// The IDs that children refer to.
    #[must_use]
    pub fn context(&self) -> &SpanContext {
        self.sdk.span_context()
    }

    /// Whether the span will be exported.
    #[must_use]
    pub fn is_recording(&self) -> bool {
        self.sdk.is_recording()
    }

    /// The ID of the trace, if the span will be exported.
    #[must_use]
    pub fn sampled_trace_id(&self) -> Option<TraceId> {
        self.is_recording().then(|| self.context().trace_id())
    }

    /// Names an HTTP span after its method and a target that has few distinct values.
    pub fn set_http_target(&mut self, method: &Method, target: &str) {
        let method = KNOWN_METHODS.into_iter().find(|known| *known == method.as_str()).unwrap_or("HTTP");
        self.sdk.update_name(format!("{method} {}", truncated(target)));
    }

    /// Adds an attribute.
    pub fn set_text(&mut self, key: &'static str, value: &str) {
        if self.is_recording() {
            self.sdk.set_attribute(KeyValue::new(key, truncated(value).to_owned()));
        }
    }

    /// Records the status of an HTTP response. `detail` describes the failure, if the status is one.
    pub fn set_http_status(&mut self, status: u16, detail: &str) {
        self.sdk.set_attribute(KeyValue::new("http.response.status_code", i64::from(status)));
        if status >= self.error_status_min {
            self.set_error(&status.to_string(), detail);
        }
    }

    /// Marks the span as failed. `kind` has few distinct values, and `detail` can be empty. The first failure counts.
    pub fn set_error(&mut self, kind: &str, detail: &str) {
        if std::mem::replace(&mut self.has_failed, true) {
            return;
        }
        self.set_text("error.type", kind);
        self.sdk.set_status(Status::error(truncated(detail).to_owned()));
    }

    pub(crate) fn set_server(&mut self, authority: &Authority, default_port: Option<u16>) {
        self.set_text("server.address", authority.host());
        if let Some(port) = authority.port_u16().or(default_port) {
            self.sdk.set_attribute(KeyValue::new("server.port", i64::from(port)));
        }
    }
}

impl SpanProcessor for Sink<SpanData> {
    fn on_start(&self, _: &mut sdk::Span, _: &Context) {}

    fn on_end(&self, span: SpanData) {
        let bytes = span_bytes(&span);
        self.push(span, bytes);
    }

    // The queue outlives the provider, and its pipeline flushes it.
    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _: Duration) -> OTelSdkResult {
        Ok(())
    }
}

/// The memory that a span points to, in bytes. Links have no trace state.
fn span_bytes(span: &SpanData) -> usize {
    let event = |event: &Event| size_of::<Event>() + event.name.len() + attribute_bytes(&event.attributes);
    let link = |link: &Link| size_of::<Link>() + attribute_bytes(&link.attributes);
    let state = span.span_context.trace_state().into_iter();
    let status = if let Status::Error { description } = &span.status { description.len() } else { 0 };
    span.name.len()
        + status
        + attribute_bytes(&span.attributes)
        + scope_bytes(&span.instrumentation_scope)
        + span.events.iter().map(event).sum::<usize>()
        + span.links.iter().map(link).sum::<usize>()
        + state.map(|(key, value)| size_of::<[String; 2]>() + key.len() + value.len()).sum::<usize>()
}

pub(crate) fn scope_bytes(scope: &InstrumentationScope) -> usize {
    let texts = [Some(scope.name()), scope.version(), scope.schema_url()];
    texts.into_iter().flatten().map(str::len).sum::<usize>() + attribute_bytes(scope.attributes())
}

pub(crate) fn truncated(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

fn protocol_version(version: Version) -> &'static str {
    match version {
        Version::HTTP_10 => "1.0",
        Version::HTTP_2 => "2",
        _ => "1.1",
    }
}
