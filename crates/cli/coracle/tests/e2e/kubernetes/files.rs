//! Container file writes: on top of the image, to memory, and copied in from outside.

use anyhow::{Result, ensure};
use coracle_test_support::tool;
use serde_json::json;

use crate::harness::Cluster;
use crate::kubernetes::registry::{Archive, CONFIG, LAYER, tar};

/// Loads an image with files, and returns its name.
fn load_image(cluster: &Cluster) -> Result<String> {
    let image = format!("example.test/{}:v1", cluster.unique_name("app"));
    let files = [
        (
            "bin/toolbox.wasm".to_owned(),
            &include_bytes!(concat!(env!("CORACLE_ROOT"), "images/prebuilt/toolbox.wasm"))[..],
        ),
        ("etc/app/conf".to_owned(), b"of the image"),
        ("srv/app/data".to_owned(), b"shared"),
    ];
    let entrypoint = json!({"Entrypoint": ["toolbox", "sleep", "infinity"], "WorkingDir": "/srv/app"});
    let config = json!({"os": "wasip1", "architecture": "wasm", "config": entrypoint});
    let mut archive = Archive::new();
    archive.image(&image, (CONFIG, &config), &[(LAYER, tar(&files)?)]);
    archive.write(&cluster.path("app.tar"))?;
    cluster.load_archive(&cluster.path("app.tar"))?;
    Ok(image)
}

#[tokio::test]
async fn root_filesystem_overlays_image() -> Result<()> {
    let Some(kubectl) = tool("kubectl") else { return Ok(()) };
    let cluster = Cluster::shared();
    let image = load_image(&cluster)?;
    cluster
        .apply(&format!(
            "apiVersion: v1
kind: ConfigMap
metadata: {{name: conf}}
data: {{extra: from the cluster}}
---
apiVersion: v1
kind: Pod
metadata: {{name: one}}
spec:
  containers:
  - name: c
    image: {image}
    resources: {{limits: {{ephemeral-storage: 1Mi}}}}
    volumeMounts:
    - {{name: conf, mountPath: /etc/app/extra, subPath: extra}}
    - {{name: cache, mountPath: /cache}}
  - name: d
    image: {image}
    securityContext: {{readOnlyRootFilesystem: true}}
    volumeMounts: [{{name: cache, mountPath: /cache}}]
  volumes:
  - {{name: conf, configMap: {{name: conf}}}}
  - {{name: cache, emptyDir: {{medium: Memory, sizeLimit: 10Ki}}}}
"
        ))
        .await?;
    cluster.ready_pod(cluster.namespace(), "one").await?;
    let sh = async |container: &str, script: &str| {
        let args = ["exec", "one", "-c", container, "--", "sh", "-c", script];
        let output = cluster.run_raw(&kubectl, &args).await?;
        let text = [output.stdout, output.stderr].concat();
        anyhow::Ok(String::from_utf8_lossy(&text).trim().to_owned())
    };
    for (container, script, expected) in [
        ("c", "cat /etc/app/conf; echo; cat /etc/app/extra", "of the image\nfrom the cluster"),
        ("c", "echo mine > /srv/app/data; rm /etc/app/conf; ls /etc/app; cat /srv/app/data", "extra\nmine"),
        ("d", "cat /srv/app/data; echo; ls /etc/app", "shared\nconf"),
        ("c", "echo hello > /cache/x", ""),
        ("d", "cat /cache/x", "hello"),
    ] {
        let messages = sh(container, script).await?;
        ensure!(messages == expected, "{container}: {script}: {messages}");
    }
    for (container, script, problem) in
        [("d", "echo x > /tmp/x", "read-only file system"), ("c", "seq 10000 > /cache/y", "no space left")]
    {
        let messages = sh(container, script).await?.to_lowercase();
        ensure!(messages.contains(problem), "{container}: {script}: {messages}");
    }

    // The eviction can end the command before it reports the failed write.
    sh("c", "seq 300000 > /tmp/y").await?;
    let message = cluster.event("one", "Evicted").await?;
    ensure!(message.contains("exceeds the total limit of containers 1Mi"), "{message}");
    Ok(())
}

#[tokio::test]
async fn files_are_copied_into_a_container_without_a_volume() -> Result<()> {
    let Some(kubectl) = tool("kubectl") else { return Ok(()) };
    let cluster = Cluster::shared();
    cluster
        .apply(
            "{apiVersion: v1, kind: Pod, metadata: {name: plain}, spec: {containers: [{name: c, image: busybox, command: [sleep, infinity]}]}}",
        )
        .await?;
    cluster.ready_pod(cluster.namespace(), "plain").await?;
    let path = |name: &str| cluster.path(name).display().to_string();
    std::fs::create_dir_all(path("there/deep"))?;
    std::fs::write(path("there/deep/file"), "content")?;
    cluster.run(&kubectl, &["cp", &path("there"), "plain:/opt"]).await?;
    cluster.run(&kubectl, &["cp", &path("there/deep/file"), "plain:/tmp/file"]).await?;
    let listed =
        cluster.run(&kubectl, &["exec", "plain", "--", "cat", "/opt/deep/file", "/tmp/file"]).await?;
    ensure!(listed == "contentcontent", "{listed}");
    cluster.run(&kubectl, &["cp", "plain:/opt", &path("back")]).await?;
    ensure!(std::fs::read_to_string(path("back/deep/file"))? == "content");
    Ok(())
}
