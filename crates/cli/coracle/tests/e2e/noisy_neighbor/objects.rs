//! The hostile API objects and images.

use anyhow::{Result, ensure};
use coracle_images::Digest;
use http::Request;
use serde_json::{Value, json};

use super::LIMIT_MIB;
use crate::harness::send;

pub(super) fn pod(name: &str, image: &str) -> Value {
    let mounts = ["disk", "memory"].map(|name| json!({"name": name, "mountPath": format!("/{name}")}));
    let limits = json!({"memory": format!("{LIMIT_MIB}Mi"), "cpu": "200m"});
    let resources = json!({"limits": limits, "requests": {"cpu": "1m"}});
    let spec = json!({
        "restartPolicy": "Never",
        "containers": [{"name": "c", "image": image, "resources": resources, "volumeMounts": mounts}],
        "volumes": [
            {"name": "disk", "emptyDir": {}},
            {"name": "memory", "emptyDir": {"medium": "Memory", "sizeLimit": "8Gi"}},
        ],
    });
    object("v1", "Pod", name, spec)
}

/// Objects that are small, but expand to gigabytes or use up a resource of the node.
pub(super) fn expensive_objects() -> Vec<Value> {
    let backend = json!({"service": {"name": "web", "port": {"number": 8080}}});
    let path = |n| json!({"path": format!(r"/{n}\w{{100}}"), "pathType": "ImplementationSpecific", "backend": backend});
    let rules = json!([{"host": "hostile.test", "http": {"paths": (0..2000).map(path).collect::<Value>()}}]);
    let mut patterns = object("networking.k8s.io/v1", "Ingress", "patterns", json!({"rules": rules}));
    patterns["metadata"]["annotations"] = json!({"nginx.ingress.kubernetes.io/use-regex": "true"});

    let hosts: Value = (0..6000).map(|n| json!({"host": format!("h{n}.test")})).collect();
    let certificates = json!({"tls": vec![json!({"secretName": "s"}); 6000], "rules": hosts});

    let ports: Value =
        (13_000..14_000).map(|port| json!({"name": format!("p{port}"), "port": port})).collect();
    let ports = json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": ports});

    let metadata = json!({"namespace": "hostile", "name": "large"});
    let data = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"k": "x".repeat(1_000_000)}});
    let items: Value = (0..4000).map(|n| json!({"key": "k", "path": format!("f{n}")})).collect();
    let mut copies = pod("copies", "coracle.local/samples/hello");
    copies["spec"]["volumes"][0] = json!({"name": "disk", "configMap": {"name": "large", "items": items}});
    vec![
        patterns,
        object("networking.k8s.io/v1", "Ingress", "certificates", certificates),
        object("v1", "Service", "ports", ports),
        data,
        copies,
    ]
}

fn object(version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": version, "kind": kind, "metadata": {"namespace": "hostile", "name": name}, "spec": spec})
}

/// Pushes `hostile/zstd`, whose layer has 4 GiB of zeros and a window of 8 GiB.
pub(super) async fn push_zstd_bomb(client: &kube::Client) -> Result<()> {
    const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
    let put = async |method: &str, path: String, body: Vec<u8>| {
        let request = Request::builder().method(method).uri(format!("/v2/hostile/zstd/{path}"));
        let response = send(client, request.header("content-type", MANIFEST).body(body)?).await?;
        ensure!(response.0 == 201, "{response:?}");
        Ok(())
    };
    let blob = async |kind: &str, bytes: Vec<u8>| {
        let digest = Digest::of(&bytes);
        let size = bytes.len();
        put("POST", format!("blobs/uploads/?digest={digest}"), bytes).await?;
        anyhow::Ok(
            json!({"mediaType": format!("application/vnd.oci.image.{kind}"), "digest": digest, "size": size}),
        )
    };
    // The frame header, then run-length blocks of 128 KiB.
    let layer =
        [&[0x28, 0xb5, 0x2f, 0xfd, 0, 23 << 3][..], &[2, 0, 16, 0].repeat(32_767), &[3, 0, 16, 0]].concat();
    let config = json!({"architecture": "wasm", "os": "wasip1", "config": {"Entrypoint": ["/a.wasm"]}});
    let manifest = json!({
        "schemaVersion": 2, "mediaType": MANIFEST,
        "config": blob("config.v1+json", config.to_string().into_bytes()).await?,
        "layers": [blob("layer.v1.tar+zstd", layer).await?],
    });
    put("PUT", "manifests/latest".to_owned(), manifest.to_string().into_bytes()).await
}
