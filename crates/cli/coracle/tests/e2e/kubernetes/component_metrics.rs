//! The metrics of the controller manager, the scheduler, the proxy, and their API clients.

use std::collections::HashSet;

use anyhow::{Result, ensure};
use coracle_testkit::eventually;

use crate::harness::Cluster;

/// A Job that fails, a Service, a pod that fits on no node, and a gated pod.
const WORKLOADS: &str = "
apiVersion: batch/v1
kind: Job
metadata: {name: expires}
spec:
  activeDeadlineSeconds: 1
  template:
    spec:
      restartPolicy: Never
      schedulerName: absent
      containers: [{name: c, image: coracle.local/samples/hello}]
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec: {containers: [{name: c, image: coracle.local/samples/hello}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: large}
spec: {containers: [{name: c, image: coracle.local/samples/hello, resources: {requests: {cpu: '10000'}}}]}
---
apiVersion: v1
kind: Pod
metadata: {name: gated}
spec: {schedulingGates: [{name: example.com/wait}], containers: [{name: c, image: coracle.local/samples/hello}]}
";

const SERVER: &str = "/metrics";
const NODE: &str = "/api/v1/nodes/node-1/proxy/metrics";

const CONTROLLER_MANAGER: &[&str] = &[
    r#"leader_election_master_status{name="kube-controller-manager"}"#,
    r#"workqueue_adds_total{name="job"}"#,
    r#"workqueue_work_duration_seconds_count{name="endpoint_slice"}"#,
    r#"coracle_controller_writes_total{controller="serviceaccount-controller"}"#,
    r#"job_controller_job_syncs_total{action="pods_created",completion_mode="NonIndexed",result="success"}"#,
    r#"job_controller_jobs_finished_total{completion_mode="NonIndexed",reason="DeadlineExceeded",result="failed"}"#,
    r#"node_collector_zone_size{zone=""}"#,
];
const SCHEDULER: &[&str] = &[
    r#"leader_election_master_status{name="kube-scheduler"}"#,
    r#"scheduler_schedule_attempts_total{profile="default-scheduler",result="scheduled"}"#,
    r#"scheduler_pending_pods{queue="unschedulable"}"#,
    r#"scheduler_pending_pods{queue="gated"}"#,
];
const PROXY: &[&str] = &[
    r#"kubeproxy_sync_proxy_rules_duration_seconds_count{ip_family="IPv4"}"#,
    r#"kubeproxy_network_programming_duration_seconds_count{ip_family="IPv4"}"#,
];

async fn scrape(cluster: &Cluster, path: &str) -> Result<String> {
    Ok(cluster.client().request_text(http::Request::get(path).body(Vec::new())?).await?)
}

fn samples(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '))
}

#[tokio::test]
async fn each_component_reports_its_work() -> Result<()> {
    let cluster = Cluster::start().emulated_version(35).await?;
    cluster.apply(WORKLOADS).await?;
    for (path, component, expected) in [
        (SERVER, "controller-manager", CONTROLLER_MANAGER),
        (SERVER, "scheduler", SCHEDULER),
        (NODE, "proxy", PROXY),
        (NODE, "kubelet", &[][..]),
    ] {
        let text = eventually(&format!("the metrics of {component}"), || async {
            let text = scrape(&cluster, &format!("{path}?component={component}")).await?;
            for name in expected {
                let value = samples(&text).find(|(series, _)| series == name).map(|(_, value)| value);
                ensure!(value.is_some_and(|value| value != "0"), "{name} is {value:?}");
            }
            Ok(text)
        })
        .await?;
        ensure!(text.contains(r#"kubernetes_build_info{major="1",minor="35",git_version="v1.35.0+coracle""#));
        let requests: Vec<_> =
            text.lines().filter(|line| line.starts_with("rest_client_requests_total")).collect();
        ensure!(
            requests.iter().all(|line| line.contains(&format!("component={component:?}"))),
            "{requests:?}"
        );
        // This proxy sends no requests, because it shares the server's informers.
        ensure!(!requests.is_empty() || component == "proxy", "{text}");
    }
    for path in [SERVER, NODE] {
        let text = scrape(&cluster, path).await?;
        let mut seen = HashSet::new();
        for (series, _) in samples(&text) {
            ensure!(seen.insert(series), "{path} has {series} twice");
        }
    }
    Ok(())
}
