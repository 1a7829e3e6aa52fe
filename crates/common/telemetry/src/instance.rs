//! Tracks which span a guest's host calls belong to.
//!
//! Each request has a [`Scope`]. An instance can handle several at once, so the runtime [enters](InstanceTracer::enter)
//! the caller's scope before each host call. A host function must start its span before it first waits.

use std::sync::Arc;

use http::{HeaderMap, Request};
use opentelemetry::trace::{SpanContext, SpanId, SpanKind, TraceFlags, TraceId, TraceState};
use opentelemetry_sdk::trace::{SpanData, SpanProcessor as _};
use parking_lot::Mutex;

use crate::propagation::inject_baggage;
use crate::tracer::{Span, Tracer, truncated};

/// Maximum nesting of a guest's own spans in one scope. Deeper ones are exported, but never parent a host call.
const OPEN_SPANS_MAX: usize = 32;
/// The memory of a scope besides its baggage, in bytes: mostly the trace state and the open spans.
const SCOPE_BYTES: usize = 4096;

/// The trace context of one request, or of an instance's work outside of requests. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Scope(Arc<ScopeState>);

#[derive(Debug, Default)]
struct ScopeState {
    request: Option<SpanContext>,
    baggage: Option<String>,
    /// The spans that the guest has started and not ended, oldest first.
    open: Mutex<Vec<(TraceId, SpanId, TraceFlags)>>,
}

impl Scope {
    /// Creates the scope of a request that has these headers and this server span.
    #[must_use]
    pub fn for_request(tracer: &Tracer, span: &Span, headers: &HeaderMap) -> Self {
        let request = Some(span.context().clone());
        let baggage = tracer.settings.propagators.extract_baggage(headers);
        Self(Arc::new(ScopeState { request, baggage, open: Mutex::default() }))
    }

    /// The request's server span.
    #[must_use]
    pub fn request(&self) -> Option<&SpanContext> {
        self.0.request.as_ref()
    }

    /// The most memory that the scope can take, in bytes.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        SCOPE_BYTES + self.0.baggage.as_ref().map_or(0, String::len)
    }

    /// The guest's innermost open span, or else the request's.
    fn parent(&self) -> Option<SpanContext> {
        let Some((trace_id, span_id, flags)) = self.0.open.lock().last().copied() else {
            return self.0.request.clone();
        };
        let request = self.request().filter(|request| request.trace_id() == trace_id);
        let state = request.map_or(TraceState::NONE, |request| request.trace_state().clone());
        Some(SpanContext::new(trace_id, span_id, flags, false, state))
    }
}

/// Creates the spans of one instance. Clones share the current scope.
#[derive(Debug, Clone)]
pub struct InstanceTracer(Arc<InstanceState>);

#[derive(Debug)]
struct InstanceState {
    tracer: Tracer,
    current: Mutex<Scope>,
    background: Scope,
}

impl InstanceTracer {
    /// Creates the tracer of a new instance, which is outside of any request.
    #[must_use]
    pub fn new(tracer: Tracer) -> Self {
        let background = Scope::default();
        Self(Arc::new(InstanceState { tracer, current: Mutex::new(background.clone()), background }))
    }

    /// Attributes the following host calls to a request, or to none.
    pub fn enter(&self, scope: Option<&Scope>) {
        *self.0.current.lock() = scope.unwrap_or(&self.0.background).clone();
    }

    /// The scope of the current host call.
    #[must_use]
    pub fn scope(&self) -> Scope {
        self.0.current.lock().clone()
    }

    /// Starts the span of a call to a database or key-value store. Returns `None` outside of a sampled trace.
    pub fn start_database_call(&self, system: &str, operation: &str, database: Option<&str>) -> Option<Span> {
        let parent = self.scope().parent().filter(SpanContext::is_sampled)?;
        let name = format!("{} {}", truncated(operation), truncated(database.unwrap_or(system)));
        let mut span = self.0.tracer.start(name.into(), SpanKind::Client, Some(parent));
        span.set_text("db.system.name", system);
        span.set_text("db.operation.name", operation);
        if let Some(database) = database {
            span.set_text("db.namespace", database);
        }
        Some(span)
    }

    /// Starts the span of an outgoing request, and adds the headers that continue the trace. Returns `None` outside of
    /// a trace.
    ///
    /// A `traceparent` that the guest has set is the parent, and is not replaced, since a signature may cover it.
    pub fn start_client<B>(&self, request: &mut Request<B>) -> Option<Span> {
        let tracer = &self.0.tracer;
        let scope = self.scope();
        let explicit = tracer.settings.propagators.extract(request.headers());
        let is_explicit = explicit.is_some();
        let parent = explicit.or_else(|| scope.parent())?;
        let mut span = tracer.start_http(request.method(), SpanKind::Client, Some(parent));
        let scheme = request.uri().scheme_str().unwrap_or("https");
        span.set_text("url.scheme", scheme);
        if let Some(authority) = request.uri().authority() {
            span.set_server(authority, Some(if scheme == "http" { 80 } else { 443 }));
        }
        if !is_explicit {
            tracer.settings.propagators.inject(span.context(), request.headers_mut());
        }
        if let Some(baggage) = &scope.0.baggage {
            inject_baggage(baggage, request.headers_mut());
        }
        Some(span)
    }

    /// Makes one of the guest's own spans the parent of its following host calls.
    pub fn open_guest_span(&self, span: &SpanContext) {
        let scope = self.scope();
        let mut open = scope.0.open.lock();
        if open.len() < OPEN_SPANS_MAX {
            open.push((span.trace_id(), span.span_id(), span.trace_flags()));
        }
    }

    /// Ends one of the guest's own spans, whose size the caller has bounded, and queues it if it is sampled.
    pub fn end_guest_span(&self, span: SpanData) {
        self.scope().0.open.lock().retain(|(_, id, _)| *id != span.span_context.span_id());
        if span.span_context.is_sampled() {
            self.0.tracer.sink.on_end(span);
        }
    }
}
