//! Requests per second and server CPU time per request for `hello`, compared with a minimal
//! wasmtime-wasi-http server: `cargo bench -p coracle-runtime --bench http`.
//!
//! Each server is a separate process listening on 127.0.0.1. Runs are interleaved, five rounds, and medians
//! are reported. The load generator shares the CPUs. `own` uses one instance per request, `reused` one per
//! thousand requests.
#![allow(clippy::unwrap_used, clippy::large_futures)]

mod node;

use std::io::{BufRead, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use bytes::Bytes;
use coracle_cri::runtime::v1::{PodSandboxConfig, PortMapping};
use http_body_util::{BodyExt as _, Empty};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use wasmtime::component::{Component, Linker, ResourceTable};
use wasmtime::{Config, Engine, InstanceAllocationStrategy, PoolingAllocationConfig, Store};
use wasmtime_wasi::{WasiCtx, WasiCtxView, WasiView};
use wasmtime_wasi_http::p2::bindings::ProxyPre;
use wasmtime_wasi_http::p2::bindings::http::types::Scheme;
use wasmtime_wasi_http::{Error, RequestOptions, WasiHttpCtx, WasiHttpCtxView, WasiHttpHooks, WasiHttpView};

use node::{Node, median};

type Body = http_body_util::combinators::UnsyncBoxBody<Bytes, Error>;
type Driver = Box<dyn Future<Output = Result<(), Error>> + Send>;

const SERVERS: [&str; 3] = ["plain", "own", "reused"];
const ROUNDS: usize = 5;
const CONNECTIONS: usize = 16;
const REQUESTS: usize = 20_000;
/// Environment variable that selects which server this process runs.
const ROLE: &str = "CORACLE_BENCH_SERVER";

fn main() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    match std::env::var(ROLE) {
        Ok(role) if role == "plain" => runtime.block_on(plain()),
        Ok(role) => runtime.block_on(coracle(&role)),
        Err(_) => runtime.block_on(compare()),
    }
}

async fn compare() {
    let mut servers: Vec<Server> = SERVERS.iter().map(|role| Server::start(role)).collect();
    for _ in 0..ROUNDS {
        for server in &mut servers {
            server.load().await;
        }
    }
    println!("{:<8} {:>12} {:>16}", "server", "requests/s", "CPU per request");
    for server in &servers {
        let (rate, cpu) = (median(&server.rates), median(&server.cpu_us));
        println!("{:<8} {rate:>12.0} {cpu:>13.1} us", server.role);
    }
}

struct Server {
    role: &'static str,
    process: Child,
    port: u16,
    rates: Vec<f64>,
    cpu_us: Vec<f64>,
}

impl Server {
    fn start(role: &'static str) -> Self {
        let program = std::env::current_exe().unwrap();
        let mut process = Command::new(program).env(ROLE, role).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut line).unwrap();
        Self { role, process, port: line.trim().parse().unwrap(), rates: Vec::new(), cpu_us: Vec::new() }
    }

    async fn load(&mut self) {
        let (begun, before) = (Instant::now(), self.cpu_us());
        let mut tasks = Vec::new();
        for _ in 0..CONNECTIONS {
            let io = TokioIo::new(TcpStream::connect(("127.0.0.1", self.port)).await.unwrap());
            let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await.unwrap();
            tokio::spawn(connection);
            tasks.push(tokio::spawn(async move {
                for _ in 0..REQUESTS / CONNECTIONS {
                    let request = http::Request::get("/").header("host", "p").body(Empty::<Bytes>::new());
                    let response = sender.send_request(request.unwrap()).await.unwrap();
                    assert_eq!(response.status(), 200);
                    response.into_body().collect().await.unwrap();
                }
            }));
        }
        for task in tasks {
            task.await.unwrap();
        }
        self.rates.push(REQUESTS as f64 / begun.elapsed().as_secs_f64());
        self.cpu_us.push((self.cpu_us() - before) / REQUESTS as f64);
    }

    /// CPU time of the server, in microseconds.
    fn cpu_us(&self) -> f64 {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.process.id())).unwrap();
        let fields = stat.rsplit_once(')').unwrap().1.split_whitespace().skip(11).take(2);
        let ticks: f64 = fields.map(|ticks| ticks.parse::<f64>().unwrap()).sum();
        ticks * 1e6 / rustix::param::clock_ticks_per_second() as f64
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

