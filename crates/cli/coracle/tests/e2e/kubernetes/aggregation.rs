//! API aggregation: discovering and using groups served by an extension API server.

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_pki::{CertRequest, Pki, Usage, tls};
use coracle_testkit::eventually;
use http::Request;
use http::request::Parts;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use kube::Api;
use kube::api::{DeleteParams, DynamicObject, ListParams};
use kube::core::{ApiResource, GroupVersionKind};
use serde_json::{Value, json};

use crate::harness::Cluster;
use crate::kubernetes::apiserver_metrics::Scrape;
use crate::kubernetes::stub_server::serve;

/// The extension server's handler: serves discovery and echoes the caller's identity.
fn respond(request: &Parts, _: &Value) -> Value {
    if request.uri.path() == "/apis/boats.example/v1" {
        let boats = json!({"name": "boats", "singularName": "boat", "namespaced": true, "kind": "Boat",
            "verbs": ["get", "list"]});
        return json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": "boats.example/v1",
            "resources": [boats]});
    }
    let reported = |name: &str| {
        request
            .headers
            .get_all(name)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .collect::<Vec<_>>()
            .join(",")
    };
    json!({"kind": "Boat", "apiVersion": "boats.example/v1", "metadata": {"name": "coracle", "namespace": "default"},
        "user": reported("x-remote-user"), "groups": reported("x-remote-group")})
}

