//! Admission control: mutates and validates objects before they are stored.
//!
//! [`plugins`] lists all plugins in the order they run. A plugin inspects one write and mutates or rejects
//! the object. It may read through its
//! [`Handles`] and never writes. [`Plugin::handles`] must be cheap: every write calls it.

mod apps;
mod certificates;
mod claim_resize;
mod compiled;
mod connect;
mod default_ingress_class;
mod default_storage_class;
mod default_toleration_seconds;
mod devices;
mod host_claims;
mod limit_ranger;
mod metrics;
mod namespace_lifecycle;
mod node_restriction;
mod owner_references;
pub(crate) mod plan;
mod pod_security;
mod pod_topology_labels;
mod policy;
mod priority;
mod review;
mod runtime_class;
mod service_account;
mod storage_object_in_use_protection;
mod taint_nodes_by_condition;
mod trust_bundle_attest;
mod upgrades;
mod webhook;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use coracle_api::Gvk;
use coracle_api::meta;
use coracle_api::schema::Schema;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_api_semantics::{decode, defaults, managed};
use coracle_metrics::Exposition;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::{Map, Value};

use crate::authorization::Authorizer;
use crate::outbound::Outbound;
use crate::resources::{Lister, ResourceRow};
use metrics::{Run, RunSeries};

pub(crate) use apps::RUN_CONTROLLER;
pub(crate) use metrics::AdmissionMetrics;

/// The API group of policies and webhook configurations.
const GROUP: &str = "admissionregistration.k8s.io";
const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// The operation being admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Creates an object.
    Create,
    /// Updates or patches an object.
    Update,
    /// Deletes an object.
    Delete,
    /// Opens a connection to an object. Stores nothing, but still goes through admission.
    Connect,
}

/// The request being admitted (upstream's `admission.Attributes`).
pub(crate) struct Attributes<'a> {
    /// The operation.
    pub(crate) operation: Operation,
    /// The resource.
    pub(crate) row: &'a ResourceRow,
    /// The subresource; empty for the object itself.
    pub(crate) subresource: &'a str,
    /// The namespace; empty for cluster-scoped kinds.
    pub(crate) namespace: &'a str,
    /// The name; empty when it is yet to be generated, and for each object of a deleted collection.
    pub(crate) name: &'a str,
    /// The object's `metadata.generateName`.
    pub(crate) generate_name: &'a str,
    /// The requesting user.
    pub(crate) user: &'a UserInfo,
    /// Whether this is a dry run.
    pub(crate) dry_run: bool,
    /// The operation's options: `CreateOptions`, `UpdateOptions` or `DeleteOptions`.
    pub(crate) options: &'a Value,
    /// The new object's `managedFields` before admission. They are held separately from it.
    pub(crate) managed_fields: &'a Value,
    /// The stored object; `None` on create.
    pub(crate) old: Option<&'a Value>,
    /// Warnings and reinvocation state collected from plugins.
    pub(crate) output: AdmissionOutput,
}

/// What plugins produce besides the object, such as warnings.
#[derive(Default)]
pub(crate) struct AdmissionOutput(Mutex<OutputState>);

#[derive(Default)]
struct OutputState {
    warnings: Vec<String>,
    snapshots: HashMap<String, Value>,
    is_mutated: bool,
    /// The `kind` and `apiVersion` that a webhook has patched in, which the following ones receive. `null` stands for
    /// a removed field. This is `None` until the first patch of a pass.
    patched_type: Option<Vec<(&'static str, Value)>>,
    /// The wrong `kind` that a pass over the webhooks has left a custom resource with.
    changed_kind: Option<String>,
    /// What webhooks have put in a custom resource's metadata, but `ObjectMeta` cannot hold. Only webhooks see it.
    stray_metadata: Option<Value>,
    /// An object that the following webhooks receive without conversion, with the `apiVersion` that they must match.
    patched_object: Option<(String, Value)>,
    /// The `managedFields` that a policy or webhook has patched in; `null` if it has removed them.
    managed_fields: Option<Value>,
}

impl OutputState {
    fn webhook_snapshots(&mut self) -> impl Iterator<Item = &mut Value> {
        self.snapshots.iter_mut().filter(|(id, _)| id.starts_with("webhook ")).map(|(_, snapshot)| snapshot)
    }
}

impl AdmissionOutput {
    /// Adds a warning for the client.
    pub(crate) fn warn(&self, warning: String) {
        self.0.lock().warnings.push(warning);
    }

