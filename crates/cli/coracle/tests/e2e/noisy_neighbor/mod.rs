//! Hostile workloads run together on a small node. An application in another namespace must lose no request, and the
//! administrator must be able to delete them.

mod objects;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use serde_json::Value;
use tokio::net::TcpStream;

use crate::harness::{
    Cluster, Process, exponential_component, get_ok, output, peak_memory_mib, send_json, worker_of,
};

const NAMESPACE: &str = "/api/v1/namespaces/hostile";
/// The memory limit of each hostile pod.
const LIMIT_MIB: u64 = 32;
/// What the agent and the worker may use besides: compiled code, and the parts of the binary that these workloads load.
const OVERHEAD_MIB: u64 = 64;
/// More connections than the agent has descriptors for.
const IDLE_CONNECTIONS: usize = 600;
/// Each hostile pod's image, and a part of the status that it must reach.
const PODS: [(&str, &str, &str); 9] = [
    ("headers", "hostile:headers", "OOMKilled"),
    ("batch", "hostile:batch", r#""exitCode":1,"#),
    ("forks", "hostile:forks", r#""running""#),
    ("connections", "hostile:connections", r#""running""#),
    ("zstd", "coracle.local/hostile/zstd", "window"),
    // `ENOSPC` in WASI.
    ("files", "hostile:files", r#""exitCode":51,"#),
    ("nesting", "hostile:nesting", "failed to compile module"),
    ("memhog", "coracle.local/samples/memhog", "OOMKilled"),
    ("spin", "coracle.local/samples/spin", r#""running""#),
];

// Threat model: Noisy neighbors
#[tokio::test]
async fn application_is_unaffected_by_a_hostile_namespace() -> Result<()> {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    load_images(&cluster)?;
    // 1,024 descriptors, and address space for about 100 instances.
    let limits = format!("-n 1024 && ulimit -v {}", (1_u64 << 39) / 1024);
    let agent = Process::try_start(&mut cluster.limited_agent_command("node", &limits))?;
    let application = cluster.serve_hello("node", "default").await?;
    let agent_peak = || peak_memory_mib(agent.pid().as_raw_pid());
    // The application's worker shows what a worker needs without hostile pods.
    let baseline = agent_peak()? + peak_memory_mib(worker_of(&agent, "default")?)?;

    let requests = async {
        loop {
            get_ok(&application).await.context("the application lost a request")?;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let outcome: Result<u64> = tokio::select! {
        lost = requests => lost,
        done = attack_and_delete(&cluster, &agent) => done,
    };
    let peak = outcome.with_context(|| agent.output())? + agent_peak()?;
    let allowed = OVERHEAD_MIB + PODS.len() as u64 * LIMIT_MIB * 5 / 4;
    ensure!(peak <= baseline + allowed, "the agent and the worker grew from {baseline} to {peak} MiB");
    Ok(())
}

fn load_images(cluster: &Cluster) -> Result<()> {
    for (name, wasm) in [
        ("headers", wat::parse_str(include_str!("headers.wat"))?),
        ("batch", wat::parse_str(include_str!("batch.wat"))?),
        ("forks", wat::parse_str(include_str!("forks.wat"))?),
        ("files", wat::parse_str(include_str!("files.wat"))?),
        ("connections", wat::parse_str(include_str!("connections.wat"))?),
        ("nesting", exponential_component()),
    ] {
        let file = cluster.path("module.wasm");
        std::fs::write(&file, wasm)?;
        output(
            &cluster.data("node"),
            &["image", "load", &file.to_string_lossy(), &format!("hostile:{name}")],
        );
    }
    Ok(())
}

/// Returns the peak memory of the hostile namespace's worker in MiB.
async fn attack_and_delete(cluster: &Cluster, agent: &Process) -> Result<u64> {
    cluster.apply_eventually("{apiVersion: v1, kind: Namespace, metadata: {name: hostile}}").await?;
    let flooded = cluster.serve_hello("node", "hostile").await?;
    let worker = worker_of(agent, "hostile")?;
    let mut idle = Vec::new();
    for _ in 0..IDLE_CONNECTIONS {
        idle.extend(TcpStream::connect(&flooded).await);
    }
    let admin = cluster.client();
    objects::push_zstd_bomb(&admin).await?;
    for object in objects::expensive_objects() {
        cluster.apply_eventually(&object.to_string()).await?;
    }
    for (name, image, _) in PODS {
        cluster.apply_eventually(&objects::pod(name, image).to_string()).await?;
    }
    for (name, _, expected) in PODS {
        let has_reached = |pod: &Value| pod["status"]["containerStatuses"].to_string().contains(expected);
        cluster.until_object(&format!("{NAMESPACE}/pods/{name}"), has_reached).await?;
    }
    for expected in ["volumes exceed", "used up its share", "TooManyHosts"] {
        cluster
            .until_object(&format!("{NAMESPACE}/events"), |events| events.to_string().contains(expected))
            .await?;
    }
    let peak = peak_memory_mib(worker).context("a guest has crashed its worker")?;

    send_json(&admin, "DELETE", NAMESPACE, &Value::Null).await?;
    eventually("the namespace and its volumes to be deleted", || async {
        ensure!(send_json(&admin, "GET", NAMESPACE, &Value::Null).await?.0 == 404);
        ensure!(std::fs::read_dir(cluster.data("node").join("node/kubelet/pods"))?.count() == 1);
        Ok(peak)
    })
    .await
}
