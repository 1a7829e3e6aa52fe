//! Finds the pod fields that this kubelet does not implement yet, so that they are not silently ignored.

use k8s_openapi::api::core::v1::{Container, PodSpec};

/// Returns the path and an explanation for each field of `spec` that has no effect here.
#[must_use]
pub fn unsupported_fields(spec: &PodSpec) -> Vec<String> {
    let mut found = Vec::new();
    if spec.resource_claims.as_ref().is_some_and(|claims| !claims.is_empty()) {
        found.push("spec.resourceClaims: device allocation is not supported".to_owned());
    }
    for (index, container) in spec.init_containers.iter().flatten().enumerate() {
        check_container(container, &format!("spec.initContainers[{index}]"), &mut found);
    }
    for (index, container) in spec.containers.iter().enumerate() {
        check_container(container, &format!("spec.containers[{index}]"), &mut found);
    }
    found
}

fn check_container(container: &Container, path: &str, found: &mut Vec<String>) {
    let added = container.security_context.as_ref().and_then(|own| own.capabilities.as_ref()?.add.as_ref());
    // Listening on any port is the only thing that a capability allows and a guest can do.
    if added.into_iter().flatten().any(|name| name.trim_start_matches("CAP_") != "NET_BIND_SERVICE") {
        found.push(format!("{path}.securityContext.capabilities.add: Linux capabilities are not granted"));
    }
    for (index, port) in container.ports.iter().flatten().enumerate() {
        if let (Some(host_port), Some("SCTP")) = (port.host_port, port.protocol.as_deref()) {
            found.push(format!("{path}.ports[{index}].hostPort: SCTP port {host_port} is not supported"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn spec(value: serde_json::Value) -> PodSpec {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn ordinary_pod_has_no_unsupported_fields() {
        let spec = spec(json!({
            "volumes": [{"name": "v", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}}],
            "containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}, "limits": {"cpu": "2", "memory": "1Mi"}}}],
        }));
        assert_eq!(unsupported_fields(&spec), Vec::<String>::new());
    }

    #[test]
    fn reports_all_unsupported_fields() {
        let spec = spec(json!({
            "resourceClaims": [{"name": "gpu", "resourceClaimName": "gpu"}],
            "initContainers": [{"name": "i", "ports": [{"containerPort": 3, "hostPort": 3, "protocol": "SCTP"}]}],
            "containers": [{"name": "c",
                "ports": [{"containerPort": 1, "hostPort": 1}, {"containerPort": 2, "hostPort": 2, "protocol": "SCTP"}]}],
        }));
        let paths: Vec<String> = unsupported_fields(&spec)
            .iter()
            .map(|f| f.split(':').next().unwrap_or_default().to_owned())
            .collect();
        assert_eq!(
            paths,
            [
                "spec.resourceClaims",
                "spec.initContainers[0].ports[0].hostPort",
                "spec.containers[0].ports[1].hostPort"
            ]
        );
    }
}
