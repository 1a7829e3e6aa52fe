//! DefaultPreemption: explains why preemption did not help an unschedulable pod. The search itself is in
//! [`crate::preemption`]; if it succeeds, this message is not reported.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::cluster::Cluster;
use crate::framework::{ExtensionPoints, Plugin, PostFilter, Rejection};
use crate::pod_info::PodInfo;
use crate::schedule::format_reason_counts;

const NEVER: &str = "preemption: not eligible due to preemptionPolicy=Never.";
const NOT_HELPFUL: &str = "Preemption is not helpful for scheduling";
const NO_VICTIMS: &str = "No preemption victims found for incoming pod";

/// The plugin.
pub(super) struct DefaultPreemption;

impl Plugin for DefaultPreemption {
    fn name(&self) -> &'static str {
        "DefaultPreemption"
    }

    fn register(&'static self, points: &mut ExtensionPoints) {
        points.post_filter.push(self);
    }
}

impl PostFilter for DefaultPreemption {
    fn post_filter(&self, pod: &PodInfo, cluster: &Cluster, rejections: &[(Arc<str>, Rejection)]) -> String {
        let policy = pod.spec().and_then(|spec| spec.preemption_policy.as_deref());
        if policy == Some("Never") {
            return NEVER.to_owned();
        }
        let mut reasons: BTreeMap<&str, usize> = BTreeMap::new();
        for (_, rejection) in rejections {
            let reason = if rejection.resolvable { NO_VICTIMS } else { NOT_HELPFUL };
            *reasons.entry(reason).or_default() += 1;
        }
        format!("preemption: 0/{} nodes are available: {}.", cluster.len(), format_reason_counts(&reasons))
    }
}
