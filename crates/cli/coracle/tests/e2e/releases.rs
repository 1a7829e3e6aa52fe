//! Random sequences of releases of each type and placement, under traffic. The leader is killed in each phase. Every
//! response must come from a healthy release, with the settings of that release.
//!
//! A seed determines the actions, but not their timing. `CORACLE_SIM_SEED` selects one seed.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use futures::future::try_join_all;
use http::Request;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use crate::harness::{AGENTS, Cluster, GUEST_P2, SERVERS, is_full_sweep, send, send_json};

const HELLO: &[u8] = include_bytes!("../../../../../wasm-samples/prebuilt/hello.wasm");
const CRASH: &[u8] = include_bytes!("../../../../../wasm-samples/prebuilt/crash.wasm");
const CLI: &[u8] = include_bytes!("../../../../../wasm-samples/prebuilt/cli.wasm");
const APPS: &str = "/coracle/v1/namespaces/default/apps";
/// The pause between requests, and their maximum number during one action.
const REQUEST_PAUSE: Duration = Duration::from_millis(125);
const REQUESTS_MAX: usize = 4_000;
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
/// The Lease of the leader, which runs the App controller, and the scheduler's.
const LEADER_LEASES: [&str; 2] = ["kube-controller-manager", "kube-scheduler"];

/// Keeps releases in the phase that the label `hold` of their namespace names.
const HOLD_POLICY: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: hold}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [apps.coracle.dev], apiVersions: ['*'], operations: [UPDATE], resources: [releases/status]}]
  validations:
  - expression: "oldObject.?status.?phase.orValue('Pending') != namespaceObject.metadata.labels[?'hold'].orValue('')"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: hold}