    /// All warnings, each once.
    pub(crate) fn into_warnings(self) -> Vec<String> {
        let mut warnings = self.0.into_inner().warnings;
        let mut seen = std::collections::HashSet::new();
        warnings.retain(|warning| seen.insert(warning.clone()));
        warnings
    }

    /// Records the object as the policy or webhook `id` left it, to detect later mutations.
    pub(super) fn record_invocation(&self, id: String, object: &Value) {
        self.0.lock().snapshots.insert(id, object.clone());
    }

    /// Whether the object has changed since `id` recorded it.
    pub(super) fn should_reinvoke(&self, id: &str, object: &Value) -> bool {
        self.0.lock().snapshots.get(id).is_some_and(|snapshot| snapshot != object)
    }

    /// Reinvokes the webhooks that have been called so far, even if the object ends up as they left it.
    pub(super) fn require_reinvocation(&self) {
        let mut state = self.0.lock();
        state.is_mutated = true;
        state.webhook_snapshots().for_each(|snapshot| *snapshot = Value::Null);
    }

    /// Records that `object` is the decoded form of the last patch, which is no reason to reinvoke a webhook.
    fn record_decoding(&self, object: &Value) {
        let mut state = self.0.lock();
        for snapshot in state.webhook_snapshots().filter(|snapshot| !snapshot.is_null()) {
            snapshot.clone_from(object);
        }
    }

    /// Adds the stray metadata to an object, except for the fields that the server has set since.
    fn restore_stray_metadata(&self, object: &mut Map<String, Value>) {
        let Some(stray) = self.0.lock().stray_metadata.clone() else { return };
        match (stray, object.get_mut("metadata")) {
            (Value::Object(stray), Some(Value::Object(metadata))) => {
                for (name, value) in stray {
                    metadata.entry(name).or_insert(value);
                }
            }
            (stray, _) => _ = object.insert("metadata".to_owned(), stray),
        }
    }

    /// Whether a webhook has replaced a custom resource's `metadata` with something other than an object.
    pub(crate) fn has_malformed_metadata(&self) -> bool {
        self.0.lock().stray_metadata.as_ref().is_some_and(|metadata| !metadata.is_object())
    }

    /// Checks that the stray metadata only has fields that decoding can drop.
    ///
    /// # Errors
    /// 500 if a field has the wrong type.
    pub(crate) fn check_stray_metadata(&self, object: &Value) -> Result<(), Status> {
        let mut holder = Map::from_iter([("metadata".to_owned(), object["metadata"].clone())]);
        self.restore_stray_metadata(&mut holder);
        let Some(schema) = coracle_api::schema::builtin(OBJECT_META) else { return Ok(()) };
        match holder.get_mut("metadata").map(|metadata| decode::check_patched(metadata, schema)) {
            Some(Err(error)) => Err(Status::failure(500, "", error.to_string())),
            _ => Ok(()),
        }
    }

    /// The `managedFields` that replace those from before admission, if a policy or webhook has changed them.
    pub(crate) fn managed_fields(&self) -> Option<Value> {
        self.0.lock().managed_fields.clone()
    }

    /// Undoes any change of `managedFields`.
    pub(crate) fn reset_managed_fields(&self) {
        self.0.lock().managed_fields = None;
    }

