//! The Table form of objects: the columns that `kubectl get` prints, rendered by the server.
//!
//! The columns come from the `Resource`. The submodules render the cells of built-in kinds; those of custom
//! resources come from their columns' JSON paths. Times are shown as ages relative to the caller's `now`.

use coracle_api::Resource;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::{managed, partial};

mod age;
mod autoscaler;
mod certificates;
mod cluster;
mod config;
mod custom;
mod drivers;
mod migration;
mod network;
mod pod;
mod projection;
mod requests;
mod workload;

pub use age::{age, human_duration};

/// What a row carries besides its cells.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Include {
    /// Nothing.
    None,
    /// The object's metadata.
    #[default]
    Metadata,
    /// The whole object.
    Object,
}

/// Renders the cells of one object.
type Cells = fn(&Value, Timestamp) -> Vec<Value>;

const POD: (&str, &str) = ("", "Pod");

/// The columns of a `Scale`; none is marked as the one that identifies the row.
const SCALE: [(&str, &str); 4] =
    [("Name", "string"), ("Desired", "integer"), ("Available", "integer"), ("Age", "string")];

/// The Table row of one object.
#[derive(Debug)]
pub struct Row {
    /// The object's index in the input.
    pub index: usize,
    /// One for each column.
    pub cells: Vec<Value>,
    /// The `TableRowCondition` of a terminated pod.
    pub condition: Option<Value>,
}

/// The Table of objects of one resource. Its metadata is empty, for the caller to fill in.
pub fn render(resource: &Resource, objects: &[Value], now: Timestamp, include: Include) -> Value {
    let written = |Row { index, cells, condition }| {
        let mut row = row(cells, &objects[index], include);
        if let Some(condition) = condition {
            row["conditions"] = Value::Array(vec![condition]);
        }
        row
    };
    table(columns(resource), rows(resource, objects, now).map(written).collect())
}

/// The `columnDefinitions` of a resource's Table.
pub fn columns(resource: &Resource) -> Vec<Value> {
    let columns = resource.columns.iter().map(|c| {
        json!({"name": c.name, "type": c.ty, "format": c.format, "description": c.description,
            "priority": c.priority})
    });
    columns.collect()
}

/// Returns the rows in input order, except that FlowSchemas are sorted by matching precedence.
pub fn rows(resource: &Resource, objects: &[Value], now: Timestamp) -> impl Iterator<Item = Row> {
    let kind = (&*resource.group, &*resource.kind);
    let cells = renderer(kind.0, kind.1).ok_or_else(|| custom::Columns::new(resource));
    let mut objects: Vec<(usize, &Value)> = objects.iter().enumerate().collect();
    if kind == ("flowcontrol.apiserver.k8s.io", "FlowSchema") {
        objects.sort_by_key(|(_, object)| requests::precedence(object));
    }
    objects.into_iter().map(move |(index, object)| Row {
        index,
        cells: cells.as_ref().map_or_else(|columns| columns.cells(object, now), |cells| cells(object, now)),
        condition: (kind == POD).then(|| pod::row_condition(object)).flatten(),
    })
}

/// Parses a stored object of a built-in kind as far as [`rows`] needs it, and its `resourceVersion`.
///
/// # Errors
/// If `json` is not a JSON object.
pub fn parse_for_rows(resource: &Resource, json: &[u8]) -> Result<Value, serde_json::Error> {
    match (&*resource.group, &*resource.kind) {
        POD => projection::read(json, pod::FIELDS),
        _ => managed::parse_stored(json),
    }
}

/// The Table of a workload's `Scale`.
pub fn render_scale(scale: &Value, now: Timestamp, include: Include) -> Value {
    let column = |(name, ty): (&str, &str)| json!({"name": name, "type": ty, "format": "", "description": "", "priority": 0});
    let rows = vec![row(workload::scale(scale, now), scale, include)];
    table(SCALE.into_iter().map(column).collect(), rows)
}

fn row(cells: Vec<Value>, object: &Value, include: Include) -> Value {
    let shown = match include {
        Include::None => Value::Null,
        Include::Metadata => partial::object(object),
        Include::Object => object.clone(),
    };
    Value::from_iter([("cells", cells.into()), ("object", shown)])
}

/// Columns and rows are moved in; `json!` would copy them.
fn table(columns: Vec<Value>, rows: Vec<Value>) -> Value {
    let mut table = json!({"kind": "Table", "apiVersion": "meta.k8s.io/v1", "metadata": {}});
    table["columnDefinitions"] = columns.into();
    table["rows"] = rows.into();
    table
}

