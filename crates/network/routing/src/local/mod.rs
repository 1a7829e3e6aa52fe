//! Routing for an autonomous node's own pods. Their addresses and readiness come from the kubelet, whether or not the
//! node is online. The API server contributes only Service selectors, NetworkPolicies, and other nodes' pods.

mod pods;
mod policies;
mod selector;
#[cfg(test)]
mod tests;

pub use self::pods::{LocalPod, LocalPods};
pub use self::policies::PolicyInputs;
pub use self::selector::Selector;
