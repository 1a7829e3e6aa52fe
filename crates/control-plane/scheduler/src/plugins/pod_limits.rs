//! PodLimits: a pod that exceeds the [limits](coracle_objects::pod_limits) is not evaluated further.

use coracle_objects::pod_limits;

use crate::cluster::Cluster;
use crate::framework::{CycleState, ExtensionPoints, Plugin, PreFilter, PreFiltered, Rejection};
use crate::pod_info::PodInfo;

const NAME: &str = "PodLimits";

/// The plugin.
pub(super) struct PodLimits;

impl Plugin for PodLimits {
    fn name(&self) -> &'static str {
        NAME
    }

    fn register(&'static self, points: &mut ExtensionPoints) {
        points.pre_filter.push(self);
    }
}

impl PreFilter for PodLimits {
    fn pre_filter(&self, _: &mut CycleState, pod: &PodInfo, _: &Cluster) -> Result<PreFiltered, Rejection> {
        match pod.spec().and_then(pod_limits::exceeded) {
            Some(message) => Err(Rejection::unresolvable(NAME, message)),
            None => Ok(PreFiltered::Skip),
        }
    }
}
