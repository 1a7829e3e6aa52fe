//! Input at the edges of what Go accepts must work in every component, not only in the API server's decoder.

use anyhow::{Result, ensure};
use coracle_testkit::eventually;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{Method, Request};
use serde_json::{Value, json};

use crate::harness::Cluster;

const JSON: &str = "application/json";

async fn get(cluster: &Cluster, path: &str, accept: &str) -> Result<String> {
    Ok(cluster.client().request_text(Request::get(path).header(ACCEPT, accept).body(Vec::new())?).await?)
}

async fn send(
    cluster: &Cluster,
    method: Method,
    path: &str,
    media_type: &str,
    body: &Value,
) -> Result<String> {
    let request = Request::builder().method(method).uri(path).header(CONTENT_TYPE, media_type);
    Ok(cluster.client().request_text(request.body(body.to_string().into_bytes())?).await?)
}

fn field_set(depth: usize) -> String {
    format!("{}{{}}{}", r#"{"f:a":"#.repeat(depth), "}".repeat(depth))
}

fn role_with_fields(depth: usize) -> Value {
    // As a string, the field set is not subject to the nesting limit of request bodies.
    let entry = json!({"manager": "m", "operation": "Apply", "apiVersion": "rbac.authorization.k8s.io/v1",
        "fieldsType": "FieldsV1", "fieldsV1": field_set(depth)});
    json!({"metadata": {"name": "deep", "managedFields": [entry]}})
}

async fn is_deleted(cluster: &Cluster, path: &str) -> Result<()> {
    let error = get(cluster, path, JSON).await.err().map(|error| error.to_string());
    ensure!(error.as_ref().is_some_and(|error| error.contains("not found")), "{path}: {error:?}");
    Ok(())
}

#[tokio::test]
async fn json_responses_end_with_one_newline() -> Result<()> {
    let cluster = Cluster::shared();
    let rows = [
        ("/api", JSON),
        ("/apis", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"),
        ("/api/v1/namespaces", JSON),
        ("/api/v1/namespaces", "application/json;as=Table;g=meta.k8s.io;v=v1"),
        ("/api/v1/namespaces/default", JSON),
    ];
    for (path, accept) in rows {
        ensure!(get(&cluster, path, accept).await?.ends_with("}\n"), "{path} as {accept}");
    }
    let missing = Request::get("/api/v1/namespaces/none").body(Vec::new().into())?;
    ensure!(cluster.client().send(missing).await?.into_body().collect_bytes().await?.ends_with(b"}\n"));
    // kube-apiserver does not add one to indented JSON.
    ensure!(get(&cluster, "/api/v1/namespaces/default?pretty=true", JSON).await?.ends_with("\n}"));
    Ok(())
}

// Threat model: Unreadable objects
#[tokio::test]
async fn deeply_nested_custom_resources_can_be_read_updated_and_deleted() -> Result<()> {
    let cluster = Cluster::shared();
    let group = cluster.unique_host("test");
    let spec = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true,
        "properties": {"color": {"type": "string"}}});
    let version = |name: &str| {
        json!({"name": name, "served": true, "storage": name == "v1",
            "selectableFields": [{"jsonPath": ".spec.color"}],
            "additionalPrinterColumns": [{"name": "Leaf", "type": "string", "jsonPath": "..leaf"}],
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}})
    };
    let definition = json!({"metadata": {"name": format!("kites.{group}")}, "spec": {
        "group": group, "scope": "Namespaced", "names": {"plural": "kites", "kind": "Kite"},
        "versions": [version("v1"), version("v2")]}});
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    send(&cluster, Method::POST, definitions, JSON, &definition).await?;
    let deep = cluster.add_namespace("deep").await?;
    let kites = &format!("/apis/{group}/v1/namespaces/{deep}/kites");
    let kite = |depth: usize| {
        let nested = (0..depth).fold(json!({"leaf": "found"}), |inner, _| json!({"a": inner}));
        json!({"apiVersion": format!("{group}/v1"), "kind": "Kite", "metadata": {"name": "k"},
            "spec": {"color": "red", "a": nested}})
    };
    eventually("the definition", || get(&cluster, kites, JSON)).await?;
    // The body is within the limit, but not its managed fields.
    let rejected = send(&cluster, Method::POST, kites, JSON, &kite(252)).await;
    ensure!(rejected.is_err_and(|error| error.to_string().contains("nested too deeply")));
    send(&cluster, Method::POST, kites, JSON, &kite(245)).await?;

    let path = format!("{kites}/k");
    let patches = [
        ("application/merge-patch+json", json!({"metadata": {"labels": {"a": "b"}}})),
        ("application/json-patch+json", json!([{"op": "add", "path": "/spec/b", "value": 1}])),
        (
            "application/apply-patch+yaml",
            json!({"apiVersion": format!("{group}/v1"), "kind": "Kite", "spec": {"c": 1}}),
        ),
    ];
    for (media_type, patch) in patches {
        let patched =
            send(&cluster, Method::PATCH, &format!("{path}?fieldManager=m"), media_type, &patch).await?;
        ensure!(patched.contains("\"f:leaf\""), "{media_type} lost the managed fields");
    }
    let reads = [
        (format!("{kites}?fieldSelector=spec.color%3Dred"), JSON),
        (format!("{kites}?pretty=true"), JSON),
        (kites.replace("/v1/", "/v2/"), JSON),
        (kites.clone(), "application/json;as=Table;g=meta.k8s.io;v=v1"),
        (path.clone(), "application/yaml"),
    ];
    for (path, accept) in reads {
        ensure!(get(&cluster, &path, accept).await?.contains("found"), "{path} as {accept}");
    }
    let namespace = &format!("/api/v1/namespaces/{deep}");
    send(&cluster, Method::DELETE, namespace, JSON, &json!({})).await?;
    eventually("the namespace to be deleted", || is_deleted(&cluster, namespace)).await?;
    Ok(())
}

