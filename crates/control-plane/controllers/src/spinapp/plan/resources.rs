//! SpinKube's custom resources. Their specs are parsed when they are used, so that an invalid one gets a status.

use std::collections::BTreeMap;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The store types that the runtime implements.
const KEY_VALUE_TYPES: [&str; 2] = ["spin", "redis"];
const SQLITE_TYPES: [&str; 1] = ["spin"];

/// Declares the type that informers of a kind hold.
macro_rules! resource {
    ($kind:ident, $plural:literal) => {
        #[doc = concat!("An object of the kind ", stringify!($kind), ".")]
        #[derive(Debug, Clone, Default, Serialize, Deserialize)]
        #[serde(default)]
        pub struct $kind {
            /// Its metadata.
            pub metadata: ObjectMeta,
            /// Its spec.
            pub spec: Value,
            /// Its status.
            pub status: Value,
        }

        coracle_json::impl_from_json!($kind);

        impl k8s_openapi::Resource for $kind {
            const API_VERSION: &'static str = "core.spinkube.dev/v1alpha1";
            const GROUP: &'static str = "core.spinkube.dev";
            const KIND: &'static str = stringify!($kind);
            const VERSION: &'static str = "v1alpha1";
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = NamespaceResourceScope;
        }

        impl k8s_openapi::Metadata for $kind {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }
    };
}

resource!(SpinApp, "spinapps");
resource!(SpinAppExecutor, "spinappexecutors");

impl SpinApp {
    /// The name of its executor; empty if it has none.
    #[must_use]
    pub fn executor(&self) -> &str {
        self.spec["executor"].as_str().unwrap_or_default()
    }
}

/// Why an application's objects are not up to date.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Problem {
    pub(super) reason: &'static str,
    pub(super) message: String,
}

/// A SpinApp's spec. Untyped fields are copied to the Deployment, which the API server validates.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Spec {
    pub(super) image: String,
    pub(super) image_pull_secrets: Vec<Value>,
    pub(super) checks: Checks,
    pub(super) replicas: Option<i32>,
    pub(super) enable_autoscaling: bool,
    pub(super) runtime_config: RuntimeConfig,
    pub(super) volumes: Vec<Value>,
    pub(super) volume_mounts: Vec<Value>,
    pub(super) variables: Vec<Setting>,
    pub(super) service_annotations: BTreeMap<String, String>,
    pub(super) deployment_annotations: BTreeMap<String, String>,
    pub(super) pod_annotations: BTreeMap<String, String>,
    pub(super) pod_labels: BTreeMap<String, String>,
    pub(super) resources: Map<String, Value>,
    pub(super) components: Vec<String>,
    pub(super) service_account_name: String,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Checks {
    pub(super) readiness: Option<Probe>,
    pub(super) liveness: Option<Probe>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Probe {
    pub(super) http_get: Map<String, Value>,
    #[serde(flatten)]
    pub(super) timing: Map<String, Value>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct RuntimeConfig {
    pub(super) load_from_secret: String,
    pub(super) key_value_stores: Vec<Store>,
    pub(super) sqlite_databases: Vec<Store>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Store {
    pub(super) name: String,
    #[serde(rename = "type")]
    pub(super) kind: String,
    #[serde(default)]
    pub(super) options: Vec<Setting>,
}

/// A variable, or an option of a store.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Setting {
    pub(super) name: String,
    #[serde(default)]
    pub(super) value: String,
    pub(super) value_from: Option<Value>,
}

/// The fields of a SpinAppExecutor's spec.
#[derive(Debug, Default)]
pub(super) struct ExecutorSpec {
    pub(super) create_deployment: Option<bool>,
    pub(super) deployment_config: Map<String, Value>,
}

impl ExecutorSpec {
    pub(super) fn of(executor: &SpinAppExecutor) -> Self {
        Self {
            create_deployment: executor.spec["createDeployment"].as_bool(),
            deployment_config: executor.spec["deploymentConfig"].as_object().cloned().unwrap_or_default(),
        }
    }
}

impl Spec {
    pub(super) fn of(app: &SpinApp) -> Result<Self, String> {
        let spec = Self::deserialize(&app.spec).map_err(|error| format!("invalid spec: {error}"))?;
        if spec.image.is_empty() { Err("invalid spec: image is required".to_owned()) } else { Ok(spec) }
    }

    /// The paths of the fields that have no effect, or that select something that the runtime lacks.
    pub(super) fn unsupported_fields(&self, executor: &ExecutorSpec) -> Vec<String> {
        let config = &self.runtime_config;
        let mut fields = set_fields("spec", &self.other, &["executor"]);
        fields.extend(set_fields("spec.runtimeConfig", &config.other, &[]));
        for (list, stores, types) in [
            ("keyValueStores", &config.key_value_stores, &KEY_VALUE_TYPES[..]),
            ("sqliteDatabases", &config.sqlite_databases, &SQLITE_TYPES[..]),
        ] {
            let unknown =
                stores.iter().enumerate().filter(|(_, store)| !types.contains(&store.kind.as_str()));
            fields.extend(
                unknown.map(|(at, store)| format!("spec.runtimeConfig.{list}[{at}] of type {}", store.kind)),
            );
        }
        // The runtime already trusts the public CAs.
        let handled = ["runtimeClassName", "installDefaultCACerts"];
        fields.extend(set_fields("the executor's deploymentConfig", &executor.deployment_config, &handled));
        fields
    }
}

fn set_fields(path: &str, fields: &Map<String, Value>, handled: &[&str]) -> Vec<String> {
    let is_empty =
        |value: &Value| value.is_null() || value == "" || value.as_object().is_some_and(Map::is_empty);
    let set = fields.iter().filter(|(name, value)| !handled.contains(&name.as_str()) && !is_empty(value));
    set.map(|(name, _)| format!("{path}.{name}")).collect()
}
