//! Tests of the kubelet against a runtime with fewer features than the built-in one.

use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{Either, Empty};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response, client, server};
use hyper_util::rt::{TokioExecutor, TokioIo};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::Api;
use kube::api::PostParams;
use serde_json::json;
use tokio::net::{UnixListener, UnixStream};

use crate::harness::{
    TIMEOUT, agent_token, client_of, spawn_agent, start_runtime, start_server, wait_until_ready,
};

/// gRPC's `UNIMPLEMENTED`.
const UNIMPLEMENTED: &str = "12";

/// Proxies all calls to the runtime at `socket` except container events, which containerd 1.6 lacks.
async fn without_events(listener: UnixListener, socket: &Path) {
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let behind = TokioIo::new(UnixStream::connect(socket).await.unwrap());
        let (sender, connection) =
            client::conn::http2::handshake::<_, _, Incoming>(TokioExecutor::new(), behind).await.unwrap();
        tokio::spawn(connection);
        let service = service_fn(move |request: Request<Incoming>| {
            let mut sender = sender.clone();
            async move {
                if request.uri().path().ends_with("/GetContainerEvents") {
                    let rejection = Response::builder().header("content-type", "application/grpc");
                    let rejection = rejection.header("grpc-status", UNIMPLEMENTED);
                    return Ok::<_, Infallible>(rejection.body(Either::Left(Empty::<Bytes>::new())).unwrap());
                }
                Ok(sender.send_request(request).await.unwrap().map(Either::Right))
            }
        });
        let serving = server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(serving.serve_connection(TokioIo::new(stream), service));
    }
}

#[test]
fn polls_runtime_without_event_support() {
    let dir = tempfile::tempdir().unwrap();
    let server_dir = dir.path().join("server");
    let worker = dir.path().join("worker");
    let (_server, url) = start_server(&server_dir, &[]);
    let token = agent_token(&server_dir);
    let (_runtime, socket) = start_runtime(dir.path(), &server_dir, "127.0.0.12");

    let tokio = tokio::runtime::Runtime::new().unwrap();
    let less = dir.path().join("less.sock");
    let listener = tokio.block_on(async { UnixListener::bind(&less) }).unwrap();
    tokio.spawn(async move { without_events(listener, socket.trim_start_matches("unix://").as_ref()).await });

    let endpoint = format!("unix://{}", less.display());
    let join = ["--container-runtime-endpoint", &endpoint, "--server", &url, "--token", &token];
    let started_at = Timestamp::now();
    let _agent = spawn_agent(&worker, "edge", "127.0.0.12", &join);
    wait_until_ready(&server_dir, started_at);

    let container = json!({
        "name": "c",
        "image": "coracle.local/samples/toolbox:latest",
        "command": ["sh", "-c", "until test -e /gate/open; do sleep 0.05; done"],
        "volumeMounts": [{"name": "gate", "mountPath": "/gate"}],
    });
    let pod = json!({"metadata": {"name": "brief"}, "spec": {
        "restartPolicy": "Never", "containers": [container], "volumes": [{"name": "gate", "emptyDir": {}}]}});
    tokio.block_on(async {
        let client = client_of(&server_dir).await;
        let pods: Api<Pod> = Api::default_namespaced(client);
        let created =
            pods.create(&PostParams::default(), &serde_json::from_value(pod).unwrap()).await.unwrap();
        let reach = async |phase: &str| {
            while pods.get("brief").await.unwrap().status.unwrap().phase.as_deref() != Some(phase) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let started = tokio::time::timeout(TIMEOUT, reach("Running")).await;
        started.expect("the container did not start");

        // The container exits only after the kubelet has reported it as running.
        let pod_dir = worker.join("edge/kubelet/pods").join(created.metadata.uid.unwrap());
        std::fs::write(pod_dir.join("kubernetes.io~empty-dir~gate/open"), "").unwrap();

        // Stay below the full relist, which happens every minute anyway.
        let exited = tokio::time::timeout(TIMEOUT / 3, reach("Succeeded")).await;
        exited.expect("the kubelet did not detect the container's exit");
    });
}
