//! Applications whose requests mostly wait, as they do for a database, compared with their usual hosts.

use anyhow::Result;

use super::{CPU, Contender, USUAL, hosts, start_peer};
use crate::options::Sizes;
use crate::programs::Programs;
use crate::results::{Comparison, Results, Subject, Unit};
use crate::sections::Round;
use crate::servers::Server;
use crate::statistics::{median, percentile};

const SUMMARY: &[&str] = &[
    "Waiting Python throughput",
    "Waiting Python request CPU",
    "Waiting JavaScript throughput",
    "Waiting JavaScript request CPU",
];

const SETTINGS: &str = "name = 'app'\nmemory = '256Mi'\n";

const PYTHON: &str = "\
import asyncio
from starlette.applications import Starlette
from starlette.responses import PlainTextResponse

async def respond(request):
    await asyncio.sleep(WAITING_MS / 1000)
    return PlainTextResponse('Hello')

app = Starlette()
app.add_route('/{path:path}', respond)
";

const JAVASCRIPT: &str = "\
const http = require('node:http');

const server = http.createServer((request, response) => {
  setTimeout(() => response.end('Hello'), WAITING_MS);
});
server.listen(process.env.PORT, process.env.BIND_ADDRESS);
";

struct Application {
    name: &'static str,
    /// The names and contents of the project's files, in which `WAITING_MS` stands for that size.
    files: [(&'static str, &'static str); 2],
    host: &'static str,
    /// The peer that `start` needs.
    program: &'static str,
    start: hosts::Start,
}

const APPLICATIONS: [Application; 2] = [
    Application {
        name: "Python",
        files: [("app.py", PYTHON), ("requirements.txt", "starlette\n")],
        host: "Uvicorn",
        program: "uvicorn",
        start: hosts::uvicorn,
    },
    Application {
        name: "JavaScript",
        files: [("server.js", JAVASCRIPT), ("package.json", r#"{"name": "app", "main": "server.js"}"#)],
        host: "Node.js",
        program: "node",
        start: hosts::node,
    },
];

pub async fn measure(programs: &Programs, sizes: &Sizes) -> Result<Results> {
    let mut results = Comparison::default();
    for application in &APPLICATIONS {
        eprintln!("waiting: {}", application.name);
        let contenders = start(application, programs, sizes).await?;
        for number in 0..sizes.rounds {
            let round = Round { number, programs, sizes };
            for contender in round.order(&contenders) {
                load(application, contender, sizes, &mut results).await?;
            }
        }
    }
    results.summarized_by(SUMMARY)
}

/// Returns a cluster for each build, followed by the peer.
async fn start(application: &Application, programs: &Programs, sizes: &Sizes) -> Result<Vec<Contender>> {
    let comparisons = &[USUAL];
    let mut contenders = Vec::new();
    for build in &programs.builds {
        let (Server { subject, system, .. }, address) = Server::coracle_up(build).await?;
        system.write("app/coracle.toml", SETTINGS)?;
        for (name, contents) in application.files {
            let contents = contents.replace("WAITING_MS", &sizes.waiting_ms.to_string());
            system.write(&format!("app/{name}"), contents)?;
        }
        let cluster = Contender { subject, system, address, comparisons };
        cluster.deploy(build).await?;
        contenders.push(cluster);
    }
    if let Some(program) = programs.peer(application.program) {
        let (system, address) = start_peer(application.start, program, &contenders[0].project()).await?;
        contenders.push(Contender { subject: Subject::Peer(application.host), system, address, comparisons });
    }
    Ok(contenders)
}

async fn load(
    application: &Application,
    contender: &Contender,
    sizes: &Sizes,
    results: &mut Comparison,
) -> Result<()> {
    // The first load is a warm-up.
    contender.load(sizes.waiting_clients, sizes.ticks(3.0), None).await?;
    let samples = contender.load(sizes.waiting_clients, sizes.ticks(10.0), None).await?;

    let mut add = |what: &str, unit, value| {
        results.add(&contender.subject, &format!("Waiting {} {what}", application.name), unit, value);
    };
    add("throughput", Unit::PerSecond, samples.rate());
    add("median latency", Unit::Milliseconds, median(&samples.latencies_ms));
    add("p99 latency", Unit::Milliseconds, percentile(&samples.latencies_ms, 99.0));
    add(CPU, Unit::Microseconds, samples.cpu_us());
    add("memory", Unit::Megabytes, contender.system.memory()?.proportional);
    Ok(())
}
