//! SpinApp: runs SpinKube's `SpinApp` (core.spinkube.dev/v1alpha1) as a Deployment and a Service, with the names,
//! labels and status of spin-operator, so that manifests written for it work and it can take over.
//!
//! It must never write an object that it did not create. Objects are applied when their checksum differs, not
//! on every difference, so that another operator that writes them too causes no loop.

mod objects;
mod resources;
mod runtime_config;
mod status;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use coracle_objects::action::{Patch, Plan, ResourceType, TargetObject, TypedObject, Write, WrittenPart};
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;

use self::objects::{CHECKSUM, Desired, MANAGED_BY};
use self::resources::{ExecutorSpec, Problem, Spec};
pub use self::resources::{SpinApp, SpinAppExecutor};
pub use self::runtime_config::{Source, SourceData, Sources};

/// How long until a missing Secret or ConfigMap, or a conflicting object, is read again, in seconds.
const RETRY_S: i64 = 5;

/// What the decision about one SpinApp depends on.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The SpinApp.
    pub app: Arc<SpinApp>,
    /// The executor that it names, if that exists.
    pub executor: Option<Arc<SpinAppExecutor>>,
    /// The Deployment with its name.
    pub deployment: Option<Arc<Deployment>>,
    /// The Service with its name.
    pub service: Option<Arc<Service>>,
    /// The Secret with the name [`runtime_config_secret`].
    pub secret: Option<Arc<Secret>>,
    /// Those of its [`sources`] that exist.
    pub sources: Sources,
    /// Why the API server rejected the last write.
    pub failure: Option<String>,
}

/// The Secrets and ConfigMaps that an application's runtime configuration reads.
#[must_use]
pub fn sources(app: &SpinApp) -> Vec<Source> {
    Spec::of(app).map(|spec| runtime_config::sources(&spec.runtime_config)).unwrap_or_default()
}

/// The name of the Secret for an application's generated runtime configuration.
#[must_use]
pub fn runtime_config_secret(app: &SpinApp) -> String {
    format!("{}-runtime-config", object::name(&app.metadata))
}

/// Plans the objects and the status of one SpinApp.
#[must_use]
pub fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let app = &*snapshot.app;
    let mut plan = Plan::default();
    let deployment = snapshot.deployment.as_deref();
    let is_operators = deployment.is_some_and(|deployment| {
        is_controlled(app, &deployment.metadata) && !is_ours(app, &deployment.metadata)
    });
    if object::is_deleting(&app.metadata) || is_operators {
        return plan;
    }
    let executor = snapshot.executor.as_deref().map(ExecutorSpec::of).unwrap_or_default();
    if executor.create_deployment == Some(false) {
        // Another controller runs the application.
        deployment
            .into_iter()
            .filter(|deployment| is_ours(app, &deployment.metadata))
            .for_each(|deployment| plan.write(Write::delete(deployment)));
        return plan;
    }
    let spec = Spec::of(app).map_err(|message| Problem { reason: "InvalidSpec", message });
    let unsupported = spec.as_ref().map(|spec| spec.unsupported_fields(&executor)).unwrap_or_default();
    let desired = spec.and_then(|spec| desired_objects(snapshot, &spec, &executor));
    let writes = desired.as_ref().map(|desired| writes(snapshot, desired)).unwrap_or_default();
    let rejected = snapshot.failure.clone().filter(|_| !writes.is_empty());
    let problem = desired.err().or(rejected.map(|message| Problem { reason: "ApplyFailed", message }));
    if problem.as_ref().is_some_and(|problem| matches!(problem.reason, "MissingSource" | "NameConflict")) {
        plan.requeue(object::after(now, RETRY_S));
    }
    let observed = status::Observed {
        deployment: deployment.filter(|deployment| is_ours(app, &deployment.metadata)),
        has_service: snapshot.service.as_ref().is_some_and(|service| is_controlled(app, &service.metadata)),
        is_applied: writes.is_empty(),
        problem,
        unsupported,
    };
    // The status is first, since a rejected write ends the plan.
    let status = status::patch(app, &observed, now);
    status.into_iter().chain(writes).for_each(|write| plan.write(write));
    plan
}

fn desired_objects(snapshot: &Snapshot, spec: &Spec, executor: &ExecutorSpec) -> Result<Desired, Problem> {
    let app = &*snapshot.app;
    let config = runtime_config::render(&spec.runtime_config, &snapshot.sources)?;
    check_name(app, snapshot.deployment.as_deref())?;
    check_name(app, snapshot.service.as_deref())?;
    check_name(app, snapshot.secret.as_deref().filter(|_| config.is_some()))?;
    let generated = config.map(|config| (runtime_config_secret(app), config));
    Ok(Desired::new(app, spec, executor, generated))
}

fn check_name<K: TypedObject>(app: &SpinApp, existing: Option<&K>) -> Result<(), Problem> {
    let Some(other) = existing.map(K::metadata).filter(|metadata| !is_controlled(app, metadata)) else {
        return Ok(());
    };
    let message =
        format!("{} {} already exists and does not belong to this SpinApp", K::KIND, object::name(other));
    Err(Problem { reason: "NameConflict", message })
}

fn writes(snapshot: &Snapshot, desired: &Desired) -> Vec<Write> {
    let secret = snapshot.secret.as_deref();
    let deployment =
        snapshot.deployment.as_deref().filter(|deployment| !has_drifted(deployment, &desired.deployment));
    let unused = secret.filter(|secret| desired.secret.is_none() && is_ours(&snapshot.app, &secret.metadata));
    let writes = [
        desired.secret.as_ref().and_then(|object| apply(secret, object)),
        apply(deployment, &desired.deployment),
        apply(snapshot.service.as_deref(), &desired.service),
        unused.map(Write::delete),
    ];
    writes.into_iter().flatten().collect()
}

/// Whether the number of replicas was changed by hand. Any operator would restore the same value.
fn has_drifted(existing: &Deployment, desired: &Value) -> bool {
    let replicas = existing.spec.replicas.map(i64::from);
    desired["spec"]["replicas"].as_i64().is_some_and(|desired| replicas != Some(desired))
}

/// Applies an object, unless the existing one has its checksum.
fn apply<K: TypedObject>(existing: Option<&K>, desired: &Value) -> Option<Write> {
    let metadata = &desired["metadata"];
    let checksum = existing.and_then(|existing| object::annotation(existing.metadata(), CHECKSUM));
    (checksum != metadata["annotations"][CHECKSUM].as_str()).then(|| Write::Patch {
        target: TargetObject {
            resource: ResourceType::of::<K>(),
            namespace: metadata["namespace"].as_str().map(str::to_owned),
            name: metadata["name"].as_str().unwrap_or_default().to_owned(),
        },
        part: WrittenPart::Main,
        patch: Patch::Apply { manager: MANAGED_BY.1, object: desired.clone() },
    })
}

fn is_controlled(app: &SpinApp, metadata: &ObjectMeta) -> bool {
    object::is_controlled_by(metadata, object::uid(&app.metadata))
}

fn is_ours(app: &SpinApp, metadata: &ObjectMeta) -> bool {
    is_controlled(app, metadata) && object::label(metadata, MANAGED_BY.0) == Some(MANAGED_BY.1)
}
