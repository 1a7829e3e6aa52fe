//! Checks the size of a worker's records.
//!
//! Each limit covers both the host's records and those from `wasi:otel`, which the node cannot tell apart. A larger
//! record is dropped and counted. It is not a violation, so that a missing truncation cannot let a guest kill its worker.

use opentelemetry::trace::Status;
use opentelemetry::{InstrumentationScope, KeyValue, Value};
use opentelemetry_sdk::trace::SpanData;

use crate::LogRecord;
use crate::queue::value_bytes;

/// Maximum attributes in a list, events or links: a guest's 128, and the `event.name` of a log record.
const ITEMS_MAX: usize = 129;
/// Maximum bytes of a name or key. The name of a database span joins two texts of 1 KiB.
const NAME_BYTES_MAX: usize = 2049;
/// Maximum bytes of other text. A log line of 16 KiB triples in size if it is invalid UTF-8.
const TEXT_BYTES_MAX: usize = 48 << 10;
/// Maximum memory of an array, in bytes. A guest's 16 KiB of JSON have fewer than 8,192 elements.
const ARRAY_BYTES_MAX: usize = 256 << 10;

pub(super) fn span_fits(span: &SpanData) -> bool {
    span.name.len() <= NAME_BYTES_MAX
        && !matches!(&span.status, Status::Error { description } if description.len() > TEXT_BYTES_MAX)
        && attributes_fit(&span.attributes)
        && span.events.len().max(span.links.len()) <= ITEMS_MAX
        && span
            .events
            .iter()
            .all(|event| event.name.len() <= NAME_BYTES_MAX && attributes_fit(&event.attributes))
        && span.links.iter().all(|link| attributes_fit(&link.attributes))
        && scope_fits(&span.instrumentation_scope)
}

pub(super) fn log_fits(record: &LogRecord) -> bool {
    record.body.as_ref().is_none_or(value_fits)
        && attributes_fit(&record.attributes)
        && record.scope.as_deref().is_none_or(scope_fits)
}

fn scope_fits(scope: &InstrumentationScope) -> bool {
    let names = [Some(scope.name()), scope.version(), scope.schema_url()];
    names.into_iter().flatten().all(|name| name.len() <= NAME_BYTES_MAX) && attributes_fit(scope.attributes())
}

fn attributes_fit<'a>(attributes: impl IntoIterator<Item = &'a KeyValue>) -> bool {
    attributes.into_iter().enumerate().all(|(index, pair)| {
        index < ITEMS_MAX && pair.key.as_str().len() <= NAME_BYTES_MAX && value_fits(&pair.value)
    })
}

fn value_fits(value: &Value) -> bool {
    value_bytes(value) <= if matches!(value, Value::Array(_)) { ARRAY_BYTES_MAX } else { TEXT_BYTES_MAX }
}
