//! HTTP serving, static files, and cold starts, compared with `wasmtime serve` and nginx.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use tokio::time::sleep;

use super::Round;
use super::load::{Load, Samples};
use crate::client::{Api, Http};
use crate::objects::{application, idle_application, object};
use crate::options::Sizes;
use crate::programs::Build;
use crate::results::{Comparison, Subject, Unit};
use crate::servers::{Server, create_namespace, run_coracle, start_nginx, start_wasmtime};
use crate::statistics::{elapsed_ms, median, percentile};
use crate::system::{RELAXED, System};

pub const SUMMARY: &[&str] = &[
    COLD_START,
    "HTTP request CPU, direct",
    "HTTP p99 latency, direct",
    "HTTP request CPU, against a native server",
    "HTTP request CPU, small file",
    "HTTP request CPU, large file",
];

const COLD_START: &str = "Cold start latency";
/// The application that is loaded, and its host name.
const APP: &str = "hello";
/// The same application behind a NetworkPolicy, its host name, and its namespace.
const GUARDED_APP: &str = "guarded";
/// The host name of the static site.
const SITE: &str = "site.localhost";

const DIRECT: Case = Case { name: "direct", host: APP, path: "/", is_cpu_only: false };
const PROXIED: Case = Case { name: "proxied", ..DIRECT };
const NATIVE: Case = Case { name: "against a native server", is_cpu_only: true, ..DIRECT };
const POLICY: Case = Case { name: "NetworkPolicy", host: GUARDED_APP, ..DIRECT };
const SMALL_FILE: Case =
    Case { name: "small file", host: SITE, path: "/static/small.png", is_cpu_only: true };
const LARGE_FILE: Case = Case { name: "large file", path: "/static/large.png", ..SMALL_FILE };

/// One comparison, and the request that it sends.
#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    host: &'static str,
    path: &'static str,
    /// Omits throughput and latency, which are meaningless if the load generator is slower than the peer.
    is_cpu_only: bool,
}

pub async fn round(round: &Round<'_>, results: &mut Comparison) -> Result<()> {
    let programs = round.programs;
    let sizes = round.sizes;
    let mut systems = Vec::new();
    let mut routes = Vec::new();
    let mut add = |system, subject: &Subject, paths: &[(&[Case], SocketAddr)]| {
        for &(cases, address) in paths {
            routes.push(Route::new(systems.len(), subject.clone(), cases, address));
        }
        systems.push(system);
    };
    for build in round.order(&programs.builds) {
        let (system, node_port, gateway) = deploy(build, sizes, results).await?;
        add(
            system,
            &build.subject,
            &[
                (&[DIRECT, NATIVE], node_port),
                (&[PROXIED], gateway),
                (&[POLICY], gateway),
                (&[SMALL_FILE], gateway),
                (&[LARGE_FILE], gateway),
            ],
        );
    }
    if let Some(wasmtime) = programs.peer("wasmtime") {
        let mut system = System::new()?;
        let address = start_wasmtime(&mut system, wasmtime).await?;
        wasmtime_cold_starts(&mut system, wasmtime, sizes, results).await?;
        add(system, &Subject::WASMTIME, &[(&[DIRECT], address)]);
    }
    if let Some((wasmtime, nginx)) = programs.peer("wasmtime").zip(programs.peer("nginx")) {
        let mut system = System::new()?;
        let backend = start_wasmtime(&mut system, wasmtime).await?;
        let address = start_nginx(&mut system, nginx, Some(backend)).await?;
        add(system, &Subject::Peer("nginx with wasmtime serve"), &[(&[PROXIED, POLICY], address)]);
    }
    if let Some(nginx) = programs.peer("nginx") {
        let mut system = System::new()?;
        write_site(&system, sizes)?;
        let address = start_nginx(&mut system, nginx, None).await?;
        add(
            system,
            &Subject::Peer("nginx"),
            &[(&[NATIVE], address), (&[SMALL_FILE], address), (&[LARGE_FILE], address)],
        );
    }
    for _ in 0..sizes.turns {
        for route in round.order(&mut routes) {
            route.load(&systems[route.system], sizes).await?;
        }
    }
    routes.iter().for_each(|route| route.report(results));
    Ok(())
}

