//! Benchmarks the store against etcd. Both serve gRPC on loopback, use the same disk, fsync before
//! responding, and take the same load in turn.
//!
//! `cargo bench -p coracle -- store` runs every workload five times (`CORACLE_BENCH_RUNS`), alternating
//! between the two, and prints the medians: operations per second, p50 and p99 latency, and server CPU time
//! per operation. The load generator runs on the same cores. `CORACLE_BENCH_ONLY=put` selects workloads by
//! name prefix. Needs Debian's `etcd` on PATH.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::{BufMut as _, Bytes, BytesMut};
use coracle_store::etcd::pb::etcdserverpb as pb;
use coracle_util::coalesce::Coalescing;
use futures::future::join_all;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::watch_client::WatchClient;
use prost::Message;
use tonic::transport::{Channel, Endpoint};

use crate::up::{self, fsync_ms};

/// How long one workload runs.
const WINDOW: Duration = Duration::from_secs(2);
/// Keys that are written and read.
const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 256;
/// How many clients share a connection, as in etcd's own published benchmarks.
const CLIENTS_PER_CONNECTION: usize = 10;
const WATCHERS: usize = 100;

#[derive(Clone, Copy)]
enum Workload {
    Put,
    /// Compares a key's revision, then writes it and reads another.
    Txn,
    Get,
    GetSerializable,
    /// Puts to keys that a hundred watchers watch.
    PutWatched,
}

const WORKLOADS: [(&str, Workload, usize); 12] = [
    ("put, 1 client", Workload::Put, 1),
    ("put, 64 clients", Workload::Put, 64),
    ("put, 1024 clients", Workload::Put, 1024),
    ("txn, 1 client", Workload::Txn, 1),
    ("txn, 64 clients", Workload::Txn, 64),
    ("txn, 1024 clients", Workload::Txn, 1024),
    ("get, 1 client", Workload::Get, 1),
    ("get, 64 clients", Workload::Get, 64),
    ("get, 1024 clients", Workload::Get, 1024),
    ("serializable get, 64 clients", Workload::GetSerializable, 64),
    ("serializable get, 1024 clients", Workload::GetSerializable, 1024),
    ("put with 100 watchers, 64 clients", Workload::PutWatched, 64),
];

pub fn run() {
    if Command::new("etcd").arg("--version").output().is_err() {
        println!("skipping the benchmark: etcd is not on PATH");
        return;
    }
    let runs: usize = std::env::var("CORACLE_BENCH_RUNS").ok().and_then(|r| r.parse().ok()).unwrap_or(5);
    let only = std::env::var("CORACLE_BENCH_ONLY").unwrap_or_default();
    let dir = tempfile::tempdir().unwrap();
    println!("fsync of 4 KiB on this disk: {:.3} ms", fsync_ms(dir.path()));
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let mut table: BTreeMap<(usize, &str), Vec<Measurements>> = BTreeMap::new();
    for run in 0..runs {
        let servers = [
            Server::coracle(&dir.path().join(format!("c{run}"))),
            Server::etcd(&dir.path().join(format!("e{run}"))),
        ];
        for (at, (name, workload, clients)) in WORKLOADS.iter().enumerate() {
            if !name.starts_with(&only) {
                continue;
            }
            for server in &servers {
                let measurements = runtime.block_on(measure(server, *workload, *clients));
                println!("run {}: {name}: {}: {measurements}", run + 1, server.name);
                table.entry((at, server.name)).or_default().push(measurements);
            }
        }
    }
    println!("\nmedians of {runs} runs");
    for ((at, server), measurements) in table {
        let median = |of: fn(&Measurements) -> f64| {
            let mut all: Vec<f64> = measurements.iter().map(of).collect();
            all.sort_by(f64::total_cmp);
            all[all.len() / 2]
        };
        let measurements = Measurements {
            per_second: median(|f| f.per_second),
            p50_ms: median(|f| f.p50_ms),
            p99_ms: median(|f| f.p99_ms),
            cpu_us: median(|f| f.cpu_us),
        };
        println!("{:<34} {server:<8} {measurements}", WORKLOADS[at].0);
    }
}

