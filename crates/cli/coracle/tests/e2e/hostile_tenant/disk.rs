//! Pods that try to fill the disk, and another program that does.

use std::io::Write as _;

use anyhow::{Result, ensure};
use coracle_testkit::eventually;
use coracle_util::disk_reserve::Unreserved;
use http::Request;
use serde_json::{Value, json};

use super::objects::pod;
use crate::harness::{Cluster, get_ok, send, send_json};
use crate::hostile_images::inputs::{Tenant, expanding_layer};

const TOOLBOX: &str = "coracle.local/samples/toolbox";

// Threat model: Disk reserve
#[tokio::test]
async fn deletions_work_on_a_full_disk_and_the_cluster_recovers() -> Result<()> {
    let Some(builder) = Cluster::start().small_disk(200) else { return Ok(()) };
    let cluster = builder.await?;
    let staying = Tenant::create(&cluster, "staying").await?;
    let leaving = Tenant::create(&cluster, "leaving").await?;
    let application = staying.serve_hello(&cluster.node_ip(0).to_string()).await?;
    leaving.serve_hello(&cluster.node_ip(0).to_string()).await?;

    let filler = cluster.data_dir().join("filler");
    let mut file = std::fs::File::create(&filler)?;
    while file.write_all(&[1; 4096]).is_ok() {}
    drop(file);
    let large = json!({"metadata": {"generateName": "large-"}, "data": {"a": "x".repeat(900_000)}});
    eventually("the store to reject new objects", || async {
        let (code, body) = send_json(&staying.client, "POST", &staying.path("configmaps"), &large).await?;
        ensure!(code != 201 && body.contains("database space exceeded"), "{code}");
        Ok(())
    })
    .await?;

    staying.wait_for("pods/web", "running").await?;
    leaving.delete_namespace().await?;
    get_ok(&application).await?;

    std::fs::remove_file(filler)?;
    staying.post("configmaps", &large).await.map(drop)
}

// Threat model: Pod storage
#[tokio::test]
async fn series_of_claims_leaves_space_for_other_namespaces() -> Result<()> {
    let Some(builder) = Cluster::start().small_disk(300) else { return Ok(()) };
    let cluster = builder.await?;
    cluster.preload_toolbox()?;
    let write_to_new_claim = async |tenant: &Tenant, name: &str, size: &str, command: &str| {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}});
        tenant.post("persistentvolumeclaims", &json!({"metadata": {"name": name}, "spec": spec})).await?;
        let mut pod =
            pod(name, TOOLBOX, &json!({"command": ["sh", "-c", format!("{command}; echo status=$?")]}));
        pod["spec"]["restartPolicy"] = "Never".into();
        pod["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": name}}]);
        tenant.post("pods", &pod).await?;
        tenant.wait_for(&format!("pods/{name}"), "Succeeded").await?;
        tenant.wait_for(&format!("pods/{name}/log"), "status=").await
    };

    let attacker = Tenant::create(&cluster, "attacker").await?;
    for round in 0..5 {
        write_to_new_claim(
            &attacker,
            &format!("round-{round}"),
            "50Mi",
            "dd if=/dev/zero of=/data/file bs=1M",
        )
        .await?;
    }
    let victim = Tenant::create(&cluster, "victim").await?;
    let log =
        write_to_new_claim(&victim, "data", "11Mi", "dd if=/dev/zero of=/data/file bs=1M count=10").await?;
    ensure!(log.contains("status=0"), "{log}");
    Ok(())
}

// Threat model: Projected volumes; Restored and replaced volumes
#[tokio::test]
async fn restores_and_projected_volumes_leave_space() -> Result<()> {
    let Some(builder) = Cluster::start().small_disk(300) else { return Ok(()) };
    let cluster = builder.await?;
    let tenant = Tenant::create(&cluster, "tenant").await?;
    tenant
        .post("configmaps", &json!({"metadata": {"name": "large"}, "data": {"a": "x".repeat(900_000)}}))
        .await?;
    tenant.serve_hello(&cluster.node_ip(0).to_string()).await?;

    let unreserved = || Unreserved::at(cluster.data_dir()).map(|disk| disk.bytes);
    let archive = expanding_layer(usize::try_from(unreserved()? >> 20)? * 2 / 3, 0);
    let request = Request::put("/api/v1/nodes/node-1/proxy/volumes/pvc-restored?namespace=tenant");
    let (code, body) = send(&tenant.client, request.body(archive)?).await?;
    ensure!(code == 422 && body.contains("share of the disk"), "{code}: {body}");

    std::fs::write(cluster.data_dir().join("filler"), vec![1; usize::try_from(unreserved()?)? - (40 << 20)])?;
    let items: Vec<_> = (0..60).map(|number| json!({"key": "a", "path": format!("copy-{number}")})).collect();
    let mut pod = script("projected", "true");
    pod["spec"]["volumes"] = json!([{"name": "data", "configMap": {"name": "large", "items": items}}]);
    tenant.post("pods", &pod).await?;
    tenant.wait_for("events", "reserved for the cluster's state").await.map(drop)
}

