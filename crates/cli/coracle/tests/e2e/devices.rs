//! Tests of a device's local resources: character devices, loopback ports, and volume backups.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::Api;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use serde_json::{Value, json};

use crate::harness::{Cluster, failure, output};

/// A pod that runs a script once.
fn pod(name: &str, script: &str) -> Value {
    let container = json!({"name": "c", "image": "busybox", "command": ["sh", "-c", script]});
    let spec =
        json!({"restartPolicy": "Never", "terminationGracePeriodSeconds": 0, "containers": [container]});
    json!({"metadata": {"name": name}, "spec": spec})
}

/// Waits until a pod's status JSON contains `text`.
async fn wait_for_status(cluster: &Cluster, name: &str, text: &str) -> Result<()> {
    let pods = Api::<Pod>::default_namespaced(cluster.client());
    eventually(&format!("{text} in the status of {name}"), || async {
        let status = json!(pods.get(name).await?.status).to_string();
        ensure!(status.contains(text), "{status}");
        Ok(())
    })
    .await
}

/// Runs a pod to completion and returns its log.
async fn run(cluster: &Cluster, pod: Value) -> Result<String> {
    let name = pod["metadata"]["name"].as_str().context("no name")?.to_owned();
    cluster.create_pod(pod).await?;
    wait_for_status(cluster, &name, "\"phase\":\"Succeeded\"").await?;
    Ok(Api::<Pod>::default_namespaced(cluster.client()).logs(&name, &Default::default()).await?)
}

#[tokio::test]
async fn device_is_exclusive_to_requesting_pod() -> Result<()> {
    let line = File::from(openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY)?);
    grantpt(&line).and_then(|()| unlockpt(&line))?;
    let path = ptsname(&line, Vec::new())?.into_string()?;
    // A pty cannot be read from the server side unless its slave side is open.
    let _held = rustix::fs::open(&path, rustix::fs::OFlags::NOCTTY, rustix::fs::Mode::empty())?;
    let cluster = Cluster::start().flag(format!("--device=serial={path}"));
    let cluster = cluster.flag("--device=zeros=/dev/zero,readonly").await?;
    let with = |mut pod: Value, device: &str| {
        pod["spec"]["containers"][0]["resources"] =
            json!({"limits": {format!("devices.coracle.dev/{device}"): "1"}});
        pod
    };

    let echo = "echo ready > /dev/serial; echo got $(head -n 1 /dev/serial) > /dev/serial; cat /dev/serial";
    cluster.create_pod(with(pod("owner", echo), "serial")).await?;
    wait_for_status(&cluster, "owner", "\"running\"").await?;
    let mut lines = BufReader::new(&line).lines();
    ensure!(lines.next().context("no line")??.trim() == "ready");
    (&line).write_all(b"21.5\n")?;
    ensure!(
        lines.by_ref().map_while(Result::ok).find(|line| line.starts_with("got")).context("no line")?.trim()
            == "got 21.5"
    );

    // A WASI 0.1 module, which uses a different file implementation.
    let mut second = pod("second", "");
    let steps = ["write:/dev/serial=next\n", "cat:/dev/serial"];
    second["spec"]["containers"][0] =
        json!({"name": "c", "image": "coracle.local/samples/cli", "args": steps});
    cluster.create_pod(with(second, "serial")).await?;
    wait_for_status(&cluster, "second", "Insufficient devices.coracle.dev/serial").await?;
    let mut intruder = with(pod("intruder", "true"), "serial");
    intruder["spec"]["nodeName"] = json!("node-1");
    cluster.create_pod(intruder).await?;
    wait_for_status(&cluster, "intruder", "UnexpectedAdmissionError").await?;
    let script = "head -c 3 /dev/zeros | wc -c; echo x > /dev/zeros || echo refused; test -e /dev/serial || echo absent";
    let messages = run(&cluster, with(pod("reader", script), "zeros")).await?;
    ensure!(
        messages.trim_start().starts_with("3\n")
            && messages.contains("refused\n")
            && messages.ends_with("absent\n"),
        "{messages}"
    );

    // The pod is blocked on the device, which must not prevent its termination.
    let pods = Api::<Pod>::default_namespaced(cluster.client());
    pods.delete("owner", &Default::default()).await?;
    wait_for_status(&cluster, "second", "\"running\"").await?;
    ensure!(lines.next().context("no line")??.trim() == "next");
    // One line, then EOF.
    (&line).write_all(b"22.0\n\x04")?;
    wait_for_status(&cluster, "second", "Succeeded").await?;
    ensure!(pods.logs("second", &Default::default()).await?.trim() == "22.0");
    Ok(())
}

