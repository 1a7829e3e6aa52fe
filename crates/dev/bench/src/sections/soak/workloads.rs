//! The load of the soak test. Every iteration uses new names, so that whatever is retained per name accumulates.

use anyhow::{Result, ensure};
use http::StatusCode;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;

use super::cluster::Cluster;
use crate::client::{Api, Format, Http, dial, unless_status};
use crate::objects::{application, idle_application, object, pod, pod_template};
use crate::servers::create_namespace;
use crate::system::RELAXED;

/// The namespace that exists for the whole run.
const NAMESPACE: &str = "soak";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/soak/deployments";
const REPLICAS: usize = 2;

/// Creates the applications that exist for the whole run.
pub async fn deploy(cluster: &Cluster) -> Result<()> {
    let api = cluster.servers[0].admin().await?;
    create_namespace(&api, NAMESPACE).await?;
    let mut web = application("web", REPLICAS);
    // Pods would otherwise wait for abandoned requests.
    web[0]["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] = 2.into();
    for object in idle_application("idle", "1s").iter().chain(&web) {
        api.create(Some(NAMESPACE), object).await?;
    }
    wait_for_response(cluster, "web").await
}

#[derive(Clone, Copy)]
pub enum Workload {
    Traffic,
    Rollout,
    Job,
    Namespace,
    ScaleFromZero,
    Disconnect,
    DeleteEvents,
}

impl Workload {
    pub const ALL: [Self; 7] = [
        Self::Traffic,
        Self::Rollout,
        Self::Job,
        Self::Namespace,
        Self::ScaleFromZero,
        Self::Disconnect,
        Self::DeleteEvents,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Traffic => "Send 20 gateway requests",
            Self::Rollout => "Roll out a Deployment",
            Self::Job => "Run a Job that writes key-value data",
            Self::Namespace => "Create and delete a namespace with workloads",
            Self::ScaleFromZero => "Scale from zero",
            Self::Disconnect => "Drop connections",
            Self::DeleteEvents => "Delete events",
        }
    }

    /// Ticks between iterations.
    pub fn pause_ticks(self) -> f64 {
        match self {
            Self::Traffic => 0.5,
            Self::Job | Self::Namespace | Self::ScaleFromZero => 2.0,
            Self::Rollout | Self::Disconnect => 5.0,
            Self::DeleteEvents => 60.0,
        }
    }

    pub async fn run(self, cluster: &Cluster, iteration: u64) -> Result<()> {
        let api = async || cluster.servers[0].admin().await;
        match self {
            Self::Traffic => send_requests(cluster).await,
            Self::Rollout => roll_out(cluster, &api().await?, iteration).await,
            Self::Job => run_job(cluster, &api().await?, NAMESPACE, iteration).await,
            Self::Namespace => churn_namespace(cluster, &api().await?, iteration).await,
            Self::ScaleFromZero => {
                let path = format!("{DEPLOYMENTS}/idle");
                wait_until(cluster, &api().await?, &path, |workload| workload["spec"]["replicas"] == 0)
                    .await?;
                Http::get_once(cluster.gateway, "idle").await
            }
            Self::Disconnect => drop_connections(cluster).await,
            // Events expire after an hour, so in a shorter run they would look like a leak.
            Self::DeleteEvents => {
                api().await?.delete(&format!("/api/v1/namespaces/{NAMESPACE}/events")).await
            }
        }
    }
}

async fn send_requests(cluster: &Cluster) -> Result<()> {
    let mut connection = Http::connect(cluster.gateway).await?;
    for _ in 0..20 {
        connection.get("web", "/").await?;
    }
    Ok(())
}

async fn roll_out(cluster: &Cluster, api: &Api, iteration: u64) -> Result<()> {
    let path = format!("{DEPLOYMENTS}/web");
    let template = json!({"metadata": {"labels": {"version": iteration.to_string()}}});
    api.patch(&path, &json!({"spec": {"template": template}})).await?;
    wait_until(cluster, api, &path, |deployment| {
        let status = &deployment["status"];
        status["observedGeneration"] == deployment["metadata"]["generation"]
            && ["replicas", "updatedReplicas", "readyReplicas"].iter().all(|count| status[count] == REPLICAS)
    })
    .await
}

