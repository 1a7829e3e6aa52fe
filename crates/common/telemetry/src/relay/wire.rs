//! Serializable forms of spans and log records.
//!
//! Unlike in OTLP, no type is recursive. Every list element takes at least one byte, so decoded memory is proportional
//! to the input. Conversions never fail.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use opentelemetry::trace::{
    Event, Link, SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState,
};
use opentelemetry::{Array, InstrumentationScope, KeyValue, StringValue, Value};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{LogRecord, SEVERITIES};

/// A record, or a part of one, that a worker can send to the node.
pub(crate) trait Relayed {
    type Wire: Serialize + DeserializeOwned;

    fn into_wire(self) -> Self::Wire;
    fn from_wire(wire: Self::Wire) -> Self;
}

type Attributes = Vec<(String, WireValue)>;
/// The trace ID, span ID and flags, and whether the span is remote.
type Ids = ([u8; 16], [u8; 8], u8, bool);
/// The name, version, schema URL and attributes.
type WireScope = (String, Option<String>, Option<String>, Attributes);

#[derive(Serialize, Deserialize)]
pub(crate) struct WireSpan {
    ids: Ids,
    state: Vec<(String, String)>,
    parent: [u8; 8],
    is_parent_remote: bool,
    #[serde(with = "WireKind")]
    kind: SpanKind,
    name: String,
    start: u64,
    end: u64,
    attributes: Attributes,
    dropped_attributes: u32,
    events: Vec<<Event as Relayed>::Wire>,
    dropped_events: u32,
    links: Vec<<Link as Relayed>::Wire>,
    dropped_links: u32,
    status: Option<Result<(), String>>,
    scope: WireScope,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "SpanKind")]
enum WireKind {
    Client,
    Server,
    Producer,
    Consumer,
    Internal,
}

impl Relayed for SpanData {
    type Wire = WireSpan;

    fn into_wire(self) -> WireSpan {
        let state = self.span_context.trace_state().into_iter();
        let state = state.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        WireSpan {
            ids: self.span_context.into_wire(),
            state,
            parent: self.parent_span_id.to_bytes(),
            is_parent_remote: self.parent_span_is_remote,
            kind: self.span_kind,
            name: self.name.into_owned(),
            start: self.start_time.into_wire(),
            end: self.end_time.into_wire(),
            attributes: self.attributes.into_wire(),
            dropped_attributes: self.dropped_attributes_count,
            events: self.events.events.into_wire(),
            dropped_events: self.events.dropped_count,
            links: self.links.links.into_wire(),
            dropped_links: self.links.dropped_count,
            status: match self.status {
                Status::Unset => None,
                Status::Ok => Some(Ok(())),
                Status::Error { description } => Some(Err(description.into_owned())),
            },
            scope: self.instrumentation_scope.into_wire(),
        }
    }

    fn from_wire(span: WireSpan) -> Self {
        let mut events = SpanEvents::default();
        let mut links = SpanLinks::default();
        events.events = Vec::<Event>::from_wire(span.events);
        events.dropped_count = span.dropped_events;
        links.links = Vec::<Link>::from_wire(span.links);
        links.dropped_count = span.dropped_links;
        Self {
            // `from_key_value` limits the number and size of the entries.
            span_context: context(span.ids, TraceState::from_key_value(span.state).unwrap_or_default()),
            parent_span_id: SpanId::from_bytes(span.parent),
            parent_span_is_remote: span.is_parent_remote,
            span_kind: span.kind,
            name: span.name.into(),
            start_time: SystemTime::from_wire(span.start),
            end_time: SystemTime::from_wire(span.end),
            attributes: Vec::<KeyValue>::from_wire(span.attributes),
            dropped_attributes_count: span.dropped_attributes,
            events,
            links,
            status: match span.status {
                None => Status::Unset,
                Some(Ok(())) => Status::Ok,
                Some(Err(description)) => Status::error(description),
            },
            instrumentation_scope: InstrumentationScope::from_wire(span.scope),
        }
    }
}

impl Relayed for LogRecord {
    type Wire = (u64, Option<u8>, Option<WireValue>, Attributes, Option<Ids>, Option<WireScope>);

    fn into_wire(self) -> Self::Wire {
        (
            self.time.into_wire(),
            self.severity.map(|severity| severity as u8),
            self.body.map(Value::into_wire),
            self.attributes.into_wire(),
            self.span.map(SpanContext::into_wire),
            self.scope.map(|scope| (*scope).into_wire()),
        )
    }

    fn from_wire((time, severity, body, attributes, span, scope): Self::Wire) -> Self {
        Self {
            time: SystemTime::from_wire(time),
            severity: SEVERITIES.into_iter().find(|known| Some(*known as u8) == severity),
            body: body.map(Value::from_wire),
            attributes: Vec::<KeyValue>::from_wire(attributes),
            span: span.map(SpanContext::from_wire),
            scope: scope.map(InstrumentationScope::from_wire).map(Box::new),
        }
    }
}

