//! The App and its spec.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use coracle_api::time::parse_duration;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use schemars::{JsonSchema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize};

use crate::status::AppStatus;
use crate::{impl_resource, is_default};

const HEALTH_TIMEOUT_DEFAULT: Duration = Duration::from_secs(15);
/// The default with migrations, which run before a pod responds.
const MIGRATING_HEALTH_TIMEOUT: Duration = Duration::from_secs(60);
/// A busy single-threaded program cannot respond to its health check, and must not be restarted for that.
const UNHEALTHY_TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
/// Kubernetes' default for `terminationGracePeriodSeconds`.
const DRAIN_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// An application: a WebAssembly module that runs as a service, a worker or a job, on servers or on devices.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(default)]
pub struct App {
    /// The standard object metadata.
    #[schemars(skip)]
    pub metadata: ObjectMeta,
    /// The code and the settings. Changing hosts, issuer, allowedAddresses, passwordSecret, replicas, scaleToZero,
    /// maxReplicas, targetCpu, schedules, runOverrides, expiresAt, suspend, restartedAt or project starts no release,
    /// and a rollback keeps them. Changing any other field starts a release.
    pub spec: AppSpec,
    /// The most recently observed state.
    pub status: AppStatus,
}

impl_resource!(App, "apps.coracle.dev", "v1alpha1", "apps", NamespaceResourceScope);

/// The desired state of an application.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct AppSpec {
    /// The fields that belong to a release.
    #[serde(flatten)]
    pub template: Template,
    /// The host names of a service. The default is a name that the cluster chooses, such as NAME.localhost.
    #[serde(skip_serializing_if = "is_default")]
    pub hosts: Vec<String>,
    /// The issuer of each host's TLS certificate. The default is a self-signed certificate.
    #[serde(skip_serializing_if = "is_default")]
    pub issuer: Option<Issuer>,
    /// The only IP addresses and CIDRs from which visitors may reach a service and its previews. The default is all.
    #[serde(skip_serializing_if = "is_default")]
    pub allowed_addresses: Vec<String>,
    /// A Secret whose key auth has the users and password hashes, in htpasswd format, that visitors of a service and
    /// its previews log in with. `coracle app password set` creates one.
    #[serde(skip_serializing_if = "is_default")]
    pub password_secret: Option<String>,
    /// The number of pods, or the minimum with targetCpu. The default is 1.
    #[serde(skip_serializing_if = "is_default")]
    pub replicas: Option<u16>,
    /// Scales a service by its requests, and to zero after this idle time, such as 5m.
    #[serde(skip_serializing_if = "is_default")]
    pub scale_to_zero: Option<String>,
    /// The maximum number of pods with scaleToZero or targetCpu. The default is 10.
    #[serde(skip_serializing_if = "is_default")]
    pub max_replicas: Option<u16>,
    /// Scales by CPU usage, so that each pod uses this quantity on average, such as 250m.
    #[serde(deserialize_with = "quantity")]
    #[schemars(schema_with = "quantity_schema")]
    #[serde(skip_serializing_if = "is_default")]
    pub target_cpu: Option<String>,
    /// When to run a job, or to send a request to a service.
    #[serde(skip_serializing_if = "is_default")]
    pub schedules: Vec<Schedule>,
    /// Allows users who may only run a job to also set its arguments, variables, time limit and retries.
    #[serde(skip_serializing_if = "is_default")]
    pub run_overrides: bool,
    /// When a preview and its data are deleted. Required for a preview, whose name is that of its original followed by
    /// two dashes and a suffix. Other applications cannot expire.
    #[serde(skip_serializing_if = "is_default")]
    pub expires_at: Option<Timestamp>,
    /// Stops the pods and the schedules. A new release waits until this is false.
    #[serde(skip_serializing_if = "is_default")]
    pub suspend: bool,
    /// Any text, usually a time. Changing it replaces the pods without starting a release.
    #[serde(skip_serializing_if = "is_default")]
    pub restarted_at: Option<String>,
    /// Identifies the project that `coracle deploy` last deployed, so that another project with the same default name
    /// does not replace it.
    #[serde(skip_serializing_if = "is_default")]
    pub project: Option<String>,
}

