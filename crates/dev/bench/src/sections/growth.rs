//! Grows a cluster of fake nodes in equal steps, to show costs that rise with its size.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use http::Method;
use tokio::time::sleep;

use crate::client::{Api, Format, concurrently};
use crate::machine::is_memory_low;
use crate::objects::application;
use crate::options::Sizes;
use crate::programs::{Build, Programs};
use crate::results::{End, Growth, Step, rounded};
use crate::servers::{Server, create_namespace, start_etcd};
use crate::statistics::{elapsed_ms, median};
use crate::system::{RELAXED, System};

/// How often progress and free memory are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub async fn measure(programs: &Programs, sizes: &Sizes) -> Result<Vec<Growth>> {
    let build = &programs.builds[0];
    let etcd = programs.peer("etcd");
    let started_at = Instant::now();
    let limit = Duration::from_secs(sizes.growth_minutes as u64 * 60);
    let share = if etcd.is_some() { limit / 2 } else { limit };
    let mut runs = vec![grow(build, None, started_at + share, sizes).await?];
    if etcd.is_some() {
        runs.push(grow(build, etcd, started_at + limit, sizes).await?);
    }
    Ok(runs)
}

async fn grow(build: &Build, etcd: Option<&Path>, deadline: Instant, sizes: &Sizes) -> Result<Growth> {
    let store = if etcd.is_some() { "External etcd" } else { "Embedded store" };
    let mut system = System::new()?;
    let mut arguments = vec!["up".to_owned(), format!("--fake-nodes={}", sizes.growth_nodes)];
    if let Some(etcd) = etcd {
        arguments.push(format!("--datastore-endpoints={}", start_etcd(&mut system, etcd).await?));
    }
    let server = Server::coracle(system, build, &arguments).await?;
    let mut idle_cpu_percent = None;
    let mut steps = Vec::new();
    let add_steps = async {
        idle_cpu_percent = Some(measure_idle(&server, sizes).await?);
        for index in 0..sizes.growth_pods / sizes.growth_step {
            let step = step(&server, index, sizes).await?;
            eprintln!(
                "growth: {store}: {} pods, {:.0} per second, {:.2} ms of CPU each, {:.0} MB",
                step.pods, step.pods_per_second, step.cpu_ms_per_pod, step.memory_mb
            );
            steps.push(step);
        }
        Ok(End::Target)
    };
    let end = tokio::select! {
        end = add_steps => end,
        end = reach_limit(&server.system, deadline) => end,
    };
    // The steps before an error are still worth saving.
    let end = end.unwrap_or_else(|error| End::Error(format!("{error:#}")));
    Ok(Growth { store: store.to_owned(), idle_cpu_percent, steps, end })
}

/// Returns the percentage of a core that the cluster uses without pods, over one period of Lease renewals.
async fn measure_idle(server: &Server, sizes: &Sizes) -> Result<f64> {
    let api = server.admin().await?;
    let have_leases = async || {
        let count = api.count("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases").await?;
        ensure!(count >= sizes.growth_nodes as u64, "only {count} nodes have a Lease");
        Ok(())
    };
    server.system.wait_for("the fake nodes", RELAXED, have_leases).await?;
    sleep(sizes.ticks(10.0)).await;
    server.system.lap()?;
    let started_at = Instant::now();
    sleep(sizes.ticks(10.0)).await;
    Ok(rounded(server.system.lap()? * 100.0 / started_at.elapsed().as_secs_f64()))
}

async fn reach_limit(system: &System, deadline: Instant) -> Result<End> {
    while Instant::now() < deadline {
        system.ensure_running()?;
        if is_memory_low()? {
            return Ok(End::MemoryLimit);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(End::TimeLimit)
}

/// Fills a new namespace with Deployments and Services, and waits until their pods are Ready.
async fn step(server: &Server, index: usize, sizes: &Sizes) -> Result<Step> {
    let api = server.admin().await?;
    let namespace = format!("step-{index}");
    server.system.lap()?;
    let started_at = Instant::now();
    create_namespace(&api, &namespace).await?;
    let create = async |number| {
        let [mut deployment, service, _] = application(&format!("app-{number}"), sizes.growth_replicas);
        // Probes of earlier pods would add to the cost of each step.
        deployment["spec"]["template"]["spec"]["containers"][0]["readinessProbe"].take();
        api.create(Some(&namespace), &service).await?;
        api.create(Some(&namespace), &deployment).await
    };
    concurrently(0..sizes.growth_step / sizes.growth_replicas, sizes.in_flight, create).await?;
    while ready_pods(&api, &namespace).await? < sizes.growth_step as u64 {
        sleep(POLL_INTERVAL).await;
    }
    let seconds = started_at.elapsed().as_secs_f64();
    let pods = sizes.growth_step as f64;
    Ok(Step {
        pods: (index + 1) * sizes.growth_step,
        pods_per_second: rounded(pods / seconds),
        cpu_ms_per_pod: rounded(server.system.lap()? * 1e3 / pods),
        memory_mb: rounded(server.system.memory()?.proportional),
        namespace_list_ms: list_ms(&api, &format!("/api/v1/namespaces/{namespace}/pods")).await?,
        first_page_ms: list_ms(&api, "/api/v1/pods?limit=500").await?,
    })
}

async fn ready_pods(api: &Api, namespace: &str) -> Result<u64> {
    let list =
        api.get(&format!("/apis/apps/v1/namespaces/{namespace}/deployments?resourceVersion=0")).await?;
    let deployments = list["items"].as_array().context("missing items")?;
    // The field is omitted when it is zero.
    Ok(deployments.iter().filter_map(|deployment| deployment["status"]["readyReplicas"].as_u64()).sum())
}

async fn list_ms(api: &Api, path: &str) -> Result<f64> {
    let mut latencies = Vec::new();
    for _ in 0..3 {
        let started_at = Instant::now();
        api.call(Method::GET, path, Format::Json, Vec::new()).await?;
        latencies.push(elapsed_ms(started_at));
    }
    Ok(rounded(median(&latencies)))
}