/// Returns the cell renderer of a built-in kind.
fn renderer(group: &str, kind: &str) -> Option<Cells> {
    let cells: Cells = match (group, kind) {
        POD => pod::cells,
        ("", "PodTemplate") => workload::pod_template,
        ("", "ReplicationController") | ("apps", "ReplicaSet") => workload::replica_set,
        ("apps", "Deployment") => workload::deployment,
        ("apps", "StatefulSet") => workload::stateful_set,
        ("apps", "DaemonSet") => workload::daemon_set,
        ("apps", "ControllerRevision") => workload::controller_revision,
        ("batch", "Job") => workload::job,
        ("batch", "CronJob") => workload::cron_job,
        ("autoscaling", "HorizontalPodAutoscaler") => autoscaler::cells,
        ("policy", "PodDisruptionBudget") => workload::disruption_budget,
        ("", "ConfigMap") => config::config_map,
        ("", "Secret") => config::secret,
        ("", "ServiceAccount") | ("resource.k8s.io", "DeviceClass" | "ResourceClaimTemplate") => {
            config::name_and_age
        }
        ("", "LimitRange") | ("storage.k8s.io", "CSIStorageCapacity") => config::name_and_created,
        ("", "ResourceQuota") => config::resource_quota,
        ("" | "events.k8s.io", "Event") => config::event,
        ("coordination.k8s.io", "Lease") => config::lease,
        ("rbac.authorization.k8s.io", "Role" | "ClusterRole") => config::name_and_created,
        ("rbac.authorization.k8s.io", "RoleBinding" | "ClusterRoleBinding") => config::binding,
        ("apiextensions.k8s.io", "CustomResourceDefinition") => config::name_and_created,
        ("", "Service") => network::service,
        ("", "Endpoints") => network::endpoints,
        ("discovery.k8s.io", "EndpointSlice") => network::endpoint_slice,
        ("networking.k8s.io", "Ingress") => network::ingress,
        ("networking.k8s.io", "IngressClass") => network::ingress_class,
        ("networking.k8s.io", "NetworkPolicy") => network::network_policy,
        ("networking.k8s.io", "IPAddress") => network::ip_address,
        ("networking.k8s.io", "ServiceCIDR") => network::service_cidr,
        ("", "ComponentStatus") => cluster::component,
        ("", "Node") => cluster::node,
        ("", "Namespace") => cluster::namespace,
        ("", "PersistentVolume") => cluster::volume,
        ("", "PersistentVolumeClaim") => cluster::claim,
        ("storage.k8s.io", "StorageClass") => cluster::storage_class,
        ("storage.k8s.io", "CSIDriver") => drivers::csi_driver,
        ("storage.k8s.io", "CSINode") => drivers::csi_node,
        ("storage.k8s.io", "VolumeAttachment") => drivers::attachment,
        ("storage.k8s.io", "VolumeAttributesClass") => drivers::attributes_class,
        ("resource.k8s.io", "DeviceTaintRule") => drivers::taint_rule,
        ("resource.k8s.io", "ResourceClaim") => drivers::claim,
        ("resource.k8s.io", "ResourceSlice") => drivers::slice,
        ("scheduling.k8s.io", "PriorityClass") => cluster::priority_class,
        ("node.k8s.io", "RuntimeClass") => cluster::runtime_class,
        ("certificates.k8s.io", "CertificateSigningRequest") => cluster::signing_request,
        ("certificates.k8s.io", "ClusterTrustBundle") => certificates::trust_bundle,
        ("certificates.k8s.io", "PodCertificateRequest") => certificates::pod_certificate_request,
        ("storagemigration.k8s.io", "StorageVersionMigration") => migration::cells,
        ("apiregistration.k8s.io", "APIService") => cluster::api_service,
        (
            "admissionregistration.k8s.io",
            "MutatingWebhookConfiguration" | "ValidatingWebhookConfiguration",
        ) => cluster::webhooks,
        ("admissionregistration.k8s.io", "ValidatingAdmissionPolicy") => requests::validating_policy,
        ("admissionregistration.k8s.io", "MutatingAdmissionPolicy") => requests::mutating_policy,
        (
            "admissionregistration.k8s.io",
            "ValidatingAdmissionPolicyBinding" | "MutatingAdmissionPolicyBinding",
        ) => requests::policy_binding,
        ("flowcontrol.apiserver.k8s.io", "FlowSchema") => requests::flow_schema,
        ("flowcontrol.apiserver.k8s.io", "PriorityLevelConfiguration") => requests::priority_level,
        _ => return None,
    };
    Some(cells)
}

#[cfg(test)]
mod tests;
