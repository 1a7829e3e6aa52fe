//! A container's effective security context: its own settings override its pod's.

use std::collections::BTreeMap;
use std::path::Path;

use coracle_cri::runtime::v1 as cri;
use coracle_cri::{NON_ROOT, PRIVATE_FILES, VOLUME_GROUPS};
use k8s_openapi::api::core::v1::{Container, PodSecurityContext, PodSpec, SecurityContext, VolumeMount};

/// Builds a container's CRI security context.
pub(crate) fn security_context(spec: &PodSpec, container: &Container) -> cri::LinuxContainerSecurityContext {
    let (own, pod_level) = contexts(spec, container);
    let number =
        |own: Option<i64>, pod_level: Option<i64>| own.or(pod_level).map(|value| cri::Int64Value { value });
    let groups = pod_level.supplemental_groups.iter().flatten().chain(&pod_level.fs_group);
    cri::LinuxContainerSecurityContext {
        privileged: own.privileged.unwrap_or(false),
        readonly_rootfs: own.read_only_root_filesystem.unwrap_or(false),
        no_new_privs: own.allow_privilege_escalation == Some(false),
        run_as_user: number(own.run_as_user, pod_level.run_as_user),
        run_as_group: number(own.run_as_group, pod_level.run_as_group),
        supplemental_groups: groups.copied().collect(),
        supplemental_groups_policy: match pod_level.supplemental_groups_policy.as_deref() {
            Some("Strict") => cri::SupplementalGroupsPolicy::Strict.into(),
            _ => cri::SupplementalGroupsPolicy::Merge.into(),
        },
        capabilities: own.capabilities.as_ref().map(|given| cri::Capability {
            add_capabilities: given.add.clone().unwrap_or_default(),
            drop_capabilities: given.drop.clone().unwrap_or_default(),
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// Whether a context has a group but no user, which runtimes reject.
pub(crate) fn lacks_user(context: &cri::LinuxContainerSecurityContext) -> bool {
    context.run_as_group.is_some() && context.run_as_user.is_none()
}

/// Sets the user from the image: its UID, else its user name, else root.
pub(crate) fn set_image_user(context: &mut cri::LinuxContainerSecurityContext, image: cri::Image) {
    context.run_as_user = image.uid.or_else(|| image.username.is_empty().then(cri::Int64Value::default));
    if context.run_as_user.is_none() {
        context.run_as_username = image.username;
    }
}

/// Annotations for what CRI has no fields for: `runAsNonRoot`, the owner of tokens, and the `fsGroup` of volumes.
pub(crate) fn annotations(spec: &PodSpec, container: &Container) -> Vec<(String, String)> {
    let (own, pod_level) = contexts(spec, container);
    let mut annotations = Vec::new();
    if own.run_as_non_root.or(pod_level.run_as_non_root) == Some(true) {
        annotations.push((NON_ROOT.to_owned(), true.to_string()));
    }
    if has_single_user(spec) {
        let mounts = container.volume_mounts.iter().flatten();
        let tokens = mounts.map(|mount| (mount.mount_path.as_str(), token_names(spec, mount)));
        let tokens: BTreeMap<_, _> = tokens.filter(|(_, names)| !names.is_empty()).collect();
        if let Ok(json) = serde_json::to_string(&tokens)
            && !tokens.is_empty()
        {
            annotations.push((PRIVATE_FILES.to_owned(), json));
        }
    }
    let Some(group) = pod_level.fs_group else { return annotations };
    let is_owned = |name: &str| {
        let volume = spec.volumes.iter().flatten().find(|volume| volume.name == name);
        volume.is_some_and(|volume| volume.host_path.is_none() && volume.image.is_none())
    };
    let mounts = container.volume_mounts.iter().flatten().filter(|mount| is_owned(&mount.name));
    let groups: BTreeMap<&str, i64> = mounts.map(|mount| (mount.mount_path.as_str(), group)).collect();
    if let Ok(json) = serde_json::to_string(&groups)
        && !groups.is_empty()
    {
        annotations.push((VOLUME_GROUPS.to_owned(), json));
    }
    annotations
}

/// Whether all containers of a pod have the same `runAsUser`. That user then owns the pod's tokens.
fn has_single_user(spec: &PodSpec) -> bool {
    let pod_user = spec.security_context.as_ref().and_then(|context| context.run_as_user);
    let regular = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let ephemeral = spec.ephemeral_containers.iter().flatten().map(|one| &one.security_context);
    let contexts = regular.map(|one| &one.security_context).chain(ephemeral);
    let mut users = contexts.map(|own| own.as_ref().and_then(|own| own.run_as_user).or(pod_user));
    users.next().flatten().is_some_and(|first| users.all(|user| user == Some(first)))
}

/// The file names of the ServiceAccount tokens in a mount.
fn token_names<'a>(spec: &'a PodSpec, mount: &VolumeMount) -> Vec<&'a str> {
    let volume = spec.volumes.iter().flatten().find(|volume| volume.name == mount.name);
    let sources = volume.and_then(|volume| volume.projected.as_ref()?.sources.as_ref()).into_iter().flatten();
    let paths = sources.filter_map(|source| Some(Path::new(&source.service_account_token.as_ref()?.path)));
    let mounted = paths.filter(|path| path.starts_with(mount.sub_path.as_deref().unwrap_or_default()));
    mounted.filter_map(|path| path.file_name()?.to_str()).collect()
}

fn contexts(spec: &PodSpec, container: &Container) -> (SecurityContext, PodSecurityContext) {
    let own = container.security_context.clone().unwrap_or_default();
    (own, spec.security_context.clone().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn group_without_user_falls_back_to_image_user() {
        let id = |value| cri::Int64Value { value };
        for (uid, name, expected) in
            [(Some(7), "", (Some(7), "")), (None, "www", (None, "www")), (None, "", (Some(0), ""))]
        {
            let mut context =
                cri::LinuxContainerSecurityContext { run_as_group: Some(id(5)), ..Default::default() };
            assert!(lacks_user(&context));
            set_image_user(
                &mut context,
                cri::Image { uid: uid.map(id), username: name.to_owned(), ..Default::default() },
            );
            assert_eq!((context.run_as_user.map(|id| id.value), context.run_as_username.as_str()), expected);
        }
    }

    #[test]
    fn container_security_context_overrides_pod() {
        let spec: PodSpec = serde_json::from_value(json!({
            "securityContext": {"runAsUser": 1, "runAsGroup": 2, "fsGroup": 3, "supplementalGroups": [4],
                "runAsNonRoot": true},
            "volumes": [{"name": "v", "emptyDir": {}}, {"name": "h", "hostPath": {"path": "/"}}],
            "containers": [
                {"name": "a", "volumeMounts": [{"name": "v", "mountPath": "/v"}, {"name": "h", "mountPath": "/h"}]},
                {"name": "b", "securityContext": {"runAsUser": 5, "runAsNonRoot": false}},
            ],
        }))
        .unwrap();
        let who = |container: &Container| {
            let context = security_context(&spec, container);
            assert_eq!(context.supplemental_groups, [4, 3]);
            [context.run_as_user, context.run_as_group].map(|id| id.map_or(0, |id| id.value))
        };
        let [first, second] = spec.containers.as_slice() else { panic!("expected two containers") };
        assert_eq!((who(first), who(second)), ([1, 2], [5, 2]));
        let actual = annotations(&spec, first);
        assert_eq!(actual[0].0, NON_ROOT);
        assert_eq!(actual[1], (VOLUME_GROUPS.to_owned(), r#"{"/v":3}"#.to_owned()));
        assert!(annotations(&spec, second).is_empty());
    }
}