spec: {policyName: hold, validationActions: [Deny]}
"#;
const PHASES: [&str; 4] = ["Pending", "Stopping", "Trial", "RollingOut"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Type {
    Service,
    Worker,
    Job,
}

/// An application whose releases have the number of their step in a variable and in a Secret.
struct Subject {
    name: &'static str,
    type_: Type,
    module: &'static [u8],
    settings: &'static str,
}

const SUBJECTS: [Subject; 5] = [
    Subject { name: "web", type_: Type::Service, module: GUEST_P2, settings: "host=web.test&scaleToZero=2s" },
    Subject { name: "files", type_: Type::Service, module: GUEST_P2, settings: "host=files.test&volume=1Mi" },
    Subject { name: "queue", type_: Type::Worker, module: HELLO, settings: "type=worker&healthTimeout=2s" },
    Subject { name: "fleet", type_: Type::Worker, module: HELLO, settings: "type=worker&eachNode=site=a" },
    Subject { name: "report", type_: Type::Job, module: CLI, settings: "type=job&arg=env" },
];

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

impl Action {
    /// A job has no trial, and a worker no health check.
    fn applies_to(self, subject: &Subject) -> bool {
        match self {
            Self::Deploy | Self::ChangeSettings | Self::RollBack => true,
            Self::DeployCrash => subject.type_ != Type::Job,
            Self::DeployUnhealthy | Self::LimitMemory => subject.type_ == Type::Service,
        }
    }

    /// The method, the end of the URL, and the body.
    fn request(self, subject: &Subject, step: u32) -> (&'static str, String, Vec<u8>) {
        let good = format!("?env=STEP={step}");
        let bad = format!("{good}&healthTimeout=1s");
        match self {
            // A custom section makes it a new module.
            Self::Deploy => ("PATCH", good, [subject.module, b"\0\x06\x01x", &step.to_le_bytes()].concat()),
            Self::ChangeSettings => ("PATCH", good, Vec::new()),
            Self::RollBack => ("POST", "/rollback?restoreSecrets=true".to_owned(), Vec::new()),
            Self::DeployCrash if subject.type_ == Type::Worker => ("PATCH", good, CRASH.to_vec()),
            Self::DeployCrash => ("PATCH", format!("{bad}&type=service"), CRASH.to_vec()),
            Self::DeployUnhealthy => ("PATCH", format!("{bad}&healthPath=/trap"), HELLO.to_vec()),
            Self::LimitMemory => ("PATCH", format!("{bad}&memory=1Mi"), Vec::new()),
        }
    }
}

// Threat model: Failed releases
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_healthy_releases_respond() -> Result<()> {
    let seeds = match std::env::var("CORACLE_SIM_SEED") {
        Ok(seed) => seed.parse()?..=seed.parse()?,
        Err(_) => 1..=if is_full_sweep() { 5 } else { 1 },
    };
    for seed in seeds {
        run(StdRng::seed_from_u64(seed)).await.with_context(|| format!("CORACLE_SIM_SEED={seed}"))?;
    }
    Ok(())
}

async fn run(mut random: StdRng) -> Result<()> {
    let mut site = Site::start().await?;
    let mut actions = ACTIONS;
    actions.shuffle(&mut random);
    let mut phases = PHASES;
    phases.shuffle(&mut random);
    // Only these actions take some application through every phase.
    let mut phases = phases.into_iter();
    for (step, action) in (2..).zip(actions) {
        let is_thorough = !matches!(action, Action::DeployUnhealthy | Action::LimitMemory);
        let phase = if is_thorough { phases.next() } else { None };
        site.server = random.random_range(0..SERVERS.len());
        if step % 3 == 0 {
            site.until_idle().await?;
        }
        println!("step {step}: {action:?} on server {}, killing the leader in {phase:?}", site.server);
        site.step(step, action, phase).await.with_context(|| format!("step {step}: {action:?}"))?;
    }
    Ok(())
}

/// A cluster that runs the subjects.
struct Site {
    machines: Cluster,
    gateway: String,
    /// The index of the server that receives requests.
    server: usize,
    /// The steps whose settings have served, in order.
    served: Vec<u32>,
    /// Whether the other servers have to wait for the Leases of the next killed leader to expire.
    awaits_expiry: bool,
}

impl Site {
    async fn start() -> Result<Self> {
        let mut machines = Cluster::start().separate().servers(3).agents(0).await?;
        machines.start_agent(AGENTS[0], &format!("{} --gateway-http-port 8080", machines.agent_join_flags()));
        machines.ready("/api/v1/nodes/agent-1").await?;
        let secret = "{apiVersion: v1, kind: Secret, metadata: {name: keys}, stringData: {KEY: '0'}}";
        machines.apply_eventually(secret).await?;
        machines.apply_eventually(HOLD_POLICY).await?;

        let gateway = format!("{}:8080", machines.ip(AGENTS[0]));
        let mut site = Self { machines, gateway, server: 0, served: vec![0], awaits_expiry: true };
        site.patch("/api/v1/nodes/agent-1", &json!({"metadata": {"labels": {"site": "a"}}})).await?;

        let paths = SUBJECTS
            .map(|one| format!("{APPS}/{}?wait=true&secret=keys&env=STEP=0&{}", one.name, one.settings));
        let requests =
            paths.iter().zip(&SUBJECTS).map(|(path, one)| site.request("PUT", path, one.module.to_vec()));
        try_join_all(requests).await?;
        site.step(1, Action::Deploy, None).await.map(|()| site)
    }

    /// Applies an action to all subjects at once. With a phase, the leader is killed while releases are in it.
    async fn step(&mut self, step: u32, action: Action, phase: Option<&str>) -> Result<()> {
        let keys = json!({"stringData": {"KEY": step.to_string()}});
        self.patch("/api/v1/namespaces/default/secrets/keys", &keys).await?;
        self.hold(phase.unwrap_or_default()).await?;
        let current = *self.served.last().unwrap();
        let expected = match action {
            Action::Deploy | Action::ChangeSettings => Some(step),
            Action::RollBack => self.served.iter().copied().rfind(|served| *served != current),
            _ => None,
        };
        let allowed = Arc::new(Mutex::new([current].into_iter().chain(expected).collect()));
        let stop = CancellationToken::new();
        let traffic = ["web.test", "files.test"].map(|host| {
            tokio::spawn(traffic(self.gateway.clone(), host, Arc::clone(&allowed), stop.clone()))
        });

        let releases = self.submit(step, action).await?;
        let killed = match phase {
            Some(phase) => Some(self.kill_leader(&releases, phase).await?),
            None => None,
        };
        let outcome = if expected.is_some() { "Serving" } else { "Failed" };
        let phases = self.until_phases(&releases, &["Serving", "Failed"]).await?;
        ensure!(phases.iter().all(|phase| phase == outcome), "{releases:?}: {phases:?}");

        self.served.extend(expected);
        let serving = expected.unwrap_or(current);
        for subject in &SUBJECTS {
            self.check(subject, serving).await.with_context(|| subject.name)?;
        }
        *allowed.lock().unwrap() = vec![serving];
        if let Some(server) = killed {
            self.machines.start_server(server, "--backup-interval=0s");
        }
        stop.cancel();
        try_join_all(traffic).await?.into_iter().collect()
    }

    /// Requests the changes without waiting, and returns the names of their releases.
    async fn submit(&self, step: u32, action: Action) -> Result<Vec<String>> {
        let mut releases = Vec::new();
        for subject in SUBJECTS.iter().filter(|subject| action.applies_to(subject)) {
            let (method, end, body) = action.request(subject, step);
            let app = self.request(method, &format!("{APPS}/{}{end}", subject.name), body).await?;
            releases.push(format!("{}-{}", subject.name, app["release"]));
        }
        Ok(releases)
    }

    /// Kills the leader once each release is in the phase, or has ended without entering it. Returns its name.
    async fn kill_leader(&mut self, releases: &[String], phase: &str) -> Result<&'static str> {
        let phases = self.until_phases(releases, &[phase, "Serving", "Failed"]).await?;
        ensure!(phases.iter().any(|one| one == phase), "{releases:?}: {phases:?}");
        let lease = self.get(&format!("{LEASES}/{}", LEADER_LEASES[0])).await?;
        let holder = lease["spec"]["holderIdentity"].as_str().context("no leader")?.to_owned();
        let identity = |server| std::fs::read_to_string(self.machines.data(server).join("identity")).unwrap();
        let leader =
            SERVERS.iter().position(|server| identity(server) == holder).with_context(|| holder.clone())?;
        self.machines.kill(SERVERS[leader]);
        self.server = (leader + 1) % SERVERS.len();
        self.hold("").await?;

        // An expiry takes 15 seconds, so outside a full sweep, only the first failover includes one.
        if !self.awaits_expiry {
            self.release_leases(&holder).await?;
        }
        self.awaits_expiry = is_full_sweep();
        Ok(SERVERS[leader])
    }

    /// Releases the Leases of a killed server, once the node is reachable without that server.
    async fn release_leases(&self, identity: &str) -> Result<()> {
        eventually("the node to be reachable", || async {
            let path = "/api/v1/nodes/agent-1/proxy/healthz";
            let (code, text) = send_json(&self.client(), "GET", path, &Value::Null).await?;
            ensure!(code == 200, "{text}");
            Ok(())
        })
        .await?;

        for name in LEADER_LEASES {
            let path = format!("{LEASES}/{name}");
            eventually(&format!("the Lease {name} to be released"), || async {
                let lease = self.request("GET", &path, Vec::new()).await?;
                if lease["spec"]["holderIdentity"] != identity {
                    return Ok(());
                }
                let metadata = json!({"resourceVersion": lease["metadata"]["resourceVersion"]});
                self.try_patch(&path, &json!({"metadata": metadata, "spec": {"holderIdentity": ""}})).await
            })
            .await?;
        }
        Ok(())
    }

    async fn hold(&self, phase: &str) -> Result<()> {
        self.patch("/api/v1/namespaces/default", &json!({"metadata": {"labels": {"hold": phase}}})).await
    }

    /// Waits until each release is in one of the phases, and returns which.
    async fn until_phases(&self, releases: &[String], accepted: &[&str]) -> Result<Vec<String>> {
        let mut phases = Vec::new();
        for name in releases {
            let path = format!("/apis/apps.coracle.dev/v1alpha1/namespaces/default/releases/{name}");
            let what = format!("release {name} to be in {accepted:?}");
            let phase = eventually(&what, || async {
                let release = self.request("GET", &path, Vec::new()).await?;
                let phase = release["status"]["phase"].as_str().unwrap_or("Pending");
                ensure!(accepted.contains(&phase), "{release}");
                Ok(phase.to_owned())
            });
            phases.push(phase.await?);
        }
        Ok(phases)
    }

    /// Checks that a subject runs only with the settings of this step.
    async fn check(&self, subject: &Subject, step: u32) -> Result<()> {
        let name = subject.name;
        if subject.type_ == Type::Job {
            let run = self.request("POST", &format!("{APPS}/{name}/runs?wait=true"), Vec::new()).await?;
            ensure!(run["state"] == "Succeeded", "{run}");
            let log = run["stdout"].as_str().context("no output")?;
            let has = |variable: &str| log.lines().any(|line| line == format!("{variable}={step}"));
            ensure!(has("STEP") && has("KEY"), "{log}");
            return Ok(());
        }
        let path = format!("/api/v1/namespaces/default/pods?labelSelector=app.kubernetes.io/name={name}");
        eventually("only pods of the serving release", || async {
            let list = self.request("GET", &path, Vec::new()).await?;
            let pods = list["items"].as_array().context("no items")?;
            let is_current = |pod: &Value| {
                let variables = pod["spec"]["containers"][0]["env"].as_array().unwrap();
                variables.contains(&json!({"name": "STEP", "value": step.to_string()}))
                    && pod["status"]["phase"] == "Running"
            };
            ensure!(!pods.is_empty() && pods.iter().all(is_current), "{list}");
            Ok(())
        })
        .await
    }

    async fn until_idle(&self) -> Result<()> {
        eventually("the application to be idle", || async {
            let app = self.request("GET", &format!("{APPS}/web"), Vec::new()).await?;
            ensure!(app["status"]["replicas"] == 0, "{app}");
            Ok(())
        })
        .await
    }

    async fn get(&self, path: &str) -> Result<Value> {
        eventually(path, || self.request("GET", path, Vec::new())).await
    }

    async fn patch(&self, path: &str, patch: &Value) -> Result<()> {
        eventually(path, || self.try_patch(path, patch)).await
    }

    async fn try_patch(&self, path: &str, patch: &Value) -> Result<()> {
        let (code, text) = send_json(&self.client(), "PATCH", path, patch).await?;
        ensure!(code == 200, "{text}");
        Ok(())
    }

    fn client(&self) -> kube::Client {
        self.machines.client_of(self.server)
    }

    async fn request(&self, method: &str, path: &str, body: Vec<u8>) -> Result<Value> {
        let (code, text) =
            send(&self.client(), Request::builder().method(method).uri(path).body(body)?).await?;
        ensure!(code < 300, "{method} {path}: {text}");
        Ok(serde_json::from_str(&text)?)
    }
}

/// Sends requests until it is stopped. Fails unless every response is from one of the allowed steps.
async fn traffic(
    gateway: String,
    host: &str,
    allowed: Arc<Mutex<Vec<u32>>>,
    stop: CancellationToken,
) -> Result<()> {
    for variable in ["STEP", "KEY"].iter().cycle().take(REQUESTS_MAX).take_while(|_| !stop.is_cancelled()) {
        let allowed = allowed.lock().unwrap().clone();
        let mut stream = TcpStream::connect(&gateway).await?;
        let request = format!("GET /?env,{variable} HTTP/1.0\r\nhost: {host}\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;

        let is_ok = response.split(' ').nth(1) == Some("200");
        let is_allowed = allowed.iter().any(|step| response.ends_with(&format!("\r\n\r\n{step}")));
        ensure!(is_ok && is_allowed, "{host}: expected {variable} to be one of {allowed:?}: {response}");
        tokio::time::sleep(REQUEST_PAUSE).await;
    }
    Ok(())
}
