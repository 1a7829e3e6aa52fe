//! The CustomResourceDefinitions. They accept any spec, so that unsupported fields can be reported in a condition.
//!
//! Workflows often install cert-manager itself, with simulated images. Its definitions must be able to replace
//! these, whether they come from `kubectl apply`, server-side apply or Helm.

use std::time::Duration;

use coracle_client::{Api, api_message};
use coracle_json::FromJson as _;
use futures::future::BoxFuture;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{ApiResource, DynamicObject, Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use crate::COMPONENT;
use crate::objects::{CERTIFICATE, CLUSTER_ISSUER, GROUP, ISSUER, Kind};

/// Marks the definitions that Coracle created.
const INSTALLED_BY: &str = "coracle.dev/installed-by";
/// How long a new kind may take to appear in discovery before the installation fails.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const DISCOVERY_POLL: Duration = Duration::from_millis(5);

/// A definition could not be created, or its kind is not served.
#[derive(Debug, thiserror::Error)]
#[error("failed to install the definition of {kind}.{GROUP}: {cause}")]
pub struct InstallError {
    kind: &'static str,
    cause: String,
}

/// Creates the definitions that are missing, and waits until their kinds are served.
///
/// # Errors
/// See [`InstallError`].
pub fn install(client: &kube::Client) -> BoxFuture<'_, Result<(), InstallError>> {
    Box::pin(install_inner(client))
}

async fn install_inner(client: &kube::Client) -> Result<(), InstallError> {
    let install = async |kind: Kind| {
        let failed = |error| InstallError { kind: kind.name, cause: api_message(&error) };
        create(client, kind).await.map_err(failed)?;
        wait_until_served(client, kind).await.map_err(failed)
    };
    tokio::try_join!(install(CERTIFICATE), install(ISSUER), install(CLUSTER_ISSUER)).map(drop)
}

async fn create(client: &kube::Client, kind: Kind) -> kube::Result<()> {
    let resource = ApiResource::erase::<CustomResourceDefinition>(&());
    let api: Api<DynamicObject> = Api::all_with(client.clone(), &resource);
    let name = format!("{}.{GROUP}", kind.plural);
    let object = DynamicObject::from_value(&definition(kind, &name)).map_err(kube::Error::SerdeError)?;
    match api.create(&PostParams::default(), &object).await {
        Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => return Ok(()),
        created => created?,
    };
    // Owning no other field means that server-side apply finds no conflicts. Without any entry, it would
    // attribute all fields to `before-first-apply`.
    let disown = json!({ "metadata": { "managedFields": [{
        "manager": COMPONENT, "operation": "Update", "apiVersion": resource.api_version, "fieldsType": "FieldsV1",
        "fieldsV1": { "f:metadata": { "f:annotations": { format!("f:{INSTALLED_BY}"): {} } } },
    }]}});
    api.patch(&name, &PatchParams::default(), &Patch::Merge(disown)).await.map(drop)
}

async fn wait_until_served(client: &kube::Client, kind: Kind) -> kube::Result<()> {
    let deadline = tokio::time::Instant::now() + DISCOVERY_TIMEOUT;
    loop {
        let found = kube::discovery::pinned_kind(client, &kind.group_version_kind()).await;
        if found.is_ok() || tokio::time::Instant::now() >= deadline {
            return found.map(drop);
        }
        tokio::time::sleep(DISCOVERY_POLL).await;
    }
}

fn definition(kind: Kind, name: &str) -> Value {
    let column = |name: &str, path: &str| json!({ "name": name, "type": "string", "jsonPath": path });
    let ready = |field: &str| format!(r#".status.conditions[?(@.type=="Ready")].{field}"#);
    let mut columns = vec![column("Ready", &ready("status"))];
    columns.extend((kind == CERTIFICATE).then(|| column("Secret", ".spec.secretName")));
    columns.push(json!({ "name": "Status", "type": "string", "jsonPath": ready("message"), "priority": 1 }));
    columns.push(json!({ "name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp" }));
    let short_names: &[&str] = if kind == CERTIFICATE { &["cert", "certs"] } else { &[] };
    let anything = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {
            "name": name,
            // Helm adopts an existing object only if it is marked as part of the release.
            "labels": { "app.kubernetes.io/managed-by": "Helm" },
            "annotations": {
                INSTALLED_BY: COMPONENT,
                "meta.helm.sh/release-name": "cert-manager",
                "meta.helm.sh/release-namespace": "cert-manager",
            },
        },
        "spec": {
            "group": GROUP,
            "scope": if kind == CLUSTER_ISSUER { "Cluster" } else { "Namespaced" },
            "names": {
                "kind": kind.name, "plural": kind.plural, "shortNames": short_names, "categories": ["cert-manager"],
            },
            "versions": [{
                "name": "v1", "served": true, "storage": true, "subresources": { "status": {} },
                "additionalPrinterColumns": columns,
                "schema": { "openAPIV3Schema": {
                    "type": "object", "required": ["spec"], "properties": { "spec": anything, "status": anything },
                }},
            }],
        },
    })
}
