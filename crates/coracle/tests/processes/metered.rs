//! Tests of a device on a metered link.

use std::fs;

use anyhow::{Result, ensure};
use coracle_testkit::eventually;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::Testbed;

const POD: &str = r"
apiVersion: v1
kind: Pod
metadata: {name: web}
spec: {containers: [{name: c, image: coracle.local/samples/hello, readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}}]}
";

/// A Service without a selector, so that the device has no reason to watch it in advance.
const SERVICE: &str = r"
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: NAME, labels: {kubernetes.io/service-name: NAME}}
addressType: IPv4
ports: [{port: 8080}]
endpoints: [{addresses: [ADDRESS], hostname: NAME-host}]
---
{apiVersion: v1, kind: Service, metadata: {name: NAME}, spec: {type: NodePort, ports: [{port: 80, nodePort: PORT}]}}
";

#[tokio::test]
async fn device_loads_endpoints_on_first_use() -> Result<()> {
    let testbed = Testbed::new();
    let _server = testbed.start_server();
    let _agent =
        testbed.start_agent("edge", 1, &testbed.token(), &["--autonomous", "--heartbeat-interval=5m"]);
    testbed.apply(POD).await?;
    let pod = testbed.ready("/api/v1/namespaces/default/pods/web").await?;
    let service = SERVICE.replace("ADDRESS", pod["status"]["podIP"].as_str().unwrap_or_default());
    for (name, port) in [("idle", "30071"), ("busy", "30072")] {
        testbed.apply(&service.replace("NAME", name).replace("PORT", port)).await?;
    }

    // The very first connection succeeds.
    let mut stream =
        eventually("the node port", || async { Ok(TcpStream::connect((testbed.ip(1), 30072)).await?) })
            .await?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    ensure!(response.starts_with("HTTP/1.1 200"), "{response}");

    let dir = testbed.data("edge").join("edge");
    eventually("only the used Service to be saved", || async {
        ensure!(fs::read_to_string(dir.join("used-services.json"))?.contains("busy"));
        let routes = String::from_utf8_lossy(&fs::read(dir.join("routing.json"))?).into_owned();
        ensure!(routes.contains("busy-host") && !routes.contains("idle-host"), "{routes}");
        Ok(())
    })
    .await
}
