//! Exports to an in-memory collector, with a paused clock.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coracle_metrics::Registry;
use coracle_pki::{CertRequest, Pki, Usage};
use coracle_util::io::BoxIo;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::config::tests::parse;
use crate::{ContainerIdentity, Dialer, InstanceTracer, LogRecord, Scope, Service, Span, Tracer};

const HOST: &str = "otel.monitoring.svc";
pub(crate) const POD: ContainerIdentity<'_> = ContainerIdentity {
    service: "shop",
    namespace: "team",
    pod: "shop-0",
    pod_uid: "1",
    container: "main",
    restart_count: 0,
};
const TRACE: &str = "abababababababababababababababab";

#[tokio::test(start_paused = true)]
async fn flushes_at_shutdown_over_each_transport() {
    let pki = Pki::load_or_create(None).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let request = CertRequest { cn: HOST.into(), org: None, sans: vec![HOST.into()], usage: Usage::Server };
    let tls = coracle_pki::tls::mutual_server(&pki.issue(&request).unwrap(), pki.ca_pem()).unwrap();
    let tls = TlsAcceptor::from(Arc::new(tls));
    let client = pki.issue(&CertRequest::client("node", None)).unwrap();
    let mut variables = "RESOURCE_ATTRIBUTES=region=a%20b,k8s.pod.name=x SERVICE_NAME=edge".to_owned();
    for (name, pem) in [
        ("CERTIFICATE", pki.ca_pem()),
        ("CLIENT_CERTIFICATE", &*client.cert_pem),
        ("CLIENT_KEY", &*client.key_pem),
    ] {
        std::fs::write(dir.path().join(name), pem).unwrap();
        variables += &format!(" *{name}={}", dir.path().join(name).display());
    }
    for (scheme, protocol) in
        [("http", "http/protobuf"), ("https", "http/protobuf"), ("http", "grpc"), ("https", "grpc")]
    {
        let (service, registry) =
            start(&format!("*ENDPOINT={scheme}://{HOST} *PROTOCOL={protocol} {variables}"));
        drop(serve(&service.handle().container(POD).tracer.unwrap(), &[]));
        drop(serve(&service.handle().gateway().unwrap(), &[]));
        let (dialer, mut received) = collector((scheme == "https").then(|| tls.clone()));
        let stop = CancellationToken::new();
        stop.cancel();
        service.run(dialer, stop).await.unwrap();
        let mut resources: Vec<_> = std::iter::from_fn(|| received.try_recv().ok())
            .map(|request| {
                assert!(!format!("{request:?}").contains("secret"), "{request:?}");
                let attributes = &request.resource_spans[0].resource.as_ref().unwrap().attributes;
                ["service.name", "k8s.pod.name", "k8s.node.name", "region"]
                    .map(|key| text(attributes, key))
                    .join(",")
            })
            .collect();
        resources.sort();
        assert_eq!(resources, ["edge,x,node,a b", "shop,shop-0,node,a b"], "{scheme} {protocol}");
        assert!(!registry.scrape(None).await.unwrap().contains("coracle_telemetry"));
    }
}

#[tokio::test(start_paused = true)]
async fn counts_records_lost_to_a_stalled_collector() {
    let (service, registry) =
        start(&format!("*ENDPOINT=http://{HOST} LOGS_EXPORTER=otlp BLRP_MAX_QUEUE_SIZE=8"));
    let logger = service.handle().container(POD).logger.unwrap();
    let stop = CancellationToken::new();
    let running = tokio::spawn(service.run(Arc::new(|_, _| Box::pin(std::future::pending())), stop.clone()));
    (0..10).for_each(|_| logger.emit(LogRecord::line(std::time::UNIX_EPOCH, "stdout", b"line", false)));
    // First the queue overflows, and then the export times out.
    for dropped in [6, 10] {
        let metrics = registry.scrape(None).await.unwrap();
        assert!(
            metrics.contains(&format!("coracle_telemetry_dropped_total{{signal=\"logs\"}} {dropped}\n")),
            "{metrics}"
        );
        tokio::time::sleep(Duration::from_secs(12)).await;
    }
    logger.emit(LogRecord::line(std::time::UNIX_EPOCH, "stdout", b"last", false));
    stop.cancel();
    tokio::time::timeout(Duration::from_secs(3), running).await.unwrap().unwrap().unwrap();
}

