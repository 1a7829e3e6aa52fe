//! Calls every host function with extreme sizes and counts. The cluster must stay within the pod's memory limit, and
//! `/livez` must keep responding.
//!
//! The calls of components are generated from WIT definitions, so new functions are covered automatically.

mod arguments;
mod component;
mod core_module;
mod interfaces;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_test_support::core_imports::FUNCTIONS;
use coracle_testkit::eventually;
use serde_json::{Value, json};

use crate::harness::{Cluster, is_full_sweep, output, peak_memory_with_workers_mib, send_json};

const PODS: &str = "/api/v1/namespaces/default/pods";
const LIMIT_MIB: u64 = 32;
/// What the cluster may use besides: the parts of its binary that the calls load, and the allocator's caches.
const OVERHEAD_MIB: u64 = 40;
/// Traps that indicate a mistake in the generated arguments, with which the host function never ran.
const ABI_ERRORS: [&str; 5] = ["handle index", "not aligned", "discriminant", "out of bounds", "invalid utf"];

// Threat model: Instances, handles, and host calls; Host call arguments
#[tokio::test]
async fn component_calls_stay_within_the_memory_limit() -> Result<()> {
    let (wasm, cases) = component::generate(time_per_case())?;
    let subject = Subject::start(&wasm).await?;
    subject.create_pod("p", "m").await?;
    let run = async |index: usize| subject.get(&format!("{PODS}/p:8080/proxy/{index}")).await;
    eventually("the first response", || async {
        let response = run(0).await?;
        ensure!(response.0 == 200, "{response:?}: {:?}", subject.get(&format!("{PODS}/p")).await?);
        Ok(())
    })
    .await?;

    let baseline = subject.peak_mib()?;
    for (index, case) in cases.iter().enumerate() {
        let (status, body) = run(index).await?;
        subject.check(baseline).await.with_context(|| case.name.clone())?;
        if status != 200 {
            let (_, log) = subject.get(&format!("{PODS}/p/log?tailLines=20")).await?;
            let reason = log.rsplit("request failed").next().unwrap_or_default();
            let has_run =
                body.contains("the application") && !ABI_ERRORS.iter().any(|error| reason.contains(error));
            ensure!(has_run && !case.is_setup, "{}: {status} {body} {reason:.500}", case.name);
        }
    }
    ensure!(run(0).await?.0 == 200, "the pod no longer serves requests");
    Ok(())
}

// Threat model: Host call arguments
#[tokio::test]
async fn core_module_calls_stay_within_the_memory_limit() -> Result<()> {
    let subject = Subject::start(&core_module::generate(time_per_case())?).await?;
    // Without a running pod, the worker would exit before its memory is measured.
    let idle = json!({"metadata": {"name": "idle"}, "spec": {"containers": [{"name": "c", "image": "coracle.local/samples/hello"}]}});
    subject.cluster.create_pod(idle).await?;
    subject.cluster.ready_pod("default", "idle").await?;

    let run = async |index: usize, function: &str| {
        subject.create_pod(&format!("p{index}"), &format!("m#{function}")).await?;
        eventually(function, || async {
            let pod: Value = serde_json::from_str(&subject.get(&format!("{PODS}/p{index}")).await?.1)?;
            let exit = &pod["status"]["containerStatuses"][0]["state"]["terminated"];
            ensure!(exit.is_object() && exit["reason"] != "StartError", "{pod}");
            Ok(())
        })
        .await
    };
    run(FUNCTIONS.len(), "_start").await?;

    let baseline = subject.peak_mib()?;
    for (index, (function, _)) in FUNCTIONS.into_iter().enumerate() {
        run(index, function).await?;
        subject.check(baseline).await.context(function)?;
    }
    Ok(())
}

fn time_per_case() -> Duration {
    Duration::from_millis(if is_full_sweep() { 500 } else { 50 })
}

/// A cluster with worker processes, with the generated module as an image.
struct Subject {
    cluster: Cluster,
}

impl Subject {
    async fn start(wasm: &[u8]) -> Result<Self> {
        let cluster = Cluster::start().await?;
        let file = tempfile::NamedTempFile::with_suffix(".wasm")?;
        std::fs::write(&file, wasm)?;
        output(cluster.data_dir(), &["image", "push", &file.path().to_string_lossy(), "calls:v1"]);
        Ok(Self { cluster })
    }

    async fn create_pod(&self, name: &str, command: &str) -> Result<()> {
        let container = json!({
            "name": "c", "image": "coracle.local/calls:v1", "command": [command],
            "ports": [{"containerPort": 8080}],
            "resources": {"limits": {"memory": format!("{LIMIT_MIB}Mi")}},
            "volumeMounts": [{"name": "disk", "mountPath": "/disk"}],
        });
        // Some calls block forever.
        let annotations = json!({"http.coracle.dev/timeout-seconds": "2"});
        let pod = json!({
            "metadata": {"name": name, "annotations": annotations},
            "spec": {"restartPolicy": "Never", "containers": [container], "volumes": [{"name": "disk", "emptyDir": {}}]},
        });
        self.cluster.create_pod(pod).await
    }

    async fn get(&self, path: &str) -> Result<(u16, String)> {
        send_json(&self.cluster.client(), "GET", path, &Value::Null).await
    }

    async fn check(&self, baseline: u64) -> Result<()> {
        let peak = self.peak_mib()?;
        let allowed = baseline + OVERHEAD_MIB + LIMIT_MIB * 5 / 4;
        ensure!(peak <= allowed, "the cluster grew from {baseline} to {peak} MiB");
        ensure!(self.get("/livez").await?.0 == 200, "/livez failed");
        Ok(())
    }

    fn peak_mib(&self) -> Result<u64> {
        peak_memory_with_workers_mib(self.cluster.process().pid().as_raw_nonzero().get())
    }
}
