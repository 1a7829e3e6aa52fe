//! The default ServiceCIDR, `kubernetes`. Its status is written separately, since create ignores it.

use coracle_api::status::Status;
use coracle_api::time;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{ATTEMPTS_MAX, RequiredObject};
use crate::loopback::{self, ResourcePath};
use crate::registry::{Registry, ServiceRanges};

const GROUP: &str = "networking.k8s.io";
pub(super) const PLURAL: &str = "servicecidrs";
const NAME: &str = "kubernetes";
const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";

/// The range.
pub(super) fn desired_objects(ranges: ServiceRanges) -> RequiredObject {
    let cidrs: Vec<String> = ranges.iter().map(|range| range.to_string()).collect();
    let range = json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "ServiceCIDR",
        "metadata": { "name": NAME, "finalizers": [FINALIZER] },
        "spec": { "cidrs": cidrs },
    });
    RequiredObject::create_only(GROUP, PLURAL, range)
}

/// Sets the `Ready` condition, unless it is present.
///
/// # Errors
/// The registry's error.
pub(super) async fn mark_ready(registry: &Registry) -> Result<(), Status> {
    if !ResourcePath::v1(GROUP, PLURAL).is_served(registry) {
        return Ok(());
    }
    let mut outcome = Ok(());
    for _ in 0..ATTEMPTS_MAX {
        outcome = try_mark_ready(registry).await;
        // Another server wrote it between our read and our write.
        if !matches!(&outcome, Err(status) if status.code == 409) {
            break;
        }
    }
    outcome
}

async fn try_mark_ready(registry: &Registry) -> Result<(), Status> {
    let path = ResourcePath::v1(GROUP, PLURAL).named(NAME);
    let mut range = loopback::get(registry, path).await?;
    let conditions = range.pointer("/status/conditions").and_then(Value::as_array);
    if conditions.into_iter().flatten().any(|condition| condition["type"] == "Ready") {
        return Ok(());
    }
    let ready = json!({
        "type": "Ready",
        "status": "True",
        "reason": "",
        "message": "Kubernetes default Service CIDR is ready",
        "lastTransitionTime": time::format_seconds(Timestamp::now()),
    });
    range["status"] = json!({ "conditions": [ready] });
    loopback::update(registry, path.subresource("status"), &range).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry;
    use coracle_store::{Embedded, EmbeddedConfig};
    use tokio_util::sync::CancellationToken;

    #[tokio::test]
    async fn marks_service_cidr_ready_once() {
        let kv = Embedded::open(EmbeddedConfig::default()).await.unwrap();
        let registry = Registry::new(kv, registry::Config::default());
        registry.start(CancellationToken::new()).await.unwrap();
        let range = json!({"kind": "ServiceCIDR", "metadata": {"name": NAME, "finalizers": [FINALIZER]},
            "spec": {"cidrs": ["10.0.0.0/16"]}});
        loopback::create(&registry, ResourcePath::v1(GROUP, PLURAL), &range).await.unwrap();
        mark_ready(&registry).await.unwrap();
        let path = ResourcePath::v1(GROUP, PLURAL).named(NAME);
        let first = loopback::get(&registry, path).await.unwrap();
        assert_eq!(first["status"]["conditions"][0]["status"], "True");
        mark_ready(&registry).await.unwrap();
        assert_eq!(loopback::get(&registry, path).await.unwrap(), first);
    }
}
