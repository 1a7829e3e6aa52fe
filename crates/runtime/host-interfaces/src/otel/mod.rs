//! `wasi:otel@0.2.0-rc.2`, through which a guest's OpenTelemetry SDK passes its records to the host.
//!
//! | signal | if the node exports it | otherwise |
//! |---|---|---|
//! | spans | joined with the host's spans | discarded |
//! | logs | exported | written to the container's log |
//! | metrics | never exported | discarded, with one warning in the container's log |
//!
//! The resource that a guest supplies is ignored, so that it cannot pose as another pod.

mod convert;

use std::sync::atomic::{AtomicBool, Ordering};

use coracle_telemetry::InstanceTracer;
use opentelemetry::trace::SpanContext;
use wasmtime::component::Linker;

use self::generated::wasi::otel::{logs, metrics, tracing, types};
use crate::context::HasView;
use crate::{CapabilitiesView, View};

mod generated {
    wasmtime::component::bindgen!({ path: "wit/wasi-otel-0.2.0-rc.2.wit" });
}

pub(crate) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    generated::Imports::add_to_linker::<T, HasView>(linker, T::capabilities)
}

impl types::Host for View<'_> {}

impl tracing::Host for View<'_> {
    fn on_start(&mut self, context: tracing::SpanContext) {
        if let Some(tracer) = &self.context.tracer
            && let Some(span) = convert::span_ids(&context)
        {
            tracer.open_guest_span(&span);
        }
    }

    fn on_end(&mut self, span: tracing::SpanData) {
        if let Some(tracer) = &self.context.tracer
            && let Some(span) = convert::span(&span)
        {
            tracer.end_guest_span(span);
        }
    }

    /// The IDs are zero outside of a traced request.
    fn outer_span_context(&mut self) -> tracing::SpanContext {
        let scope = self.context.tracer.as_ref().map(InstanceTracer::scope);
        let request = scope.as_ref().and_then(|scope| scope.request());
        convert::to_guest(request.unwrap_or(&SpanContext::NONE))
    }
}

impl logs::Host for View<'_> {
    fn on_emit(&mut self, record: logs::LogRecord) {
        let container = &self.context.container;
        let record = convert::log_record(&record);
        if let Some(logger) = container.logger() {
            return logger.emit(record);
        }
        let level = record.severity.map_or("INFO", |severity| severity.name());
        let message = record.body.map(|body| body.to_string()).unwrap_or_default();
        container.log(format!("{level} {}\n", message.trim_end_matches('\n')));
    }
}

/// Whether a container's log has the warning about metrics.
#[derive(Default)]
struct MetricsWarning(AtomicBool);

impl metrics::Host for View<'_> {
    /// Succeeds, as in Spin without a collector, since applications fail their request if it does not.
    fn export(&mut self, _: metrics::ResourceMetrics) -> Result<(), String> {
        if !self.context.state::<MetricsWarning>().0.swap(true, Ordering::Relaxed) {
            self.context
                .container
                .log("WARN metrics from wasi:otel are not supported and are discarded\n".to_owned());
        }
        Ok(())
    }
}