// Threat model: Unreadable objects
#[tokio::test]
async fn managed_fields_cannot_make_a_built_in_object_unreadable() -> Result<()> {
    let cluster = Cluster::shared();
    let roles = format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{}/roles", cluster.namespace());
    for depth in [120, 200, 262] {
        let created = send(&cluster, Method::POST, &roles, JSON, &role_with_fields(depth)).await;
        ensure!(created.is_err_and(|error| error.to_string().contains("nested too deeply")), "{depth}");
    }
    Ok(())
}

#[tokio::test]
async fn the_last_day_of_9999_is_stored_and_does_not_hide_objects_from_controllers() -> Result<()> {
    const NEVER: &str = "9999-12-31T23:59:59Z";
    let cluster = Cluster::shared();
    let template = json!({"metadata": {"labels": {"a": "b"}, "creationTimestamp": NEVER},
        "spec": {"containers": [{"name": "c", "image": "coracle.local/samples/hello"}]}});
    let set = json!({"metadata": {"name": "s"},
        "spec": {"replicas": 1, "selector": {"matchLabels": {"a": "b"}}, "template": template}});
    let sets = &format!("/apis/apps/v1/namespaces/{}/replicasets", cluster.namespace());
    ensure!(send(&cluster, Method::POST, sets, JSON, &set).await?.contains(NEVER));
    eventually("a pod", || async {
        let set: Value = serde_json::from_str(&get(&cluster, &format!("{sets}/s"), JSON).await?)?;
        ensure!(set["status"]["replicas"] == 1, "{set}");
        ensure!(set["spec"]["template"]["metadata"]["creationTimestamp"] == NEVER, "{set}");
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn floats_keep_every_digit() -> Result<()> {
    const FLOATS: &str = "[31.245270191439438,121.48791195161945]";
    let cluster = Cluster::shared();
    let revisions = format!("/apis/apps/v1/namespaces/{}/controllerrevisions", cluster.namespace());
    let floats: Value = serde_json::from_str(FLOATS)?;
    let revision = json!({"metadata": {"name": "a"}, "revision": 1, "data": {"floats": floats}});
    let created = send(&cluster, Method::POST, &revisions, JSON, &revision).await?;
    ensure!(created.contains(FLOATS), "{created}");
    Ok(())
}
