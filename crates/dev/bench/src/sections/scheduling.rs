//! Scheduling throughput, from the first pod creation to the last binding.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::Round;
use crate::client::{Api, concurrently};
use crate::objects::{HELLO, object, pod};
use crate::options::Sizes;
use crate::results::{Comparison, Unit};
use crate::servers::{Contender, Server, create_namespace};

pub const SUMMARY: &[&str] = &["Scheduling throughput, plain pods"];

const ZONE: &str = "topology.kubernetes.io/zone";
const HOSTNAME: &str = "kubernetes.io/hostname";
const ZONES: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The number of applications that the pods belong to.
const APPLICATIONS: usize = 15;

pub async fn round(round: &Round<'_>, results: &mut Comparison) -> Result<()> {
    for contender in round.order(Contender::all(round.programs, true)) {
        let server = contender.start().await?;
        measure(&server, round.sizes, results).await?;
    }
    Ok(())
}

async fn measure(server: &Server, sizes: &Sizes, results: &mut Comparison) -> Result<()> {
    let api = server.user().await?;
    for namespace in ["warm-up", "plain", "constrained"] {
        create_namespace(&api, namespace).await?;
    }
    concurrently(0..sizes.nodes, sizes.in_flight, async |index| api.create(None, &node(index)).await).await?;
    schedule(server, &api, "warm-up", sizes.in_flight, sizes).await?;
    sleep(server.flush_time(sizes)).await;
    server.system.lap()?;
    for workload in ["plain", "constrained"] {
        let pods = sizes.scheduled_pods as f64;
        let seconds = schedule(server, &api, workload, sizes.scheduled_pods, sizes).await?;
        sleep(server.flush_time(sizes)).await;
        let cpu_us = server.system.lap()? * 1e6 / pods;
        let mut add = |what: &str, unit, value| {
            results.add(&server.subject, &format!("Scheduling {what}, {workload} pods"), unit, value);
        };
        add("throughput", Unit::PerSecond, pods / seconds);
        add("CPU", Unit::Microseconds, cpu_us);
    }
    Ok(())
}

/// Creates pods in the namespace `workload`, and returns the seconds until all are bound.
async fn schedule(server: &Server, api: &Api, workload: &str, count: usize, sizes: &Sizes) -> Result<f64> {
    // This polls, because kube-apiserver closes a watch that falls behind in such a burst.
    let unbound = format!("/api/v1/namespaces/{workload}/pods?fieldSelector=spec.nodeName%3D&limit=1");
    let create =
        async |index| api.create(Some(workload), &pending_pod(index, workload == "constrained")).await;
    let started_at = Instant::now();
    concurrently(0..count, sizes.in_flight, create).await?;
    let are_bound = async || {
        let list = api.get(&unbound).await?;
        ensure!(list["items"].as_array().is_some_and(Vec::is_empty), "some pods are not bound");
        Ok(())
    };
    server.system.wait_for("the bindings", POLL_INTERVAL, are_bound).await?;
    Ok(started_at.elapsed().as_secs_f64())
}

fn node(index: usize) -> Value {
    let name = format!("node-{index}");
    let fields = json!({
        "metadata": {"labels": {HOSTNAME: name, ZONE: format!("zone-{}", index % ZONES)}},
        "status": {
            "capacity": {"cpu": "32", "memory": "256Gi", "pods": "110"},
            "conditions": [{"type": "Ready", "status": "True"}],
        },
    });
    object("v1", "Node", &name, fields)
}

fn pending_pod(index: usize, is_constrained: bool) -> Value {
    let app = format!("app-{}", index % APPLICATIONS);
    let mut pod = pod(&format!("pod-{index}"), &app, HELLO);
    // New nodes have a `not-ready` taint, which only a controller manager would remove.
    pod["spec"]["tolerations"] = json!([{"operator": "Exists"}]);
    if is_constrained {
        let selector = json!({"matchLabels": {"app": app}});
        pod["spec"]["topologySpreadConstraints"] = json!([
            {"maxSkew": 1, "topologyKey": ZONE, "whenUnsatisfiable": "DoNotSchedule", "labelSelector": selector},
        ]);
        let term = json!({"topologyKey": HOSTNAME, "labelSelector": selector});
        pod["spec"]["affinity"] =
            json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    }
    pod
}
