//! ValidatingAdmissionPolicies: each is type-checked when it changes.

pub(crate) mod plan;

use std::sync::Arc;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Api, Informer, Informers, ObjectKey};
use coracle_json::ToJson as _;
use coracle_objects::action::Plan;
use jiff::Timestamp;
use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{ApiResource, DynamicObject, ListParams};
use serde_json::Value;

pub(crate) const NAME: &str = "validatingadmissionpolicy-status-controller";

pub(crate) struct PolicyStatus {
    policies: Informer<ValidatingAdmissionPolicy>,
    definitions: Api<DynamicObject>,
}

/// A policy and the CustomResourceDefinitions that it refers to.
pub(crate) struct Snapshot {
    policy: Arc<ValidatingAdmissionPolicy>,
    definitions: Vec<Value>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<PolicyStatus> {
    let policies = informers.get::<ValidatingAdmissionPolicy>();
    let definitions = Api::all_with(client.clone(), &ApiResource::erase::<CustomResourceDefinition>(&()));
    Driver::new(client.clone(), PolicyStatus { policies: policies.clone(), definitions })
        .watch(&policies, |change, queue| queue.add(ObjectKey::of(&**change.object())))
}

impl PolicyStatus {
    /// Reads definitions from the server. Policies change rarely, and caching every schema would cost memory.
    async fn read_definitions(&self, policy: &ValidatingAdmissionPolicy) -> kube::Result<Vec<Value>> {
        let all = self.definitions.list_metadata(&ListParams::default()).await?;
        let names: Vec<&str> = all.iter().filter_map(|one| one.metadata.name.as_deref()).collect();
        let mut found = Vec::new();
        let policy = policy.to_value().map_err(kube::Error::SerdeError)?;
        for name in plan::needed_definitions(&policy, &names) {
            if let Some(definition) = self.definitions.get_opt(name).await? {
                found.push(definition.to_value().map_err(kube::Error::SerdeError)?);
            }
        }
        Ok(found)
    }
}

impl Controller for PolicyStatus {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "validatingadmissionpolicy-status"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let policy = self.policies.get_key(key);
        let Some(policy) = policy.filter(|policy| plan::needs_check(policy)) else {
            return Ok(None);
        };
        let definitions = self.read_definitions(&policy).await;
        let definitions =
            definitions.map_err(|error| SnapshotError::read("CustomResourceDefinitions", error))?;
        Ok(Some(Snapshot { policy, definitions }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(&snapshot.policy, &snapshot.definitions, now)
    }
}
