//! Relays over real sockets. The runtime has one thread, so a worker sends nothing until its test waits.

use std::time::{Duration, UNIX_EPOCH};

use opentelemetry::logs::Severity;
use opentelemetry::trace::{Event, Link, SpanContext, Status, TraceFlags, TraceState};
use opentelemetry::{Array, InstrumentationScope, KeyValue, Value};
use opentelemetry_sdk::trace::SpanProcessor;
use tokio::task::JoinHandle;

use super::{BACKLOG_BYTES_MAX, Backlog, Channel, MESSAGE_BYTES_MAX, Sink, io, is_violation};
use crate::queue::Queue;
use crate::tests::{POD, serve, start};
use crate::{ContainerTelemetry, LogRecord};

#[tokio::test]
async fn only_exported_signals_are_relayed() {
    assert!(ContainerTelemetry::default().relay().unwrap().is_none());
    let (worker, _) = connect(&node("TRACES_EXPORTER=none"));
    assert!(worker.tracer.is_none() && worker.logger.is_some());
}

#[tokio::test]
async fn records_are_flushed_unchanged() {
    let node = node("");
    let (worker, served) = connect(&node);
    let tracer = node.tracer.unwrap();
    let log = record();
    drop(serve(&tracer, &[("traceparent", parent(1, 1).as_str()), ("tracestate", "a=1,b=2")]));
    let mut span = take(&tracer.sink).0.remove(0);
    span.events.events.push(Event::new("event", log.time, log.attributes.clone(), 1));
    span.links.links.push(Link::new(log.span.unwrap(), log.attributes, 2));
    span.events.dropped_count = 3;
    span.links.dropped_count = 4;
    span.dropped_attributes_count = 5;
    span.status = Status::error("failed");
    span.instrumentation_scope = *log.scope.unwrap();
    let mut oversized = span.clone();
    oversized.events.events = vec![Event::with_name("event"); 130];
    for span in [oversized, span.clone()] {
        worker.tracer.as_ref().unwrap().sink.on_end(span);
    }
    worker.logger.as_ref().unwrap().emit(record());
    drop(worker);
    served.await.unwrap().unwrap();
    assert_eq!(take(&tracer.sink), (vec![span], 1));
    assert_eq!(take(&node.logger.unwrap().sink), (vec![record()], 0));
}

#[tokio::test]
async fn sampling_and_propagation_follow_the_settings_of_the_node() {
    let half = "TRACES_SAMPLER=traceidratio TRACES_SAMPLER_ARG=0.5";
    for (variables, parent, is_sampled) in [
        ("", parent(u64::MAX, 1), true),
        ("", parent(1, 0), false),
        ("PROPAGATORS=none", parent(1, 0), true),
        ("TRACES_SAMPLER=always_on", parent(u64::MAX, 0), true),
        ("TRACES_SAMPLER=always_off", parent(1, 1), false),
        (half, parent(1, 0), true),
        (half, parent(u64::MAX, 1), false),
    ] {
        let tracer = connect(&node(variables)).0.tracer.unwrap();
        let (span, _) = serve(&tracer, &[("traceparent", parent.as_str())]);
        assert_eq!(span.is_recording(), is_sampled, "{variables} {parent}");
    }
}

#[tokio::test]
async fn log_flood_is_counted_while_the_container_runs_and_spares_its_spans() {
    // The first flood fills the worker's backlog, and the second also the container's share of the node's queue.
    for (variables, accepted) in [("", 10), ("BLRP_MAX_QUEUE_SIZE=8", 4)] {
        let node = node(variables);
        let (worker, _served) = connect(&node);
        let logs = node.logger.unwrap().sink;
        (0..20).for_each(|_| {
            worker.logger.as_ref().unwrap().emit(LogRecord::line(
                std::time::UNIX_EPOCH,
                "stdout",
                &[255; 16 << 10],
                true,
            ))
        });
        drop(serve(worker.tracer.as_ref().unwrap(), &[]));
        queue(&logs).wait_until_due(Duration::ZERO).await;
        let (records, dropped) = take(&logs);
        assert_eq!((records.len(), dropped), (accepted, 20 - accepted));
        assert_eq!(take(&node.tracer.unwrap().sink).0.len(), 1);
    }
}

