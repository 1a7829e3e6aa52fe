//! Converts a guest's spans and log records, and bounds their size. Invalid input never traps.
//!
//! The node checks the records of worker processes again, in `relay::limits` of `coracle-telemetry`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use coracle_telemetry::{LogRecord, SEVERITIES};
use opentelemetry::trace::{
    Event, Link, SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState,
};
use opentelemetry::{Array, InstrumentationScope, KeyValue, StringValue, Value};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};
use serde::Deserialize;

use super::{logs, tracing, types};

/// Maximum attributes in a list, and maximum events and links of a span. Further ones are counted in the span's
/// `dropped` fields.
const ITEMS_MAX: usize = 128;
/// Longer names and keys are truncated to this many bytes.
const NAME_BYTES_MAX: usize = 256;
/// Longer values, log bodies and status messages are truncated to this many bytes.
const VALUE_BYTES_MAX: usize = 16 << 10;
/// Maximum size of all attributes of a record, including those of its events and links, in bytes. Further ones are
/// dropped.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;
/// What an attribute counts for besides its text, in bytes.
const ATTRIBUTE_OVERHEAD_BYTES: usize = 64;
/// OTLP's timestamps end in the year 2554.
const SECONDS_MAX: u64 = u64::MAX / 1_000_000_000 - 5;

/// Returns `None` if the span has invalid IDs.
pub(super) fn span(span: &tracing::SpanData) -> Option<SpanData> {
    let ids = span_ids(&span.span_context)?;
    let mut budget = AttributeBudget(ATTRIBUTE_BYTES_MAX);
    let state = span.span_context.trace_state.iter().map(|(key, value)| (name(key), name(value)));
    let state = TraceState::from_key_value(state).unwrap_or_default();
    let (attributes, dropped_attributes) = budget.convert(&span.attributes);
    let mut events = SpanEvents::default();
    let mut links = SpanLinks::default();
    for event in span.events.iter().take(ITEMS_MAX) {
        let (attributes, dropped) = budget.convert(&event.attributes);
        events.events.push(Event::new(name(&event.name), time(event.time), attributes, dropped));
    }
    for link in span.links.iter().take(ITEMS_MAX) {
        let (attributes, dropped) = budget.convert(&link.attributes);
        links.links.extend(span_ids(&link.span_context).map(|target| Link::new(target, attributes, dropped)));
    }
    events.dropped_count = span.dropped_events.saturating_add(count(span.events.len() - events.len()));
    links.dropped_count = span.dropped_links.saturating_add(count(span.links.len() - links.len()));
    Some(SpanData {
        span_context: SpanContext::new(ids.trace_id(), ids.span_id(), ids.trace_flags(), false, state),
        parent_span_id: SpanId::from_hex(&span.parent_span_id).unwrap_or(SpanId::INVALID),
        parent_span_is_remote: false,
        span_kind: match span.span_kind {
            tracing::SpanKind::Client => SpanKind::Client,
            tracing::SpanKind::Server => SpanKind::Server,
            tracing::SpanKind::Producer => SpanKind::Producer,
            tracing::SpanKind::Consumer => SpanKind::Consumer,
            tracing::SpanKind::Internal => SpanKind::Internal,
        },
        name: name(&span.name).into(),
        start_time: time(span.start_time),
        end_time: time(span.end_time),
        attributes,
        dropped_attributes_count: span.dropped_attributes.saturating_add(dropped_attributes),
        events,
        links,
        status: match &span.status {
            tracing::Status::Unset => Status::Unset,
            tracing::Status::Ok => Status::Ok,
            tracing::Status::Error(message) => Status::error(truncated(message, VALUE_BYTES_MAX)),
        },
        instrumentation_scope: scope(&span.instrumentation_scope, &mut budget),
    })
}

