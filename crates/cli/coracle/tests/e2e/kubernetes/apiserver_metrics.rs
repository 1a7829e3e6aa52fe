//! The metrics of the API server and the store: upstream's names and labels, and series that end with their objects.

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use http::{Request, StatusCode};
use serde_json::json;

use crate::harness::Cluster;

const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";
const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";

/// A deprecated custom resource with a policy, and a webhook at `PORT` that fails open.
const MANIFEST: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions:
  - {name: v1, served: true, storage: true, deprecated: true, schema: {openAPIV3Schema: {type: object}}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: widgets}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [example.com], apiVersions: [v1], operations: [CREATE], resources: [widgets]}]
  validations: [{expression: \"object.metadata.name != 'denied'\"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: widgets}
spec: {policyName: widgets, validationActions: [Deny]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: widgets}
webhooks:
- name: widgets.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  failurePolicy: Ignore
  clientConfig: {url: 'https://127.0.0.1:PORT/'}
  rules: [{apiGroups: [example.com], apiVersions: [v1], operations: [CREATE], resources: [widgets]}]
";

/// The text of one scrape.
pub struct Scrape(String);

impl Scrape {
    /// Requests `path`.
    pub async fn get(client: &kube::Client, path: &str) -> Result<Self> {
        Ok(Self(client.request_text(Request::get(path).body(Vec::new())?).await?))
    }

    /// The sum of the series that match a selector such as `name a=1 b=2`.
    ///
    /// # Errors
    /// If there is no such series.
    pub fn sum(&self, selector: &str) -> Result<f64> {
        let mut words = selector.split(' ');
        let name = words.next();
        let wanted: Vec<String> = words.map(|label| format!("{}\"", label.replacen('=', "=\"", 1))).collect();
        let values = self.0.lines().filter_map(|line| {
            let (series, value) = line.rsplit_once(' ')?;
            let parts: Vec<&str> = series.split(['{', ',', '}']).collect();
            let is_match =
                parts.first().copied() == name && wanted.iter().all(|label| parts.contains(&&**label));
            value.parse::<f64>().ok().filter(|_| is_match)
        });
        values.reduce(|sum, value| sum + value).with_context(|| format!("no series matches {selector}"))
    }
}

async fn status(client: &kube::Client, request: http::request::Builder, body: String) -> Result<StatusCode> {
    let request = request.header("content-type", "application/json").body(body.into_bytes().into())?;
    Ok(client.send(request).await?.status())
}

async fn create_widget(client: &kube::Client, name: &str, query: &str) -> Result<StatusCode> {
    let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}});
    status(client, Request::post(format!("{WIDGETS}{query}")), widget.to_string()).await
}

#[tokio::test]
async fn builtin_requests_and_the_store_have_upstream_metrics() -> Result<()> {
    let cluster = Cluster::start().agents(0).await?;
    let client = cluster.client();
    let get = async |path: &str| status(&client, Request::get(path), String::new()).await;
    cluster.apply("{apiVersion: v1, kind: ConfigMap, metadata: {name: a}}").await?;
    for path in ["/api/v1/endpoints", "/api/v1/namespaces/default/configmaps", "/readyz"] {
        ensure!(get(path).await? == 200, "{path}");
    }
    for path in ["/apis/invented.example/v1/invented", "/api/v1/nodes/a/invented", "/invented"] {
        ensure!(get(path).await? == 404, "{path}");
    }
    let denied = Request::get("/api/v1/componentstatuses").header("impersonate-user", "nobody");
    ensure!(status(&client, denied, String::new()).await? == 403);

    let scrape = Scrape::get(&client, "/metrics?component=apiserver").await?;
    for selector in [
        "apiserver_request_total verb=APPLY resource=configmaps scope=resource code=201 component=apiserver dry_run=",
        "apiserver_request_total verb=GET subresource=/readyz code=200",
        "apiserver_request_total verb=LIST resource= code=403",
        "apiserver_request_sli_duration_seconds_bucket verb=LIST resource=configmaps scope=namespace le=60",
        "apiserver_response_sizes_sum verb=LIST resource=configmaps",
        "apiserver_requested_deprecated_apis group= version=v1 resource=endpoints removed_release=",
        "apiserver_current_inflight_requests request_kind=readOnly",
        "apiserver_client_certificate_expiration_seconds_count",
        "apiserver_admission_controller_admission_duration_seconds_count name=NamespaceLifecycle type=admit",
        "apiserver_storage_objects resource=clusterroles.rbac.authorization.k8s.io",
        "apiserver_storage_size_bytes storage_cluster_id=etcd-0",
        "etcd_request_duration_seconds_count operation=create group= resource=configmaps",
        "authorization_duration_seconds_count result=no-opinion",
    ] {
        ensure!(scrape.sum(selector)? > 0.0, "{selector}");
    }
    ensure!(scrape.sum("apiserver_client_certificate_expiration_seconds_bucket le=1800")? == 0.0);
    // A scrape omits the counts that a slow store has not returned in time.
    eventually("an unused kind to be counted", || async {
        let scrape = Scrape::get(&client, "/metrics?component=apiserver").await?;
        ensure!(scrape.sum("apiserver_resource_objects group= resource=podtemplates")? == 0.0);
        Ok(())
    })
    .await?;
    ensure!(scrape.sum("apiserver_requested_deprecated_apis resource=componentstatuses").is_err());
    ensure!(!scrape.0.contains("invented") && !scrape.0.contains("etcd_server_"));

    let store = Scrape::get(&client, "/metrics?component=etcd").await?;
    for selector in
        ["etcd_server_has_leader", "coracle_store_quorum_available", "coracle_store_members role=voter"]
    {
        ensure!(store.sum(selector)? == 1.0, "{selector}");
    }
    let checks = Scrape::get(&client, "/metrics/slis").await?;
    ensure!(checks.sum("kubernetes_healthcheck name=etcd type=readyz")? == 1.0);
    ensure!(checks.sum("kubernetes_healthchecks_total name=etcd type=readyz status=success")? > 0.0);
    ensure!(get("/metrics?component=invented").await? == 400);
    Ok(())
}

