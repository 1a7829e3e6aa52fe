//! Runs a gateway on real sockets in front of a test backend, without a cluster. Clients write raw bytes, so
//! they can send requests that no library would.

mod access;
mod attacks;
mod caching;
mod canaries;
mod forwarding;
mod routes;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use bytes::Bytes;
use coracle_cri::network::v1::{HostRoute, SyncRequest};
use coracle_network_client::load_reports::Reporter;
use coracle_objects::gateway::CONTROLLER;
use coracle_pod_network::Fabric;
use coracle_routing::gateway::ingress;
use coracle_routing::gateway::table::{Backend, Host, Matcher, PathMatch, Route, Rule, ServicePort, Table};
use coracle_routing::services;
use coracle_util::io::Io;
use futures::{StreamExt as _, stream};
use http::{HeaderMap, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::Server;
use crate::certificates::Certificates;
use crate::proxy::GatewayState;
use crate::routing::{self, Regexes};
use crate::telemetry::{AccessLog, Telemetry};
use crate::upstream::{Endpoints, Upstreams};
use crate::{Config, Network, Settings};

/// The Services `web` and `second` have one endpoint each, and `two` has both. `dead` has one that refuses
/// connections, and `mixed` has one working endpoint and four that refuse connections. Other Services have none.
struct Gateway {
    server: Server,
    fabric: Fabric,
    state: Arc<GatewayState>,
    http: SocketAddr,
    https: SocketAddr,
    seen: Arc<Seen>,
    upstreams: Upstreams,
    metrics: coracle_metrics::Registry,
}

/// The traffic that the backend has received.
#[derive(Default)]
struct Seen {
    connections: AtomicUsize,
    /// Path and body of each request.
    requests: parking_lot::Mutex<Vec<(String, Bytes)>>,
}

impl Gateway {
    /// Starts a gateway with one catch-all route.
    async fn with_rule(rule: Rule) -> Self {
        Self::start(vec![route(Host::Any, PathMatch::default(), rule)], Settings::default()).await
    }

    /// Starts a gateway that serves these Ingresses, and trusts the test's `X-Forwarded-For` headers.
    async fn with_ingresses(ingresses: &[Value]) -> Self {
        let ingresses: Vec<_> = ingresses
            .iter()
            .map(|ingress| Arc::new(serde_json::from_value(ingress.clone()).unwrap()))
            .collect();
        let class = json!({"metadata": {"name": "ours"}, "spec": {"controller": CONTROLLER}});
        let classes = [Arc::new(serde_json::from_value(class).unwrap())];
        let service = Arc::new(serde_json::from_value(json!({"spec": {"ports": [{"port": 80}]}})).unwrap());
        let table =
            ingress::table(&ingresses, &classes, &|_, _| Some(Arc::clone(&service)), &Default::default());
        let settings =
            Settings { trusted_proxies: vec!["127.0.0.0/8".parse().unwrap()], ..Settings::default() };
        Self::start(table.ingress_routes, settings).await
    }

    async fn start(ingress_routes: Vec<Route>, settings: Settings) -> Self {
        Self::start_traced(ingress_routes, settings, Default::default()).await
    }

    async fn start_traced(
        ingress_routes: Vec<Route>,
        settings: Settings,
        telemetry: coracle_telemetry::Telemetry,
    ) -> Self {
        let (backend, seen) = backend().await;
        let node_ip = Ipv4Addr::LOCALHOST.into();
        let fabric = Fabric::new(coracle_pod_network::Config::new("node", node_ip)).unwrap();
        let lead = |last: u8, to: String| HostRoute {
            address: format!("10.0.9.{last}"),
            port: 80,
            host_address: to,
        };
        let alive = [1, 2].map(|last| lead(last, backend.to_string()));
        let host_routes =
            alive.into_iter().chain((3..=6).map(|last| lead(last, "127.0.0.1:1".into()))).collect();
        fabric.sync(&SyncRequest { generation: 1, host_routes, ..SyncRequest::default() }).unwrap();
        let settings = Settings { http_port: Some(0), https_port: Some(0), ..settings };
        let access_log = settings.access_log.as_deref().map(|path| AccessLog::open(path).unwrap());
        let config = Config {
            node_name: "node".into(),
            node_ip,
            network: Network::in_process(fabric.clone()),
            checkpoint: None,
            local_pods: None,
            telemetry,
            metrics: Default::default(),
            settings,
        };
        let gateway = Arc::new(GatewayState {
            telemetry: Arc::new(Telemetry::new(&config, access_log)),
            reporter: Reporter::new(
                coracle_test_support::fake_api::FakeApi::default().client("gateway"),
                "gateway",
                "node",
            ),
            settings: config.settings,
            network: config.network,
            certificates: Certificates::default(),
            challenges: crate::challenges::Challenges::default(),
            api_hosts: crate::api_host::ApiHosts::default(),
            cache: Arc::default(),
            verdicts: Default::default(),
            rate_limiter: crate::access::RateLimiter::default(),
            passwords: crate::access::PasswordChecker::default(),
            open_ports: ArcSwap::default(),
        });
        let mut server = Server::new(Arc::clone(&gateway), node_ip);
        let mut upstreams = Upstreams::default();
        let table = Table { ingress_routes, ..Table::default() };
        let mut upstream = |port: &ServicePort| {
            upstreams.get(port, || match &*port.namespace {
                "" => Endpoints::from_host(&port.name, port.port, false),
                _ => endpoints(&port.name),
            })
        };
        server.set_routers(routing::compile(&table, &mut Regexes::default(), &mut upstream));
        assert!(server.open_ports().is_empty());
        let at = |port| SocketAddr::new(node_ip, gateway.open_ports.load().node[&port].unwrap());
        Self {
            http: at(80),
            https: at(443),
            server,
            fabric,
            state: Arc::clone(&gateway),
            seen,
            upstreams,
            metrics: config.metrics,
        }
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.http).await.unwrap()
    }

    /// Sends raw bytes and reads until the connection closes.
    async fn send(&self, request: &str) -> String {
        let mut stream = self.connect().await;
        // The gateway may reject the request before it is fully written.
        let _ = stream.write_all(request.as_bytes()).await;
        read_to_end(&mut stream).await
    }

    /// Sends a GET and returns the response; `headers` are whole lines.
    async fn get(&self, host: &str, path: &str, headers: &str) -> String {
        self.send(&format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n{headers}connection: close\r\n\r\n")).await
    }

    async fn http2(&self) -> h2::client::SendRequest<Bytes> {
        let (sender, connection) = h2::client::handshake(self.connect().await).await.unwrap();
        tokio::spawn(connection);
        sender
    }

    fn paths_seen(&self) -> Vec<String> {
        self.seen.requests.lock().iter().map(|(path, _)| path.clone()).collect()
    }
}

/// An Ingress in the namespace `n` for a host and a path prefix, with ingress-nginx annotations.
fn ingress_for(url: &str, service: &str, annotations: &[(&str, &str)]) -> Value {
    let (host, path) = url.split_at(url.find('/').unwrap());
    let annotation =
        |(key, value): &(&str, &str)| (format!("nginx.ingress.kubernetes.io/{key}"), json!(value));
    let annotations: serde_json::Map<_, _> = annotations.iter().map(annotation).collect();
    let backend = json!({"service": {"name": service, "port": {"number": 80}}});
    let rule =
        json!({"host": host, "http": {"paths": [{"path": path, "pathType": "Prefix", "backend": backend}]}});
    let metadata = json!({"namespace": "n", "name": format!("{url} {service}"), "annotations": annotations});
    json!({"metadata": metadata, "spec": {"ingressClassName": "ours", "rules": [rule]}})
}

fn port(service: &str) -> ServicePort {
    ServicePort { namespace: "n".into(), name: service.into(), port: 80, is_http2: false, tls: None }
}

fn rule(service: &str) -> Rule {
    rule_to(port(service))
}

fn rule_to(port: ServicePort) -> Rule {
    Rule { backends: vec![Backend { weight: 1, target: Ok(port), filters: Vec::new() }], ..Rule::default() }
}

fn route(host: Host, path: PathMatch, rule: Rule) -> Route {
    Route { host, matcher: Matcher { path, ..Matcher::default() }, rule: Arc::new(rule) }
}

fn endpoints(service: &str) -> Endpoints {
    let endpoint = |last: &u8| services::Endpoint {
        address: [10, 0, 9, *last].into(),
        port: 80,
        node: String::new(),
        hostname: String::new(),
        ready: true,
        serving: true,
        terminating: false,
    };
    let addresses: &[u8] = match service {
        "web" => &[1],
        "second" => &[2],
        "two" => &[1, 2],
        "mixed" => &[3, 4, 5, 6, 1],
        "dead" => &[3],
        _ => &[],
    };
    let endpoints = addresses.iter().map(endpoint).collect();
    let port = services::Port {
        name: String::new(),
        protocol: services::Protocol::Tcp,
        port: 80,
        node_port: 0,
        endpoints,
    };
    Endpoints::from_service(
        &services::Service { ports: vec![port], ..services::Service::default() },
        80,
        "node",
        false,
    )
}

fn status(response: &str) -> u16 {
    response
        .get(9..12)
        .and_then(|code| code.parse().ok())
        .unwrap_or_else(|| panic!("no status in {response:?}"))
}

/// The first value of the header `name`, in the response head or the echoed request.
fn field<'a>(response: &'a str, name: &str) -> Option<&'a str> {
    response.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