    /// Undoes a change of `managedFields` that has made them invalid.
    fn check_managed_fields(&self) {
        let Some(Err(error)) = self.managed_fields().as_ref().map(managed::check_entries) else { return };
        self.reset_managed_fields();
        self.warn(format!(
            ".metadata.managedFields was in an invalid state after admission; this could be caused by an outdated \
             mutating admission controller; please fix your requests: {error}"
        ));
    }

    /// Whether a policy or webhook has changed the object.
    pub(crate) fn is_mutated(&self) -> bool {
        self.0.lock().is_mutated
    }
}

impl Attributes<'_> {
    /// Whether it is this operation on objects of this resource, not on a subresource.
    pub(crate) fn is(&self, operation: Operation, group: &str, plural: &str) -> bool {
        self.operation == operation && self.subresource.is_empty() && self.row.is(group, plural)
    }

    /// Schema and kind of the subresource's body; `None` if the body is the object itself.
    fn subresource_type(&self) -> Option<(&'static Schema, Gvk)> {
        let subresource = self.row.resource.subresource(self.subresource)?;
        match self.operation {
            Operation::Connect => connect::options_type(&subresource.kind),
            _ => self.row.subresource_type(subresource),
        }
    }

    /// Schema and kind of the admitted object in its internal form.
    ///
    /// # Errors
    /// 500 if the schema is missing.
    fn internal_type(&self) -> Result<(&Schema, Gvk), Status> {
        match self.subresource_type() {
            Some(body_type) => Ok(body_type),
            None => Ok((self.row.internal_schema()?, internal_gvk(self.row))),
        }
    }

    /// Adds the current `managedFields` to the admitted object.
    fn add_managed_fields(&self, object: &mut Value) {
        let managed_fields = self.output.managed_fields().unwrap_or_else(|| self.managed_fields.clone());
        if !managed_fields.is_null() {
            meta::set(object, "managedFields", managed_fields);
            managed::parse_fields_v1(object);
        }
    }

    /// Replaces the object with a policy's or webhook's result. Any change triggers the reinvocation pass.
    fn apply_mutation(&self, object: &mut Value, mut mutated: Value) {
        let mut current = object.clone();
        self.add_managed_fields(&mut current);
        if current == mutated {
            return;
        }

        let metadata = mutated.get_mut("metadata").and_then(Value::as_object_mut);
        let managed_fields =
            metadata.and_then(|metadata| metadata.remove("managedFields")).unwrap_or_default();
        *object = mutated;

        let mut state = self.output.0.lock();
        state.is_mutated = true;
        // The `managedFields` of a review are in the object until now.
        if self.managed_fields.is_null() || managed_fields != current["metadata"]["managedFields"] {
            state.managed_fields = Some(managed::format_fields_v1(managed_fields));
        }
    }

    /// Builds a 403 status for the object.
    pub(crate) fn forbidden(&self, reason: impl std::fmt::Display) -> Status {
        let known = [self.name, self.generate_name].into_iter().find(|name| !name.is_empty());
        let resource = &self.row.resource;
        Status::forbidden(&resource.group, &resource.plural, known.unwrap_or("Unknown"), reason)
    }
}

/// The read-only dependencies of plugins.
pub(crate) struct Handles {
    /// Reads stored objects and the resource index.
    pub(crate) lister: Lister,
    /// Checks permissions.
    pub(crate) authorizer: Authorizer,
    /// Calls webhooks.
    pub(crate) outbound: Outbound,
    /// Fault injection, with which tests make webhooks hang.
    pub(crate) faults: Option<crate::faults::WebhookFaults>,
    /// The check of the embedding application.
    pub(crate) write_guard: Option<Arc<dyn WriteGuard>>,
    /// Where webhook calls and policy checks are recorded.
    pub(crate) metrics: AdmissionMetrics,
}