#[tokio::test]
async fn oversized_records_are_dropped_without_a_violation() {
    let floats = |count| KeyValue::new("key", Value::Array(Array::F64(vec![0.5; count])));
    for (attributes, expected) in [
        (vec![floats(8191); 5], (1, 0)),
        (vec![floats(8191); 9], (0, 1)),
        (vec![floats(8193)], (0, 1)),
        (vec![floats(0); 129], (1, 0)),
        (vec![floats(0); 130], (0, 1)),
        (vec![KeyValue::new("x".repeat(4 << 10), true)], (0, 1)),
        (vec![KeyValue::new("key", "x".repeat(64 << 10))], (0, 1)),
    ] {
        let node = node("");
        let (worker, served) = connect(&node);
        worker.logger.as_ref().unwrap().emit(LogRecord { attributes, ..record() });
        drop(worker);
        served.await.unwrap().unwrap();
        let (records, dropped) = take(&node.logger.unwrap().sink);
        assert_eq!((records.len(), dropped), expected);
    }
}

// Threat model: Worker requests
#[tokio::test]
async fn malformed_and_oversized_backlogs_are_violations() {
    // Six zeros are an empty log record.
    let valid = |bytes: usize| vec![0_u8; (bytes + 1).next_multiple_of(6)];
    let billions_of_attributes = vec![0, 0, 0, 255, 255, 255, 255, 15];
    for records in [vec![255; 64], billions_of_attributes, valid(BACKLOG_BYTES_MAX), valid(MESSAGE_BYTES_MAX)]
    {
        let relay = node("").relay().unwrap().unwrap();
        let served = tokio::spawn(relay.serve);
        let message = [Backlog::default(), Backlog { records, dropped: 0 }];
        // The node can close the channel before the message is complete.
        let _ = Channel::from(relay.socket).send(&message, &[]).await;
        assert!(is_violation(&served.await.unwrap().unwrap_err()));
    }
}

fn node(variables: &str) -> ContainerTelemetry {
    start(&format!("*ENDPOINT=http://a LOGS_EXPORTER=otlp {variables}")).0.handle().container(POD)
}

fn connect(node: &ContainerTelemetry) -> (ContainerTelemetry, JoinHandle<io::Result<()>>) {
    let relay = node.clone().relay().unwrap().unwrap();
    let settings = postcard::from_bytes(&postcard::to_vec(&relay.settings).unwrap()).unwrap();
    (ContainerTelemetry::remote(settings, relay.socket.into()), tokio::spawn(relay.serve))
}

fn queue<R>(sink: &Sink<R>) -> &Queue<R> {
    let Sink::Node(_, queue) = sink else { panic!("expected the sink of a node") };
    queue
}

/// Returns the node's records, which must belong to the pod, and the number of dropped ones.
fn take<R>(sink: &Sink<R>) -> (Vec<R>, usize) {
    let mut records = Vec::new();
    for batch in queue(sink).take() {
        assert_eq!(batch.resource.get(&"k8s.pod.name".into()), Some(Value::from(POD.pod)));
        records.extend(batch.records);
    }
    (records, queue(sink).dropped.get() as usize)
}

fn parent(trace: u64, flags: u8) -> String {
    format!("00-{trace:032x}-{:016x}-{flags:02x}", 1)
}

fn record() -> LogRecord {
    let scalars = [Value::Bool(true), Value::I64(-1), Value::F64(0.5), "other".into()];
    let arrays = [
        Array::Bool(vec![true]),
        Array::I64(vec![1]),
        Array::F64(vec![0.5]),
        Array::String(vec!["a".into()]),
    ];
    let values = scalars.into_iter().chain(arrays.map(Value::Array));
    let scope = InstrumentationScope::builder("library").with_version("1").with_schema_url("url");
    LogRecord {
        time: UNIX_EPOCH + Duration::new(1, 2),
        severity: Some(Severity::Fatal4),
        body: Some("body".into()),
        attributes: values.map(|value| KeyValue::new("k8s.pod.name", value)).collect(),
        span: Some(SpanContext::new(1.into(), 2.into(), TraceFlags::SAMPLED, false, TraceState::NONE)),
        scope: Some(Box::new(scope.with_attributes([KeyValue::new("key", true)]).build())),
    }
}
