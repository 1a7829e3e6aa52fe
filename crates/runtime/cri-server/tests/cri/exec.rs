//! Exec and the streaming server.

use std::time::{Duration, Instant};

use coracle_cri::runtime::v1::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::Code;

use crate::support::{Node, Pod, container, exec, idle_container, with_memory_limit, with_mount};

#[tokio::test(flavor = "multi_thread")]
async fn exec_inherits_container_environment() {
    let node = Node::start().await;
    let pod = node.sandbox("pod-1").await;
    let data = node.path("data");
    std::fs::create_dir_all(&data).unwrap();
    let mut config = with_mount(idle_container("toolbox"), &data, "/data", false);
    config.envs.push(KeyValue { key: "COLOUR".to_owned(), value: "blue".to_owned() });
    let id = pod.run(config).await;
    let script = "echo $COLOUR $HOSTNAME > /data/out; cat /data/out; echo oops >&2; exit 3";
    let done = exec(&node, &id, &["sh", "-c", script], 0).await.unwrap();
    assert_eq!(
        (&done.stdout[..], &done.stderr[..], done.exit_code),
        (&b"blue pod-1\n"[..], &b"oops\n"[..], 3)
    );
    assert_eq!(std::fs::read_to_string(data.join("out")).unwrap(), "blue pod-1\n");
    assert!(pod.log("toolbox").is_empty(), "exec output should not appear in the container log");
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_stops_on_timeout_and_container_exit() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let id = pod.run(idle_container("toolbox")).await;
    let started_at = Instant::now();
    let late = exec(&node, &id, &["sleep", "3600"], 1).await.unwrap_err();
    assert_eq!(late.code(), Code::DeadlineExceeded);
    assert!(started_at.elapsed() < Duration::from_secs(120));

    let endless = exec(&node, &id, &["sh", "-c", "echo > /tmp/started; sleep 3600"], 0);
    let stop = async {
        let wait = "until [ -e /tmp/started ]; do sleep 0.01; done";
        exec(&node, &id, &["sh", "-c", wait], 60).await.unwrap();
        node.stop_container(&id, 0).await;
    };
    let (killed, ()) = tokio::join!(endless, stop);
    // A worker may close the call before it has sent the exit code.
    assert!(killed.map_or(true, |done| done.exit_code == 137));
    let late = exec(&node, &id, &["true"], 0).await.unwrap_err();
    assert_eq!(late.code(), Code::FailedPrecondition, "{}", late.message());
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_failure_reports_reason() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let id = pod.run(container("hello", &[])).await;
    let error = exec(&node, &id, &["ls"], 0).await.unwrap_err();
    assert!(error.message().contains("only serves HTTP requests"), "{}", error.message());
    assert_eq!(exec(&node, "nobody", &["ls"], 0).await.unwrap_err().code(), Code::NotFound);
    let id = pod.run(idle_container("toolbox")).await;
    assert_eq!(exec(&node, &id, &[], 0).await.unwrap_err().code(), Code::InvalidArgument);
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_shares_container_limits() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let id = pod.run(with_memory_limit(idle_container("toolbox"), 24 << 20)).await;
    let script = "a=xxxxxxxxxxxxxxxx; while true; do a=$a$a; done";
    let done = exec(&node, &id, &["sh", "-c", script], 0).await.unwrap();
    assert_eq!(done.exit_code, 137);
    assert!(String::from_utf8_lossy(&done.stderr).contains("memory limit"), "{done:?}");
    assert_eq!(
        exec(&node, &id, &["true"], 0).await.unwrap().exit_code,
        0,
        "the container should keep running"
    );
}

async fn send_request(url: &str, headers: &str) -> String {
    let (host, path) = url.strip_prefix("http://").unwrap().split_once('/').unwrap();
    assert!(host.starts_with("127.0.0.1:"), "{host}");
    let mut stream = TcpStream::connect(host).await.unwrap();
    let request = format!("POST /{path} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = vec![0; 1024];
    let count = stream.read(&mut response).await.unwrap();
    String::from_utf8_lossy(&response[..count]).into_owned()
}

async fn exec_url(pod: &Pod<'_>, id: &str) -> String {
    let request = ExecRequest {
        container_id: id.to_owned(),
        cmd: vec!["true".to_owned()],
        stdout: true,
        ..Default::default()
    };
    pod.node.runtime.clone().exec(request).await.unwrap().into_inner().url
}

// Threat model: Other local users
#[tokio::test(flavor = "multi_thread")]
async fn streaming_url_is_single_use() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let id = pod.run(idle_container("toolbox")).await;
    let upgrade =
        "Connection: Upgrade\r\nUpgrade: SPDY/3.1\r\nX-Stream-Protocol-Version: v4.channel.k8s.io\r\n";
    let url = exec_url(&pod, &id).await;
    let response = send_request(&url, upgrade).await;
    assert!(response.starts_with("HTTP/1.1 101 ") && response.contains("v4.channel.k8s.io"), "{response}");
    assert!(send_request(&url, upgrade).await.starts_with("HTTP/1.1 404 "));
    assert!(send_request(&exec_url(&pod, &id).await, "").await.starts_with("HTTP/1.1 400 "));
    let guessed = format!("{}0", exec_url(&pod, &id).await);
    assert!(send_request(&guessed, upgrade).await.starts_with("HTTP/1.1 404 "));
}
