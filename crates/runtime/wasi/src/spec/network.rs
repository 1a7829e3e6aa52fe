//! The pod annotation that limits the network of its containers.

use coracle_cri::runtime::v1::PodSandboxConfig;
use coracle_pod_network::allowed_hosts::ANNOTATION;
pub use coracle_pod_network::allowed_hosts::NetworkAccess;

use super::SpecError;

/// What a pod's containers may reach.
///
/// # Errors
/// If the annotation has an invalid value.
pub fn network_access(sandbox: &PodSandboxConfig) -> Result<NetworkAccess, SpecError> {
    let Some(text) = sandbox.annotations.get(ANNOTATION) else { return Ok(NetworkAccess::Pod) };
    text.parse::<NetworkAccess>()
        .map_err(|error| SpecError::Annotation { name: ANNOTATION, problem: error.to_string() })
}