#[tokio::test]
async fn series_of_custom_resources_and_admission_end_with_their_objects() -> Result<()> {
    let cluster = Cluster::start().agents(0).await?;
    let client = cluster.client();
    // The webhook hangs while this listener exists, and then refuses connections.
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    cluster.apply(&MANIFEST.replace("PORT", &listener.local_addr()?.port().to_string())).await?;
    ensure!(create_widget(&client, "denied", "").await? == 422);
    ensure!(create_widget(&client, "late", "?timeout=50ms").await? == 504);
    drop(listener);
    ensure!(create_widget(&client, "created", "").await? == 201);
    let watch = Request::get(format!("{WIDGETS}?watch=1")).body(Vec::new().into())?;
    let mut events = client.send(watch).await?.into_body();
    http_body_util::BodyExt::frame(&mut events).await.context("the watch ended")??;

    let scrape = Scrape::get(&client, "/metrics").await?;
    for selector in [
        "apiserver_request_total verb=POST resource=widgets code=201",
        "apiserver_request_terminations_total verb=POST resource=widgets code=504",
        "apiserver_longrunning_requests verb=WATCH resource=widgets scope=namespace",
        "apiserver_requested_deprecated_apis group=example.com resource=widgets",
        "apiserver_storage_objects resource=widgets.example.com",
        "apiserver_admission_step_admission_duration_seconds_count type=validate operation=CREATE rejected=true",
        "apiserver_admission_webhook_admission_duration_seconds_count name=widgets.example.com rejected=false",
        "apiserver_admission_webhook_fail_open_count name=widgets.example.com type=validating",
        "apiserver_validating_admission_policy_check_total policy=widgets enforcement_action=deny error_type=no_error",
        "etcd_requests_total operation=create resource=widgets",
    ] {
        ensure!(scrape.sum(selector)? == 1.0, "{selector}");
    }
    ensure!(scrape.sum("apiserver_watch_events_total resource=widgets")? >= 1.0);
    let seconds =
        |name| scrape.sum(&format!("apiserver_request_{name}_seconds_sum verb=POST resource=widgets"));
    ensure!(seconds("sli_duration")? < seconds("duration")?, "webhooks should not count toward the SLI");

    for path in [
        format!("{ADMISSION}/validatingwebhookconfigurations/widgets"),
        format!("{ADMISSION}/validatingadmissionpolicies/widgets"),
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/widgets.example.com".to_owned(),
    ] {
        ensure!(status(&client, Request::delete(&path), String::new()).await?.is_success(), "{path}");
    }
    eventually("the series of widgets to be removed", || async {
        let scrape = Scrape::get(&client, "/metrics?component=apiserver").await?;
        let left = scrape.0.lines().find(|line| line.contains("widgets"));
        ensure!(left.is_none(), "{left:?}");
        Ok(())
    })
    .await?;
    Ok(())
}
