//! Random sequences of deployments and server failures under traffic. Every response must come from a healthy release,
//! with the settings of that release.
//!
//! A seed determines the actions, but not their timing. `CORACLE_SIM_SEED` selects one seed.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_apps_api::{App, Release, ReleaseState, State};
use coracle_testkit::eventually;
use http::Request;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use crate::harness::{AGENTS, GUEST_P2, Machines, SERVERS, is_full_sweep, send, try_client_of};

const HELLO: &[u8] = include_bytes!("../../../../../wasm-samples/prebuilt/hello.wasm");
const CRASH: &[u8] = include_bytes!("../../../../../wasm-samples/prebuilt/crash.wasm");
const APP: &str = "/coracle/v1/namespaces/default/apps/web";
/// The host that every good release has.
const HOST: &str = "web.test";
/// The pause between requests, and their maximum number during one action.
const REQUEST_PAUSE: Duration = Duration::from_millis(20);
const REQUESTS_MAX: usize = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Deploy,
    ChangeSettings,
    RollBack,
    DeployCrash,
    /// Its health check fails, but it would respond to the traffic.
    DeployUnhealthy,
    /// It starts, but every request traps.
    LimitMemory,
}

const ACTIONS: [Action; 6] = [
    Action::Deploy,
    Action::ChangeSettings,
    Action::RollBack,
    Action::DeployCrash,
    Action::DeployUnhealthy,
    Action::LimitMemory,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_healthy_releases_respond() -> Result<()> {
    let seeds = match std::env::var("CORACLE_SIM_SEED") {
        Ok(seed) => seed.parse()?..=seed.parse()?,
        Err(_) => 1..=if is_full_sweep() { 10 } else { 1 },
    };
    for seed in seeds {
        let Some(machines) = Machines::new() else { return Ok(()) };
        run(machines, StdRng::seed_from_u64(seed))
            .await
            .with_context(|| format!("CORACLE_SIM_SEED={seed}"))?;
    }
    Ok(())
}

async fn run(machines: Machines, mut random: StdRng) -> Result<()> {
    let mut site = Site::start(machines).await?;
    let mut actions = ACTIONS.repeat(2);
    actions.shuffle(&mut random);
    for (step, action) in (2..).zip(actions) {
        let server = random.random_range(0..SERVERS.len());
        let kill_after = (step % 4 == 0).then(|| Duration::from_millis(random.random_range(0..400)));
        if step % 3 == 0 {
            site.until_idle().await?;
        }
        println!("step {step}: {action:?} on server {server}, which is killed after {kill_after:?}");
        site.step(step, action, server, kill_after)
            .await
            .with_context(|| format!("step {step}: {action:?}"))?;
    }
    Ok(())
}

/// An application whose releases have the number of their step in a variable, a Secret and a host.
struct Site {
    machines: Machines,
    gateway: String,
    /// The steps whose settings have served, in order.
    served: Vec<u32>,
    has_failed_last: bool,
}

impl Site {
    async fn start(mut machines: Machines) -> Result<Self> {
        machines.start_servers("");
        machines.start_agent(AGENTS[0], &format!("{} --gateway-http-port 8080", machines.agent_join_flags()));
        machines.retry(SERVERS[0], "kubectl wait --for condition=Ready node/agent-1").await;
        machines.run(SERVERS[0], "kubectl create secret generic keys --from-literal KEY=0");
        let gateway = format!("{}:8080", machines.ip(AGENTS[0]));
        let mut site = Self { machines, gateway, served: vec![0], has_failed_last: false };
        let options = "secret=keys&env=STEP=0&scaleToZero=2s&host=0.test";
        site.request(0, "PUT", &format!("?wait=true&host={HOST}&{options}"), GUEST_P2.to_vec()).await?;
        // One response then shows both the variable and the Secret.
        site.machines.run(SERVERS[0], "kubectl set env deployment/web 'STAMP=$(STEP)/$(KEY)'");
        site.request(0, "GET", "?wait=true", Vec::new()).await?;
        eventually("the variable to be set", || site.check_hosts(0, 0)).await?;
        site.step(1, Action::Deploy, 0, None).await.map(|()| site)
    }

    async fn step(
        &mut self,
        step: u32,
        action: Action,
        server: usize,
        kill_after: Option<Duration>,
    ) -> Result<()> {
        let patch = format!(r#"kubectl patch secret keys -p '{{"stringData":{{"KEY":"{step}"}}}}'"#);
        self.machines.retry(SERVERS[server], &patch).await;
        let current = *self.served.last().unwrap();
        let expected = match action {
            Action::Deploy | Action::ChangeSettings => Some(step),
            Action::RollBack => {
                self.served.iter().copied().rfind(|release| self.has_failed_last || *release != current)
            }
            _ => None,
        };
        let allowed = Arc::new(Mutex::new(vec![current]));
        let stop = CancellationToken::new();
        allowed.lock().unwrap().extend(expected);
        let traffic = tokio::spawn(traffic(self.gateway.clone(), allowed.clone(), stop.clone()));

        let release = self.submit(step, action, server, kill_after).await?;
        let state = if expected.is_some() { ReleaseState::Serving } else { ReleaseState::Failed };
        ensure!(release.state == state, "{release:?}");
        self.served.extend(expected);
        self.has_failed_last = expected.is_none();
        let serving = expected.unwrap_or(current);
        eventually("only the hosts of the serving release", || self.check_hosts(serving, step)).await?;
        *allowed.lock().unwrap() = vec![serving];
        if kill_after.is_some() {
            self.machines.start_server(SERVERS[server], "");
        }
        stop.cancel();
        traffic.await?
    }

    /// Requests a change without waiting, and returns its release once that has an outcome.
    async fn submit(
        &mut self,
        step: u32,
        action: Action,
        server: usize,
        kill_after: Option<Duration>,
    ) -> Result<Release> {
        let settings = format!("?env=STEP={step}&unset=host&host={step}.test");
        let good = format!("{settings}&host={HOST}");
        let bad = format!("{settings}&healthTimeout=1s");
        let (method, path, body) = match action {
            // A custom section makes it a new module.
            Action::Deploy => ("PATCH", good, [GUEST_P2, b"\0\x06\x01x", &step.to_le_bytes()].concat()),
            Action::ChangeSettings => ("PATCH", good, Vec::new()),
            Action::RollBack => ("POST", "/rollback".to_owned(), Vec::new()),
            Action::DeployCrash => ("PATCH", bad, CRASH.to_vec()),
            Action::DeployUnhealthy => ("PATCH", format!("{bad}&healthPath=/trap"), HELLO.to_vec()),
            Action::LimitMemory => ("PATCH", format!("{bad}&memory=1Mi"), Vec::new()),
        };
        let app: App = serde_json::from_value(self.request(server, method, &path, body).await?)?;
        if let Some(delay) = kill_after {
            tokio::time::sleep(delay).await;
            self.machines.kill(SERVERS[server]);
        }
        eventually("the outcome of the release", || async {
            let mut list = self.request((server + 1) % SERVERS.len(), "GET", "/releases", Vec::new()).await?;
            let release: Release = serde_json::from_value(list["items"][0].take())?;
            ensure!(release.number == app.release && release.state != ReleaseState::Pending, "{release:?}");
            Ok(release)
        })
        .await
    }

    async fn check_hosts(&self, serving: u32, last: u32) -> Result<()> {
        for step in 0..=last {
            let response = get(&self.gateway, &format!("{step}.test")).await?;
            let is_expected =
                if step == serving { is_from(&response, step) } else { response.starts_with("HTTP/1.1 404") };
            ensure!(is_expected, "{step}.test: {response}");
        }
        Ok(())
    }

    async fn until_idle(&self) -> Result<()> {
        eventually("the application to be idle", || async {
            let app: App = serde_json::from_value(self.request(0, "GET", "", Vec::new()).await?)?;
            ensure!(app.replicas + app.ready_replicas == 0 && app.state != State::Progressing, "{app:?}");
            Ok(())
        })
        .await
    }

    async fn request(&self, server: usize, method: &str, path: &str, body: Vec<u8>) -> Result<Value> {
        let client = try_client_of(&self.machines.data(SERVERS[server])).await?;
        let request = Request::builder().method(method).uri(format!("{APP}{path}")).body(body)?;
        let (code, text) = send(&client, request).await?;
        ensure!(code < 300, "{method} {path}: {text}");
        Ok(serde_json::from_str(&text)?)
    }
}

/// Sends requests until it is stopped. Fails unless every response is from one of the allowed steps.
async fn traffic(gateway: String, allowed: Arc<Mutex<Vec<u32>>>, stop: CancellationToken) -> Result<()> {
    for _ in (0..REQUESTS_MAX).take_while(|_| !stop.is_cancelled()) {
        let allowed = allowed.lock().unwrap().clone();
        let response = get(&gateway, HOST).await?;
        ensure!(
            allowed.iter().any(|step| is_from(&response, *step)),
            "expected one of {allowed:?}: {response}"
        );
        tokio::time::sleep(REQUEST_PAUSE).await;
    }
    Ok(())
}

fn is_from(response: &str, step: u32) -> bool {
    response.starts_with("HTTP/1.1 200") && response.lines().any(|line| line == format!("{step}/{step}"))
}

async fn get(gateway: &str, host: &str) -> Result<String> {
    let mut stream = TcpStream::connect(gateway).await?;
    let mut response = String::new();
    let request = format!("GET /?env,STAMP HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.read_to_string(&mut response).await?;
    Ok(response)
}