#[test]
fn outgoing_requests_continue_the_incoming_trace() {
    let [sampled, unsampled] = ["01", "00"].map(|flags| format!("00-{TRACE}-{:016x}-{flags}", 1));
    // The variables, the incoming parent, and the outgoing flags, trace state and baggage.
    for (variables, parent, expected) in [
        ("", &sampled, ["01", "a=1,b=2", ""]),
        ("", &unsampled, ["00", "a=1,b=2", ""]),
        ("TRACES_SAMPLER=always_off", &sampled, ["00", "a=1,b=2", ""]),
        ("PROPAGATORS=tracecontext,baggage", &sampled, ["01", "a=1,b=2", "user=1"]),
        ("PROPAGATORS=none", &sampled, ["", "", ""]),
    ] {
        let tracer =
            start(&format!("*ENDPOINT=http://a {variables}")).0.handle().container(POD).tracer.unwrap();
        let incoming =
            [("traceparent", &**parent), ("tracestate", "a=1"), ("tracestate", "b=2"), ("baggage", "user=1")];
        let (span, headers) = serve(&tracer, &incoming);
        let instance = InstanceTracer::new(tracer.clone());
        let mut request = Request::new(());
        assert!(instance.start_client(&mut request).is_none());
        instance.enter(Some(&Scope::for_request(&tracer, &span, &headers)));
        let client = instance.start_client(&mut request).unwrap();
        let header = |name| request.headers().get(name).map_or("", |value| value.to_str().unwrap());
        let flags =
            header("traceparent").trim_start_matches(&format!("00-{TRACE}-{}-", client.context().span_id()));
        assert_eq!([flags, header("tracestate"), header("baggage")], expected, "{variables}");

        // The guest's own header is left unchanged.
        let before = request.headers().clone();
        instance.start_client(&mut request).unwrap();
        assert_eq!(request.headers(), &before);
    }
}

pub(crate) fn start(variables: &str) -> (Service, Registry) {
    let registry = Registry::default();
    (Service::new(parse(variables).unwrap(), "node", &registry), registry)
}

/// Starts a server span, and returns it with the headers that the handler gets.
pub(crate) fn serve(tracer: &Tracer, headers: &[(&str, &str)]) -> (Span, HeaderMap) {
    let request = Request::get("http://user:secret@shop/cart?token=secret");
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let (mut head, ()) = request.body(()).unwrap().into_parts();
    (tracer.start_server(&mut head, "http", [127, 0, 0, 1].into()).unwrap(), head.headers)
}

fn text(attributes: &[KeyValue], key: &str) -> String {
    let value = attributes.iter().find(|pair| pair.key == key).and_then(|pair| pair.value.clone()?.value);
    let Some(Value::StringValue(text)) = value else { panic!("{key} is missing from {attributes:?}") };
    text
}

/// Returns a dialer for a collector that accepts both protocols, and the requests that it receives.
fn collector(tls: Option<TlsAcceptor>) -> (Dialer, mpsc::UnboundedReceiver<ExportTraceServiceRequest>) {
    let (sender, received) = mpsc::unbounded_channel();
    let dialer: Dialer = Arc::new(move |host, port| {
        assert_eq!((&*host, port), (HOST, if tls.is_some() { 443 } else { 80 }));
        let (client, server) = tokio::io::duplex(1 << 16);
        let tls = tls.clone();
        let sender = sender.clone();
        tokio::spawn(async move {
            let io: BoxIo = match tls {
                Some(tls) => Box::new(tls.accept(server).await.unwrap()),
                None => Box::new(server),
            };
            let service = hyper::service::service_fn(move |request| receive(request, sender.clone()));
            drop(auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(io), service).await);
        });
        Box::pin(async { Ok(Box::new(client) as BoxIo) })
    });
    (dialer, received)
}

async fn receive(
    request: Request<Incoming>,
    received: mpsc::UnboundedSender<ExportTraceServiceRequest>,
) -> Result<Response<impl Body<Data = Bytes, Error = Infallible>>, Infallible> {
    // A gRPC message has a prefix of five bytes, which are zero for an empty one.
    let prefix = if request.uri().path() == "/v1/traces" { 0 } else { 5 };
    let body = request.into_body().collect().await.unwrap().to_bytes();
    received.send(ExportTraceServiceRequest::decode(&body[prefix..]).unwrap()).unwrap();
    let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
    Ok(Response::new(
        Full::new(Bytes::from(vec![0; prefix])).with_trailers(std::future::ready(Some(Ok(trailers)))),
    ))
}
