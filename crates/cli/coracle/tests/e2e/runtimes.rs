//! Tests of the kubelet against a runtime with fewer features than the built-in one.

use std::convert::Infallible;
use std::path::Path;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use http_body_util::{Either, Empty};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response, client, server};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use tokio::net::{UnixListener, UnixStream};

use crate::harness::{Cluster, Process, TIMEOUT};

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

#[tokio::test]
async fn polls_runtime_without_event_support() -> Result<()> {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    let (_runtime, socket) = cluster.launch_runtime("edge");

    let less = cluster.path("less.sock");
    let listener = UnixListener::bind(&less)?;
    tokio::spawn(
        async move { without_events(listener, socket.trim_start_matches("unix://").as_ref()).await },
    );

    // Waiting for the agent's output would block the proxy.
    let endpoint = format!("--container-runtime-endpoint=unix://{}", less.display());
    let mut agent =
        cluster.agent_command("edge", &[&endpoint, "--server", &cluster.url(), "--token", &cluster.token()]);
    let _agent = Process::spawn(&mut agent);
    cluster.ready("/api/v1/nodes/edge").await?;

    let container = json!({
        "name": "c",
        "image": "coracle.local/samples/toolbox:latest",
        "command": ["sh", "-c", "until test -e /gate/open; do sleep 0.05; done"],
        "volumeMounts": [{"name": "gate", "mountPath": "/gate"}],
    });
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "brief"}, "spec": {
        "restartPolicy": "Never", "containers": [container], "volumes": [{"name": "gate", "emptyDir": {}}]}});
    cluster.apply_eventually(&pod.to_string()).await?;
    let reach = async |phase: &str| {
        cluster
            .until_object("/api/v1/namespaces/default/pods/brief", |pod| pod["status"]["phase"] == phase)
            .await
    };
    let running = reach("Running").await?;

    // The container exits only after the kubelet has reported it as running.
    let uid = running["metadata"]["uid"].as_str().context("the pod has no UID")?;
    let pod_dir = cluster.data("edge").join("edge/kubelet/pods").join(uid);
    std::fs::write(pod_dir.join("kubernetes.io~empty-dir~gate/open"), "")?;

    // Stay below the full relist, which happens every minute anyway.
    let exited = tokio::time::timeout(TIMEOUT / 3, reach("Succeeded")).await;
    exited.context("the kubelet did not detect the container's exit")?.map(drop)
}
