//! The scheduler's decisions: which pod is next, and its node or why there is none. Pure: time and randomness
//! are arguments, and the driver talks to the API.
//!
//! - [`cluster`] caches the nodes and their pods, updated incrementally;
//! - [`storage`] holds claims, volumes and classes;
//! - [`topology`] counts pods by zone or host;
//! - [`queue`] holds the pending pods and decides when to retry them;
//! - [`schedule`] finds a node for one pod through the plugins of a [`framework`];
//! - [`preemption`] finds lower-priority pods to evict;
//! - [`plugins`] are the rules, one file each, under the names Kubernetes gives them;
//! - [`condition`] reports the outcome in the pod's `PodScheduled` condition.

pub mod cluster;
pub mod condition;
pub mod framework;
pub mod node_info;
pub mod plugins;
pub mod pod_info;
pub mod preemption;
pub mod queue;
pub mod resources;
pub mod schedule;
pub mod storage;
#[cfg(test)]
pub(crate) mod testing;
pub mod topology;
mod topology_labels;
