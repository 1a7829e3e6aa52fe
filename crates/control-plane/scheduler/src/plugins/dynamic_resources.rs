//! DynamicResources: no node offers DRA devices, so pods with resource claims stay pending.

use std::sync::Arc;

use crate::cluster::Cluster;
use crate::framework::{CycleState, ExtensionPoints, Filter, Plugin, PostFilter, Rejection};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;

const NAME: &str = "DynamicResources";
/// Kubernetes' message, followed by advice for the user.
const REASON: &str =
    "cannot allocate all claims: device allocation is not supported; remove spec.resourceClaims from the pod";

/// The plugin.
pub(super) struct DynamicResources;

impl Plugin for DynamicResources {
    fn name(&self) -> &'static str {
        NAME
    }

    fn register(&'static self, points: &mut ExtensionPoints) {
        points.filter.push(self);
        points.post_filter.push(self);
    }
}

impl Filter for DynamicResources {
    fn filter(&self, _state: &CycleState, pod: &PodInfo, _node: &NodeInfo) -> Result<(), Rejection> {
        if has_claims(pod) { Err(Rejection::unresolvable(NAME, REASON)) } else { Ok(()) }
    }
}

impl PostFilter for DynamicResources {
    fn post_filter(&self, pod: &PodInfo, _: &Cluster, _: &[(Arc<str>, Rejection)]) -> String {
        // Reported for every unschedulable pod, with or without claims.
        let text = if has_claims(pod) { "still not schedulable" } else { "no new claims to deallocate" };
        text.to_owned()
    }
}

fn has_claims(pod: &PodInfo) -> bool {
    pod.spec().and_then(|spec| spec.resource_claims.as_ref()).is_some_and(|claims| !claims.is_empty())
}

#[cfg(test)]
mod tests {
    use coracle_test_support::builders::{MakeNode, MakePod};
    use k8s_openapi::api::core::v1::PodResourceClaim;

    use super::*;
    use crate::testing::MakeNodeExt as _;

    #[test]
    fn pod_with_resource_claims_is_unschedulable() {
        let node = MakeNode::new("a").info();
        let filter =
            |pod| DynamicResources.filter(&CycleState::default(), &PodInfo::new(Arc::new(pod)), &node);
        let mut pod = MakePod::new("p").obj();
        assert!(filter(pod.clone()).is_ok());
        pod.spec.get_or_insert_default().resource_claims = Some(vec![PodResourceClaim::default()]);
        let reported = filter(pod).unwrap_err().reasons.remove(0);
        assert!(
            reported.starts_with("cannot allocate all claims: ") && reported.contains("spec.resourceClaims")
        );
    }
}