#[tokio::test]
async fn pods_reach_only_exposed_host_ports() -> Result<()> {
    let listed = TcpListener::bind("127.0.0.1:0")?;
    let other = TcpListener::bind("127.0.0.1:0")?;
    let port = listed.local_addr()?.port();
    let other_port = other.local_addr()?.port();
    std::thread::spawn(move || {
        listed.incoming().flatten().for_each(|mut client| drop(client.write_all(b"database\n")))
    });
    let cluster = Cluster::start().flag(format!("--expose-host-ports={port}")).await?;
    let script = format!(
        "nc host.coracle.internal {port}; nc host.coracle.internal {other_port} || echo refused
         nslookup host.coracle.internal."
    );
    let messages = run(&cluster, pod("client", &script)).await?;
    ensure!(
        ["database\n", "refused\n", "169.254.1.2"].iter().all(|text| messages.contains(text)),
        "{messages}"
    );

    let policy =
        json!({"metadata": {"name": "none"}, "spec": {"podSelector": {}, "policyTypes": ["Egress"]}});
    let policies =
        Api::<k8s_openapi::api::networking::v1::NetworkPolicy>::default_namespaced(cluster.client());
    policies.create(&Default::default(), &serde_json::from_value(policy)?).await?;
    run(&cluster, pod("confined", &format!("while nc -z -w 1 169.254.1.2 {port}; do sleep 0.1; done")))
        .await
        .map(drop)
}

#[tokio::test]
async fn a_saved_volume_is_restored_on_another_node() -> Result<()> {
    let cluster = Cluster::start().agents(2).await?;
    let data = cluster.data_dir();
    let file = cluster.path("data.tar.gz");
    let file = file.to_str().context("no text")?;
    for name in ["old", "new"] {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}, "storageClassName": "local-path"});
        let claim = serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec}))?;
        Api::<PersistentVolumeClaim>::default_namespaced(cluster.client())
            .create(&Default::default(), &claim)
            .await?;
    }
    let with = |mut pod: Value, claim: &str, node: &str| {
        pod["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]);
        pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
        pod["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": node});
        pod
    };
    let write = "mkdir /v/d; head -c 300000 /dev/urandom > /v/d/f; ln -s d/f /v/l; sha256sum /v/l";
    let written = run(&cluster, with(pod("writer", write), "old", "node-1")).await?;
    output(data, &["backup", "volume", "create", "old", file]);

    ensure!(failure(data, &["backup", "volume", "restore", "old", file]).contains("--overwrite"));
    ensure!(failure(data, &["backup", "volume", "restore", "new", file]).contains("--node"));
    output(data, &["backup", "volume", "restore", "old", file, "--overwrite"]);
    output(data, &["backup", "volume", "restore", "new", file, "--node", "node-2"]);
    ensure!(run(&cluster, with(pod("reader", "sha256sum /v/l"), "new", "node-2")).await? == written);

    // A lost directory cannot be saved, and blocks pods until it is restored.
    let claim = Api::<PersistentVolumeClaim>::default_namespaced(cluster.client()).get("old").await?;
    let name = claim.spec.and_then(|spec| spec.volume_name).context("no volume")?;
    let volume = Api::<PersistentVolume>::all(cluster.client()).get(&name).await?;
    std::fs::remove_dir_all(volume.spec.and_then(|spec| spec.local).context("no directory")?.path)?;
    ensure!(failure(data, &["backup", "volume", "create", "old", file]).contains("already exists"));
    ensure!(
        failure(data, &["backup", "volume", "create", "old", file, "--overwrite"]).contains("is missing")
    );
    cluster.create_pod(with(pod("blocked", "sha256sum /v/l"), "old", "node-1")).await?;
    wait_for_status(&cluster, "blocked", "VolumeMissing").await?;
    output(data, &["backup", "volume", "restore", "old", file]);
    wait_for_status(&cluster, "blocked", "\"phase\":\"Succeeded\"").await?;

    cluster.create_pod(with(pod("user", "sleep 600"), "new", "node-2")).await?;
    wait_for_status(&cluster, "user", "\"running\"").await?;
    ensure!(
        failure(data, &["backup", "volume", "restore", "new", file, "--overwrite"])
            .contains("in use by pod user")
    );
    Ok(())
}
