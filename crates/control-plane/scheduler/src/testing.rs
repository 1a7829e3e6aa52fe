//! Converts the shared test builders into the scheduler's types.

use std::sync::Arc;

use coracle_test_support::builders::{MakeNode, MakePod};

use super::cluster::Cluster;
use super::framework::Framework;
use super::node_info::NodeInfo;
use super::pod_info::PodInfo;
use crate::schedule::{Failure, Placement, schedule_observed};

pub(crate) trait MakePodExt {
    fn info(self) -> Arc<PodInfo>;
}

pub(crate) trait MakeNodeExt {
    fn info(self) -> NodeInfo;
    fn add_to(self, cluster: &mut Cluster);
}

impl MakePodExt for MakePod {
    fn info(self) -> Arc<PodInfo> {
        Arc::new(PodInfo::new(Arc::new(self.obj())))
    }
}

impl MakeNodeExt for MakeNode {
    fn info(self) -> NodeInfo {
        let mut info = NodeInfo::new(self.node.metadata.name.clone().unwrap_or_default().into());
        info.set_node(Some(Arc::new(self.node)));
        for pod in self.pods {
            info.add_pod(pod.info());
        }
        info
    }

    fn add_to(self, cluster: &mut Cluster) {
        let name = self.node.metadata.name.clone().unwrap_or_default();
        for pod in self.pods {
            cluster.set_pod(pod.node(&name).info());
        }
        cluster.set_node(&Arc::new(self.node));
    }
}

/// Runs [`schedule_observed`] without an observer.
pub(crate) fn schedule(
    framework: &Framework,
    cluster: &Cluster,
    pod: &PodInfo,
    next_start: &mut usize,
    tie: u64,
) -> Result<Placement, Failure> {
    schedule_observed(framework, cluster, pod, next_start, tie, &mut |_| {})
}
