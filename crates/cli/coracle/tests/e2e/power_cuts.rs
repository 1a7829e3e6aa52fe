//! The power-cut sweep: a server and an agent are killed under load, and lose what they had not synced. See
//! `coracle_util::durable::simulation`.
//!
//! A normal run makes a few cuts. `CORACLE_FULL_SWEEP=1` makes 500, and `CORACLE_POWER_CUTS` any number. The
//! choices are seeded by `CORACLE_SIM_SEED`, but where a cut lands also depends on timing.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use coracle_pki::tls;
use coracle_testkit::eventually;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::appliance::{Appliance, NAMESPACE, files_below};
use crate::harness::{
    Cluster, GUEST_P2, Machine, Process, WITHOUT_WORKERS, coracle, cut_power, is_full_sweep, send_json,
    try_stdout,
};

/// Cuts per cluster in a long sweep. Clusters run in parallel, since they mostly wait.
const CUTS_PER_CLUSTER: u64 = 126;
/// The longest time under load before a cut, in milliseconds. It spans the delay of background syncs.
const LOAD_MS_MAX: u64 = 2000;
/// How long the agent may take to compile the toolbox. It does so only if the cache that tests share lacks the code,
/// and at a lower priority than the tests that run alongside.
const COMPILE_TIMEOUT: Duration = Duration::from_secs(600);
/// More syncs than the first start of a server or an agent makes.
const FIRST_START_SYNCS: u64 = 48;
/// A module that exits immediately.
const TINY_MODULE: &[u8] = b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x03\x02\x01\0\x05\x03\x01\0\x01\x07\x13\x02\x06_start\0\0\x06memory\x02\0\x0a\x04\x01\x02\0\x0b";

/// Two guests that print a counter once it is durable: one through `wasi:keyvalue`, and one with fsync.
const WRITERS: &str = r#"
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
---
apiVersion: v1
kind: Pod
metadata: {name: counter}
spec:
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
  - {name: c, image: coracle.local/samples/counter, args: [/data/bucket], env: [{name: GREETING, value: saved}], volumeMounts: [{name: data, mountPath: /data}]}
---
apiVersion: v1
kind: Pod
metadata: {name: syncer}
spec:
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
  - name: c
    image: coracle.local/samples/toolbox:latest
    volumeMounts: [{name: data, mountPath: /data}]
    command: [sh, -c, 'n=$(cat /data/n || echo 0); while true; do n=$((n + 1)); echo $n | dd of=/data/n conv=notrunc,fsync 2>/dev/null && echo saved $n; sleep 0.3; done']
"#;

/// An application with the default key-value store, and blobs on a volume.
const STATEFUL_APPLICATION: &str = r"
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {type: NodePort, selector: {app: web}, ports: [{port: 8080, nodePort: 30080}]}}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers: [{name: c, image: 'coracle.local/default/web:v1', volumeMounts: [{name: data, mountPath: /data}]}]
";

/// One cluster, and what it has acknowledged.
struct Sweep {
    appliance: Appliance,
    /// The last version of the ConfigMap that was sent, and the last that was acknowledged.
    sent_version: u64,
    acknowledged_version: u64,
    /// The version that the reader started with last. Its volume never goes back further.
    mounted_version: u64,
    /// The last tag that the registry acknowledged, unless a pod has run it.
    pushed_tag: Option<u64>,
}

#[tokio::test]
async fn server_and_agent_survive_power_cuts_under_load() -> Result<()> {
    let default = if is_full_sweep() { 500 } else { 4 };
    let cuts: u64 = std::env::var("CORACLE_POWER_CUTS").map_or(Ok(default), |count| count.parse())?;
    let first_seed: u64 = std::env::var("CORACLE_SIM_SEED").map_or(Ok(0), |seed| seed.parse())?;
    let clusters = (0..cuts.div_ceil(CUTS_PER_CLUSTER)).map(|index| {
        let own = CUTS_PER_CLUSTER.min(cuts - index * CUTS_PER_CLUSTER);
        // Each has a thread, because cutting the power blocks.
        let runtime = tokio::runtime::Handle::current();
        tokio::task::spawn_blocking(move || runtime.block_on(Sweep::run(first_seed + index, own)))
    });
    futures::future::try_join_all(clusters).await?.into_iter().collect()
}

