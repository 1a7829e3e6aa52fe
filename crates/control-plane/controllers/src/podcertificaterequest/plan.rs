//! Deletes old PodCertificateRequests, whatever their state. A kubelet that still waits for one creates another.

use coracle_objects::action::{Plan, Write};
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::certificates::v1::PodCertificateRequest;

/// How long a request is retained, as by kube-controller-manager.
const AGE_MAX_S: i64 = 15 * 60;

/// Plans the deletion of a request that is old enough.
#[must_use]
pub fn plan(request: &PodCertificateRequest, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let created = request.metadata.creation_timestamp.as_ref().map_or(now, |time| time.0);
    let expires = object::after(created, AGE_MAX_S);
    if expires > now {
        plan.requeue(expires);
    } else if !object::is_deleting(&request.metadata) {
        plan.write(Write::delete(request));
    }
    plan
}
