//! Tests of the gRPC API that `etcdctl` cannot cover: bad input, many streams, slow watchers, TLS.

use std::{
    io::Write,
    process::Command,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::{Buf, BufMut, Bytes};
use coracle_store::{
    Embedded, EmbeddedConfig, Kv, Op, TxnRequest as StoreTxn,
    clock::ManualClock,
    etcd::{
        Config, ServeError, Server,
        pb::etcdserverpb::{
            self as pb, kv_client::KvClient, lease_client::LeaseClient,
            maintenance_client::MaintenanceClient, request_op::Request as OpRequest,
            watch_client::WatchClient, watch_request::RequestUnion,
        },
    },
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{
    Code, Status, Streaming,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    transport::{Channel, Endpoint},
};

use crate::support::subprocess;

/// Timeout for anything that a test waits for.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A server over a store in memory, or in a directory.
struct Etcd {
    store: Arc<Embedded>,
    url: String,
    shutdown: CancellationToken,
    served: tokio::task::JoinHandle<Result<(), ServeError>>,
}

impl Etcd {
    async fn start(config: EmbeddedConfig) -> Self {
        let store = Embedded::open(config).await.unwrap();
        let config = Config { listen: "127.0.0.1:0".parse().unwrap(), tls: None, client_urls: vec![] };
        let server = Server::new(store.clone(), config).await.unwrap();
        let url = format!("http://{}", server.local_addr());
        let shutdown = CancellationToken::new();
        let served = tokio::spawn(server.run(shutdown.clone()));
        Self { store, url, shutdown, served }
    }

    async fn connect(&self) -> Channel {
        Endpoint::from_shared(self.url.clone()).unwrap().connect().await.unwrap()
    }

    async fn put(&self, key: &str, value: Bytes) -> i64 {
        let put = Op::Put(coracle_store::PutRequest::new(key.to_owned(), value));
        self.store.txn(StoreTxn { success: vec![put], ..StoreTxn::default() }).await.unwrap().revision
    }

    async fn stop(self) {
        self.shutdown.cancel();
        tokio::time::timeout(TIMEOUT, self.served).await.unwrap().unwrap().unwrap();
        self.store.shutdown().await;
    }
}

/// This process's resident memory, in bytes.
fn resident() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap();
    statm.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * 4096
}

/// A codec that passes bytes through unchanged.
#[derive(Clone, Default)]
struct Raw;

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;
    fn encode(&mut self, item: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;
    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;
    fn encoder(&mut self) -> Self {
        Self
    }
    fn decoder(&mut self) -> Self {
        Self
    }
}

async fn raw(channel: &Channel, path: &'static str, message: &[u8]) -> Result<Bytes, Status> {
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready().await.unwrap();
    let request = tonic::Request::new(Bytes::copy_from_slice(message));
    let responded = grpc.unary(request, path.parse().unwrap(), Raw).await;
    responded.map(tonic::Response::into_inner)
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_malformed_messages() {
    let etcd = Etcd::start(EmbeddedConfig::default()).await;
    let channel = etcd.connect().await;
    let nonsense: [&[u8]; 5] =
        [b"\xff\xff\xff\xff", b"\x0a\xff\xff\xff\xff\x7f", b"\x0a\x05ab", &[0x0b; 300], b"\x08"];
    for path in [
        "/etcdserverpb.KV/Range",
        "/etcdserverpb.KV/Put",
        "/etcdserverpb.KV/DeleteRange",
        "/etcdserverpb.KV/Txn",
        "/etcdserverpb.Lease/LeaseTimeToLive",
        "/etcdserverpb.Maintenance/HashKV",
        "/etcdserverpb.Cluster/MemberAdd",
    ] {
        for message in nonsense {
            assert!(raw(&channel, path, message).await.is_err(), "{path} {message:?}");
        }
    }
    for path in ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"] {
        assert!(raw(&channel, path, b"\xff\xff").await.is_err(), "{path}");
    }
    let unknown = raw(&channel, "/etcdserverpb.KV/Nothing", b"").await.unwrap_err();
    assert_eq!(unknown.code(), Code::Unimplemented);
    // Nested far deeper than any transaction may be.
    let mut deep = Vec::new();
    for _ in 0..10_000 {
        let mut outer = vec![0x22];
        prost::encode_length_delimiter(deep.len(), &mut outer).unwrap();
        outer.extend_from_slice(&deep);
        deep = vec![0x12];
        prost::encode_length_delimiter(outer.len(), &mut deep).unwrap();
        deep.extend_from_slice(&outer);
    }
    assert!(raw(&channel, "/etcdserverpb.KV/Txn", &deep).await.is_err());
    assert!(KvClient::new(channel).put(put("k", b"v".to_vec())).await.is_ok(), "should continue serving");
    etcd.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn serves_metrics_of_calls_on_the_client_port() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    let etcd = Etcd::start(EmbeddedConfig::default()).await;
    let channel = etcd.connect().await;
    let mut kv = KvClient::new(channel.clone());
    kv.put(put("k", b"v".to_vec())).await.unwrap();
    kv.range(range("")).await.unwrap_err();
    raw(&channel, "/etcdserverpb.KV/Nothing", b"").await.unwrap_err();
    let _watch = WatchClient::new(channel).watch(futures::stream::pending()).await.unwrap();

    let mut stream = tokio::net::TcpStream::connect(etcd.url.trim_start_matches("http://")).await.unwrap();
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: etcd\r\n\r\n").await.unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    for expected in [
        r#"handled_total{grpc_code="OK",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 1"#,
        r#"{grpc_code="InvalidArgument",grpc_method="Range",grpc_service="etcdserverpb.KV",grpc_type="unary"} 1"#,
        r#"started_total{grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"} 1"#,
        r#"seconds_count{grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"} 0"#,
        "\netcd_server_has_leader 1",
    ] {
        assert!(text.contains(&format!("{expected}\n")), "{expected}\n{text}");
    }
    assert!(!text.contains("Nothing") && !text.contains("_bytes_total 0\n"), "{text}");
    etcd.stop().await;
}