/// An admission check of the embedding application. It sees the final object of each create and update, and cannot be
/// disabled.
pub trait WriteGuard: Send + Sync {
    /// Whether it currently checks the resource. Every write calls this.
    fn guards(&self, group: &str, plural: &str) -> bool;

    /// Accepts or rejects an object. `old` is `None` on create.
    ///
    /// # Errors
    /// The status to return to the client.
    fn check<'a>(
        &'a self,
        user: &'a UserInfo,
        object: &'a Value,
        old: Option<&'a Value>,
    ) -> BoxFuture<'a, Result<(), Status>>;
}

/// An admission plugin.
pub(crate) trait Plugin: Send + Sync {
    /// Whether the plugin applies to this request.
    fn handles(&self, attributes: &Attributes<'_>) -> bool;

    /// Mutates or rejects the object. On delete, `object` is the stored object.
    ///
    /// # Errors
    /// The rejection, or the error of a failed lookup.
    fn admit<'a>(
        &'a self,
        _attributes: &'a Attributes<'_>,
        _object: &'a mut Value,
        _handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move { Ok(()) })
    }

    /// Runs again after a policy or webhook mutated the object, so that an injected container also gets its
    /// token and limits.
    ///
    /// # Errors
    /// Same as `admit`.
    fn reinvoke<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a mut Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        self.admit(attributes, object, handles)
    }

    /// Accepts or rejects the final object, after it has passed API validation.
    ///
    /// # Errors
    /// The rejection, or the error of a failed lookup.
    fn validate<'a>(
        &'a self,
        _attributes: &'a Attributes<'_>,
        _object: &'a Value,
        _handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move { Ok(()) })
    }
}

/// The plugin that the registry implements itself, charging quotas in the write's transaction.
pub(crate) const RESOURCE_QUOTA: &str = "ResourceQuota";

/// The names of all admission plugins, as used in kube-apiserver's flags.
#[must_use]
pub fn admission_plugins() -> Vec<&'static str> {
    plugins().into_iter().map(|(name, _)| name).chain([RESOURCE_QUOTA]).collect()
}

/// The names of the plugins that run only on request.
#[must_use]
pub fn opt_in_admission_plugins() -> Vec<String> {
    vec![owner_references::NAME.to_owned()]
}

/// Every plugin with its name, in the order in which they run.
fn plugins() -> Vec<(&'static str, Box<dyn Plugin>)> {
    use certificates::Certificates;
    use storage_object_in_use_protection::StorageObjectInUseProtection;
    vec![
        ("NamespaceLifecycle", Box::new(namespace_lifecycle::NamespaceLifecycle)),
        ("LimitRanger", Box::new(limit_ranger::LimitRanger)),
        ("ServiceAccount", Box::new(service_account::ServiceAccount)),
        ("NodeRestriction", Box::new(node_restriction::NodeRestriction)),
        ("TaintNodesByCondition", Box::new(taint_nodes_by_condition::TaintNodesByCondition)),
        ("PodSecurity", Box::new(pod_security::PodSecurity)),
        ("Priority", Box::new(priority::Priority)),
        ("DefaultTolerationSeconds", Box::new(default_toleration_seconds::DefaultTolerationSeconds)),
        ("DefaultStorageClass", Box::new(default_storage_class::DefaultStorageClass)),
        ("StorageObjectInUseProtection", Box::new(StorageObjectInUseProtection)),
        (owner_references::NAME, Box::new(owner_references::OwnerReferencesPermissionEnforcement)),
        ("PersistentVolumeClaimResize", Box::new(claim_resize::PersistentVolumeClaimResize)),
        ("RuntimeClass", Box::new(runtime_class::RuntimeClass)),
        ("CertificateApproval", Box::new(Certificates::Approval)),
        ("CertificateSigning", Box::new(Certificates::Signing)),
        ("ClusterTrustBundleAttest", Box::new(trust_bundle_attest::ClusterTrustBundleAttest)),
        ("CertificateSubjectRestriction", Box::new(Certificates::SubjectRestriction)),
        ("DefaultIngressClass", Box::new(default_ingress_class::DefaultIngressClass)),
        ("PodTopologyLabels", Box::new(pod_topology_labels::PodTopologyLabels)),
        ("MutatingAdmissionPolicy", Box::new(policy::Mutating::default())),
        ("MutatingAdmissionWebhook", Box::new(webhook::Mutating::default())),
        ("HostClaims", Box::new(host_claims::HostClaims)),
        ("Devices", Box::new(devices::Devices)),
        ("Apps", Box::new(apps::Apps)),
        ("Upgrades", Box::new(upgrades::Upgrades)),
        ("ValidatingAdmissionPolicy", Box::new(policy::Validating::default())),
        ("ValidatingAdmissionWebhook", Box::new(webhook::Validating::default())),
    ]
}

