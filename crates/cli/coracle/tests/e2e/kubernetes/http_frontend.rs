//! The API server's HTTP front end: HEAD requests and the proxy subresource.

use anyhow::{Result, ensure};
use coracle_testkit::eventually;
use http::{Request, StatusCode};
use http_body_util::BodyExt as _;

use crate::harness::Cluster;

const WEB: &str = "
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  containers:
  - {name: web, image: 'coracle.local/samples/hello:latest', ports: [{containerPort: 8080}]}
";

/// Sends a request without a body. Returns the response's status, headers and body.
async fn send(cluster: &Cluster, method: &str, path: &str) -> Result<(StatusCode, http::HeaderMap, Vec<u8>)> {
    let request = Request::builder().method(method).uri(path).body(kube::client::Body::empty())?;
    let (parts, body) = cluster.client().send(request).await?.into_parts();
    let body = body.collect().await.map_err(|error| anyhow::anyhow!("{error}"))?.to_bytes().to_vec();
    Ok((parts.status, parts.headers, body))
}

#[tokio::test]
async fn head_responses_have_no_body() -> Result<()> {
    let cluster = Cluster::shared();
    for path in ["/healthz", "/version", "/apis", "/openapi/v2", "/nowhere", "/api/v1/namespaces/default"] {
        let (status, headers, body) = send(&cluster, "HEAD", path).await?;
        ensure!(body.is_empty(), "{path}: {status} with {} bytes", body.len());
        let length =
            headers.get("content-length").and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
        ensure!(length.is_none_or(|length| length > 0), "{path}: {headers:?}");
    }
    let (_, _, body) = send(&cluster, "GET", "/healthz").await?;
    let (_, head, _) = send(&cluster, "HEAD", "/healthz").await?;
    ensure!(head["content-length"].to_str()? == body.len().to_string(), "{head:?}");
    Ok(())
}

#[tokio::test]
async fn proxy_root_redirects_to_trailing_slash() -> Result<()> {
    let cluster = Cluster::shared();
    cluster.apply(WEB).await?;
    cluster.ready_pod(cluster.namespace(), "web").await?;
    let pods = format!("/api/v1/namespaces/{}/pods", cluster.namespace());
    let pod = format!("{pods}/web:8080/proxy");
    for proxy in
        [pod.as_str(), "/api/v1/nodes/node-1/proxy", "/api/v1/namespaces/default/services/kubernetes/proxy"]
    {
        let (status, headers, _) = send(&cluster, "GET", &format!("{proxy}?a=b")).await?;
        ensure!(status == StatusCode::MOVED_PERMANENTLY, "{proxy}: {status}");
        ensure!(headers["location"] == format!("{proxy}/?a=b"), "{headers:?}");
    }
    eventually("the pod to respond", || async {
        let (status, _, body) = send(&cluster, "GET", &format!("{pod}/")).await?;
        ensure!(status == StatusCode::OK && !body.is_empty(), "{status}");
        Ok(())
    })
    .await?;
    let (status, ..) = send(&cluster, "GET", &format!("{pods}/nobody/proxy")).await?;
    ensure!(status == StatusCode::NOT_FOUND, "{status}");
    Ok(())
}