struct Measurements {
    per_second: f64,
    p50_ms: f64,
    p99_ms: f64,
    /// Server CPU time per operation.
    cpu_us: f64,
}

impl std::fmt::Display for Measurements {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { per_second, p50_ms, p99_ms, cpu_us } = self;
        write!(
            f,
            "{per_second:>9.0}/s  p50 {p50_ms:>8.3} ms  p99 {p99_ms:>8.3} ms  server CPU {cpu_us:>7.1} us/op"
        )
    }
}

struct Server {
    name: &'static str,
    url: String,
    child: Child,
}

impl Server {
    fn coracle(data: &Path) -> Self {
        let mut child = up::program()
            .args(["server", "store", "--etcd-listen", "127.0.0.1:0", "--data-dir"])
            .arg(data)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let url = lines.find_map(|l| l.unwrap().strip_prefix("etcd API: ").map(str::to_owned)).unwrap();
        Self { name: "coracle", url, child }
    }

    fn etcd(data: &Path) -> Self {
        let port = || TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let client = port();
        let peer = port();
        let url = format!("http://127.0.0.1:{client}");
        let peer = format!("http://127.0.0.1:{peer}");
        let child = Command::new("etcd")
            .args(["--name", "bench", "--log-level", "error", "--data-dir"])
            .arg(data)
            .args(["--listen-client-urls", &url, "--advertise-client-urls", &url])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &format!("bench={peer}")])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let address = url.trim_start_matches("http://").to_owned();
        let started_at = Instant::now();
        while std::net::TcpStream::connect(&address).is_err() {
            assert!(started_at.elapsed() < Duration::from_secs(30), "etcd did not start");
            std::thread::sleep(Duration::from_millis(20));
        }
        std::thread::sleep(Duration::from_secs(1));
        Self { name: "etcd", url, child }
    }

    /// User and system time so far, in seconds.
    fn cpu_s(&self) -> f64 {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.child.id())).unwrap();
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
        let ticks: f64 = fields[11].parse::<f64>().unwrap() + fields[12].parse::<f64>().unwrap();
        ticks / rustix::param::clock_ticks_per_second() as f64
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

async fn measure(server: &Server, workload: Workload, clients: usize) -> Measurements {
    let connecting = (0..clients.div_ceil(CLIENTS_PER_CONNECTION)).map(|_| GrpcClient::connect(&server.url));
    let callers = join_all(connecting).await;
    let watchers = match workload {
        Workload::PutWatched => watch(&server.url).await,
        _ => Vec::new(),
    };
    let next = Arc::new(AtomicU64::new(1));
    let started_at = Instant::now();
    let cpu = server.cpu_s();
    let until = started_at + WINDOW;
    let running = (0..clients).map(|n| {
        let caller = callers[n % callers.len()].clone();
        let next = next.clone();
        tokio::spawn(run_client(caller, workload, next, until))
    });
    let mut times: Vec<f64> = join_all(running).await.into_iter().flat_map(Result::unwrap).collect();
    let elapsed = started_at.elapsed().as_secs_f64();
    let cpu = server.cpu_s() - cpu;
    watchers.into_iter().for_each(|watcher| watcher.abort());
    times.sort_by(f64::total_cmp);
    let count = times.len();
    Measurements {
        per_second: count as f64 / elapsed,
        p50_ms: times[count / 2],
        p99_ms: times[count * 99 / 100],
        cpu_us: cpu * 1e6 / count as f64,
    }
}

/// A minimal gRPC client on raw HTTP/2. A full client would use most of the CPU and hide the difference
/// between the servers.
#[derive(Clone)]
struct GrpcClient {
    url: Arc<str>,
    requests: h2::client::SendRequest<Bytes>,
}

impl GrpcClient {
    async fn connect(url: &str) -> Self {
        let stream = tokio::net::TcpStream::connect(url.trim_start_matches("http://")).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let (requests, connection) = h2::client::handshake(Coalescing::new(stream, true)).await.unwrap();
        tokio::spawn(connection);
        Self { url: url.into(), requests }
    }

