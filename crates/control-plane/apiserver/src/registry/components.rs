//! ComponentStatus: control plane health, computed on request and never stored.

use std::sync::Arc;

use coracle_api::resource::Subresource;
use coracle_api::status::Status;
use coracle_api::time;
use futures::future::BoxFuture;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::registry::strategy::Strategy;
use crate::registry::{Payload, Registry, Reply, options, selection};
use crate::request::Call;
use crate::resources::{ResourceRow, failure};

/// Leader-elected components and the names of their leases.
const ELECTED: [(&str, &str); 2] =
    [("scheduler", "kube-scheduler"), ("controller-manager", "kube-controller-manager")];
/// The store, however many members it has.
const STORE: &str = "etcd-0";

pub(super) struct ComponentStatusStrategy;

impl Strategy for ComponentStatusStrategy {
    fn handle_virtual<'a>(
        &self,
        registry: &'a Registry,
        row: &'a Arc<ResourceRow>,
        _: Option<&'a Subresource>,
        call: &'a Call,
    ) -> Option<BoxFuture<'a, Result<Reply, Status>>> {
        Some(Box::pin(get_component_statuses(registry, row, call)))
    }
}

/// GET of all components, or of one.
async fn get_component_statuses(
    registry: &Registry,
    row: &Arc<ResourceRow>,
    call: &Call,
) -> Result<Reply, Status> {
    if let Some(name) = call.info.name.as_deref() {
        let all = component_statuses(registry).await;
        let found = all.into_iter().find(|one| one["metadata"]["name"] == name);
        let found = found.ok_or_else(|| failure::object_not_found(row, name))?;
        return Ok(Reply::ok(Payload::Virtual(row.clone(), found)));
    }
    let list_options = call.info.list_options()?;
    options::check_list(&list_options)?;
    let selection = selection::from_options(row, None, None, &list_options)?;
    let mut all = component_statuses(registry).await;
    all.retain(|one| selection.stored.matches_name(coracle_api::meta::name(one)));
    Ok(Reply::ok(Payload::VirtualList(row.clone(), all)))
}

async fn component_statuses(registry: &Registry) -> Vec<Value> {
    let mut all = Vec::new();
    for (name, lease) in ELECTED {
        let lease = registry
            .0
            .lister
            .get_cached_or_latest("coordination.k8s.io", "leases", "kube-system", lease)
            .await;
        let lease = lease.ok().flatten().and_then(|lease| lease.value());
        let has_leader = lease.is_some_and(|lease| is_held(&lease, Timestamp::now()));
        all.push(component(name, (!has_leader).then(|| "no leader is elected".to_owned())));
    }
    let problem = registry.0.storage.kv.status().await.err();
    all.push(component(STORE, problem.map(|error| error.to_string())));
    all
}

/// Whether a lease has not expired.
fn is_held(lease: &Value, now: Timestamp) -> bool {
    let spec = &lease["spec"];
    let duration_s = spec["leaseDurationSeconds"].as_i64().unwrap_or_default();
    let renewed = spec["renewTime"].as_str().and_then(time::parse);
    renewed.is_some_and(|renewed| now.as_second() - renewed.as_second() <= duration_s)
}

fn component(name: &str, problem: Option<String>) -> Value {
    let condition = match problem {
        None => json!({"type": "Healthy", "status": "True", "message": "ok"}),
        Some(error) => json!({"type": "Healthy", "status": "False", "error": error}),
    };
    json!({"metadata": {"name": name}, "conditions": [condition]})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_is_held_until_expiry() {
        let lease = json!({"spec": {"renewTime": "1970-01-01T00:01:40.000000Z", "leaseDurationSeconds": 15}});
        let at = |second| Timestamp::from_second(second).unwrap();
        assert!(is_held(&lease, at(115)) && !is_held(&lease, at(116)));
        assert!(!is_held(&json!({}), at(0)));
    }
}