async fn run_job(cluster: &Cluster, api: &Api, namespace: &str, iteration: u64) -> Result<()> {
    let mut template = pod_template("counter", "coracle.local/samples/counter:latest");
    template["spec"]["restartPolicy"] = "Never".into();
    let name = format!("counter-{iteration}");
    let spec = json!({"template": template, "ttlSecondsAfterFinished": 60});
    api.create(Some(namespace), &object("batch/v1", "Job", &name, json!({"spec": spec}))).await?;
    let path = format!("/apis/batch/v1/namespaces/{namespace}/jobs/{name}");
    wait_until(cluster, api, &path, |job| job["status"]["succeeded"] == 1).await
}

async fn churn_namespace(cluster: &Cluster, api: &Api, iteration: u64) -> Result<()> {
    let name = format!("churn-{iteration}");
    let used = use_namespace(cluster, api, &name, iteration).await;
    // Retried, since a namespace that a fault left behind would look like a leak.
    let server = &cluster.servers[0];
    let path = format!("/api/v1/namespaces/{name}");
    let delete = async || unless_status(StatusCode::NOT_FOUND, server.admin().await?.delete(&path).await);
    server.system.wait_for("namespace deletion", RELAXED, delete).await?;
    let is_deleted = async || {
        ensure!(unless_status(StatusCode::NOT_FOUND, api.get(&path).await)?.is_none(), "{name} still exists");
        Ok(())
    };
    server.system.wait_for("namespace deletion", RELAXED, is_deleted).await?;
    used
}

/// Runs an application, a Job, and a crashing pod in a new namespace.
async fn use_namespace(cluster: &Cluster, api: &Api, name: &str, iteration: u64) -> Result<()> {
    create_namespace(api, name).await?;
    let crash = pod(name, "crash", "coracle.local/samples/crash:latest");
    for object in application(name, 1).iter().chain([&crash]) {
        api.create(Some(name), object).await?;
    }
    run_job(cluster, api, name, iteration).await?;
    wait_for_response(cluster, name).await?;
    wait_until(cluster, api, &format!("/api/v1/namespaces/{name}/pods/{name}"), |pod| {
        let status = &pod["status"]["containerStatuses"][0];
        ["state", "lastState"].iter().any(|state| status[state]["terminated"].is_object())
    })
    .await
}

/// Abandons a running request, a partial request, and a watch and a TLS handshake on each server.
async fn drop_connections(cluster: &Cluster) -> Result<()> {
    let mut writes: Vec<(_, &[u8])> = vec![
        (cluster.gateway, b"GET /wait HTTP/1.1\r\nhost: web\r\n\r\n"),
        (cluster.gateway, b"POST /echo HTTP/1.1\r\nhost: web\r\ncontent-length: 100\r\n\r\npartial"),
    ];
    writes.extend(cluster.servers.iter().map(|server| (server.endpoint.address, &b"\x16\x03\x01"[..])));
    let mut streams = Vec::new();
    for (address, bytes) in writes {
        let mut stream = dial(address).await?;
        stream.write_all(bytes).await?;
        streams.push(stream);
    }
    for server in &cluster.servers {
        let api = server.admin().await?;
        api.watch("/api/v1/pods?resourceVersion=0", Format::Protobuf).await?.next().await?;
    }
    Ok(())
}

async fn wait_for_response(cluster: &Cluster, host: &str) -> Result<()> {
    cluster.agent.wait_for(host, RELAXED, async || Http::get_once(cluster.gateway, host).await).await
}

/// Polls the object at `path` until it satisfies `condition`.
async fn wait_until(
    cluster: &Cluster,
    api: &Api,
    path: &str,
    condition: impl Fn(&Value) -> bool,
) -> Result<()> {
    let is_satisfied = async || {
        let object = api.get(path).await?;
        ensure!(condition(&object), "the status is {}", object["status"]);
        Ok(())
    };
    cluster.agent.wait_for(path, RELAXED, is_satisfied).await
}
