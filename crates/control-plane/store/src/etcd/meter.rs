//! Records gRPC calls and their traffic. A call ends when its status is sent, or else counts as canceled.
//!
//! Only the methods in [`METHODS`] are recorded, so a client cannot create series.

use std::{
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
    time::Instant,
};

use bytes::Bytes;
use coracle_metrics::{Counter, Histogram};
use http::{HeaderMap, Response};
use hyper::body::{Body, Frame, SizeHint};
use tonic::{Code, Status};

use crate::metrics::GrpcMetrics;

const UNARY: &str = "unary";
const SERVER_STREAM: &str = "server_stream";
const BIDI_STREAM: &str = "bidi_stream";

/// The path and type of each method, most frequent first. The `Auth` service rejects every call, and is omitted.
const METHODS: [(&str, &str); 24] = [
    ("/etcdserverpb.KV/Range", UNARY),
    ("/etcdserverpb.KV/Txn", UNARY),
    ("/etcdserverpb.KV/Put", UNARY),
    ("/etcdserverpb.KV/DeleteRange", UNARY),
    ("/etcdserverpb.KV/Compact", UNARY),
    ("/etcdserverpb.Watch/Watch", BIDI_STREAM),
    ("/etcdserverpb.Lease/LeaseGrant", UNARY),
    ("/etcdserverpb.Lease/LeaseRevoke", UNARY),
    ("/etcdserverpb.Lease/LeaseKeepAlive", BIDI_STREAM),
    ("/etcdserverpb.Lease/LeaseTimeToLive", UNARY),
    ("/etcdserverpb.Lease/LeaseLeases", UNARY),
    ("/etcdserverpb.Cluster/MemberAdd", UNARY),
    ("/etcdserverpb.Cluster/MemberRemove", UNARY),
    ("/etcdserverpb.Cluster/MemberUpdate", UNARY),
    ("/etcdserverpb.Cluster/MemberList", UNARY),
    ("/etcdserverpb.Cluster/MemberPromote", UNARY),
    ("/etcdserverpb.Maintenance/Alarm", UNARY),
    ("/etcdserverpb.Maintenance/Status", UNARY),
    ("/etcdserverpb.Maintenance/Defragment", UNARY),
    ("/etcdserverpb.Maintenance/Hash", UNARY),
    ("/etcdserverpb.Maintenance/HashKV", UNARY),
    ("/etcdserverpb.Maintenance/Snapshot", SERVER_STREAM),
    ("/etcdserverpb.Maintenance/MoveLeader", UNARY),
    ("/etcdserverpb.Maintenance/Downgrade", UNARY),
];

/// Starts the recording of calls.
pub(super) struct Meter {
    metrics: GrpcMetrics,
    received_bytes: Counter,
    sent_bytes: Counter,
    /// In the order of [`METHODS`]; created on first use.
    methods: [OnceLock<Arc<MethodSeries>>; METHODS.len()],
}

/// The series of one method.
struct MethodSeries {
    metrics: GrpcMetrics,
    /// The method, the service and the type.
    labels: [&'static str; 3],
    started: Counter,
    succeeded: Counter,
    duration: Histogram,
}

/// A call in progress, which is recorded on drop.
pub(super) struct Call {
    series: Arc<MethodSeries>,
    started_at: Instant,
    code: Code,
}

/// A body that counts its bytes. That of a response also ends its call.
pub(super) struct MeteredBody<B> {
    body: B,
    bytes: Counter,
    call: Option<Call>,
}

impl Meter {
    pub(super) fn new(metrics: GrpcMetrics) -> Self {
        Self {
            received_bytes: metrics.received_bytes.with([]),
            sent_bytes: metrics.sent_bytes.with([]),
            metrics,
            methods: Default::default(),
        }
    }

    /// Starts a call of the method at `path`; `None` for an unknown one.
    pub(super) fn start(&self, path: &str) -> Option<Call> {
        let ((path, kind), series) =
            METHODS.iter().zip(&self.methods).find(|(method, _)| method.0 == path)?;
        let series = series.get_or_init(|| Arc::new(MethodSeries::new(&self.metrics, path, kind)));
        series.started.inc();
        Some(Call { series: Arc::clone(series), started_at: Instant::now(), code: Code::Cancelled })
    }

    /// Wraps the body of a request.
    pub(super) fn request_body<B>(&self, body: B) -> MeteredBody<B> {
        MeteredBody { body, bytes: self.received_bytes.clone(), call: None }
    }

    /// Wraps the response to `call`.
    pub(super) fn response<B>(
        &self,
        mut call: Option<Call>,
        response: Response<B>,
    ) -> Response<MeteredBody<B>> {
        // A call that fails before its first message has no trailers.
        end_if_status(&mut call, response.headers());
        response.map(|body| MeteredBody { body, bytes: self.sent_bytes.clone(), call })
    }
}

impl MethodSeries {
    fn new(metrics: &GrpcMetrics, path: &'static str, kind: &'static str) -> Self {
        let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
        let labels = [method, service, kind];
        Self {
            metrics: metrics.clone(),
            labels,
            started: metrics.started.with(labels),
            succeeded: metrics.handled.with(["OK", method, service, kind]),
            duration: metrics.duration.with(labels),
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let series = &self.series;
        series.duration.observe(self.started_at.elapsed());
        let name = match self.code {
            Code::Ok => return series.succeeded.inc(),
            // The only variant that is not spelled as in Go.
            Code::Cancelled => "Canceled".to_owned(),
            code => format!("{code:?}"),
        };
        let [method, service, kind] = series.labels;
        series.metrics.handled.with([&name, method, service, kind]).inc();
    }
}

fn end_if_status(call: &mut Option<Call>, headers: &HeaderMap) {
    if let Some(status) = headers.get(Status::GRPC_STATUS)
        && let Some(mut call) = call.take()
    {
        call.code = Code::from_bytes(status.as_bytes());
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for MeteredBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let next = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(Ok(frame)) = &next {
            if let Some(data) = frame.data_ref() {
                self.bytes.add(data.len());
            } else if let Some(trailers) = frame.trailers_ref() {
                end_if_status(&mut self.call, trailers);
            }
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