/// The code of an application and the settings that its pods depend on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct Template {
    /// The image. A tag is resolved when a release starts. An application without an image has no releases.
    #[serde(skip_serializing_if = "is_default")]
    pub image: String,
    /// Service listens for HTTP, Worker keeps running or handles triggers, and Job runs to completion. The default is
    /// Worker if the image shows that it cannot serve HTTP, and otherwise Service.
    #[serde(rename = "type")]
    #[serde(skip_serializing_if = "is_default")]
    pub type_: Option<AppType>,
    /// Runs one pod on each node that has these labels, instead of a number of replicas.
    #[serde(skip_serializing_if = "is_default")]
    pub each_node: BTreeMap<String, String>,
    /// The port that a service listens on, which it receives in PORT. The default is 8080.
    #[serde(skip_serializing_if = "is_default")]
    pub port: Option<u16>,
    /// Environment variables.
    #[serde(skip_serializing_if = "is_default")]
    pub env: BTreeMap<String, String>,
    /// Secrets whose keys become environment variables. Each release uses a copy.
    #[serde(skip_serializing_if = "is_default")]
    pub secrets: Vec<String>,
    /// ConfigMaps whose keys become environment variables. Each release uses a copy.
    #[serde(skip_serializing_if = "is_default")]
    pub config_maps: Vec<String>,
    /// The Secret with the values from `coracle app secret set`. The REST API maintains this field.
    #[serde(skip_serializing_if = "is_default")]
    pub secret_variables: Option<String>,
    /// A Secret whose key runtime-config.toml configures key-value stores and databases. Each release uses a copy.
    #[serde(skip_serializing_if = "is_default")]
    pub runtime_config: Option<String>,
    /// Command-line arguments.
    #[serde(skip_serializing_if = "is_default")]
    pub args: Vec<String>,
    /// A command and its arguments, which run once before each release starts. The release fails if the command does.
    #[serde(skip_serializing_if = "is_default")]
    pub release_command: Vec<String>,
    /// How long each run of a job may take, from 1s to 24h.
    #[serde(skip_serializing_if = "is_default")]
    pub time_limit: Option<String>,
    /// Makes a job a sandbox for untrusted code. It has no key-value stores, and no network except for allowedHosts.
    /// Users who may only run it can send arguments and files, and see only their own runs.
    #[serde(skip_serializing_if = "is_default")]
    pub sandbox: bool,
    /// Denies a job all network access, including DNS.
    #[serde(skip_serializing_if = "is_default")]
    pub no_network: bool,
    /// The only hosts that a job may resolve and reach: Services of its namespace, DNS names, wildcards such as
    /// *.example.com, IP addresses and CIDRs, each with an optional :PORT. The default is all, or none for a sandbox.
    #[serde(skip_serializing_if = "is_default")]
    pub allowed_hosts: Vec<String>,
    /// The CPU limit of each pod, such as 500m.
    #[serde(deserialize_with = "quantity")]
    #[schemars(schema_with = "quantity_schema")]
    #[serde(skip_serializing_if = "is_default")]
    pub cpu: Option<String>,
    /// The memory limit of each pod, such as 128Mi.
    #[serde(skip_serializing_if = "is_default")]
    pub memory: Option<String>,
    /// How many requests an instance of an HTTP component handles. The default depends on the component.
    #[serde(skip_serializing_if = "is_default")]
    pub requests_per_instance: Option<u32>,
    /// The path at which a service must return a status below 400. By default, / must return one below 500 before a
    /// release receives traffic, and afterward the port must accept connections.
    #[serde(skip_serializing_if = "is_default")]
    pub health_path: Option<String>,
    /// How long a started pod may take to pass its health check, and its triggers to succeed. The default is 15s, or
    /// 1m with migrations.
    #[serde(skip_serializing_if = "is_default")]
    pub health_timeout: Option<String>,
    /// How long a pod may keep failing its health check before it is restarted. The default is 1m.
    #[serde(skip_serializing_if = "is_default")]
    pub unhealthy_timeout: Option<String>,
    /// How long a stopping pod may take to finish its work before it is killed. The default is 30s.
    #[serde(skip_serializing_if = "is_default")]
    pub drain_timeout: Option<String>,
    /// Mounts a persistent volume of this size at /data, such as 1Gi. The data outlives the application.
    #[serde(skip_serializing_if = "is_default")]
    pub volume: Option<String>,
    /// Mounts this existing PersistentVolumeClaim at /data.
    #[serde(skip_serializing_if = "is_default")]
    pub volume_claim: Option<String>,
    /// Mounts this directory of the node at /data. The node must allow it.
    #[serde(skip_serializing_if = "is_default")]
    pub host_path: Option<String>,
    /// Allows two releases to use /data at the same time, so that the old one serves until the new one is healthy.
    #[serde(skip_serializing_if = "is_default")]
    pub shared_volume: bool,
    /// The label of the application's SQLite database. Implies a volume.
    #[serde(skip_serializing_if = "is_default")]
    pub sqlite: Option<String>,
    /// The directory in the image that contains SQL migration files. Implies a volume.
    #[serde(skip_serializing_if = "is_default")]
    pub migrations: Option<String>,
    /// Where the default key-value stores are. With Node, the replicas stay on the node that has the data. The default
    /// is Cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub key_value_store: Option<StoreLocation>,
    /// Makes a static site serve index.html for paths without a file.
    #[serde(skip_serializing_if = "is_default")]
    pub spa: bool,
    /// The devices that each pod needs, by the names in the agent's --device flags.
    #[serde(skip_serializing_if = "is_default")]
    pub devices: Vec<String>,
    /// The ServiceAccount to run as. Pods get a token only if this is set.
    #[serde(skip_serializing_if = "is_default")]
    pub service_account: Option<String>,
    /// Annotations of the pods. Of Coracle's annotations, only runtime.coracle.dev/entry,
    /// runtime.coracle.dev/cron-scope, runtime.coracle.dev/mqtt-session and those below http.coracle.dev are allowed.
    #[serde(skip_serializing_if = "is_default")]
    pub pod_annotations: BTreeMap<String, String>,
    /// Any text. Changing it starts a release, which picks up a moved tag and changed Secrets and ConfigMaps.
    #[serde(skip_serializing_if = "is_default")]
    pub revision: Option<String>,
    /// The number of a release whose copy of ConfigMaps is reused, if the other fields are that release's, except for
    /// secrets and storage. A rollback sets this field.
    #[serde(skip_serializing_if = "is_default")]
    pub from_release: Option<u32>,
    /// With fromRelease, also reuses that release's copies of Secrets instead of their current values.
    #[serde(skip_serializing_if = "is_default")]
    pub restore_secrets: bool,
}