async fn read_to_end(stream: &mut dyn Io) -> String {
    let mut response = Vec::new();
    // Treat a reset as EOF.
    let _ = stream.read_to_end(&mut response).await;
    String::from_utf8_lossy(&response).into_owned()
}

async fn read_until(stream: &mut dyn Io, end: &str) -> String {
    let mut response = Vec::new();
    while !response.ends_with(end.as_bytes()) {
        response.push(
            stream.read_u8().await.unwrap_or_else(|_| panic!("no {end:?} in {}", response.escape_ascii())),
        );
    }
    String::from_utf8(response).unwrap()
}

/// Serves HTTP/1.1 and HTTP/2.
async fn backend() -> (SocketAddr, Arc<Seen>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let seen = Arc::<Seen>::default();
    let all = Arc::clone(&seen);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            all.connections.fetch_add(1, Ordering::Relaxed);
            let seen = Arc::clone(&all);
            tokio::spawn(async move {
                let service = hyper::service::service_fn(move |request| respond(request, Arc::clone(&seen)));
                let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
                builder.serve_connection_with_upgrades(TokioIo::new(stream), service).await
            });
        }
    });
    (address, seen)
}

type TestBody = UnsyncBoxBody<Bytes, String>;

/// Most paths echo the request as text, followed by `end`.
async fn respond(mut request: Request<Incoming>, seen: Arc<Seen>) -> Result<Response<TestBody>, String> {
    let data = |text: String| stream::iter([Ok(Frame::data(Bytes::from(text)))]);
    let frames =
        |frames: stream::BoxStream<'static, _>| Response::new(StreamBody::new(frames).boxed_unsync());
    let path = request.uri().path().to_owned();
    if path == "/stream" {
        return Ok(Response::new(request.into_body().map_err(|error| error.to_string()).boxed_unsync()));
    }
    let body = request.body_mut().collect().await.map_err(|error| error.to_string())?;
    // Like some real backends, merge the trailers into the headers.
    request.headers_mut().extend(body.trailers().cloned().unwrap_or_default());
    let body = body.to_bytes();
    seen.requests.lock().push((path.clone(), body.clone()));
    let is_first = seen.requests.lock().iter().filter(|(other, _)| *other == path).count() == 1;
    let mut text = format!("request: {} {} {:?}\n", request.method(), request.uri(), request.version());
    text.extend(
        request.headers().iter().map(|(name, value)| format!("> {name}: {}\n", value.to_str().unwrap())),
    );
    text += &format!("body: {}\nend", body.escape_ascii());
    Ok(match &*path {
        // An authentication server that responds with the status in `x-verdict`, and the request in `x-seen`.
        "/auth" => {
            let verdict = request.headers().get("x-verdict").map_or("401", |header| header.to_str().unwrap());
            let response = Response::builder().status(verdict).header("x-seen", text.replace('\n', "|"));
            let response = response.header("remote-user", "ann").header("www-authenticate", "Bearer");
            response.header("set-cookie", "sso=1").body(TestBody::default()).unwrap()
        }
        "/cookie" => Response::builder().header("set-cookie", "app=1").body(TestBody::default()).unwrap(),
        "/public" => {
            let response = Response::builder().header("coracle-cache-control", "public, max-age=600");
            let body = text.map_err(|never| match never {}).boxed_unsync();
            response.header("etag", "\"v1\"").body(body).unwrap()
        }
        "/hang" => std::future::pending().await,
        "/crash" => return Err("simulated crash".into()),
        "/flaky" if is_first => return Err("simulated connection failure".into()),
        "/stall" => frames(data(text).chain(stream::pending()).boxed()),
        "/cut" => {
            let failure = tokio::task::yield_now();
            frames(data(text).chain(stream::once(failure).map(|()| Err("cut".into()))).boxed())
        }
        "/endless" => {
            frames(stream::repeat(Bytes::from(vec![0; 1 << 16])).map(|chunk| Ok(Frame::data(chunk))).boxed())
        }
        "/grpc" => {
            let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 5.into())]);
            frames(data(text).chain(stream::iter([Ok(Frame::trailers(trailers))])).boxed())
        }
        "/upgrade" => {
            tokio::spawn(async move {
                let (mut from, mut to) =
                    tokio::io::split(TokioIo::new(hyper::upgrade::on(request).await.unwrap()));
                tokio::io::copy(&mut from, &mut to).await
            });
            let switch =
                Response::builder().status(StatusCode::SWITCHING_PROTOCOLS).header("upgrade", "websocket");
            switch.header("connection", "upgrade").body(TestBody::default()).unwrap()
        }
        _ => Response::new(text.map_err(|never| match never {}).boxed_unsync()),
    })
}
