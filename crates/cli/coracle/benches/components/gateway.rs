//! Benchmarks the gateway against nginx as a reverse proxy, and scale-from-zero latency.
//!
//! `cargo bench -p coracle -- gateway` needs `nginx`, `wrk`, `ip`, `openssl` and `unshare`. It runs in
//! its own network namespace, with a second nginx as the backend of both proxies. Each run loads one proxy
//! and then the other. `CORACLE_BENCH_APPLICATIONS=10000` keeps that many applications scaled to zero while
//! one is woken.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use futures::{StreamExt as _, stream};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};
use serde_json::{Value, json};

use crate::up::{Measurements, Up, cpu_s, medians};

/// Set when running inside the network namespace.
const INSIDE: &str = "CORACLE_BENCH_INSIDE";
/// Endpoints cannot be at loopback addresses.
const BACKEND: &str = "192.0.2.1";
const IDLE_CONNECTIONS: usize = 10_000;
/// Number of applications woken sequentially per run.
const WAKES: usize = 50;

pub fn run() {
    if std::env::var_os(INSIDE).is_none() {
        let inside = Command::new("unshare")
            .arg("-Urn")
            .arg(std::env::current_exe().unwrap())
            .arg("gateway")
            .env(INSIDE, "1")
            // If the system's OpenSSL config prefers a slow key exchange, wrk's handshakes dominate the p99.
            .env("OPENSSL_CONF", "/dev/null")
            .status();
        return assert!(inside.unwrap().success());
    }
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let certificate =
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -keyout k -out c";
    let prepare =
        format!("ip link set lo up && ip address add {BACKEND} dev lo && {certificate} 2>/dev/null");
    assert!(Command::new("sh").args(["-c", &prepare]).current_dir(dir.path()).status().unwrap().success());
    let _backend =
        Nginx::start(dir.path(), "backend", 1, "server { listen 9000; location / { return 200 'hello'; } }");
    let nginx = Nginx::start(
        dir.path(),
        "proxy",
        std::thread::available_parallelism().unwrap().get(),
        &proxy_config(),
    );
    medians(|| [proxying(&nginx), waking()].concat());
}

