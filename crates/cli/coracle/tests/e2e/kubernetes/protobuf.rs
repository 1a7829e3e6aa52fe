//! Protobuf requests and responses, as used by client-go.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use coracle_test_support::tool;
use coracle_testkit::eventually;
use kube::client::Body;
use serde_json::Value;

use crate::harness::Cluster;

const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const OPENAPI_ACCEPT: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
const OPENAPI_CONTENT_TYPE: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
const KITES: &str = "apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: kites.GROUP}
spec:
  group: GROUP
  scope: Namespaced
  names: {plural: kites, kind: Kite}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
";

/// kubectl commands that use protobuf, with their expected output.
const CREATED: &[(&str, &str)] = &[
    ("create namespace harbour", "namespace/harbour created"),
    ("create configmap chart -n harbour --from-literal=depth=4", "configmap/chart created"),
    ("create secret generic key -n harbour --from-literal=tide=low", "secret/key created"),
    ("create serviceaccount pilot -n harbour", "serviceaccount/pilot created"),
    ("create deployment crane -n harbour --image=wood --replicas=0", "deployment.apps/crane created"),
    ("create service clusterip crane -n harbour --tcp=80:8080", "service/crane created"),
    ("create quota berth -n harbour --hard=configmaps=9,limits.cpu=1500m", "resourcequota/berth created"),
    (
        "create role reader -n harbour --verb=get --resource=configmaps",
        "role.rbac.authorization.k8s.io/reader created",
    ),
    (
        "create rolebinding reader -n harbour --role=reader --serviceaccount=harbour:pilot",
        "rolebinding.rbac.authorization.k8s.io/reader created",
    ),
    ("create cronjob bell -n harbour --image=brass --schedule=@yearly", "cronjob.batch/bell created"),
    (
        "create ingress gate -n harbour --rule=a.example/quay=crane:80",
        "ingress.networking.k8s.io/gate created",
    ),
    (
        "create poddisruptionbudget crane -n harbour --selector=app=crane --min-available=50%",
        "poddisruptionbudget.policy/crane created",
    ),
    ("create priorityclass urgent --value=1000", "priorityclass.scheduling.k8s.io/urgent created"),
    ("auth can-i create pods", "yes"),
    ("auth can-i --list", "*.*"),
    ("auth whoami", "system:masters"),
];

async fn kubectl(cluster: &Cluster, program: &Path, line: &str) -> Result<String> {
    let arguments: Vec<&str> = line.split(' ').collect();
    cluster.run(program, &arguments).await
}

#[tokio::test]
async fn kubectls_imperative_commands_work() -> Result<()> {
    let Some(program) = tool("kubectl") else { return Ok(()) };
    let cluster = Cluster::start().agents(0).await?;
    let run = |line: &'static str| kubectl(&cluster, &program, line);
    for (line, wanted) in CREATED {
        let output = run(line).await?;
        ensure!(output.contains(wanted), "{line}: {output}");
    }
    ensure!(run("get configmap chart -n harbour -o jsonpath={.data.depth}").await? == "4");
    ensure!(run("get secret key -n harbour -o jsonpath={.data.tide}").await? == "bG93");
    ensure!(run("get quota berth -n harbour -o jsonpath={.spec.hard.limits\\.cpu}").await? == "1500m");
    ensure!(run("describe ingress gate -n harbour").await?.contains("crane:80"));

    // The zeros that Go's encoder writes for plain fields are not part of the object.
    let deployment: Value = serde_json::from_str(&run("get deployment crane -n harbour -o json").await?)?;
    let spec = deployment["spec"].as_object().context("no spec")?;
    ensure!(spec["replicas"] == 0 && spec["revisionHistoryLimit"] == 10, "{deployment}");
    ensure!(!spec.contains_key("paused") && !spec.contains_key("minReadySeconds"), "{deployment}");
    ensure!(deployment["metadata"].get("selfLink").is_none(), "{deployment}");

    eventually("the role to take effect", || async {
        let requested = "auth can-i get configmaps -n harbour --as=system:serviceaccount:harbour:pilot";
        let output = run(requested).await?;
        ensure!(output.contains("yes"), "{output}");
        Ok(())
    })
    .await?;
    let token = run("create token pilot -n harbour --duration=1h").await?;
    ensure!(token.split('.').count() == 3, "{token}");

    let again = cluster.run_raw(&program, &["create", "namespace", "harbour"]).await?;
    let output = String::from_utf8_lossy(&again.stderr);
    ensure!(!again.status.success() && output.contains("namespaces \"harbour\" already exists"), "{output}");
    Ok(())
}

/// Sends a GET and returns the status code, media type and body.
async fn get(client: &kube::Client, path: &str, accept: &str) -> Result<(u16, String, Vec<u8>)> {
    let request = http::Request::get(path).header("accept", accept).body(Body::empty())?;
    let response = client.send(request).await?;
    let media_type = response.headers().get("content-type").map(|value| value.to_str()).transpose()?;
    let code = response.status().as_u16();
    let media_type = media_type.unwrap_or_default().to_owned();
    Ok((code, media_type, response.into_body().collect_bytes().await?.to_vec()))
}

#[tokio::test]
async fn responds_with_protobuf_where_supported() -> Result<()> {
    let cluster = Cluster::shared();
    let group = cluster.unique_host("test");
    let client = cluster.client();
    cluster.apply(&KITES.replace("GROUP", &group)).await?;
    let kites = format!("/apis/{group}/v1/namespaces/{}/kites", cluster.namespace());
    eventually("the custom resource to be served", || async {
        let (code, ..) = get(&client, &kites, "application/json").await?;
        ensure!(code == 200, "{code}");
        Ok(())
    })
    .await?;
    let either = format!("{PROTOBUF},application/json");
    let partial = format!("{PROTOBUF};as=PartialObjectMetadataList;g=meta.k8s.io;v=v1");
    let table = format!("{PROTOBUF};as=Table;g=meta.k8s.io;v=v1,application/json");
    for (path, accept, code, media_type) in [
        ("/api/v1/namespaces", PROTOBUF, 200, PROTOBUF),
        ("/api/v1/namespaces/default", either.as_str(), 200, PROTOBUF),
        ("/api/v1/namespaces/nowhere", PROTOBUF, 404, PROTOBUF),
        ("/api/v1/namespaces", table.as_str(), 200, "application/json"),
        ("/api/v1/namespaces", partial.as_str(), 200, PROTOBUF),
        ("/apis", PROTOBUF, 200, PROTOBUF),
        ("/version", PROTOBUF, 200, "application/json"),
        ("/openapi/v2", OPENAPI_ACCEPT, 200, OPENAPI_CONTENT_TYPE),
        (kites.as_str(), either.as_str(), 200, "application/json"),
        (kites.as_str(), PROTOBUF, 406, PROTOBUF),
        (kites.as_str(), partial.as_str(), 200, PROTOBUF),
    ] {
        let got = get(&client, path, accept).await?;
        ensure!((got.0, got.1.as_str()) == (code, media_type), "{path} {accept}: {} {}", got.0, got.1);
        ensure!(got.2.starts_with(b"k8s\0") == (media_type == PROTOBUF), "{path} {accept}");
    }
    Ok(())
}
