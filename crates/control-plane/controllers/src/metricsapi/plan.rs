//! The APIService for `metrics.k8s.io` and the ClusterRole that lets viewers read it. Both are created once a
//! node can be scraped, so a cluster without nodes has neither. They are recreated if deleted, so removing an
//! add-on that served this API restores the built-in one. An APIService that points to another server is left
//! unchanged.

use coracle_json::FromJson as _;
use coracle_objects::action::{Plan, Write};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use serde_json::json;

/// Name of the APIService.
pub const API_SERVICE: &str = "v1beta1.metrics.k8s.io";
/// Name of the role that lets viewers read it.
pub const READER: &str = "system:aggregated-metrics-reader";

/// The objects that already exist.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// Whether a node [`is_scrapable`].
    pub has_source: bool,
    /// Whether the APIService exists, for any server.
    pub has_service: bool,
    /// Whether the role exists.
    pub has_reader: bool,
}

/// Whether a node advertises a kubelet port.
#[must_use]
pub fn is_scrapable(node: &Node) -> bool {
    let endpoints = node.status.as_ref().and_then(|status| status.daemon_endpoints.as_ref());
    endpoints.and_then(|all| all.kubelet_endpoint.as_ref()).is_some_and(|kubelet| kubelet.port > 0)
}

/// Plans the creation of the missing objects.
#[must_use]
pub fn plan(snapshot: &Snapshot, _now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    if !snapshot.has_source {
        return plan;
    }
    if !snapshot.has_reader {
        plan.write(Write::create(&reader()));
    }
    if !snapshot.has_service {
        let service = json!({
            "metadata": { "name": API_SERVICE },
            "spec": {
                "group": "metrics.k8s.io", "version": "v1beta1",
                "groupPriorityMinimum": 100, "versionPriority": 100,
            },
        });
        plan.write(Write::create(&APIService::from_value(&service).unwrap_or_default()));
    }
    plan
}

/// The role as metrics-server and kube-prometheus have it in their manifests.
fn reader() -> ClusterRole {
    let role = json!({
        "metadata": { "name": READER, "labels": {
            "rbac.authorization.k8s.io/aggregate-to-admin": "true",
            "rbac.authorization.k8s.io/aggregate-to-edit": "true",
            "rbac.authorization.k8s.io/aggregate-to-view": "true",
        }},
    });
    let rules = Some(vec![rule(&["get", "list", "watch"])]);
    ClusterRole { rules, ..ClusterRole::from_value(&role).unwrap_or_default() }
}

fn rule(verbs: &[&str]) -> PolicyRule {
    let own = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
    PolicyRule {
        api_groups: Some(own(&["metrics.k8s.io"])),
        resources: Some(own(&["pods", "nodes"])),
        verbs: own(verbs),
        ..PolicyRule::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    fn created(snapshot: &Snapshot) -> Vec<String> {
        let plan = plan(snapshot, at(1));
        plan.writes().map(|write| format!("{} {}", write.verb(), write.name())).collect()
    }

    #[test]
    fn creates_missing_objects_when_a_node_serves_metrics() {
        let with = |has_source, has_service, has_reader: bool| {
            created(&Snapshot { has_source, has_service, has_reader })
        };
        assert_eq!(with(true, false, false), [format!("create {READER}"), format!("create {API_SERVICE}")]);
        assert_eq!(with(true, false, true), [format!("create {API_SERVICE}")]);
        assert!(with(true, true, true).is_empty());
        assert!(with(false, false, false).is_empty());
        let node = |port: i32| -> Node {
            let status = json!({"daemonEndpoints": {"kubeletEndpoint": {"Port": port}}});
            serde_json::from_value(json!({"metadata": {}, "status": status})).unwrap()
        };
        assert!(is_scrapable(&node(10250)) && !is_scrapable(&node(0)) && !is_scrapable(&Node::default()));
    }
}
