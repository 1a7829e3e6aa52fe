//! PrioritySort: higher priority first, then the longest time in the active queue.

use std::cmp::Reverse;
use std::time::Duration;

use crate::framework::{ExtensionPoints, Plugin, QueueSort, Rank};
use crate::pod_info::PodInfo;

/// The plugin.
pub(super) struct PrioritySort;

impl Plugin for PrioritySort {
    fn name(&self) -> &'static str {
        "PrioritySort"
    }

    fn register(&'static self, points: &mut ExtensionPoints) {
        points.queue_sort = Some(self);
    }
}

impl QueueSort for PrioritySort {
    fn rank(&self, pod: &PodInfo, since: Duration) -> Rank {
        (Reverse(pod.priority), since)
    }
}