#[tokio::test]
async fn extension_server_is_discovered_and_receives_user_identity() -> Result<()> {
    let cluster = Cluster::start().agents(0).await?;
    let maps: Api<ConfigMap> = Api::namespaced(cluster.client(), "kube-system");
    let whom = maps.get("extension-apiserver-authentication").await?.data.unwrap_or_default();
    let front_proxy_ca = whom.get("requestheader-client-ca-file").context("no CA is published")?;
    let pki = Pki::load_or_create(None)?;
    let certificate = CertRequest {
        usage: Usage::Server,
        sans: vec!["boats.default.svc".to_owned()],
        ..CertRequest::client("boats", None)
    };
    // Accept only clients signed by the front proxy CA.
    let port = serve(tls::mutual_server(&pki.issue(&certificate)?, front_proxy_ca)?, respond).await?;
    let manifest = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: boats}}, \
           spec: {{type: ExternalName, externalName: localhost}}}}\n---\n\
         {{apiVersion: apiregistration.k8s.io/v1, kind: APIService, metadata: {{name: v1.boats.example}}, \
           spec: {{group: boats.example, version: v1, groupPriorityMinimum: 100, versionPriority: 1, \
           caBundle: {}, service: {{namespace: default, name: boats, port: {port}}}}}}}",
        STANDARD.encode(pki.ca_pem())
    );
    cluster.apply(&manifest).await?;

    let client = cluster.client();
    eventually("discovery to list boats", || async {
        let found = client.list_api_group_resources("boats.example/v1").await?;
        ensure!(found.resources.iter().any(|one| one.kind == "Boat"), "{found:?}");
        let groups = client.list_api_groups().await?;
        ensure!(groups.groups.iter().any(|group| group.name == "boats.example"), "{groups:?}");
        Ok(())
    })
    .await?;
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk("boats.example", "v1", "Boat"));
    let boats: Api<DynamicObject> = Api::default_namespaced_with(client, &kind);
    let boat = boats.get("coracle").await?;
    ensure!(boat.data["user"] == "kubernetes-admin", "{:?}", boat.data);
    ensure!(
        boat.data["groups"].as_str().is_some_and(|all| all.contains("system:masters")),
        "{:?}",
        boat.data
    );

    let metric = async |selector: &str| Scrape::get(&cluster.client(), "/metrics").await?.sum(selector);
    ensure!(metric("aggregator_unavailable_apiservice name=v1.boats.example").await? == 0.0);
    cluster.apply(&manifest.replace("name: boats, port", "name: missing, port")).await?;
    eventually("the outage to be counted", || async {
        ensure!(metric("aggregator_unavailable_apiservice_total reason=ServiceNotFound").await? == 1.0);
        ensure!(metric("aggregator_unavailable_apiservice name=v1.boats.example").await? == 1.0);
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn every_group_version_has_an_api_service() -> Result<()> {
    let cluster = Cluster::shared();
    let group = cluster.unique_host("test");
    let kind = GroupVersionKind::gvk("apiregistration.k8s.io", "v1", "APIService");
    let services: Api<DynamicObject> =
        Api::all_with(cluster.client(), &ApiResource::from_gvk_with_plural(&kind, "apiservices"));
    let found = async |name: &str| {
        eventually(&format!("the APIService {name}"), || async { Ok(services.get(name).await?) }).await
    };
    let apps = found("v1.apps").await?;
    ensure!(apps.data["status"]["conditions"][0]["reason"] == "Local", "{:?}", apps.data);

    let definition = "apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: skiffs.GROUP}
spec:
  group: GROUP
  scope: Namespaced
  names: {plural: skiffs, singular: skiff, kind: Skiff}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
";
    cluster.apply(&definition.replace("GROUP", &group)).await?;
    let name = format!("v1.{group}");
    found(&name).await?;
    let path = format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/skiffs.{group}");
    cluster.client().request_text(Request::delete(path).body(Vec::new())?).await?;
    eventually("the APIService to be deleted", || async {
        ensure!(services.get_opt(&name).await?.is_none());
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn unavailable_extension_server_blocks_namespace_deletion() -> Result<()> {
    let cluster = Cluster::start().agents(0).await?;
    cluster
        .apply(
            "apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1beta1.tides.example.com}
spec:
  group: tides.example.com
  version: v1beta1
  groupPriorityMinimum: 100
  versionPriority: 100
  insecureSkipTLSVerify: true
  service: {name: tides, namespace: nowhere}
---
apiVersion: v1
kind: Namespace
metadata: {name: shore}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: parent, namespace: shore}
",
        )
        .await?;
    let client = cluster.client();
    eventually("discovery to list the group", || async {
        let groups = client.list_api_groups().await?.groups;
        ensure!(groups.iter().any(|group| group.name == "tides.example.com"));
        Ok(())
    })
    .await?;
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), "shore");
    let uid = maps.get("parent").await?.metadata.uid.context("no uid")?;
    cluster
        .apply(&format!(
            "apiVersion: v1
kind: ConfigMap
metadata:
  name: child
  namespace: shore
  ownerReferences: [{{apiVersion: v1, kind: ConfigMap, name: parent, uid: {uid}}}]
"
        ))
        .await?;
    maps.delete("parent", &DeleteParams::default()).await?;
    eventually("garbage collection in the available groups", || async {
        ensure!(maps.get_opt("child").await?.is_none());
        Ok(())
    })
    .await?;

    let namespaces: Api<Namespace> = Api::all(client.clone());
    namespaces.delete("shore", &DeleteParams::default()).await?;
    let reported = eventually("the namespace to report what blocks deletion", || async {
        let status = namespaces.get("shore").await?.status.unwrap_or_default();
        let mut conditions = status.conditions.unwrap_or_default().into_iter();
        let failure = conditions.find(|one| one.type_ == "NamespaceDeletionDiscoveryFailure");
        failure.filter(|one| one.status == "True").and_then(|one| one.message).context("not reported yet")
    })
    .await?;
    let why = "tides.example.com/v1beta1: stale GroupVersion discovery: tides.example.com/v1beta1";
    ensure!(
        reported.starts_with("Discovery failed for some groups, 1 failing: ") && reported.ends_with(why),
        "{reported}"
    );
    ensure!(
        maps.list(&ListParams::default()).await?.items.is_empty(),
        "resources in available groups should be deleted"
    );

    let path = "/apis/apiregistration.k8s.io/v1/apiservices/v1beta1.tides.example.com";
    client.request_text(Request::delete(path).body(Vec::new())?).await?;
    eventually("the namespace to be removed", || async {
        ensure!(namespaces.get_opt("shore").await?.is_none());
        Ok(())
    })
    .await?;
    Ok(())
}