/// Gets the image of the other attacks onto the node. Hostile images can take all of their namespace's turns later.
pub(super) async fn pull_toolbox(tenant: &Tenant) -> Result<()> {
    tenant.post("pods", &script("idle", "true")).await?;
    tenant.wait_for("pods/idle", "running").await.map(drop)
}

/// Writes to every kind of file beyond its limit.
pub(super) async fn exceed_limits(tenant: &Tenant) -> Result<()> {
    let targets = ["/tmp/file", "/etc/hosts", "/dev/termination-log", "/data/file", "/dev/stdout"];
    let mut commands = targets.map(|target| format!("head -c 5000000 /dev/zero >> {target}")).to_vec();
    commands.push("i=0; while touch /data/$i; do i=$((i + 1)); done".to_owned());
    for (index, command) in commands.iter().enumerate() {
        let mut pod = script(&format!("ephemeral-{index}"), command);
        pod["spec"]["containers"][0]["resources"]["limits"]["ephemeral-storage"] = "1Mi".into();
        tenant.post("pods", &pod).await?;
    }

    let mut pod = script("failing", "head -c 5000000 /dev/zero > /tmp/file || exit 1");
    pod["spec"]["containers"][0]["resources"]["limits"]["ephemeral-storage"] = "1Mi".into();
    tenant.post("pods", &pod).await?;

    // A claim is not a reason for eviction, and it grows while its pod runs.
    let claim =
        |size: &str| json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}});
    tenant
        .post("persistentvolumeclaims", &json!({"metadata": {"name": "small"}, "spec": claim("1Mi")}))
        .await?;
    let fill = "cat /dev/zero > /data/file; echo full at $(wc -c < /data/file); \
        until head -c 2000000 /dev/zero > /data/file 2> /dev/null; do sleep 1; done; echo expanded";
    let mut pod = script("claim", fill);
    pod["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "small"}}]);
    tenant.post("pods", &pod).await?;
    let log = tenant.wait_for("pods/claim/log", "full at 104").await?;
    ensure!(!log.contains("expanded"), "{log}");
    let path = tenant.path("persistentvolumeclaims/small");
    ensure!(send_json(&tenant.client, "PATCH", &path, &json!({"spec": claim("3Mi")})).await?.0 == 200);
    tenant.wait_for("pods/claim/log", "expanded").await?;

    for index in 0..commands.len() {
        tenant
            .wait_for(&format!("pods/ephemeral-{index}"), "exceeds the total limit of containers 1Mi")
            .await?;
    }
    tenant.wait_for("pods/failing", "Evicted").await.map(drop)
}

/// Takes what a namespace can get without any limit, with a pod and with uploads.
pub(super) async fn take_all_space(tenant: &Tenant) -> Result<()> {
    let mut pod = script("unlimited", "dd if=/dev/zero of=/data/file bs=4M; echo done");
    // Without a request, it would share what a busy machine leaves with the tenant's endless statements.
    pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] = "500m".into();
    tenant.post("pods", &pod).await?;
    let log = tenant.wait_for("pods/unlimited/log", "done").await?;
    ensure!(log.to_lowercase().contains("no space left"), "{log}");
    tenant.fill_registry().await.map(drop)
}

/// A pod that runs a shell script, and then keeps running.
fn script(name: &str, script: &str) -> Value {
    let command = json!(["sh", "-c", format!("{script}; sleep 3600")]);
    pod(name, TOOLBOX, &json!({"command": command, "imagePullPolicy": "IfNotPresent"}))
}