/// The admission chain.
pub(crate) struct Admission {
    plugins: Vec<EnabledPlugin>,
    handles: Handles,
    series: RunSeries,
}

struct EnabledPlugin {
    name: &'static str,
    plugin: Box<dyn Plugin>,
    series: RunSeries,
}

impl Admission {
    /// Builds the default chain, without the plugins named in `disabled`.
    pub(crate) fn standard(handles: Handles, disabled: &[String]) -> Self {
        let enabled = plugins().into_iter().filter(|(name, _)| !disabled.iter().any(|one| one == name));
        let plugins =
            enabled.map(|(name, plugin)| EnabledPlugin { name, plugin, series: RunSeries::default() });
        Self { plugins: plugins.collect(), handles, series: RunSeries::default() }
    }

    /// Adds the admission metrics to a scrape.
    pub(crate) fn collect_metrics(&self, exposition: &mut Exposition) {
        self.handles.metrics.remove_deleted(&self.handles.lister);
        exposition.add(&self.handles.metrics);
    }

    /// Runs the mutating phase, stopping at the first rejection.
    ///
    /// # Errors
    /// The first plugin error.
    pub(crate) async fn admit(&self, attributes: &Attributes<'_>, object: &mut Value) -> Result<(), Status> {
        let mut timer = PhaseTimer::start(self, attributes.operation, true);
        for enabled in self.plugins_for(attributes) {
            timer.record(enabled, enabled.plugin.admit(attributes, object, &self.handles).await)?;
        }
        if attributes.output.is_mutated() {
            for enabled in self.plugins_for(attributes) {
                timer.record(enabled, enabled.plugin.reinvoke(attributes, object, &self.handles).await)?;
            }
            attributes.output.check_managed_fields();
        }
        timer.finish();
        Ok(())
    }

    /// Runs the validating phase, stopping at the first rejection.
    ///
    /// # Errors
    /// The first plugin error.
    pub(crate) async fn validate(&self, attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
        let resource = &attributes.row.resource;
        if let Some(guard) = &self.handles.write_guard
            && guard.guards(&resource.group, &resource.plural)
            && matches!(attributes.operation, Operation::Create | Operation::Update)
        {
            guard.check(attributes.user, object, attributes.old).await?;
        }

        let mut timer = PhaseTimer::start(self, attributes.operation, false);
        for enabled in self.plugins_for(attributes) {
            timer.record(enabled, enabled.plugin.validate(attributes, object, &self.handles).await)?;
        }
        timer.finish();
        Ok(())
    }

    fn plugins_for(&self, attributes: &Attributes<'_>) -> impl Iterator<Item = &EnabledPlugin> {
        self.plugins.iter().filter(move |enabled| enabled.plugin.handles(attributes))
    }
}

/// Times one phase and its plugins, with one clock read per plugin.
struct PhaseTimer<'a> {
    admission: &'a Admission,
    run: Run,
    started_at: Instant,
    /// When the previous plugin returned.
    last_at: Instant,
}

