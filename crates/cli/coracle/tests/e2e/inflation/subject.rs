//! A cluster whose memory and liveness are checked while it works. Work is measured in the cluster's CPU time,
//! so that the machine's load does not matter.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use serde_json::Value;

use super::generate::inflated;
use crate::harness::{Cluster, peak_memory_with_workers_mib};

/// The most resident memory that one object may lead to, in MiB.
const MEMORY_MIB_MAX: u64 = 768;
/// The most CPU time between two responses to `/livez`, in hundredths of a second. An unoptimized build takes
/// several seconds to decode and validate the largest request.
const STALL_TICKS_MAX: u64 = 2000;
/// How much CPU time a cluster that stays busy is observed for, in the same unit.
const OBSERVED_TICKS: u64 = 500;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Subject {
    cluster: Cluster,
    pid: i32,
}

impl Subject {
    pub(super) async fn start() -> Self {
        Self::with_agents(1).await
    }

    pub(super) async fn with_agents(agents: u16) -> Self {
        let cluster = Cluster::start().agents(agents).await.unwrap();
        let pid = cluster.process().pid().as_raw_nonzero().get();
        Self { cluster, pid }
    }

    /// Sends a request with a JSON body, and returns the response.
    pub(super) async fn send(&self, method: &str, path: &str, body: &Value) -> kube::Result<Value> {
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        let request =
            http::Request::builder().method(method).uri(path).header("content-type", "application/json");
        self.cluster.client().request(request.body(body).unwrap()).await
    }

    pub(super) fn client(&self) -> kube::Client {
        self.cluster.client()
    }

    /// Checks whether the API server would accept a seed.
    pub(super) async fn dry_run(&self, seed: &Value) -> kube::Result<Value> {
        self.send("POST", &(collection(seed) + "?dryRun=All"), &inflated(seed, "a", &[], 0)).await
    }

    /// Creates a valid object. Retries, since the Gateway API is installed in the background.
    pub(super) async fn create(&self, object: &Value) {
        let path = collection(object);
        eventually(&path, || async { Ok(self.send("GET", &path, &Value::Null).await?) }).await.unwrap();
        self.send("POST", &path, object).await.unwrap();
    }

    /// Runs `work`. Fails if the cluster exceeds a limit meanwhile.
    pub(super) async fn observe<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let result = tokio::select! {
            result = work => result,
            error = self.watch_limits() => Err(error.unwrap_err()),
        };
        result.with_context(|| {
            self.cluster.process().output().lines().rev().take(5).collect::<Vec<_>>().join("\n")
        })
    }

    /// Waits until the cluster is idle, or has been busy for a while.
    pub(super) async fn settle(&self) -> Result<()> {
        let began = self.cpu_ticks()?;
        let mut previous = began;
        let mut idle_samples = 0;
        while idle_samples < 3 && previous - began < OBSERVED_TICKS {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let now = self.cpu_ticks()?;
            idle_samples = if now - previous <= 1 && !self.is_runnable()? { idle_samples + 1 } else { 0 };
            previous = now;
        }
        self.livez().await
    }

    async fn watch_limits(&self) -> Result<()> {
        loop {
            let began = self.cpu_ticks()?;
            let mut response = std::pin::pin!(self.livez());
            loop {
                let memory = self.peak_memory_mib()?;
                let stall = self.cpu_ticks()? - began;
                ensure!(memory < MEMORY_MIB_MAX, "the cluster used {memory} MiB");
                ensure!(stall < STALL_TICKS_MAX, "no response to /livez during {stall}0 ms of CPU time");
                if let Ok(response) = tokio::time::timeout(SAMPLE_INTERVAL, &mut response).await {
                    break response?;
                }
            }
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }

    async fn livez(&self) -> Result<()> {
        self.cluster.client().request_text(http::Request::get("/livez").body(Vec::new())?).await?;
        Ok(())
    }

    pub(super) fn peak_memory_mib(&self) -> Result<u64> {
        peak_memory_with_workers_mib(self.pid)
    }

    fn cpu_ticks(&self) -> Result<u64> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.pid))?;
        stat.split(' ').skip(13).take(2).map(|ticks| Ok(ticks.parse::<u64>()?)).sum()
    }

    /// Whether a thread is running or waiting for a CPU.
    fn is_runnable(&self) -> Result<bool> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.pid))?.flatten();
        let mut stats = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
        Ok(stats.any(|stat| stat.contains(") R ")))
    }
}

/// The path of an object's collection in the default namespace.
pub(super) fn collection(object: &Value) -> String {
    let version = object["apiVersion"].as_str().unwrap();
    let kind = object["kind"].as_str().unwrap();
    let (group, plain_version) = version.split_once('/').unwrap_or(("", version));
    let resource =
        kube::api::ApiResource::from_gvk(&kube::api::GroupVersionKind::gvk(group, plain_version, kind));
    format!(
        "/{}/{version}/namespaces/default/{}",
        if group.is_empty() { "api" } else { "apis" },
        resource.plural
    )
}
