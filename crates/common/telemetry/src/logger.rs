//! The log records of a container: lines of its output, and records that it emits through `wasi:otel`.

use std::time::SystemTime;

use opentelemetry::logs::{AnyValue, LogRecord as _, Logger as _, LoggerProvider as _, Severity};
use opentelemetry::trace::SpanContext;
use opentelemetry::{Array, InstrumentationScope, KeyValue, Value};
use opentelemetry_sdk::logs::{SdkLogRecord, SdkLoggerProvider};

use crate::queue::{attribute_bytes, value_bytes};
use crate::relay::Sink;
use crate::tracer::{SCOPE_NAME, scope_bytes};

/// The levels by severity number, from 1.
pub const SEVERITIES: [Severity; 24] = {
    use Severity::*;
    [
        Trace, Trace2, Trace3, Trace4, Debug, Debug2, Debug3, Debug4, Info, Info2, Info3, Info4, Warn, Warn2,
        Warn3, Warn4, Error, Error2, Error3, Error4, Fatal, Fatal2, Fatal3, Fatal4,
    ]
};

/// Queues the log records of one container. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Logger {
    pub(crate) sink: Sink<LogRecord>,
}

/// A log record. It is smaller than the SDK's, into which it is converted for export.
#[derive(Debug, PartialEq)]
pub struct LogRecord {
    /// When the event occurred.
    pub time: SystemTime,
    /// The level, if known.
    pub severity: Option<Severity>,
    /// The message.
    pub body: Option<Value>,
    /// Details of the event.
    pub attributes: Vec<KeyValue>,
    /// The span in which it occurred, without a trace state.
    pub span: Option<SpanContext>,
    /// The library that emitted it; `None` for Coracle.
    pub scope: Option<Box<InstrumentationScope>>,
}

impl LogRecord {
    /// A line of output from `stream`, which is `stdout` or `stderr`. A partial line lacks its end.
    pub(crate) fn line(time: SystemTime, stream: &'static str, text: &[u8], is_partial: bool) -> Self {
        let mut attributes = vec![KeyValue::new("log.iostream", stream)];
        if is_partial {
            attributes.push(KeyValue::new("coracle.log.partial", true));
        }
        let body = Some(String::from_utf8_lossy(text).into_owned().into());
        Self { time, severity: None, body, attributes, span: None, scope: None }
    }
}

impl Logger {
    /// Queues a record, whose size the caller has bounded.
    pub fn emit(&self, record: LogRecord) {
        let bytes = record.body.as_ref().map_or(0, value_bytes)
            + attribute_bytes(&record.attributes)
            + record.scope.as_deref().map_or(0, scope_bytes);
        self.sink.push(record, bytes);
    }
}

pub(crate) fn to_sdk_records(records: Vec<LogRecord>) -> Vec<(SdkLogRecord, InstrumentationScope)> {
    // Only a logger can create the SDK's records.
    let factory = SdkLoggerProvider::builder().build().logger(SCOPE_NAME);
    let convert = |record: LogRecord| {
        let mut converted = factory.create_log_record();
        converted.set_timestamp(record.time);
        converted.set_observed_timestamp(record.time);
        if let Some(severity) = record.severity {
            converted.set_severity_number(severity);
            converted.set_severity_text(severity.name());
        }
        if let Some(body) = record.body {
            converted.set_body(to_any_value(body));
        }
        converted
            .add_attributes(record.attributes.into_iter().map(|pair| (pair.key, to_any_value(pair.value))));
        if let Some(span) = record.span {
            converted.set_trace_context(span.trace_id(), span.span_id(), Some(span.trace_flags()));
        }
        (
            converted,
            record.scope.map_or_else(|| InstrumentationScope::builder(SCOPE_NAME).build(), |scope| *scope),
        )
    };
    records.into_iter().map(convert).collect()
}

fn to_any_value(value: Value) -> AnyValue {
    match value {
        Value::Bool(value) => value.into(),
        Value::I64(value) => value.into(),
        Value::F64(value) => value.into(),
        Value::String(value) => value.into(),
        Value::Array(Array::Bool(items)) => items.into_iter().collect(),
        Value::Array(Array::I64(items)) => items.into_iter().collect(),
        Value::Array(Array::F64(items)) => items.into_iter().collect(),
        Value::Array(Array::String(items)) => items.into_iter().collect(),
        other => other.to_string().into(),
    }
}
