//! Makes a simulated container fail where its manifest would make a real one fail.
//!
//! Volumes and the environment go through the same code as for real containers. Failures that only a running process
//! would reveal are reported at creation. Every error names the rule option that disables its check.

use std::fmt::Display;
use std::path::Path;

use coracle_image_rules::Simulate;
use k8s_openapi::api::core::v1::{Container, PodSpec, Volume};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::config::Config;
use crate::plan::quantity;
use crate::plan::volume::{VolumeKind, kind};
use crate::probes::resolve_port;
use crate::volumes::{self, MountInput};

/// No Linux container starts with a lower memory limit. The usual cause is `128m` in place of `128Mi`.
const MEMORY_BYTES_MIN: i128 = 1 << 20;
/// Directories whose content comes with a Linux node, and is assumed to exist.
const SYSTEM_DIRS: [&str; 11] =
    ["/bin", "/boot", "/dev", "/etc", "/lib", "/opt/cni", "/proc", "/run", "/sys", "/usr", "/var"];
/// Other directories that exist on a Linux node.
const STANDARD_DIRS: [&str; 8] = ["/", "/home", "/mnt", "/opt", "/root", "/sbin", "/srv", "/tmp"];

/// A check that an image rule can disable.
#[derive(Clone, Copy)]
pub(super) enum Check {
    References,
    Volumes,
    Ports,
    Limits,
    ImageName,
    User,
}

impl Check {
    /// The check that covers a volume.
    pub(super) fn of(volume: &Volume) -> Self {
        if matches!(kind(volume), VolumeKind::Files) { Self::References } else { Self::Volumes }
    }

    /// Appends the option to an error. It stays on one line, because `kubectl get events` prints only the first.
    pub(super) fn explain(self, error: impl Display) -> String {
        let option = match self {
            Self::References => "checkReferences",
            Self::Volumes => "checkVolumes",
            Self::Ports => "checkPorts",
            Self::Limits => "checkLimits",
            Self::ImageName => "checkImageName",
            Self::User => "checkUser",
        };
        format!(
            "{error}; to simulate the container anyway, set `{option}: false` under `simulate` in its image rule"
        )
    }
}

/// Whether a volume is set up for a simulated container that mounts it.
pub(super) fn checks_volume(config: &Config, options: Simulate, volume: &Volume) -> bool {
    // On other nodes, host paths and static PersistentVolumes would refer to the machine.
    let has_private_root = config.settings.node_mounts.is_some();
    match kind(volume) {
        VolumeKind::Files => options.check_references,
        VolumeKind::EmptyDir | VolumeKind::Memory | VolumeKind::Unsupported(_) => options.check_volumes,
        VolumeKind::Claim => options.check_volumes && has_private_root,
        VolumeKind::HostPath(path) => {
            let is_typed =
                volume.host_path.iter().flat_map(|host_path| &host_path.type_).any(|type_| !type_.is_empty());
            options.check_volumes && has_private_root && is_typed && !is_system_path(Path::new(path))
        }
        VolumeKind::Image(_) => false,
    }
}

fn is_system_path(path: &Path) -> bool {
    SYSTEM_DIRS.iter().any(|dir| path.starts_with(dir)) || STANDARD_DIRS.map(Path::new).contains(&path)
}

/// Why a real container would not start or become ready, given that its volumes are set up.
pub(super) fn failure(
    config: &Config,
    options: Simulate,
    spec: &PodSpec,
    container: &Container,
    input: &MountInput<'_>,
) -> Option<String> {
    if let Some(port) = undeclared_port(container).filter(|_| options.check_ports) {
        return Some(Check::Ports.explain(format!("a probe or hook uses the undeclared port {port:?}")));
    }
    if let Some(limit) = low_memory_limit(container).filter(|_| options.check_limits) {
        return Some(Check::Limits.explain(format!("invalid memory limit {limit}: expected at least 1Mi")));
    }
    container.volume_mounts.iter().flatten().find_map(|mount| {
        let volume = spec.volumes.iter().flatten().find(|volume| volume.name == mount.name)?;
        let lacks_environment = mount.sub_path_expr.is_some() && !options.check_references;
        if lacks_environment || !checks_volume(config, options, volume) {
            return None;
        }
        let single = Container {
            name: container.name.clone(),
            volume_mounts: Some(vec![mount.clone()]),
            ..Container::default()
        };
        volumes::mounts(config, spec, &single, input).err().map(|error| Check::of(volume).explain(error))
    })
}

