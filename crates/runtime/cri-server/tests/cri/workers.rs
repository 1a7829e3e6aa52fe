//! Each namespace's guests run in a separate worker process.
//!
//! The workers of all tests are children of this process, so these tests use unique namespaces.

use std::collections::BTreeSet;

use coracle_cri::runtime::v1::*;
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{Node, Pod, container, workers_of};

#[tokio::test(flavor = "multi_thread")]
async fn workers_of_two_namespaces_share_compiled_code() {
    let node = Node::start_with_workers().await;
    for (namespace, name) in [("sharing-a", "first"), ("sharing-a", "second"), ("sharing-b", "third")] {
        serve_hello(&node, namespace, name).await;
    }
    let [a, b] = ["sharing-a", "sharing-b"].map(|namespace| mapped_code(only_worker_of(namespace)));
    assert_eq!(a.len(), 1, "{a:?}");
    assert_eq!(a, b);
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_worker_fails_only_its_containers_and_is_replaced() {
    let node = Node::start_with_workers().await;
    let (neighbor, spared) = serve_hello(&node, "spared", "neighbor").await;
    let (pod, first) = serve_hello(&node, "killed", "first").await;
    let (_, second) = serve_hello(&node, "killed", "second").await;
    let ip = pod.ip().await;
    let completed = pod.complete(container("cli", &["exit:5"])).await;

    kill_process(Pid::from_raw(only_worker_of("killed")).unwrap(), Signal::KILL).unwrap();
    for id in [first, second] {
        let status = node.exited(&id).await;
        assert_eq!(status.reason, "WorkerCrashed");
        assert!(
            status.exit_code != 0 && status.annotations.contains_key(coracle_cri::WORKER_FAILED),
            "{status:?}"
        );
    }
    assert_eq!(node.status(&completed.id).await.exit_code, 5);
    assert_eq!(node.status(&spared).await.state(), ContainerState::ContainerRunning);
    assert_serves(&neighbor).await;

    let mut again = container("hello", &[]);
    again.metadata.as_mut().unwrap().attempt = 1;
    pod.run(again).await;
    assert_eq!(pod.ip().await, ip);
    assert_serves(&pod).await;
}

/// Returns the new pod and the ID of its container.
async fn serve_hello<'a>(node: &'a Node, namespace: &str, name: &str) -> (Pod<'a>, String) {
    let pod =
        node.configured(name, |config| config.metadata.as_mut().unwrap().namespace = namespace.to_owned());
    let pod = pod.await;
    let id = pod.run(container("hello", &[])).await;
    assert_serves(&pod).await;
    (pod, id)
}

async fn assert_serves(pod: &Pod<'_>) {
    let response = pod.get(8080, "/").await;
    assert!(response.contains(&format!("Hello from {}", pod.config.hostname)), "{response}");
}

fn only_worker_of(namespace: &str) -> i32 {
    let workers = workers_of(namespace);
    assert_eq!(workers.len(), 1, "{namespace}: {workers:?}");
    workers[0]
}

/// The inodes of the memory files that a process has mapped as executable.
fn mapped_code(pid: i32) -> BTreeSet<u64> {
    let maps = std::fs::read_to_string(format!("/proc/{pid}/maps")).unwrap();
    let code = maps.lines().filter(|line| line.contains(" r-x") && line.contains("/memfd:"));
    code.map(|line| line.split_whitespace().nth(4).unwrap().parse().unwrap()).collect()
}
