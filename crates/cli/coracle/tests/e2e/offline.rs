//! Tests of an autonomous device that runs out of disk space while it is offline.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use coracle_test_support::{skip, tool};
use coracle_testkit::eventually;
use tokio::net::TcpStream;

use crate::harness::{Cluster, Process, get_web, wrap};

const DISK_BYTES: usize = 64 << 20;
/// The pod needs its volume, its init container and its old address to answer at the node port.
const WORKLOAD: &str = r"
{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {a: b}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  volumes: [{name: map, configMap: {name: settings}}, {name: scratch, emptyDir: {}}]
  initContainers:
  - name: init
    image: coracle.local/samples/cli
    args: ['cat:/map/a', 'append:/scratch/prepared=once']
    volumeMounts: [{name: map, mountPath: /map}, {name: scratch, mountPath: /scratch}]
  containers: [{name: c, image: coracle.local/samples/hello}]
";

#[tokio::test]
async fn offline_device_restarts_evicted_pod_when_the_disk_has_space_again() -> Result<()> {
    let (Some(unshare), Some(_)) = (tool("unshare"), tool("mount")) else { return Ok(()) };
    if !Command::new(&unshare).args(["-Urm", "true"]).status()?.success() {
        skip("unshare", "this user cannot create mount namespaces");
        return Ok(());
    }
    let cluster = Cluster::machines();
    let server = cluster.launch_server(&[]);
    let data = cluster.data("edge");
    fs::create_dir(&data)?;
    let mount =
        format!(r#"mount -t tmpfs -o size={DISK_BYTES},mode=700 none "$CORACLE_DATA_DIR" && exec "$@""#);
    let flags =
        ["--autonomous", "--eviction-hard=nodefs.available<50%", "--eviction-pressure-transition-period=1s"];
    let mut command =
        wrap(&["unshare", "-Urm", "sh", "-c", &mount, "sh"], &cluster.agent_command("edge", &flags));
    command.args(["--server", &cluster.url(), "--token", &cluster.device_token(&[])]);
    let agent = Process::try_start(&mut command)?;
    let disk = format!("/proc/{}/root{}", agent.pid().as_raw_nonzero(), data.display());
    cluster.untaint("edge").await?;
    cluster.apply_eventually(WORKLOAD).await?;
    let pod = cluster.ready("/api/v1/namespaces/default/pods/web").await?;
    let uid = pod["metadata"]["uid"].as_str().unwrap();
    let prepared = format!("{disk}/edge/kubelet/pods/{uid}/kubernetes.io~empty-dir~scratch/prepared");
    let responds = || async { get_web(TcpStream::connect((cluster.ip("edge"), 30080)).await?, "web").await };
    eventually("the pod to respond", responds).await?;

    drop(server);
    // A device does not evict a pod that uses less than 1 MiB.
    fs::write(format!("{prepared}.data"), vec![1; 2 << 20])?;
    fs::write(format!("{disk}/filler"), vec![1; DISK_BYTES / 2])?;
    eventually("the eviction to free the emptyDir", || async {
        ensure!(!fs::exists(&prepared)? && responds().await.is_err());
        Ok(())
    })
    .await?;
    fs::remove_file(format!("{disk}/filler"))?;
    eventually("the pod to respond again", responds).await?;
    ensure!(fs::read_to_string(prepared)?.trim() == "once");

    let _server = cluster.launch_server(&[]);
    let is_restarted = |pod: &serde_json::Value| pod["status"]["containerStatuses"][0]["restartCount"] == 1;
    let pod = cluster.until_object("/api/v1/namespaces/default/pods/web", is_restarted).await?;
    ensure!(pod["status"]["phase"] == "Running", "{pod}");
    Ok(())
}