/// An nginx proxy configuration that sets the same headers as the gateway.
fn proxy_config() -> String {
    let set = [
        ("Host", "$http_host"),
        ("Connection", "''"),
        ("X-Forwarded-For", "$remote_addr"),
        ("X-Real-IP", "$remote_addr"),
    ];
    let forwarded = [
        ("X-Forwarded-Host", "$http_host"),
        ("X-Forwarded-Proto", "$scheme"),
        ("X-Forwarded-Port", "$server_port"),
    ];
    let headers: String = set
        .iter()
        .chain(&forwarded)
        .map(|(name, value)| format!("proxy_set_header {name} {value};"))
        .collect();
    format!(
        "upstream backend {{ server {BACKEND}:9000; keepalive 256; keepalive_requests 10000000; }}
         server {{ listen 7080 reuseport; listen 7443 ssl reuseport; ssl_certificate c; ssl_certificate_key k; ssl_protocols TLSv1.3;
                   location / {{ proxy_pass http://backend; proxy_http_version 1.1; {headers} }} }}"
    )
}

fn proxying(nginx: &Nginx) -> Measurements {
    let cluster = Cluster::start(&[]);
    let ports = json!([{"name": "http", "port": 9000}]);
    let mut slice = object(
        "discovery.k8s.io/v1",
        "EndpointSlice",
        "native",
        json!({"addressType": "IPv4", "ports": ports, "endpoints": [{"addresses": [BACKEND]}]}),
    );
    slice["metadata"]["labels"] = json!({"kubernetes.io/service-name": "native"});
    let ingress = object(
        "networking.k8s.io/v1",
        "Ingress",
        "native",
        json!({"spec": {"defaultBackend": backend("native")}}),
    );
    cluster.create(vec![
        object("v1", "Service", "native", json!({"spec": {"ports": [{"name": "http", "port": 80}]}})),
        slice,
        ingress,
    ]);
    until(|| get("a") == Some(200));
    let mut measurements = Measurements::new();
    for (scheme, ours, theirs) in [("http", 80, 7080), ("https", 443, 7443)] {
        let ours = load(&format!("{scheme}://127.0.0.1:{ours}/"), || cluster.up.cpu_s());
        let theirs = load(&format!("{scheme}://127.0.0.1:{theirs}/"), || nginx.cpu_s());
        for (name, [cpu_us, p99_ms]) in [("gateway", ours), ("nginx", theirs)] {
            measurements.push((format!("{scheme}: CPU per request, {name} (us)"), cpu_us));
            measurements.push((format!("{scheme}: p99, {name} (ms)"), p99_ms));
        }
        measurements.push((format!("{scheme}: CPU per request, gateway / nginx"), ours[0] / theirs[0]));
    }
    let before = cluster.up.rss_mb();
    // The gateway uses at most half of its open-file limit.
    let count = IDLE_CONNECTIONS
        .min(getrlimit(Resource::Nofile).current.map_or(usize::MAX, |files| files as usize / 3 - 100));
    let idle: Vec<TcpStream> = (0..count).map(|_| send_request("a").unwrap().1).collect();
    std::thread::sleep(Duration::from_secs(4));
    measurements.push((format!("{} idle connections (MB)", idle.len()), cluster.up.rss_mb() - before));
    drop(idle);
    measurements
}

/// Microseconds of CPU per request, and the 99th percentile in milliseconds.
fn load(url: &str, cpu_s: impl Fn() -> f64) -> [f64; 2] {
    let wrk = |duration| Command::new("wrk").args(["-t1", "-c64", "-d", duration, "--latency", url]).output();
    // Warm up, so that both proxies start with open backend connections.
    wrk("1s").unwrap();
    let before = cpu_s();
    // Long enough for the initial handshakes to take less than 1% of the time.
    let output = wrk("6s").unwrap();
    let cpu_s = cpu_s() - before;
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(!text.contains("Non-2xx") && !text.contains("errors"), "{text}");
    let requests: f64 =
        text.split(" requests in").next().unwrap().rsplit(' ').next().unwrap().parse().unwrap();
    let p99 = text.lines().find_map(|line| line.trim().strip_prefix("99%")).unwrap().trim();
    let (number, unit) = p99.split_at(p99.find(char::is_alphabetic).unwrap());
    let ms_per_unit =
        [("us", 1e-3), ("ms", 1.0), ("s", 1e3)].into_iter().find(|scale| scale.0 == unit).unwrap().1;
    [cpu_s * 1e6 / requests, number.parse::<f64>().unwrap() * ms_per_unit]
}

fn waking() -> Measurements {
    let count =
        WAKES + 2 + std::env::var("CORACLE_BENCH_APPLICATIONS").map_or(0, |count| count.parse().unwrap());
    let applications = || (0..count).flat_map(|number| application(&format!("app-{number}")));
    // Baseline: the same objects without a gateway or scale-to-zero.
    let inert = applications().map(|mut object| {
        object["metadata"]["annotations"].take();
        object
    });
    let objects_kb = Cluster::start(&["--disable-gateway"]).cost_kb(inert.collect()) / count as f64;
    let cluster = Cluster::start(&[]);
    let all_kb = cluster.cost_kb(applications().collect()) / count as f64;
    let mut measurements = vec![("at zero: CPU (% of a core)".to_owned(), cluster.cpu_percent())];
    // With fewer applications, the memory freed after startup outweighs their cost.
    if count >= 1000 {
        measurements.push(("at zero: RSS per application, with its objects (KB)".into(), all_kb));
        measurements.push(("at zero: RSS per application, beyond them (KB)".into(), all_kb - objects_kb));
    }
    // Warm up: the first pod compiles the module.
    until(|| get(&format!("app-{}", count - 1)) == Some(200));
    until(|| cluster.cpu_percent() < 10.0);
    let wake = |number| {
        std::thread::sleep(Duration::from_millis(50));
        let started_at = Instant::now();
        assert_eq!(get(&format!("app-{number}")), Some(200));
        started_at.elapsed().as_secs_f64() * 1e3
    };
    let mut times: Vec<f64> = (0..WAKES).map(wake).collect();
    times.sort_by(f64::total_cmp);
    measurements.push(("from zero to the answer, p50 (ms)".into(), times[WAKES / 2]));
    measurements.push((format!("from zero to the answer, worst of {WAKES} (ms)"), times[WAKES - 1]));
    let burst: Vec<TcpStream> = (0..1000).map(|_| send(&format!("app-{WAKES}")).unwrap()).collect();
    let responded = burst.into_iter().filter_map(status).filter(|(status, _)| *status == 200).count();
    measurements.push(("1,000 requests at once to zero: answered".into(), responded as f64));
    measurements
}

/// The objects of an application that is scaled to zero.
fn application(name: &str) -> [Value; 3] {
    let labels = json!({"app": name});
    let container = json!({"name": "app", "image": "coracle.local/samples/hello", "readinessProbe": {"tcpSocket": {"port": 8080}}});
    let spec = json!({"containers": [container], "enableServiceLinks": false});
    let template = json!({"metadata": {"labels": labels}, "spec": spec});
    let mut deployment = object(
        "apps/v1",
        "Deployment",
        name,
        json!({"spec": {"replicas": 0, "selector": {"matchLabels": labels}, "template": template}}),
    );
    deployment["metadata"]["annotations"] = json!({"scale.coracle.dev/idle-time": "10m"});
    let service =
        json!({"spec": {"selector": labels, "ports": [{"name": "http", "port": 80, "targetPort": 8080}]}});
    let rule = json!({"host": name, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend(name)}]}});
    [
        deployment,
        object("v1", "Service", name, service),
        object("networking.k8s.io/v1", "Ingress", name, json!({"spec": {"rules": [rule]}})),
    ]
}

fn backend(service: &str) -> Value {
    json!({"service": {"name": service, "port": {"number": 80}}})
}

fn object(api_version: &str, kind: &str, name: &str, mut rest: Value) -> Value {
    rest["apiVersion"] = api_version.into();
    rest["kind"] = kind.into();
    rest["metadata"] = json!({"name": name});
    rest
}

fn send(host: &str) -> Option<TcpStream> {
    let mut stream = TcpStream::connect("127.0.0.1:80").ok()?;
    stream.write_all(format!("GET / HTTP/1.1\r\nhost: {host}\r\n\r\n").as_bytes()).ok()?;
    Some(stream)
}

fn status(mut stream: TcpStream) -> Option<(u16, TcpStream)> {
    let mut response = [0; 1024];
    let length = stream.read(&mut response).ok()?;
    Some((str::from_utf8(response[..length].get(9..12)?).ok()?.parse().ok()?, stream))
}

fn send_request(host: &str) -> Option<(u16, TcpStream)> {
    status(send(host)?)
}

fn get(host: &str) -> Option<u16> {
    Some(send_request(host)?.0)
}

fn until(is_so: impl Fn() -> bool) {
    let started_at = Instant::now();
    while !is_so() {
        assert!(started_at.elapsed() < Duration::from_secs(300), "timed out waiting for the condition");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// A cluster on a fresh data directory, with fsync enabled.
struct Cluster {
    up: Up,
    data: tempfile::TempDir,
}

impl Cluster {
    fn start(arguments: &[&str]) -> Self {
        let data = tempfile::tempdir().unwrap();
        Self { up: Up::start(data.path(), arguments).1, data }
    }

    /// Creates `objects` and returns the RSS growth once the controllers are idle.
    fn cost_kb(&self, objects: Vec<Value>) -> f64 {
        let before = self.up.rss_mb();
        self.create(objects);
        until(|| self.cpu_percent() < 10.0);
        (self.up.rss_mb() - before) * 1e3
    }

    /// CPU usage as a percentage of one core, sampled over three seconds.
    fn cpu_percent(&self) -> f64 {
        let before = self.up.cpu_s();
        std::thread::sleep(Duration::from_secs(3));
        (self.up.cpu_s() - before) / 3.0 * 100.0
    }

    fn create(&self, objects: Vec<Value>) {
        coracle_pki::tls::install();
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let client = coracle_client::remote(&self.data.path().join("kubeconfig"), "bench").await.unwrap();
            let create = async |object: Value| {
                let version = object["apiVersion"].as_str().unwrap();
                let kind = object["kind"].as_str().unwrap();
                let root = if version == "v1" { "api" } else { "apis" };
                let ending = if kind == "Ingress" { "es" } else { "s" };
                let request = http::Request::post(format!(
                    "/{root}/{version}/namespaces/default/{}{ending}",
                    kind.to_lowercase()
                ));
                let request =
                    request.header("content-type", "application/json").body(object.to_string().into_bytes());
                client.request_text(request.unwrap()).await.unwrap();
            };
            stream::iter(objects).for_each_concurrent(16, create).await;
        });
    }
}

/// An nginx process, stopped on drop.
struct Nginx(Child);

impl Nginx {
    fn start(dir: &Path, name: &str, workers: usize, http: &str) -> Self {
        let paths: String = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|kind| format!("{kind}_temp_path .;"))
            .concat();
        let config = format!(
            "daemon off; user root; pid {name}.pid; worker_processes {workers}; events {{ worker_connections 4096; }}
             http {{ access_log off; keepalive_requests 10000000; {paths} {http} }}"
        );
        std::fs::write(dir.join(name), config).unwrap();
        Self(Command::new("nginx").args(["-e", "/dev/null", "-c", name, "-p"]).arg(dir).spawn().unwrap())
    }

    /// Total CPU seconds of the worker processes.
    fn cpu_s(&self) -> f64 {
        let children = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.0.id())).unwrap();
        children.split_whitespace().map(|pid| cpu_s(pid.parse().unwrap())).sum()
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}
