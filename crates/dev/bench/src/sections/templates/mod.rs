//! The templates of `coracle new`, compared with their usual hosts and `wasmtime serve`.

mod hosts;
mod stubs;
pub mod waiting;

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Result;

use super::Round;
use super::load::{Load, Samples};
use crate::client::Http;
use crate::machine::free_address;
use crate::options::Sizes;
use crate::programs::{Build, Programs};
use crate::results::{Comparison, Results, Subject, Unit};
use crate::servers::{Server, run_coracle};
use crate::statistics::{elapsed_ms, percentile};
use crate::system::{RELAXED, System};

const HOST: &str = "app.localhost";
const CPU: &str = "request CPU";
/// The end of a measure's name in the comparisons with the usual host and with `wasmtime serve`.
const USUAL: &str = "";
const SAME_MODULE: &str = ", same module";

struct Template {
    name: &'static str,
    language: &'static str,
    source: &'static str,
    host: &'static str,
    /// The peer that `start` needs.
    program: &'static str,
    start: hosts::Start,
}

const TEMPLATES: [Template; 4] = [
    Template {
        name: "Flask",
        language: "python",
        source: "app.py",
        host: "gunicorn",
        program: "gunicorn",
        start: hosts::gunicorn,
    },
    Template {
        name: "Hono",
        language: "javascript",
        source: "src/index.js",
        host: "workerd",
        program: "workerd",
        start: hosts::workerd,
    },
    Template {
        name: "Go",
        language: "go",
        source: "main.go",
        host: "native Go",
        program: "go",
        start: hosts::go,
    },
    Template {
        name: "axum",
        language: "rust",
        source: "src/main.rs",
        host: "native Rust",
        program: "cargo",
        start: hosts::tokio,
    },
];

struct Contender {
    subject: Subject,
    system: System,
    address: SocketAddr,
    comparisons: &'static [&'static str],
}

pub async fn measure(programs: &Programs, sizes: &Sizes) -> Result<Results> {
    let mut results = Comparison::default();
    for template in &TEMPLATES {
        eprintln!("templates: {}", template.name);
        let contenders = start(template, programs).await?;
        for number in 0..sizes.rounds {
            compare(template, &Round { number, programs, sizes }, &contenders, &mut results).await?;
        }
        for _ in 0..sizes.rounds {
            for (build, cluster) in programs.builds.iter().zip(&contenders) {
                let name = format!("{} edit to response", template.name);
                results.add(&build.subject, &name, Unit::Milliseconds, cluster.edit(build, template).await?);
            }
        }
    }
    results.0.iter_mut().for_each(|measure| measure.in_summary = measure.name.contains(CPU));
    Ok(Results::Comparison(results))
}

/// Returns a cluster for each build, followed by the peers.
async fn start(template: &Template, programs: &Programs) -> Result<Vec<Contender>> {
    // A Go or JavaScript program is a socket server, which `wasmtime serve` cannot run.
    let wasmtime = programs.peer("wasmtime").filter(|_| !["go", "javascript"].contains(&template.language));
    let comparisons: &[&str] = if wasmtime.is_some() { &[USUAL, SAME_MODULE] } else { &[USUAL] };
    let mut contenders = Vec::new();
    for build in &programs.builds {
        let (Server { subject, system, .. }, address) = Server::coracle_up(build).await?;
        let cluster = Contender { subject, system, address, comparisons };
        run_coracle(&cluster.system, build, &["new", "app", "--language", template.language])?;
        run_coracle(&cluster.system, build, &["build", "app"])?;
        cluster.deploy(build).await?;
        contenders.push(cluster);
    }
    let project = contenders[0].project();
    for (subject, program, start, comparisons) in [
        (Subject::Peer(template.host), programs.peer(template.program), template.start, &[USUAL]),
        (Subject::WASMTIME, wasmtime, hosts::wasmtime, &[SAME_MODULE]),
    ] {
        let Some(program) = program else { continue };
        let (system, address) = start_peer(start, program, &project).await?;
        contenders.push(Contender { subject, system, address, comparisons });
    }
    Ok(contenders)
}

/// Serves a project on a peer, and returns once it responds.
async fn start_peer(start: hosts::Start, program: &Path, project: &Path) -> Result<(System, SocketAddr)> {
    let mut system = System::new()?;
    let address = free_address()?;
    start(&mut system, program, project, address)?;
    system.wait_for("the application", RELAXED, async || Http::get_once(address, HOST).await).await?;
    Ok((system, address))
}

async fn compare(
    template: &Template,
    round: &Round<'_>,
    contenders: &[Contender],
    results: &mut Comparison,
) -> Result<()> {
    let mut add = |contender: &Contender, what: &str, unit, value| {
        for comparison in contender.comparisons {
            results.add(&contender.subject, &format!("{} {what}{comparison}", template.name), unit, value);
        }
    };
    let sizes = round.sizes;
    let mut rate = None;
    for contender in round.order(contenders) {
        contender.load(sizes.in_flight, sizes.ticks(if round.number == 0 { 5.0 } else { 1.0 }), None).await?;
        let samples = contender.load(sizes.in_flight, sizes.ticks(3.0), None).await?;
        add(contender, CPU, Unit::Microseconds, samples.cpu_us());
        if contender.subject == Subject::Coracle {
            rate = Some(samples.rate() / 2.0);
        }
    }
    for contender in round.order(contenders) {
        let samples = contender.load(sizes.in_flight, sizes.ticks(3.0), rate).await?;
        add(contender, "p99 latency", Unit::Milliseconds, percentile(&samples.latencies_ms, 99.0));
    }
    Ok(())
}

impl Contender {
    async fn load(&self, connections: usize, duration: Duration, rate: Option<f64>) -> Result<Samples> {
        let address = self.address;
        let mut samples = Samples::default();
        let load = Load { address, host: HOST, path: "/hello/world", connections, duration, rate };
        load.run(&self.system, &mut samples).await.map(|()| samples)
    }

    fn project(&self) -> PathBuf {
        self.system.dir().join("app")
    }

    async fn deploy(&self, build: &Build) -> Result<()> {
        run_coracle(&self.system, build, &["deploy", "./app", "--host", HOST])?;
        Http::get_once(self.address, HOST).await
    }

    /// Changes the application. Returns the milliseconds until the new release has responded.
    async fn edit(&self, build: &Build, template: &Template) -> Result<f64> {
        let path = self.project().join(template.source);
        let started_at = Instant::now();
        fs::write(&path, fs::read_to_string(&path)?.replace("Hello ", "Hello again "))?;
        self.deploy(build).await.map(|()| elapsed_ms(started_at))
    }
}