/// How an application runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AppType {
    /// It listens for HTTP.
    #[default]
    Service,
    /// It keeps running, or handles triggers.
    Worker,
    /// It runs to completion, on request or on a schedule.
    Job,
}

/// The issuer of TLS certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Issuer {
    /// The cluster's CA.
    Cluster,
    /// The configured ACME server.
    #[serde(rename = "ACME")]
    Acme,
}

/// Where key-value data is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum StoreLocation {
    /// In the cluster's store.
    Cluster,
    /// On the pod's node, which works offline.
    Node,
}

/// A scheduled run of a job, or a scheduled request to a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct Schedule {
    /// A cron expression in UTC, such as "0 3 * * *".
    pub cron: String,
    /// The path to request with GET. Required for a service, and not allowed for a job.
    #[serde(skip_serializing_if = "is_default")]
    pub path: Option<String>,
    /// Allows visitors to request the path too. Otherwise they get 403, unless it is / or the health path.
    #[serde(skip_serializing_if = "is_default")]
    pub public: bool,
}

impl App {
    /// The value of the `ETag` header in the REST API, with quotes. It changes with the spec, but not with the status.
    #[must_use]
    pub fn entity_tag(&self) -> String {
        let uid = self.metadata.uid.as_deref().unwrap_or_default();
        format!("\"{uid:.8}-{}\"", self.metadata.generation.unwrap_or(0))
    }
}