    /// Calls a method, drains the response and asserts success.
    async fn call(&self, method: &str, message: &impl Message) {
        let mut frame = BytesMut::new();
        frame.put_u8(0);
        frame.put_u32(message.encoded_len() as u32);
        message.encode(&mut frame).unwrap();
        let request = http::Request::post(format!("{}/etcdserverpb.KV/{method}", self.url))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .unwrap();
        let mut requests = self.requests.clone().ready().await.unwrap();
        let (response, mut body) = requests.send_request(request, false).unwrap();
        body.send_data(frame.freeze(), true).unwrap();
        let mut response = response.await.unwrap().into_body();
        while let Some(data) = response.data().await {
            response.flow_control().release_capacity(data.unwrap().len()).unwrap();
        }
        let trailers = response.trailers().await.unwrap();
        assert_eq!(trailers.unwrap()["grpc-status"], "0");
    }
}

/// Runs one client and returns each operation's latency in milliseconds.
async fn run_client(
    caller: GrpcClient,
    workload: Workload,
    next: Arc<AtomicU64>,
    until: Instant,
) -> Vec<f64> {
    let mut times = Vec::new();
    while Instant::now() < until {
        let n = next.fetch_add(1, Ordering::Relaxed);
        // Spread over the keys, the same way for both servers.
        let key = format!("/bench/{:08}", n.wrapping_mul(2_654_435_761) % KEYS).into_bytes();
        let started_at = Instant::now();
        match workload {
            Workload::Put | Workload::PutWatched => caller.call("Put", &put(key)).await,
            Workload::Txn => caller.call("Txn", &txn(key)).await,
            Workload::Get => caller.call("Range", &get(key, false)).await,
            Workload::GetSerializable => caller.call("Range", &get(key, true)).await,
        }
        times.push(started_at.elapsed().as_secs_f64() * 1e3);
    }
    times
}

fn put(key: Vec<u8>) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: vec![b'v'; VALUE_BYTES].into(), ..Default::default() }
}

fn get(key: Vec<u8>, serializable: bool) -> pb::RangeRequest {
    pb::RangeRequest { key: key.into(), serializable, ..Default::default() }
}

fn txn(key: Vec<u8>) -> pb::TxnRequest {
    let op = |request| pb::RequestOp { request: Some(request) };
    let compare = pb::Compare {
        result: CompareResult::Greater.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone().into(),
        target_union: Some(TargetUnion::ModRevision(-1)),
        ..Default::default()
    };
    pb::TxnRequest {
        compare: vec![compare],
        success: vec![
            op(pb::request_op::Request::RequestPut(put(key))),
            op(pb::request_op::Request::RequestRange(get(b"/bench/00000001".to_vec(), false))),
        ],
        failure: Vec::new(),
    }
}

/// Spawns watchers on all written keys; they discard the events.
async fn watch(url: &str) -> Vec<tokio::task::JoinHandle<()>> {
    let endpoint = Endpoint::from_shared(url.to_owned()).unwrap();
    let connecting = (0..WATCHERS / CLIENTS_PER_CONNECTION).map(|_| endpoint.connect());
    let channels: Vec<Channel> = join_all(connecting).await.into_iter().map(Result::unwrap).collect();
    let mut watching = Vec::new();
    for n in 0..WATCHERS {
        let mut client = WatchClient::new(channels[n % channels.len()].clone());
        let create = pb::WatchCreateRequest {
            key: b"/bench/".to_vec().into(),
            range_end: b"/bench0".to_vec().into(),
            ..Default::default()
        };
        let request =
            pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        let requests = tokio_stream::StreamExt::chain(tokio_stream::once(request), tokio_stream::pending());
        let mut events = client.watch(requests).await.unwrap().into_inner();
        events.message().await.unwrap();
        watching.push(tokio::spawn(async move { while let Ok(Some(_)) = events.message().await {} }));
    }
    watching
}