/// Starts a cluster, measures its cold starts, and deploys what the cases request. Returns it with the node port of
/// [`APP`] and the gateway's address.
async fn deploy(
    build: &Build,
    sizes: &Sizes,
    results: &mut Comparison,
) -> Result<(System, SocketAddr, SocketAddr)> {
    let (server, gateway) = Server::coracle_up(build).await?;
    let api = server.admin().await?;
    let system = &server.system;
    create_namespace(&api, "bench").await?;
    let idle: Vec<_> = (0..sizes.cold_starts).map(|index| format!("idle-{index}")).collect();
    for name in &idle {
        for object in idle_application(name, "10m") {
            api.create(Some("bench"), &object).await?;
        }
        let can_activate = async || {
            let service = api.get(&format!("/api/v1/namespaces/bench/services/{name}")).await?;
            ensure!(service["metadata"]["annotations"]["scale.coracle.dev/activation"].is_string());
            Ok(())
        };
        system.wait_for("scale to zero", RELAXED, can_activate).await?;
    }
    // Once this application responds, its module is compiled and the node has seen the earlier ones.
    let [deployment, mut service, ingress] = application(APP, 1);
    service["spec"]["type"] = "NodePort".into();
    api.create(Some("bench"), &deployment).await?;
    let service = api.create(Some("bench"), &service).await?;
    api.create(Some("bench"), &ingress).await?;
    let port = service["spec"]["ports"][0]["nodePort"].as_u64().context("missing node port")?;
    let node_port = SocketAddr::new(gateway.ip(), port.try_into()?);
    for address in [gateway, node_port] {
        system.wait_for("the application", RELAXED, async || Http::get_once(address, APP).await).await?;
    }
    let mut latencies = Vec::new();
    for name in &idle {
        sleep(sizes.ticks(0.05)).await;
        let started_at = Instant::now();
        Http::get_once(gateway, name).await?;
        latencies.push(elapsed_ms(started_at));
    }
    results.add(&build.subject, COLD_START, Unit::Milliseconds, median(&latencies));

    deploy_guarded(&api).await?;
    write_site(system, sizes)?;
    run_coracle(system, build, &["deploy", "./site", "--host", SITE])?;
    for host in [GUARDED_APP, SITE] {
        system.wait_for(host, RELAXED, async || Http::get_once(gateway, host).await).await?;
    }
    Ok((server.system, node_port, gateway))
}

/// Deploys [`GUARDED_APP`] in a namespace whose pods accept connections only on the application's port.
async fn deploy_guarded(api: &Api) -> Result<()> {
    create_namespace(api, GUARDED_APP).await?;
    let spec = json!({"podSelector": {}, "ingress": [{"ports": [{"port": 8080}]}]});
    let policy = object("networking.k8s.io/v1", "NetworkPolicy", "http", json!({"spec": spec}));
    api.create(Some(GUARDED_APP), &policy).await?;
    for object in application(GUARDED_APP, 1) {
        api.create(Some(GUARDED_APP), &object).await?;
    }
    Ok(())
}

/// Writes the directory `site`. Its files are random, so that they cannot be compressed.
fn write_site(system: &System, sizes: &Sizes) -> Result<()> {
    system.write("site/index.html", "Hello")?;
    for (case, kilobytes) in [(SMALL_FILE, sizes.small_file_kb), (LARGE_FILE, sizes.large_file_kb)] {
        let mut contents = vec![0_u8; kilobytes * 1000];
        rand::fill(&mut contents[..]);
        system.write(&format!("site{}", case.path), contents)?;
    }
    Ok(())
}

async fn wasmtime_cold_starts(
    system: &mut System,
    wasmtime: &Path,
    sizes: &Sizes,
    results: &mut Comparison,
) -> Result<()> {
    let mut latencies = Vec::new();
    for _ in 0..sizes.cold_starts {
        sleep(sizes.ticks(0.05)).await;
        let started_at = Instant::now();
        Http::get_once(start_wasmtime(system, wasmtime).await?, APP).await?;
        latencies.push(elapsed_ms(started_at));
        system.kill_main();
    }
    results.add(&Subject::WASMTIME, COLD_START, Unit::Milliseconds, median(&latencies));
    Ok(())
}

/// One way to reach a server, and the load that it has handled.
struct Route {
    /// The index of the system whose CPU time counts.
    system: usize,
    subject: Subject,
    /// The comparisons that the route takes part in. It sends the request of the first.
    cases: Vec<Case>,
    address: SocketAddr,
    samples: Samples,
}

impl Route {
    fn new(system: usize, subject: Subject, cases: &[Case], address: SocketAddr) -> Self {
        Self { system, subject, cases: cases.to_vec(), address, samples: Samples::default() }
    }

    async fn load(&mut self, system: &System, sizes: &Sizes) -> Result<()> {
        let Case { host, path, .. } = self.cases[0];
        let address = self.address;
        let connections = sizes.in_flight;
        let duration = sizes.ticks(0.7);
        Load { address, host, path, connections, duration, rate: None }.run(system, &mut self.samples).await
    }

    fn report(&self, results: &mut Comparison) {
        for &Case { name, is_cpu_only, .. } in &self.cases {
            let mut add = |what: &str, unit, value| {
                results.add(&self.subject, &format!("HTTP {what}, {name}"), unit, value)
            };
            add("request CPU", Unit::Microseconds, self.samples.cpu_us());
            if !is_cpu_only {
                add("throughput", Unit::PerSecond, self.samples.rate());
                add("p99 latency", Unit::Milliseconds, percentile(&self.samples.latencies_ms, 99.0));
            }
        }
    }
}