impl Relayed for Event {
    type Wire = (String, u64, Attributes, u32);

    fn into_wire(self) -> Self::Wire {
        let dropped = self.dropped_attributes_count;
        (self.name.into_owned(), self.timestamp.into_wire(), self.attributes.into_wire(), dropped)
    }

    fn from_wire((name, time, attributes, dropped): Self::Wire) -> Self {
        Self::new(name, SystemTime::from_wire(time), Vec::<KeyValue>::from_wire(attributes), dropped)
    }
}

impl Relayed for Link {
    type Wire = (Ids, Attributes, u32);

    fn into_wire(self) -> Self::Wire {
        (self.span_context.into_wire(), self.attributes.into_wire(), self.dropped_attributes_count)
    }

    fn from_wire((ids, attributes, dropped): Self::Wire) -> Self {
        Self::new(SpanContext::from_wire(ids), Vec::<KeyValue>::from_wire(attributes), dropped)
    }
}

/// Omits the trace state, whose memory the node's queue does not count for links and log records.
impl Relayed for SpanContext {
    type Wire = Ids;

    fn into_wire(self) -> Ids {
        (self.trace_id().to_bytes(), self.span_id().to_bytes(), self.trace_flags().to_u8(), self.is_remote())
    }

    fn from_wire(ids: Ids) -> Self {
        context(ids, TraceState::NONE)
    }
}

fn context((trace, span, flags, is_remote): Ids, state: TraceState) -> SpanContext {
    let trace = TraceId::from_bytes(trace);
    let span = SpanId::from_bytes(span);
    SpanContext::new(trace, span, TraceFlags::new(flags), is_remote, state)
}

impl Relayed for InstrumentationScope {
    type Wire = WireScope;

    fn into_wire(self) -> WireScope {
        let version = self.version().map(str::to_owned);
        let url = self.schema_url().map(str::to_owned);
        (self.name().to_owned(), version, url, self.attributes().cloned().map(KeyValue::into_wire).collect())
    }

    fn from_wire((name, version, url, attributes): WireScope) -> Self {
        let mut builder = Self::builder(name).with_attributes(Vec::<KeyValue>::from_wire(attributes));
        if let Some(version) = version {
            builder = builder.with_version(version);
        }
        if let Some(url) = url {
            builder = builder.with_schema_url(url);
        }
        builder.build()
    }
}

impl Relayed for KeyValue {
    type Wire = (String, WireValue);

    fn into_wire(self) -> Self::Wire {
        (self.key.into(), self.value.into_wire())
    }

    fn from_wire((key, value): Self::Wire) -> Self {
        Self::new(key, Value::from_wire(value))
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum WireValue {
    Bool(bool),
    Integer(i64),
    Float(f64),
    Text(String),
    Bools(Vec<bool>),
    Integers(Vec<i64>),
    Floats(Vec<f64>),
    Texts(Vec<String>),
}

impl Relayed for Value {
    type Wire = WireValue;

    fn into_wire(self) -> WireValue {
        match self {
            Self::Bool(value) => WireValue::Bool(value),
            Self::I64(value) => WireValue::Integer(value),
            Self::F64(value) => WireValue::Float(value),
            Self::String(value) => WireValue::Text(value.into()),
            Self::Array(Array::Bool(items)) => WireValue::Bools(items),
            Self::Array(Array::I64(items)) => WireValue::Integers(items),
            Self::Array(Array::F64(items)) => WireValue::Floats(items),
            Self::Array(Array::String(items)) => {
                WireValue::Texts(items.into_iter().map(String::from).collect())
            }
            other => WireValue::Text(other.to_string()),
        }
    }

    fn from_wire(value: WireValue) -> Self {
        match value {
            WireValue::Bool(value) => value.into(),
            WireValue::Integer(value) => value.into(),
            WireValue::Float(value) => value.into(),
            WireValue::Text(value) => value.into(),
            WireValue::Bools(items) => Self::Array(items.into()),
            WireValue::Integers(items) => Self::Array(items.into()),
            WireValue::Floats(items) => Self::Array(items.into()),
            WireValue::Texts(items) => {
                Self::Array(Array::String(items.into_iter().map(StringValue::from).collect()))
            }
        }
    }
}

/// Nanoseconds since 1970, as in OTLP.
impl Relayed for SystemTime {
    type Wire = u64;

    fn into_wire(self) -> u64 {
        u64::try_from(self.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos()).unwrap_or(u64::MAX)
    }

    fn from_wire(nanoseconds: u64) -> Self {
        UNIX_EPOCH + Duration::from_nanos(nanoseconds)
    }
}

impl<T: Relayed> Relayed for Vec<T> {
    type Wire = Vec<T::Wire>;

    fn into_wire(self) -> Self::Wire {
        self.into_iter().map(T::into_wire).collect()
    }

    fn from_wire(items: Self::Wire) -> Self {
        items.into_iter().map(T::from_wire).collect()
    }
}