fn put(key: &str, value: Vec<u8>) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() }
}

fn range(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_owned().into(), ..Default::default() }
}

#[track_caller]
fn refused<T: std::fmt::Debug>(reply: Result<T, Status>, code: Code, message: &str) {
    let status = reply.unwrap_err();
    assert_eq!((status.code(), status.message()), (code, message));
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_invalid_requests_like_etcd() {
    let etcd = Etcd::start(EmbeddedConfig::default()).await;
    let channel = etcd.connect().await;
    let mut kv = KvClient::new(channel.clone());
    use Code::{InvalidArgument, NotFound, OutOfRange};
    refused(kv.put(put("", vec![])).await, InvalidArgument, "etcdserver: key is not provided");
    refused(kv.range(range("")).await, InvalidArgument, "etcdserver: key is not provided");
    let large = kv.put(put("k", vec![0; 1536 * 1024])).await;
    refused(large, InvalidArgument, "etcdserver: request is too large");
    kv.put(put("k", vec![0; 1536 * 1024 - 100])).await.unwrap();
    assert!(kv.put(put("k", vec![0; 8 << 20])).await.is_err());
    assert_eq!(kv.put(put(&"k".repeat(10_000), vec![])).await.unwrap_err().code(), InvalidArgument);
    let future = "etcdserver: mvcc: required revision is a future revision";
    refused(kv.range(pb::RangeRequest { revision: i64::MAX, ..range("k") }).await, OutOfRange, future);
    let absurd = pb::RangeRequest { revision: i64::MIN, limit: i64::MIN, sort_order: 77, ..range("k") };
    assert_eq!(kv.range(absurd).await.unwrap().into_inner().count, 1);
    let absurd = pb::RangeRequest { limit: i64::MAX, min_mod_revision: i64::MAX, ..range("k") };
    assert_eq!(kv.range(absurd).await.unwrap().into_inner().kvs, []);
    let compact = |revision| pb::CompactionRequest { revision, physical: true };
    refused(kv.compact(compact(i64::MAX)).await, OutOfRange, future);
    assert_eq!(kv.compact(compact(i64::MIN)).await.unwrap_err().code(), OutOfRange);
    let unknown = pb::PutRequest { lease: i64::MIN, ..put("k", vec![]) };
    refused(kv.put(unknown).await, NotFound, "etcdserver: requested lease not found");
    let both = pb::PutRequest { ignore_value: true, ..put("k", b"v".to_vec()) };
    refused(kv.put(both).await, InvalidArgument, "etcdserver: value is provided");
    let both = pb::PutRequest { ignore_lease: true, lease: 5, ..put("k", vec![]) };
    refused(kv.put(both).await, InvalidArgument, "etcdserver: lease is provided");

    let op = |request| pb::RequestOp { request: Some(request) };
    let txn = |success| pb::TxnRequest { success, ..Default::default() };
    let many = (0..129).map(|n| op(OpRequest::RequestPut(put(&n.to_string(), vec![])))).collect();
    refused(kv.txn(txn(many)).await, InvalidArgument, "etcdserver: too many operations in txn request");
    let one = || op(OpRequest::RequestPut(put("a", vec![])));
    let duplicate = "etcdserver: duplicate key given in txn request";
    refused(kv.txn(txn(vec![one(), one()])).await, InvalidArgument, duplicate);
    let nested = op(OpRequest::RequestTxn(txn(vec![one()])));
    refused(kv.txn(txn(vec![one(), nested])).await, InvalidArgument, duplicate);
    let silent = pb::RequestOp { request: None };
    refused(kv.txn(txn(vec![silent])).await, InvalidArgument, "etcdserver: key not found");

    let mut lease = LeaseClient::new(channel.clone());
    let grant = pb::LeaseGrantRequest { ttl: i64::MAX, id: 0 };
    refused(lease.lease_grant(grant).await, OutOfRange, "etcdserver: too large lease TTL");
    let granted = lease.lease_grant(pb::LeaseGrantRequest { ttl: -5, id: -7 }).await.unwrap().into_inner();
    assert_eq!((granted.id, granted.ttl), (-7, 1));
    let again = lease.lease_grant(pb::LeaseGrantRequest { ttl: 5, id: -7 }).await;
    refused(again, Code::FailedPrecondition, "etcdserver: lease already exists");
    let mut maintenance = MaintenanceClient::new(channel);
    refused(maintenance.hash_kv(pb::HashKvRequest { revision: i64::MAX }).await, OutOfRange, future);
    let downgrade = maintenance.downgrade(pb::DowngradeRequest::default()).await;
    assert_eq!(downgrade.unwrap_err().code(), Code::Unimplemented);
    etcd.stop().await;
}

/// The client side of a watch stream.
struct WatchSession {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

impl WatchSession {
    async fn new(channel: &Channel) -> Self {
        let (requests, asked) = mpsc::channel(64);
        let mut client = WatchClient::new(channel.clone()).max_decoding_message_size(64 << 20);
        let responses = client.watch(ReceiverStream::new(asked)).await.unwrap().into_inner();
        Self { requests, responses }
    }

    async fn send_input(&self, request: RequestUnion) {
        self.requests.send(pb::WatchRequest { request_union: Some(request) }).await.unwrap();
    }

    async fn next(&mut self) -> pb::WatchResponse {
        let reply = tokio::time::timeout(TIMEOUT, self.responses.message()).await;
        reply.expect("expected a response").unwrap().unwrap()
    }

    async fn create(&mut self, create: pb::WatchCreateRequest) -> pb::WatchResponse {
        self.send_input(RequestUnion::CreateRequest(create)).await;
        self.next().await
    }
}

fn watch(key: &str, end: &str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn multiplexes_watches_on_one_stream() {
    let etcd = Etcd::start(EmbeddedConfig::default()).await;
    let mut stream = WatchSession::new(&etcd.connect().await).await;
    let first = stream.create(watch("a", "")).await;
    assert_eq!((first.watch_id, first.created, first.canceled), (0, true, false));
    let header = first.header.unwrap();
    assert!(header.cluster_id != 0 && header.member_id != 0 && header.raft_term != 0 && header.revision == 1);
    let chosen = stream.create(pb::WatchCreateRequest { watch_id: 5, ..watch("b", "c") }).await;
    assert_eq!((chosen.watch_id, chosen.canceled), (5, false));
    let twice = stream.create(pb::WatchCreateRequest { watch_id: 5, ..watch("b", "c") }).await;
    assert_eq!((twice.watch_id, twice.created, twice.canceled), (-1, true, true));
    assert_eq!(twice.cancel_reason, "mvcc: duplicate watch ID provided on the WatchStream");
    let empty = stream.create(watch("c", "b")).await;
    assert_eq!(
        (empty.watch_id, empty.canceled, empty.cancel_reason.as_str()),
        (-1, true, "mvcc: watcher range is empty")
    );
    let all = stream.create(pb::WatchCreateRequest { prev_kv: true, ..watch("", "\0") }).await;
    assert_eq!((all.watch_id, all.canceled), (1, false));
    let no_put = pb::WatchCreateRequest { filters: vec![0], start_revision: 1, ..watch("a", "") };
    assert_eq!(stream.create(no_put).await.watch_id, 2);

    let revision = etcd.put("a", "1".into()).await;
    let mut reported = [stream.next().await, stream.next().await];
    reported.sort_by_key(|response| response.watch_id);
    assert_eq!(reported.each_ref().map(|response| response.watch_id), [0, 1]);
    for response in &reported {
        assert_eq!(response.header.unwrap().revision, revision);
        assert_eq!(response.events.len(), 1);
    }
    stream.send_input(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    let progress = stream.next().await;
    assert_eq!(
        (progress.watch_id, progress.events.len(), progress.header.unwrap().revision),
        (-1, 0, revision)
    );
    stream.send_input(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 })).await;
    let cancelled = stream.next().await;
    assert_eq!((cancelled.watch_id, cancelled.canceled, cancelled.compact_revision), (0, true, 0));
    stream.send_input(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 99 })).await;
    etcd.put("b", "2".into()).await;
    let mut ids = [stream.next().await.watch_id, stream.next().await.watch_id];
    ids.sort_unstable();
    assert_eq!(ids, [1, 5], "unknown and canceled watches should get no responses");

    etcd.store.compact(3).await.unwrap();
    let compacted = stream.create(pb::WatchCreateRequest { start_revision: 2, ..watch("a", "") }).await;
    assert_eq!((compacted.watch_id, compacted.created, compacted.canceled), (3, true, false));
    let ended = stream.next().await;
    assert_eq!((ended.watch_id, ended.canceled, ended.compact_revision), (3, true, 3));
    assert_eq!(ended.cancel_reason, "etcdserver: mvcc: required revision has been compacted");
    etcd.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_watch_streams_receive_progress() {
    let clock = ManualClock::default();
    let etcd =
        Etcd::start(EmbeddedConfig { clock: Arc::new(clock.clone()), ..EmbeddedConfig::default() }).await;
    let mut stream = WatchSession::new(&etcd.connect().await).await;
    let quiet = pb::WatchCreateRequest { progress_notify: true, ..watch("quiet", "") };
    assert!(stream.create(quiet).await.created);
    let revision = etcd.put("other", "1".into()).await;
    clock.advance(Duration::from_secs(11));
    let reported = stream.next().await;
    assert_eq!(
        (reported.watch_id, reported.events.len(), reported.header.unwrap().revision),
        (0, 0, revision)
    );
    etcd.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hash_covers_all_data() {
    let etcd = Etcd::start(EmbeddedConfig::default()).await;
    let mut maintenance = MaintenanceClient::new(etcd.connect().await);
    let mut hash = async || maintenance.hash(pb::HashRequest {}).await.unwrap().into_inner().hash;
    let empty = hash().await;
    assert_eq!(hash().await, empty);
    etcd.put("a", "1".into()).await;
    let one = hash().await;
    assert_ne!(one, empty);
    etcd.store.lease_grant(7, 60).await.unwrap();
    assert_ne!(hash().await, one, "the hash should cover leases");
    etcd.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_revisions_come_in_fragments() {
    let etcd = Etcd::start(EmbeddedConfig::default()).await;
    let mut stream = WatchSession::new(&etcd.connect().await).await;
    stream.create(pb::WatchCreateRequest { fragment: true, prev_kv: true, ..watch("f/", "f0") }).await;
    // Each write fits the request size limit, but its events with `prev_kv` do not.
    let puts = |n: u8| {
        (0..100).map(move |i| Op::Put(coracle_store::PutRequest::new(format!("f/{i:03}"), vec![n; 15_000])))
    };
    for n in 0..2 {
        etcd.store.txn(StoreTxn { success: puts(n).collect(), ..StoreTxn::default() }).await.unwrap();
    }
    let mut parts = Vec::new();
    while parts.iter().map(|part: &pb::WatchResponse| part.events.len()).sum::<usize>() < 200 {
        parts.push(stream.next().await);
    }
    let fragments: Vec<bool> = parts.iter().map(|part| part.fragment).collect();
    assert!(
        fragments.len() > 2 && !fragments[fragments.len() - 1] && fragments.contains(&true),
        "{fragments:?}"
    );
    for part in &parts {
        assert!(prost::Message::encoded_len(part) < 1_600_000);
    }
    let keys: Vec<_> =
        parts.iter().flat_map(|part| &part.events).map(|event| event.kv.clone().unwrap().key).collect();
    assert!(keys[..100].is_sorted() && keys[..100] == keys[100..]);
    etcd.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_watcher_gets_all_events_with_bounded_memory() {
    const WRITES: usize = 6_000;
    if subprocess::delegate("api::slow_watcher_gets_all_events_with_bounded_memory") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(EmbeddedConfig::new(Some(dir.path().join("store")))).await;
    let mut slow = WatchSession::new(&etcd.connect().await).await;
    for id in 1..=10 {
        slow.create(pb::WatchCreateRequest { watch_id: id, ..watch("s/", "s0") }).await;
    }
    let mut quick = WatchSession::new(&etcd.connect().await).await;
    quick.create(watch("s/", "s0")).await;
    let before = resident();
    let value = Bytes::from(vec![7; 20_000]);
    let writes = async {
        let batches = (0..WRITES).collect::<Vec<_>>();
        for batch in batches.chunks(64) {
            let puts =
                batch.iter().map(|n| etcd.put("s/k", if n % 2 == 0 { value.clone() } else { Bytes::new() }));
            futures::future::join_all(puts).await;
        }
    };
    let reads = async {
        let mut seen = 0;
        while seen < WRITES {
            seen += quick.next().await.events.len();
        }
    };
    tokio::time::timeout(Duration::from_secs(120), async { tokio::join!(writes, reads) }).await.unwrap();
    // 60 MB were written; ten slow watches of it would be 600 MB.
    let grown = resident().saturating_sub(before);
    assert!(grown < 300 << 20, "{} MiB more in use", grown >> 20);
    let mut next = [2i64; 11];
    while next[1..].iter().any(|next| *next < 2 + WRITES as i64) {
        let response = slow.next().await;
        assert!(!response.canceled);
        for event in &response.events {
            let expected = &mut next[response.watch_id as usize];
            assert_eq!(
                event.kv.as_ref().unwrap().mod_revision,
                *expected,
                "each event should arrive exactly once"
            );
            *expected += 1;
        }
    }
    etcd.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_idle_streams() {
    const STREAMS: usize = 3_000;
    if subprocess::delegate("api::thousands_of_idle_streams") {
        return;
    }
    let etcd = Etcd::start(EmbeddedConfig::default()).await;
    let channel = etcd.connect().await;
    let before = resident();
    let mut streams = Vec::new();
    for n in 0..STREAMS {
        let mut stream = WatchSession::new(&channel).await;
        stream.create(watch(&format!("i/{n}"), "")).await;
        streams.push(stream);
    }
    let grown = resident().saturating_sub(before);
    // This includes the client side.
    assert!(grown < STREAMS * 192 * 1024, "{} KiB per stream", grown / STREAMS / 1024);
    let started_at = Instant::now();
    KvClient::new(channel).put(put("i/1500", b"v".to_vec())).await.unwrap();
    assert_eq!(streams[1_500].next().await.events.len(), 1);
    assert!(started_at.elapsed() < TIMEOUT);
    etcd.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn health_and_reflection_are_served() {
    let etcd = Etcd::start(EmbeddedConfig::default()).await;
    let channel = etcd.connect().await;
    let health = raw(&channel, "/grpc.health.v1.Health/Check", b"").await.unwrap();
    assert_eq!(health.as_ref(), b"\x08\x01", "SERVING");
    // list_services
    let services =
        raw(&channel, "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", b"\x3a\x00").await;
    let services = String::from_utf8_lossy(&services.unwrap()).into_owned();
    for name in ["etcdserverpb.KV", "etcdserverpb.Watch", "etcdserverpb.Maintenance", "grpc.health.v1.Health"]
    {
        assert!(services.contains(name), "{services}");
    }
    etcd.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn plaintext_is_local_only() {
    let store = Embedded::open(EmbeddedConfig::default()).await.unwrap();
    let config = Config { listen: "0.0.0.0:0".parse().unwrap(), tls: None, client_urls: vec![] };
    let outside = Server::new(store.clone(), config).await;
    assert!(matches!(outside, Err(ServeError::TlsRequired(_))));
    store.shutdown().await;
}

/// A certificate authority with a server's and a client's certificate, as files.
struct Pki {
    scratch: tempfile::TempDir,
    server: Arc<rustls::ServerConfig>,
}

impl Pki {
    fn new() -> Self {
        use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
        let scratch = tempfile::tempdir().unwrap();
        let write = |name: &str, text: String| {
            let mut file = std::fs::File::create(scratch.path().join(name)).unwrap();
            file.write_all(text.as_bytes()).unwrap();
        };
        let ca_key = KeyPair::generate().unwrap();
        let mut ca = CertificateParams::new(vec![]).unwrap();
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca_cert = ca.self_signed(&ca_key).unwrap();
        write("ca.pem", ca_cert.pem());
        let issuer = Issuer::new(ca, ca_key);
        let issue = |name: &str| {
            let key = KeyPair::generate().unwrap();
            let params = CertificateParams::new(vec![name.to_owned(), "127.0.0.1".to_owned()]).unwrap();
            let cert = params.signed_by(&key, &issuer).unwrap();
            (cert, key)
        };
        let (cert, key) = issue("client");
        write("client.pem", cert.pem());
        write("client.key", key.serialize_pem());
        let (cert, key) = issue("localhost");
        let mut roots = rustls::RootCertStore::empty();
        roots.add(ca_cert.der().clone()).unwrap();
        #[expect(deprecated, reason = "the post-quantum provider needs aws-lc; see deny.toml")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let clients =
            rustls::server::WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
        // Allow anonymous clients here, to show that the server itself rejects them.
        let clients = clients.allow_unauthenticated().build().unwrap();
        let server = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(clients)
            .with_single_cert(
                vec![cert.der().clone()],
                rustls::pki_types::PrivateKeyDer::try_from(key.serialize_der()).unwrap(),
            )
            .unwrap();
        Self { scratch, server: Arc::new(server) }
    }

    fn file(&self, name: &str) -> String {
        self.scratch.path().join(name).to_str().unwrap().to_owned()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_needs_a_client_certificate() {
    if Command::new("etcdctl").arg("version").output().is_err() {
        // The etcdctl tests record the skip.
        return;
    }
    let pki = Pki::new();
    let store = Embedded::open(EmbeddedConfig::default()).await.unwrap();
    let config =
        Config { listen: "127.0.0.1:0".parse().unwrap(), tls: Some(pki.server.clone()), client_urls: vec![] };
    let server = Server::new(store.clone(), config).await.unwrap();
    let endpoint = format!("https://{}", server.local_addr());
    let shutdown = CancellationToken::new();
    let served = tokio::spawn(server.run(shutdown.clone()));
    let run = |args: Vec<String>| {
        let endpoint = endpoint.clone();
        let ca = pki.file("ca.pem");
        async move {
            let mut command = tokio::process::Command::new("etcdctl");
            command.env("ETCDCTL_API", "3").args(["--endpoints", &endpoint, "--cacert", &ca]);
            command.args(["--dial-timeout=2s", "--command-timeout=2s"]).args(args).args(["put", "k", "v"]);
            command.output().await.unwrap().status.success()
        }
    };
    let cert = pki.file("client.pem");
    let key = pki.file("client.key");
    assert!(run(vec!["--cert".into(), cert, "--key".into(), key]).await);
    assert!(!run(vec![]).await, "clients without a certificate should be rejected");
    shutdown.cancel();
    served.await.unwrap().unwrap();
    store.shutdown().await;
}