pub(super) fn log_record(record: &logs::LogRecord) -> LogRecord {
    let mut budget = AttributeBudget(ATTRIBUTE_BYTES_MAX);
    let (mut attributes, _) = budget.convert(record.attributes.as_deref().unwrap_or_default());
    // The SDK's field for it accepts only constants.
    attributes.extend(record.event_name.as_deref().map(|event| KeyValue::new("event.name", name(event))));
    let by_number =
        record.severity_number.and_then(|number| SEVERITIES.get(usize::from(number).checked_sub(1)?));
    let text = record.severity_text.as_deref().unwrap_or_default();
    let by_text = || SEVERITIES.iter().find(|severity| severity.name().eq_ignore_ascii_case(text));
    let flags = record.trace_flags.unwrap_or(tracing::TraceFlags::empty());
    let span = record.trace_id.as_deref().zip(record.span_id.as_deref());
    LogRecord {
        time: record.timestamp.or(record.observed_timestamp).map_or_else(SystemTime::now, time),
        severity: by_number.or_else(by_text).copied(),
        body: record.body.as_deref().map(value),
        attributes,
        span: span.and_then(|(trace_id, span_id)| parse_ids(trace_id, span_id, flags)),
        scope: record.instrumentation_scope.as_ref().map(|library| Box::new(scope(library, &mut budget))),
    }
}

/// Returns the context without its trace state, or `None` if it is invalid.
pub(super) fn span_ids(context: &tracing::SpanContext) -> Option<SpanContext> {
    parse_ids(&context.trace_id, &context.span_id, context.trace_flags)
}

pub(super) fn to_guest(span: &SpanContext) -> tracing::SpanContext {
    let state = span.trace_state().into_iter().map(|(key, value)| (key.to_owned(), value.to_owned()));
    tracing::SpanContext {
        trace_id: span.trace_id().to_string(),
        span_id: span.span_id().to_string(),
        trace_flags: if span.is_sampled() {
            tracing::TraceFlags::SAMPLED
        } else {
            tracing::TraceFlags::empty()
        },
        is_remote: span.is_valid(),
        trace_state: state.collect(),
    }
}

fn parse_ids(trace_id: &str, span_id: &str, flags: tracing::TraceFlags) -> Option<SpanContext> {
    let trace_id = TraceId::from_hex(trace_id).ok()?;
    let span_id = SpanId::from_hex(span_id).ok()?;
    let flags = TraceFlags::default().with_sampled(flags.contains(tracing::TraceFlags::SAMPLED));
    Some(SpanContext::new(trace_id, span_id, flags, false, TraceState::NONE)).filter(SpanContext::is_valid)
}

fn scope(library: &types::InstrumentationScope, budget: &mut AttributeBudget) -> InstrumentationScope {
    let (attributes, _) = budget.convert(&library.attributes);
    let mut builder = InstrumentationScope::builder(name(&library.name)).with_attributes(attributes);
    if let Some(version) = &library.version {
        builder = builder.with_version(name(version));
    }
    if let Some(url) = &library.schema_url {
        builder = builder.with_schema_url(name(url));
    }
    builder.build()
}

/// The bytes that remain for the attributes of one record.
struct AttributeBudget(usize);

impl AttributeBudget {
    /// Returns the attributes that fit, and the number of those that do not.
    fn convert(&mut self, attributes: &[types::KeyValue]) -> (Vec<KeyValue>, u32) {
        let convert = |pair: &types::KeyValue| {
            let text_bytes = pair.key.len().min(NAME_BYTES_MAX) + pair.value.len().min(VALUE_BYTES_MAX);
            self.0 = self.0.checked_sub(ATTRIBUTE_OVERHEAD_BYTES + text_bytes)?;
            Some(KeyValue::new(name(&pair.key), value(&pair.value)))
        };
        let converted: Vec<_> = attributes.iter().take(ITEMS_MAX).filter_map(convert).collect();
        let dropped = count(attributes.len() - converted.len());
        (converted, dropped)
    }
}