impl AppSpec {
    /// Whether an autoscaler decides the number of pods.
    #[must_use]
    pub fn is_autoscaled(&self) -> bool {
        self.scale_to_zero.is_some() || self.target_cpu.is_some()
    }
}

impl Template {
    /// Whether it runs on each matching node, rather than as a number of replicas.
    #[must_use]
    pub fn is_per_node(&self) -> bool {
        !self.each_node.is_empty()
    }

    /// Whether its pods tolerate devices: it selects nodes by more than their platform, which a device reports itself.
    #[must_use]
    pub fn allows_devices(&self) -> bool {
        self.each_node.keys().any(|key| !coracle_objects::device::PLATFORM_LABELS.contains(&key.as_str()))
    }

    /// Whether it names storage for `/data`, as opposed to getting a volume for its database.
    #[must_use]
    pub fn names_storage(&self) -> bool {
        self.volume.is_some() || self.volume_claim.is_some() || self.host_path.is_some()
    }

    /// Whether its settings ask for a SQLite database.
    #[must_use]
    pub fn has_database(&self) -> bool {
        self.sqlite.is_some() || self.migrations.is_some()
    }

    /// Whether its pods reach no hosts other than its `allowedHosts`, if it has any.
    #[must_use]
    pub fn restricts_network(&self) -> bool {
        self.sandbox || self.no_network || !self.allowed_hosts.is_empty()
    }

    /// The value of `timeLimit`, if it is set.
    #[must_use]
    pub fn time_limit(&self) -> Option<Duration> {
        parse_duration(self.time_limit.as_deref()?).ok()
    }

    /// The value of `healthTimeout`, or its default.
    #[must_use]
    pub fn health_timeout(&self) -> Duration {
        let default =
            if self.migrations.is_some() { MIGRATING_HEALTH_TIMEOUT } else { HEALTH_TIMEOUT_DEFAULT };
        duration_or(self.health_timeout.as_deref(), default)
    }

    /// The value of `unhealthyTimeout`, or its default.
    #[must_use]
    pub fn unhealthy_timeout(&self) -> Duration {
        duration_or(self.unhealthy_timeout.as_deref(), UNHEALTHY_TIMEOUT_DEFAULT)
    }

    /// The value of `drainTimeout`, or its default.
    #[must_use]
    pub fn drain_timeout(&self) -> Duration {
        duration_or(self.drain_timeout.as_deref(), DRAIN_TIMEOUT_DEFAULT)
    }
}

impl Issuer {
    /// The value of the Ingress annotation that requests this issuer.
    #[must_use]
    pub fn annotation(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Acme => "acme",
        }
    }
}

impl Schedule {
    /// The last word in the text of a public schedule.
    pub const PUBLIC: &str = "public";

    /// Parses `CRON`, `CRON PATH` or `CRON PATH public`. The result is not validated.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut words: Vec<&str> = text.split_whitespace().collect();
        let public = words.pop_if(|word| *word == Self::PUBLIC).is_some();
        let path = words.pop_if(|word| word.starts_with('/')).map(str::to_owned);
        Self { cron: words.join(" "), path, public }
    }

    /// `CRON` or `CRON PATH`, which identifies it among the schedules of an App.
    #[must_use]
    pub fn name(&self) -> String {
        match &self.path {
            Some(path) => format!("{} {path}", self.cron),
            None => self.cron.clone(),
        }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())?;
        if self.public {
            write!(f, " {}", Self::PUBLIC)?;
        }
        Ok(())
    }
}

fn duration_or(text: Option<&str>, default: Duration) -> Duration {
    text.and_then(|text| parse_duration(text).ok()).unwrap_or(default)
}

/// Accepts a whole number without quotes, as Kubernetes' quantities do.
fn quantity<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    let value = Option::<IntOrString>::deserialize(deserializer)?;
    Ok(value.map(|value| match value {
        IntOrString::Int(number) => number.to_string(),
        IntOrString::String(text) => text,
    }))
}

fn quantity_schema(_: &mut SchemaGenerator) -> schemars::Schema {
    json_schema!({"x-kubernetes-int-or-string": true})
}