fn report_port(port: u16) {
    println!("{port}");
    std::io::stdout().flush().unwrap();
}

/// Runs a node with one pod, exposed on a host port.
async fn coracle(role: &str) {
    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let mut node = Node::start().await;
    let mapping = PortMapping {
        container_port: 8080,
        host_port: i32::from(free),
        host_ip: "127.0.0.1".to_owned(),
        ..Default::default()
    };
    let mut config = PodSandboxConfig { port_mappings: vec![mapping], ..Default::default() };
    if role == "reused" {
        let reuse = ("http.coracle.dev/requests-per-instance".to_owned(), "1000".to_owned());
        config.annotations.extend([reuse]);
    }
    let pod = node.sandbox_with("hello", config).await;
    node.run(&pod, "hello").await;
    report_port(free);
    std::future::pending::<()>().await;
}

/// Stub for outgoing requests: `hello` makes none.
struct Outgoing;

impl WasiHttpHooks for Outgoing {
    fn send_request(
        &mut self,
        _: http::Request<Body>,
        _: Option<RequestOptions>,
        _: Driver,
    ) -> Box<dyn Future<Output = Result<(http::Response<Body>, Driver), Error>> + Send> {
        Box::new(std::future::ready(Err(Error::HttpRequestDenied)))
    }
}

struct Guest {
    wasi: WasiCtx,
    http: WasiHttpCtx,
    outgoing: Outgoing,
    table: ResourceTable,
}

impl WasiView for Guest {
    fn ctx(&mut self) -> WasiCtxView<'_> {
        WasiCtxView { ctx: &mut self.wasi, table: &mut self.table }
    }
}

impl WasiHttpView for Guest {
    fn http(&mut self) -> WasiHttpCtxView<'_> {
        WasiHttpCtxView { ctx: &mut self.http, table: &mut self.table, hooks: &mut self.outgoing }
    }
}

/// The baseline: one instance per request, with no limits, logging or virtual network.
async fn plain() {
    let mut config = Config::new();
    config.allocation_strategy(InstanceAllocationStrategy::Pooling(PoolingAllocationConfig::new()));
    let engine = Engine::new(&config).unwrap();
    let sample = coracle_images::samples::ALL.iter().find(|sample| sample.name == "hello").unwrap();
    let component = Component::new(&engine, sample.module).unwrap();
    let mut linker = Linker::new(&engine);
    wasmtime_wasi::p2::add_to_linker_async(&mut linker).unwrap();
    wasmtime_wasi_http::p2::add_only_http_to_linker_async(&mut linker).unwrap();
    let component = ProxyPre::new(linker.instantiate_pre(&component).unwrap()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    report_port(listener.local_addr().unwrap().port());
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let component = component.clone();
        let service = hyper::service::service_fn(move |request| {
            let component = component.clone();
            async move {
                let guest = Guest {
                    wasi: WasiCtx::builder().build(),
                    http: WasiHttpCtx::new(),
                    outgoing: Outgoing,
                    table: ResourceTable::new(),
                };
                let mut store = Store::new(component.engine(), guest);
                let (sender, receiver) = tokio::sync::oneshot::channel();
                let request = store.data_mut().http().new_incoming_request(Scheme::Http, request)?;
                let out = store.data_mut().http().new_response_outparam(sender)?;
                tokio::spawn(async move {
                    let proxy = component.instantiate_async(&mut store).await.unwrap();
                    proxy.wasi_http_incoming_handler().call_handle(&mut store, request, out).await.unwrap();
                });
                Ok::<_, wasmtime::Error>(receiver.await.unwrap().unwrap())
            }
        });
        tokio::spawn(
            hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service),
        );
    }
}
