//! ValidatingAdmissionPolicies: each is type-checked when it changes.

use std::sync::Arc;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Informer, Informers, ObjectKey};
use coracle_plan::action::Plan;
use coracle_plan::controllers::validatingadmissionpolicystatus;
use jiff::Timestamp;
use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;

pub(crate) const NAME: &str = "validatingadmissionpolicy-status-controller";

pub(crate) struct PolicyStatus {
    policies: Informer<ValidatingAdmissionPolicy>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<PolicyStatus> {
    let policies = informers.get::<ValidatingAdmissionPolicy>();
    Driver::new(client.clone(), PolicyStatus { policies: policies.clone() })
        .watch(&policies, |change, queue| queue.add(ObjectKey::of(&**change.object())))
}

impl Controller for PolicyStatus {
    type Key = ObjectKey;
    type Snapshot = Arc<ValidatingAdmissionPolicy>;

    fn name(&self) -> &'static str {
        NAME
    }

    async fn snapshot(
        &self,
        key: &ObjectKey,
    ) -> Result<Option<Arc<ValidatingAdmissionPolicy>>, SnapshotError> {
        Ok(self.policies.get_key(key))
    }

    fn plan(&self, policy: &Arc<ValidatingAdmissionPolicy>, now: Timestamp) -> Plan {
        validatingadmissionpolicystatus::plan(policy, now)
    }
}