/// The JSON values that an attribute can represent.
#[derive(Deserialize)]
#[serde(untagged)]
enum Json {
    Bool(bool),
    Integer(i64),
    Float(f64),
    Text(String),
    Bools(Vec<bool>),
    Integers(Vec<i64>),
    Floats(Vec<f64>),
    Texts(Vec<String>),
}

/// Decodes JSON. Objects, mixed arrays, and values that are invalid or too long remain text.
fn value(json: &str) -> Value {
    if json.len() > VALUE_BYTES_MAX {
        return truncated(json.strip_prefix('"').unwrap_or(json), VALUE_BYTES_MAX).into();
    }
    match serde_json::from_str(json) {
        Ok(Json::Bool(value)) => value.into(),
        Ok(Json::Integer(value)) => value.into(),
        Ok(Json::Float(value)) => value.into(),
        Ok(Json::Text(value)) => value.into(),
        Ok(Json::Bools(items)) => Value::Array(items.into()),
        Ok(Json::Integers(items)) => Value::Array(items.into()),
        Ok(Json::Floats(items)) => Value::Array(items.into()),
        Ok(Json::Texts(items)) => {
            Value::Array(Array::String(items.into_iter().map(StringValue::from).collect()))
        }
        Err(_) => json.to_owned().into(),
    }
}

fn time(time: types::Datetime) -> SystemTime {
    UNIX_EPOCH + Duration::new(time.seconds.min(SECONDS_MAX), time.nanoseconds)
}

fn name(text: &str) -> String {
    truncated(text, NAME_BYTES_MAX)
}

fn truncated(text: &str, bytes_max: usize) -> String {
    text[..text.floor_char_boundary(bytes_max)].to_owned()
}

fn count(items: usize) -> u32 {
    u32::try_from(items).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_json_values() {
        for (json, expected) in [
            ("true", Value::Bool(true)),
            ("7", Value::I64(7)),
            ("0.5", Value::F64(0.5)),
            (r#""a\n""#, "a\n".into()),
            ("[1, 2]", Value::Array(Array::I64(vec![1, 2]))),
            (r#"{"a":1}"#, r#"{"a":1}"#.into()),
            ("not JSON", "not JSON".into()),
        ] {
            assert_eq!(value(json), expected, "{json}");
        }
    }

    // Threat model: Telemetry
    #[test]
    fn bounds_oversized_spans() {
        let long = "é".repeat(VALUE_BYTES_MAX);
        let attributes = vec![types::KeyValue { key: long.clone(), value: long.clone() }; 4];
        let time = types::Datetime { seconds: u64::MAX, nanoseconds: u32::MAX };
        let event = tracing::Event { name: long.clone(), time, attributes: attributes.clone() };
        let ids = SpanContext::new(1.into(), 2.into(), TraceFlags::SAMPLED, false, TraceState::NONE);
        let mut input = tracing::SpanData {
            span_context: to_guest(&ids),
            parent_span_id: long.clone(),
            span_kind: tracing::SpanKind::Internal,
            name: long.clone(),
            start_time: time,
            end_time: time,
            attributes: attributes.clone(),
            events: vec![event; ITEMS_MAX + 2],
            links: vec![tracing::Link { span_context: to_guest(&SpanContext::NONE), attributes: Vec::new() }],
            status: tracing::Status::Error(long.clone()),
            instrumentation_scope: types::InstrumentationScope {
                name: long,
                version: None,
                schema_url: None,
                attributes,
            },
            dropped_attributes: 10,
            dropped_events: 0,
            dropped_links: u32::MAX,
        };
        let output = span(&input).unwrap();
        assert_eq!((output.attributes.len(), output.dropped_attributes_count), (3, 11));
        assert_eq!((output.events.dropped_count, output.links.dropped_count), (2, u32::MAX));
        assert!(format!("{output:?}").len() < 2 * ATTRIBUTE_BYTES_MAX);
        assert_eq!(output.span_context, ids);
        input.span_context.trace_id = "invalid".to_owned();
        assert_eq!(span(&input), None);
    }
}