impl Sweep {
    async fn run(seed: u64, cuts: u64) -> Result<()> {
        let (appliance, server, agent) = Appliance::set_up().await?;
        let modules =
            ["images/prebuilt/toolbox", "images/prebuilt/coreutils", "wasm-samples/prebuilt/counter"];
        appliance
            .copy_code(&modules.map(|name| Path::new(env!("CORACLE_ROOT")).join(format!("{name}.wasm"))))?;
        appliance.cluster.apply_eventually(WRITERS).await?;
        let started_at = Instant::now();
        while let Err(error) = appliance.cluster.ready(&format!("{NAMESPACE}/pods/syncer")).await {
            // The error contains the pod's last state.
            let is_compiling = error.to_string().contains(r#""reason":"Compiling""#);
            ensure!(is_compiling && started_at.elapsed() < COMPILE_TIMEOUT, "{error:#}");
        }
        let mut sweep = Self {
            appliance,
            sent_version: 0,
            acknowledged_version: 0,
            mounted_version: 0,
            pushed_tag: None,
        };
        sweep.wait_for_writers().await?;
        server.stop();
        agent.stop();
        let mut rng = StdRng::seed_from_u64(seed);
        for cut in (0..cuts).step_by(2) {
            let round = async {
                let machines = sweep.boot_and_verify().await?;
                sweep.cut_under_load(machines, &mut rng).await?;
                // This cut lands between two syncs, often during recovery from the last one.
                let machines =
                    [sweep.boot_agent(rng.random_range(0..80))?, sweep.boot_server(rng.random_range(0..80))?];
                sweep.cut_under_load(machines, &mut rng).await
            };
            round
                .await
                .with_context(|| format!("seed {seed}, after {cut} cuts"))
                .inspect_err(|error| eprintln!("{error:#}"))?;
            eprintln!("seed {seed}: {} cuts", cut + 2);
        }
        sweep.boot_and_verify().await.map(drop)
    }

    fn boot_agent(&self, syncs_max: u64) -> Result<Machine> {
        self.appliance.clear_logs()?;
        let mut command = self.appliance.agent_command();
        command.arg(WITHOUT_WORKERS);
        Machine::boot(&self.appliance.cluster.data("edge"), command, syncs_max)
    }

    fn boot_server(&self, syncs_max: u64) -> Result<Machine> {
        Machine::boot(
            &self.appliance.cluster.data("server-1"),
            self.appliance.cluster.server_command("server-1", &[]),
            syncs_max,
        )
    }

    /// Checks that the agent works offline, and then that the server has kept everything it acknowledged.
    async fn boot_and_verify(&mut self) -> Result<[Machine; 2]> {
        let agent = self.boot_agent(u64::MAX)?;
        let version = self.appliance.wait_until_working().await.with_context(|| agent.process.output())?;
        ensure!(
            (self.mounted_version..=self.sent_version).contains(&version),
            "the pod has version {version}"
        );
        self.mounted_version = version;
        self.wait_for_writers().await.with_context(|| agent.process.output())?;

        let server = self.boot_server(u64::MAX)?;
        ensure!(server.process.has_started()?, "{}", server.process.output());
        let cluster = &self.appliance.cluster;
        let settings = cluster.until_object(&format!("{NAMESPACE}/configmaps/settings"), |_| true).await?;
        let stored: u64 = settings["data"]["version"].as_str().context("no version")?.parse()?;
        ensure!(
            (self.acknowledged_version..=self.sent_version).contains(&stored),
            "the server has version {stored}"
        );
        cluster
            .until_object(&format!("{NAMESPACE}/secrets/password"), |secret| secret["data"]["a"].is_string())
            .await?;

        // A new pod shows that the agent is connected, and that the last image is intact.
        let image = self.pushed_tag.take().map_or("coracle.local/samples/cli".to_owned(), tiny_image);
        let name = eventually("a pod to be created", || self.create_pod(&image)).await?;
        let succeeded = cluster.until_object(&name, |pod| pod["status"]["phase"] == "Succeeded");
        succeeded.await.with_context(|| agent.process.output())?;
        let churn = format!("{NAMESPACE}/pods?labelSelector=role=churn");
        send_json(&cluster.client(), "DELETE", &churn, &Value::Null).await?;
        Ok([agent, server])
    }

    async fn cut_under_load(&mut self, mut machines: [Machine; 2], rng: &mut StdRng) -> Result<()> {
        let duration = Duration::from_millis(rng.random_range(0..LOAD_MS_MAX));
        if machines[1].process.has_started()? {
            let load = async {
                // A request fails once the server has lost power.
                while machines[0].process.child.try_wait().unwrap().is_none()
                    && self.apply_load().await.is_ok()
                {}
            };
            let _ = tokio::time::timeout(duration, load).await;
        }
        let disks = machines.map(Machine::halt);
        let saved = ["counter", "syncer"].map(|pod| self.last_saved(pod));
        disks.into_iter().try_for_each(|disk| cut_power(disk, rng))?;
        let volumes = self.appliance.cluster.data("edge").join("edge/kubelet/local-path");
        for (name, saved) in ["runs%2Fso%20far", "n"].into_iter().zip(saved) {
            let file = files_below(&volumes).into_iter().find(|file| file.ends_with(name)).context(name)?;
            let stored: u64 = fs::read_to_string(volumes.join(file))?.trim().parse().context(name)?;
            ensure!(Some(stored) >= saved, "{name} is {stored}, but the guest had saved {saved:?}");
        }
        Ok(())
    }

    /// Updates the reader's volume, and every few times pushes and runs a new image.
    async fn apply_load(&mut self) -> Result<()> {
        self.sent_version += 1;
        let version = self.sent_version;
        let appliance = &self.appliance;
        appliance
            .patch(
                &format!("{NAMESPACE}/configmaps/settings"),
                &json!({"data": {"version": version.to_string()}}),
            )
            .await?;
        self.acknowledged_version = version;
        // Editing a pod refreshes its volumes.
        let edit = json!({"metadata": {"annotations": {"version": version.to_string()}}});
        appliance.patch(&format!("{NAMESPACE}/pods/reader"), &edit).await?;
        if version.is_multiple_of(8) {
            let module = appliance.cluster.path("tiny.wasm");
            // A custom section makes the module unique.
            fs::write(&module, [TINY_MODULE, b"\0\x0a\x01v", &version.to_le_bytes()].concat())?;
            appliance.push(&module, &tiny_image(version))?;
            self.pushed_tag = Some(version);
            self.create_pod(&tiny_image(version)).await?;
        }
        Ok(())
    }

    /// Returns the new pod's path.
    async fn create_pod(&self, image: &str) -> Result<String> {
        let pod = json!({"metadata": {"generateName": "churn-", "labels": {"role": "churn"}},
            "spec": {"nodeName": "edge", "restartPolicy": "OnFailure", "containers": [{"name": "c", "image": image}]}});
        let (code, body) =
            send_json(&self.appliance.cluster.client(), "POST", &format!("{NAMESPACE}/pods"), &pod).await?;
        ensure!(code == 201, "{body}");
        let created: Value = serde_json::from_str(&body)?;
        Ok(format!("{NAMESPACE}/pods/{}", created["metadata"]["name"].as_str().context("no name")?))
    }

    async fn wait_for_writers(&self) -> Result<()> {
        eventually("the guests to save their counters", || async {
            ["counter", "syncer"]
                .into_iter()
                .try_for_each(|pod| self.last_saved(pod).map(drop).with_context(|| self.appliance.log(pod)))
        })
        .await
    }

    fn last_saved(&self, pod: &str) -> Option<u64> {
        self.appliance.log(pod).lines().filter_map(|line| line.strip_prefix("saved ")?.parse().ok()).max()
    }
}

fn tiny_image(tag: u64) -> String {
    format!("coracle.local/default/tiny:{tag}")
}

#[tokio::test]
async fn pod_has_its_updated_config_map_after_a_power_cut() -> Result<()> {
    let (appliance, server, agent) = Appliance::set_up().await?;
    agent.stop();
    appliance.clear_logs()?;
    let data = appliance.cluster.data("edge");
    let agent = Machine::boot(&data, appliance.agent_command(), u64::MAX)?;
    appliance.wait_until_working().await?;
    appliance.patch(&format!("{NAMESPACE}/configmaps/settings"), &json!({"data": {"version": "1"}})).await?;
    appliance
        .patch(&format!("{NAMESPACE}/pods/reader"), &json!({"metadata": {"annotations": {"a": "b"}}}))
        .await?;
    eventually("the old version to be replaced", || async {
        let files = files_below(&data).into_iter().filter(|file| file.ends_with("version"));
        ensure!(files.map(|file| fs::read(data.join(file)).ok()).eq([Some(b"1".to_vec())]));
        Ok(())
    })
    .await?;
    drop(server);
    agent.halt().cut_power(&mut || false)?;

    appliance.clear_logs()?;
    let _agent = Process::try_start(&mut appliance.agent_command())?;
    ensure!(appliance.wait_until_working().await? == 1);
    Ok(())
}

#[tokio::test]
async fn acknowledged_keys_and_blobs_survive_power_cuts() -> Result<()> {
    let cluster = Cluster::machines();
    let call = async |query: &str| -> Result<String> {
        let mut stream = TcpStream::connect((cluster.ip("edge"), 30080)).await?;
        let mut response = String::new();
        stream.write_all(format!("GET /?{query} HTTP/1.0\r\nhost: web\r\n\r\n").as_bytes()).await?;
        stream.read_to_string(&mut response).await?;
        Ok(response.split_once("\r\n\r\n").context("no response")?.1.to_owned())
    };
    for round in 1..=2 {
        let server =
            Machine::boot(&cluster.data("server-1"), cluster.server_command("server-1", &[]), u64::MAX)?;
        ensure!(server.process.has_started()?, "{}", server.process.output());
        let mut join = cluster.agent_command("edge", &[]);
        join.arg(WITHOUT_WORKERS);
        if round == 1 {
            join.args(["--server", &cluster.url(), "--token", &cluster.token()]);
            let module = cluster.path("web.wasm");
            fs::write(&module, GUEST_P2)?;
            try_stdout(
                coracle(&cluster.data("server-1"), &["image", "push"]).arg(module).arg("default/web:v1"),
            )?;
            cluster.apply_eventually(STATEFUL_APPLICATION).await?;
        }
        let agent = Machine::boot(&cluster.data("edge"), join, u64::MAX)?;
        eventually("the application to serve", || call("get,default,n")).await?;
        let content = round.to_string();
        assert_eq!(call(&format!("blob,name,{content}")).await?, content);
        assert_eq!(call("increment,default,n").await?, content);
        [server, agent].map(Machine::halt).into_iter().try_for_each(|disk| disk.cut_power(&mut || false))?;

        let volumes = cluster.data("edge").join("edge/kubelet/local-path");
        let blob = files_below(&volumes).into_iter().find(|file| file.ends_with("blobs/photos/name"));
        assert_eq!(fs::read_to_string(volumes.join(blob.context("the blob is missing")?))?, content);
    }
    Ok(())
}

#[tokio::test]
async fn first_start_survives_a_power_cut_at_any_sync() -> Result<()> {
    let cluster = Cluster::machines().with_cold_caches();
    let mut rng = StdRng::seed_from_u64(0);
    for syncs_max in (0..FIRST_START_SYNCS)
        .skip(if is_full_sweep() { 0 } else { 9 })
        .step_by(if is_full_sweep() { 1 } else { 16 })
    {
        let mut interrupt = |name: &str, command: Command| {
            let machine = Machine::boot(&cluster.data(name), command, syncs_max)?;
            machine.process.has_started()?;
            cut_power(machine.halt(), &mut rng)
        };
        interrupt("server-1", cluster.server_command("server-1", &[]))?;
        let server = Process::try_start(&mut cluster.server_command("server-1", &[])).context(syncs_max)?;
        let token = cluster.token();
        let join = || {
            let mut command = cluster.agent_command("edge", &[]);
            command.args(["--server", &cluster.url(), "--token", &token]);
            command
        };
        interrupt("edge", join())?;
        let agent = Process::try_start(&mut join()).context(syncs_max)?;
        cluster.until_object("/api/v1/nodes/edge", |_| true).await.with_context(|| agent.output())?;
        drop((server, agent));
        ["server-1", "edge"].into_iter().try_for_each(|name| fs::remove_dir_all(cluster.data(name)))?;
    }
    Ok(())
}

#[tokio::test]
async fn ca_renewal_survives_a_power_cut() -> Result<()> {
    let Some(openssl) = coracle_test_support::tool("openssl") else { return Ok(()) };
    let cluster = Cluster::machines().with_cold_caches();
    let data = cluster.data("server-1");
    let files = ["ca", "peer-ca", "front-proxy-ca"].map(|name| data.join(format!("pki/{name}.crt")));
    // The first cut lands about when the store has been written, and the second between two certificate files.
    for syncs_max in [14, 22] {
        cluster.launch_server(&[]).stop();
        let mut expiring = Vec::new();
        for file in &files {
            let mut shorten = Command::new(&openssl);
            shorten.args(["x509", "-days", "30", "-in"]).arg(file);
            let pem = try_stdout(shorten.arg("-signkey").arg(file.with_extension("key")))?;
            fs::write(file, &pem)?;
            expiring.push(pem);
        }
        let machine = Machine::boot(&data, cluster.server_command("server-1", &[]), syncs_max)?;
        ensure!(!machine.process.has_started()?, "the server started within {syncs_max} syncs");
        machine.halt().cut_power(&mut || false)?;

        let server = Process::try_start(&mut cluster.server_command("server-1", &[])).context(syncs_max)?;
        for (file, old) in files.iter().zip(&expiring) {
            let new = fs::read_to_string(file)?;
            assert_eq!(tls::fingerprint(&new)?, tls::fingerprint(old)?);
            assert!(tls::validity(&new)?.1 > tls::validity(old)?.1, "{} was not renewed", file.display());
        }
        drop(server);
        fs::remove_dir_all(&data)?;
    }
    Ok(())
}