/// A port name that cannot be resolved. Liveness probes and `preStop` hooks are exempt, because Kubernetes only
/// records an event for those.
fn undeclared_port(container: &Container) -> Option<&str> {
    let probes = container.startup_probe.iter().chain(&container.readiness_probe);
    let ports = probes.flat_map(|probe| {
        probe
            .http_get
            .iter()
            .map(|action| &action.port)
            .chain(probe.tcp_socket.iter().map(|action| &action.port))
    });
    let hook =
        container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.post_start.as_ref()?.http_get.as_ref());
    ports.chain(hook.map(|action| &action.port)).find_map(|port| match port {
        IntOrString::String(name) if resolve_port(container, port).is_none() => Some(name.as_str()),
        _ => None,
    })
}

fn low_memory_limit(container: &Container) -> Option<&str> {
    let limit = container.resources.as_ref()?.limits.as_ref()?.get("memory")?;
    (1..MEMORY_BYTES_MIN).contains(&quantity::units(limit)?).then_some(limit.0.as_str())
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use k8s_openapi::api::core::v1::Pod;
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn failures_name_the_option_that_disables_them() {
        let probe = json!({"httpGet": {"port": "web"}});
        let mount = json!({"name": "v", "mountPath": "/v", "subPathExpr": "$(UNSET)"});
        let spec: PodSpec =
            from_value(json!({"containers": [], "volumes": [{"name": "v", "emptyDir": {}}]})).unwrap();
        let config = Config::default();
        let pod = Pod::default();
        let images = HashMap::new();
        let input = MountInput { uid: "u", pod: &pod, environment: &[], images: &images };
        for (mut fields, option) in [
            (json!({"readinessProbe": probe, "ports": [{"name": "web", "containerPort": 80}]}), None),
            (json!({"livenessProbe": probe}), None),
            (json!({"readinessProbe": probe}), Some("checkPorts")),
            (json!({"startupProbe": {"tcpSocket": {"port": "web"}}}), Some("checkPorts")),
            (json!({"lifecycle": {"postStart": probe}}), Some("checkPorts")),
            (json!({"resources": {"limits": {"memory": "0"}}}), None),
            (json!({"resources": {"limits": {"memory": "128m"}}}), Some("checkLimits")),
            (json!({"volumeMounts": [mount]}), Some("checkVolumes")),
        ] {
            fields["name"] = json!("c");
            let container: Container = from_value(fields.clone()).unwrap();
            let run = |options: Simulate| failure(&config, options, &spec, &container, &input);
            let error = run(Simulate::default());
            assert_eq!(error.is_some(), option.is_some(), "{fields}: {error:?}");
            if let Some((error, option)) = error.zip(option) {
                assert!(error.contains(option), "{error}");
                assert_eq!(run(from_value(json!({option: false})).unwrap()), None);
            }
        }
    }

    // Threat model: Simulated containers
    #[test]
    fn checks_host_paths_only_in_a_private_node_root() {
        let mut private = Config::default();
        private.settings.node_mounts = Some(Vec::new());
        for (path, type_, expected) in [
            ("/data", "Directory", true),
            ("/data", "", false),
            ("/etc/machine-id", "File", false),
            ("/", "Directory", false),
        ] {
            let volume: Volume =
                from_value(json!({"name": "v", "hostPath": {"path": path, "type": type_}})).unwrap();
            assert_eq!(checks_volume(&private, Simulate::default(), &volume), expected, "{path}");
            assert!(!checks_volume(&Config::default(), Simulate::default(), &volume));
        }
    }
}