impl<'a> PhaseTimer<'a> {
    fn start(admission: &'a Admission, operation: Operation, is_mutating: bool) -> Self {
        let now = Instant::now();
        Self {
            admission,
            run: Run { is_mutating, operation, is_rejected: false },
            started_at: now,
            last_at: now,
        }
    }

    /// Records the outcome of a plugin and returns it. A rejection finishes the phase.
    fn record(&mut self, enabled: &EnabledPlugin, outcome: Result<(), Status>) -> Result<(), Status> {
        let now = Instant::now();
        let elapsed = now - std::mem::replace(&mut self.last_at, now);
        self.run.is_rejected = outcome.is_err();
        self.admission.handles.metrics.observe_plugin(enabled.name, &enabled.series, self.run, elapsed);
        if outcome.is_err() {
            self.finish();
        }
        outcome
    }

    fn finish(&self) {
        let Admission { handles, series, .. } = self.admission;
        handles.metrics.observe_step(series, self.run, self.last_at - self.started_at);
    }
}

/// Returns the field `key`, first setting it to `empty` if it is missing or null.
pub(crate) fn get_or_insert<'a>(object: &'a mut Value, key: &str, empty: Value) -> Option<&'a mut Value> {
    let slot = object.as_object_mut()?.entry(key).or_insert(Value::Null);
    if slot.is_null() {
        *slot = empty;
    }
    Some(slot)
}

/// The array at `key`; empty if missing.
pub(crate) fn items<'a>(object: &'a Value, key: &str) -> &'a [Value] {
    object.get(key).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

/// Canonicalizes and defaults an object that a policy or webhook mutated. Also returns the decoder's
/// warnings, such as pruned unknown fields.
fn normalize_mutated(attributes: &Attributes<'_>, mut object: Value) -> Result<(Value, Vec<String>), Status> {
    let (schema, _) = attributes.internal_type()?;
    let warnings = decode::check_patched(&mut object, schema).map_err(Status::internal)?;
    defaults::apply(&mut object, schema);
    if attributes.subresource_type().is_none() {
        attributes.row.rules.default(&mut object);
    }
    Ok((object, warnings))
}

/// The GVK of the resource's internal form.
fn internal_gvk(row: &ResourceRow) -> Gvk {
    if row.is_converted() {
        let version = row.stored.api_version.rsplit('/').next().unwrap_or_default().to_owned();
        return Gvk::new(row.stored.group.clone(), version, row.stored.kind.clone());
    }
    row.resource.gvk()
}

/// Returns the name of the newest class annotated as default; ties go to the first by name.
async fn default_class(
    handles: &Handles,
    group: &str,
    plural: &str,
    annotation: &str,
) -> Result<Option<String>, Status> {
    let classes = handles.lister.list(group, plural).await?;
    let classes: Vec<Value> = classes.iter().filter_map(|class| class.value()).collect();
    Ok(newest_default(&classes, annotation).map(str::to_owned))
}

fn newest_default<'a>(classes: &'a [Value], annotation: &str) -> Option<&'a str> {
    let marked = classes.iter().filter(|class| meta::annotation(class, annotation) == Some("true"));
    let created = |class: &Value| meta::creation_timestamp(class).unwrap_or_default().to_owned();
    let newest =
        marked.max_by(|a, b| created(a).cmp(&created(b)).then_with(|| meta::name(b).cmp(meta::name(a))));
    newest.map(meta::name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn newest_default_class_wins() {
        let class = |name: &str, time: &str, annotation: &str| json!({"metadata": {"name": name, "creationTimestamp": time, "annotations": {"default": annotation}}});
        let old = "2026-01-01T00:00:00Z";
        let new = "2026-02-01T00:00:00Z";
        assert_eq!(newest_default(&[class("a", new, "false")], "default"), None);
        let all = [class("a", old, "true"), class("c", new, "true"), class("b", new, "true")];
        assert_eq!(newest_default(&all, "default"), Some("b"));
    }
}
