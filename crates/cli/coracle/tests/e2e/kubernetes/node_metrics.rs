//! The kubelet's metrics endpoints report what pods do.

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use http::Request;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::LogParams;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::Cluster;

const PODS: &str = "apiVersion: v1
kind: Pod
metadata: {name: spin}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - {name: c, image: 'coracle.local/samples/spin:latest', resources: {limits: {cpu: 20m, memory: 32Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: echo, labels: {app: echo}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: c
    image: coracle.local/samples/tcp-echo:latest
    args: ['7000']
    readinessProbe: {tcpSocket: {port: 7000}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: echo}
spec: {type: NodePort, selector: {app: echo}, ports: [{port: 7000}]}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: writer}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: c
    image: coracle.local/samples/cli:latest
    args: ['write:/data/a=CONTENT', 'write:/data/b=CONTENT', 'echo:written', 'sleep:3600000']
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
";
const FILE_BYTES: usize = 20_000;
const ECHO_BYTES: usize = 10_000;

/// The response of one of the first node's metrics endpoints.
pub(crate) struct Scrape(String);

impl Scrape {
    /// Requests `/metrics` with `suffix` appended.
    pub(crate) async fn get(cluster: &Cluster, suffix: &str) -> Result<Self> {
        let request = Request::get(format!("/api/v1/nodes/node-1/proxy/metrics{suffix}")).body(Vec::new())?;
        Ok(Self(cluster.client().request_text(request).await?))
    }

    /// The value of the only series of `name` that has all the `label=value` pairs, which are separated by spaces.
    pub(crate) fn value(&self, name: &str, labels: &str) -> Result<f64> {
        let pairs = labels.split_whitespace().filter_map(|pair| pair.split_once('='));
        let pairs: Vec<_> = pairs.map(|(label, value)| format!("{label}=\"{value}\"")).collect();
        let series = self.0.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
        let matches =
            |line: &&str| pairs.iter().all(|pair| line.split(['{', ',', '}']).any(|label| label == pair));
        let found: Vec<_> = series.clone().filter(matches).collect();
        ensure!(
            found.len() == 1,
            "expected one series of {name} with {labels}: {:?}",
            series.collect::<Vec<_>>()
        );
        Ok(found[0].split(' ').nth(1).context("no value")?.parse()?)
    }

    /// Checks the values of series, given as for [`Self::value`].
    fn expect(&self, rows: &[(&str, &str, usize)]) -> Result<()> {
        rows.iter().try_for_each(|(name, labels, expected)| {
            let value = self.value(name, labels)?;
            ensure!(value == *expected as f64, "{name} with {labels} is {value}, expected {expected}");
            Ok(())
        })
    }

    fn expect_positive(&self, rows: &[(&str, &str)]) -> Result<()> {
        rows.iter().try_for_each(|(name, labels)| {
            ensure!(self.value(name, labels)? > 0.0, "{name} with {labels} is not positive");
            Ok(())
        })
    }
}

#[tokio::test]
async fn metrics_match_the_activity_of_pods() -> Result<()> {
    let cluster = Cluster::start().await?;
    cluster.apply(&PODS.replace("CONTENT", &"x".repeat(FILE_BYTES))).await?;
    for name in ["spin", "echo", "writer"] {
        cluster.ready_pod("default", name).await?;
    }
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    // The first scrape measures the volume, so it must come after the writes.
    eventually("the files to be written", || async {
        ensure!(pods.logs("writer", &LogParams::default()).await?.contains("written"));
        Ok(())
    })
    .await?;
    eventually("the kubelet's metrics", || check_kubelet(&cluster)).await?;
    eventually("the spinning guest to be throttled", || check_containers(&cluster)).await?;
    check_network(&cluster).await?;
    let probes = Scrape::get(&cluster, "/probes").await?;
    probes.expect_positive(&[("prober_probe_total", "pod=echo probe_type=Readiness result=successful")])?;
    let resources = Scrape::get(&cluster, "/resource").await?;
    resources.expect_positive(&[("container_start_time_seconds", "pod=spin")])?;
    ensure!(Scrape::get(&cluster, "?component=unknown").await.is_err());

    pods.delete("writer", &Default::default()).await?;
    eventually("the series of the deleted pod to disappear", || async {
        let kubelet = Scrape::get(&cluster, "").await?;
        let containers = Scrape::get(&cluster, "/cadvisor").await?;
        ensure!(!kubelet.0.contains("kubelet_volume_stats") && !containers.0.contains("pod=\"writer\""));
        kubelet.expect(&[("kubelet_running_pods", "", 2)])
    })
    .await?;
    Ok(())
}

async fn check_kubelet(cluster: &Cluster) -> Result<()> {
    let scrape = Scrape::get(cluster, "?component=kubelet").await?;
    let claim = "namespace=default persistentvolumeclaim=data";
    scrape.expect(&[
        ("kubelet_node_name", "node=node-1", 1),
        ("kubelet_running_pods", "", 3),
        ("kubelet_running_containers", "container_state=running", 3),
        ("kubelet_pod_start_duration_seconds_count", "", 3),
        ("kubelet_pod_worker_duration_seconds_count", "operation_type=create", 3),
        ("kubelet_runtime_operations_total", "operation_type=start_container", 3),
        ("kubelet_runtime_operations_errors_total", "operation_type=start_container", 0),
        (
            "volume_manager_total_volumes",
            "plugin_name=kubernetes.io/local-volume state=actual_state_of_world",
            1,
        ),
    ])?;
    scrape.expect_positive(&[
        ("kubelet_pleg_relist_duration_seconds_count", ""),
        ("kubelet_certificate_manager_client_ttl_seconds", ""),
        ("kubelet_volume_stats_available_bytes", claim),
        (
            "storage_operation_duration_seconds_count",
            "volume_plugin=kubernetes.io/local-volume status=success",
        ),
        ("coracle_runtime_budget_used", "resource=instances"),
        ("coracle_runtime_instance_starts_total", ""),
    ])?;
    // Files occupy whole blocks, of up to 64 KiB.
    let used = scrape.value("kubelet_volume_stats_used_bytes", claim)? as usize;
    ensure!((2 * FILE_BYTES..=128 << 10).contains(&used), "the volume uses {used} bytes");
    Ok(())
}

async fn check_containers(cluster: &Cluster) -> Result<()> {
    let scrape = Scrape::get(cluster, "/cadvisor").await?;
    let spin = "namespace=default pod=spin container=c image=coracle.local/samples/spin:latest";
    scrape.expect(&[
        ("container_spec_cpu_quota", spin, 2_000),
        ("container_spec_cpu_period", spin, 100_000),
        ("container_spec_memory_limit_bytes", spin, 32 << 20),
        ("container_oom_events_total", spin, 0),
        ("container_scrape_error", "", 0),
    ])?;
    scrape.expect_positive(&[
        ("container_cpu_usage_seconds_total", spin),
        ("container_cpu_cfs_throttled_periods_total", spin),
        ("container_memory_working_set_bytes", spin),
        ("container_memory_rss", spin),
        ("machine_cpu_cores", ""),
    ])?;
    ensure!(scrape.value("container_cpu_cfs_periods_total", "pod=echo").is_err(), "echo has no CPU limit");
    Ok(())
}

/// Sends bytes to the echo server. Its probes transfer none.
async fn check_network(cluster: &Cluster) -> Result<()> {
    let address = (cluster.node_ip(0), cluster.node_port("default", "echo").await?);
    // An attempt fails only while the Service has no endpoint, so it does not reach the pod.
    eventually("an echo", || async {
        let mut stream = TcpStream::connect(address).await?;
        let mut bytes = vec![b'x'; ECHO_BYTES];
        stream.write_all(&bytes).await?;
        Ok(stream.read_exact(&mut bytes).await?)
    })
    .await?;
    eventually("the traffic to be counted", || async {
        Scrape::get(cluster, "/cadvisor").await?.expect(&[
            ("container_network_receive_bytes_total", "pod=echo interface=eth0", ECHO_BYTES),
            ("container_network_transmit_bytes_total", "pod=echo interface=eth0", ECHO_BYTES),
            ("container_network_receive_bytes_total", "pod=spin", 0),
        ])
    })
    .await
}
