//! The Pod Security Standards (KEP-2579): finds a pod's violations of the `baseline` and `restricted` levels.

use std::fmt;

use coracle_api::field::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

mod checks;

use checks::{BASELINE, RESTRICTED};

/// A Pod Security level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Unrestricted.
    Privileged,
    /// Prevents known privilege escalations.
    Baseline,
    /// Requires hardened pods.
    Restricted,
}

impl Level {
    /// Parses a level's name.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Privileged, Self::Baseline, Self::Restricted].into_iter().find(|level| level.as_str() == text)
    }

    /// Its name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Privileged => "privileged",
            Self::Baseline => "baseline",
            Self::Restricted => "restricted",
        }
    }
}

/// A level as of a version of Kubernetes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LevelVersion {
    /// The level.
    pub level: Level,
    /// The minor version; `None` is the latest.
    pub minor: Option<u32>,
}

impl LevelVersion {
    /// Allows everything.
    pub const PRIVILEGED: Self = Self { level: Level::Privileged, minor: None };

    /// Whether the policy version is `v1.<minor>` or later.
    fn is_at_least(self, minor: u32) -> bool {
        self.minor.is_none_or(|own| own >= minor)
    }
}

impl fmt::Display for LevelVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.minor {
            Some(minor) => write!(f, "{}:v1.{minor}", self.level.as_str()),
            None => write!(f, "{}:latest", self.level.as_str()),
        }
    }
}

/// Prefix of the namespace labels that configure Pod Security.
const LABEL_PREFIX: &str = "pod-security.kubernetes.io/";
const ENFORCE: &str = "pod-security.kubernetes.io/enforce";
const WARN: &str = "pod-security.kubernetes.io/warn";
const WARN_VERSION: &str = "pod-security.kubernetes.io/warn-version";

/// Returns a namespace's policy for `mode` (`enforce`, `warn` or `audit`); `label` looks up its labels.
/// `warn` defaults to the enforced level, because pod templates are never rejected.
///
/// # Errors
/// The invalid labels, with the fallback policy: an unknown level means `restricted` for `enforce` and
/// `privileged` for the other modes.
pub fn from_namespace_labels<'a>(
    label: impl Fn(&str) -> Option<&'a str>,
    mode: &str,
) -> Result<LevelVersion, (LevelVersion, FieldErrors)> {
    let (mut standard, errors) = parse_labels(&label, mode);
    if mode == "warn" && label(WARN).is_none() {
        let enforced = label(ENFORCE).and_then(Level::parse).filter(|level| *level > Level::Privileged);
        if let Some(level) = enforced {
            standard.level = level;
            if label(WARN_VERSION).is_none() {
                standard.minor = parse_labels(&label, "enforce").0.minor;
            }
        }
    }
    if errors.is_empty() { Ok(standard) } else { Err((standard, errors)) }
}

/// Parses the level and version labels of one mode, collecting errors.
fn parse_labels<'a>(label: impl Fn(&str) -> Option<&'a str>, mode: &str) -> (LevelVersion, FieldErrors) {
    let mut errors = FieldErrors::new();
    let metadata = FieldPath::new("metadata");
    let path = metadata.child("labels");
    let level_key = format!("{LABEL_PREFIX}{mode}");
    let version_key = format!("{LABEL_PREFIX}{mode}-version");
    let mut standard = LevelVersion::PRIVILEGED;
    if let Some(text) = label(&level_key) {
        match Level::parse(text) {
            Some(level) => standard.level = level,
            None => {
                let detail = "must be one of privileged, baseline, restricted";
                errors.push(FieldError::invalid(path.key(&level_key), text, detail));
                standard.level = if mode == "enforce" { Level::Restricted } else { Level::Privileged };
            }
        }
    }
    match label(&version_key) {
        None | Some("latest") => {}
        Some(text) => match text.strip_prefix("v1.").and_then(|minor| minor.parse().ok()) {
            Some(minor) => standard.minor = Some(minor),
            None => {
                let detail = "must be \"latest\" or \"v1.x\"";
                errors.push(FieldError::invalid(path.key(&version_key), text, detail));
            }
        },
    }
    (standard, errors)
}

/// Returns the violations of `standard` by a pod or pod template, in kube-apiserver's wording.
#[must_use]
pub fn violations(standard: LevelVersion, pod: &Value) -> Vec<String> {
    let baseline = BASELINE.iter().filter(|_| standard.level >= Level::Baseline);
    let restricted = RESTRICTED.iter().filter(|_| standard.level >= Level::Restricted);
    baseline.chain(restricted).filter_map(|check| check(pod, standard)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn latest(level: Level) -> LevelVersion {
        LevelVersion { level, minor: None }
    }

    #[test]
    fn parses_policy_from_namespace_labels() {
        let good = json!({"pod-security.kubernetes.io/enforce": "baseline",
            "pod-security.kubernetes.io/enforce-version": "v1.26"});
        let good = |name: &str| good[name].as_str();
        let standard = from_namespace_labels(good, "enforce").unwrap();
        assert_eq!(standard.to_string(), "baseline:v1.26");
        assert_eq!(from_namespace_labels(good, "warn"), Ok(standard));
        assert_eq!(from_namespace_labels(good, "audit"), Ok(LevelVersion::PRIVILEGED));
        let quiet = json!({"pod-security.kubernetes.io/enforce": "baseline", "pod-security.kubernetes.io/warn": "privileged"});
        assert_eq!(
            from_namespace_labels(|name: &str| quiet[name].as_str(), "warn"),
            Ok(LevelVersion::PRIVILEGED)
        );
        let sysctl =
            json!({"spec": {"securityContext": {"sysctls": [{"name": "net.ipv4.ip_local_reserved_ports"}]}}});
        assert_eq!(violations(standard, &sysctl), ["forbidden sysctls (net.ipv4.ip_local_reserved_ports)"]);
        assert!(violations(latest(Level::Baseline), &sysctl).is_empty());
        let bad = json!({"pod-security.kubernetes.io/enforce": "none"});
        let (strict, errors) = from_namespace_labels(|name: &str| bad[name].as_str(), "enforce").unwrap_err();
        assert_eq!((strict.level, errors.len()), (Level::Restricted, 1));
    }

    #[test]
    fn each_level_is_stricter() {
        let plain = json!({"spec": {"containers": [{"name": "c"}]}});
        assert!(violations(latest(Level::Baseline), &plain).is_empty());
        assert_eq!(
            violations(latest(Level::Restricted), &plain),
            [
                "allowPrivilegeEscalation != false (container \"c\" must set securityContext.allowPrivilegeEscalation=false)",
                "unrestricted capabilities (container \"c\" must set securityContext.capabilities.drop=[\"ALL\"])",
                "runAsNonRoot != true (pod or container \"c\" must set securityContext.runAsNonRoot=true)",
                "seccompProfile (pod or container \"c\" must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \
             \"Localhost\")",
            ]
        );
        let open = json!({"spec": {"hostNetwork": true, "hostPID": true,
            "volumes": [{"name": "h", "hostPath": {"path": "/"}}],
            "containers": [{"name": "a", "securityContext": {"privileged": true}}, {"name": "b", "ports": [{"hostPort": 80}]}]}});
        assert_eq!(
            violations(latest(Level::Baseline), &open),
            [
                "host namespaces (hostNetwork=true, hostPID=true)",
                "hostPath volumes (volume \"h\")",
                "hostPort (container \"b\" uses hostPort 80)",
                "privileged (container \"a\" must not set securityContext.privileged=true)",
            ]
        );
        assert!(violations(latest(Level::Privileged), &open).is_empty());
    }

    /// A pod that meets the restricted standard, with overrides for its spec and container.
    fn restricted_pod(spec: Value, container: Value) -> Value {
        let mut pod = json!({"spec": {"containers": [{"name": "c", "securityContext": {"runAsNonRoot": true,
            "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
            "seccompProfile": {"type": "RuntimeDefault"}}}]}});
        pod["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        let context = pod["spec"]["containers"][0]["securityContext"].as_object_mut().unwrap();
        context.extend(container.as_object().unwrap().clone());
        pod
    }

    #[test]
    fn restricted_level_rejects_permissive_settings() {
        let context = |context: Value| json!({ "securityContext": context });
        let rows = [
            (json!({}), json!({}), None),
            (json!({"volumes": [{"name": "i", "image": {"reference": "x"}}]}), json!({}), None),
            (
                json!({"volumes": [{"name": "n", "nfs": {}}]}),
                json!({}),
                Some("restricted volume types (volume \"n\" uses restricted volume type \"nfs\")"),
            ),
            (
                context(json!({"runAsNonRoot": false})),
                json!({}),
                Some("runAsNonRoot != true (pod must not set securityContext.runAsNonRoot=false)"),
            ),
            (
                context(json!({"seccompProfile": {"type": "Unconfined"}})),
                json!({}),
                Some(
                    "seccompProfile (pod must not set securityContext.seccompProfile.type to \"Unconfined\")",
                ),
            ),
            (
                context(json!({"runAsUser": 0})),
                json!({"runAsUser": 0}),
                Some("runAsUser=0 (pod and container \"c\" must not set runAsUser=0)"),
            ),
            (json!({"hostUsers": false}), json!({"runAsUser": 0, "runAsNonRoot": null}), None),
            (
                json!({"hostUsers": false}),
                json!({"procMount": "Unmasked"}),
                Some("procMount (container \"c\" must not set securityContext.procMount to \"Unmasked\")"),
            ),
        ];
        for (spec, container, reported) in rows {
            let pod = restricted_pod(spec, container);
            let found = violations(latest(Level::Restricted), &pod);
            assert_eq!(found.first().map(String::as_str), reported, "{pod}");
            assert!(found.len() <= 1, "{found:?}");
        }
        let unmasked = restricted_pod(json!({"hostUsers": false}), json!({"procMount": "Unmasked"}));
        assert!(violations(latest(Level::Baseline), &unmasked).is_empty());
    }

    #[test]
    fn checks_apparmor_annotations_and_selinux_labels() {
        let mut pod = restricted_pod(
            json!({"securityContext": {"seLinuxOptions": {"type": "spc_t", "user": "u"}}}),
            json!({}),
        );
        pod["metadata"]["annotations"] = json!({
            "container.apparmor.security.beta.kubernetes.io/c": "unconfined",
            "container.apparmor.security.beta.kubernetes.io/d": "localhost/x"});
        assert_eq!(
            violations(latest(Level::Baseline), &pod),
            [
                "forbidden AppArmor profile (annotation must not set AppArmor profile type to \
                 \"container.apparmor.security.beta.kubernetes.io/c=\"unconfined\"\")",
                "seLinuxOptions (pod set forbidden securityContext.seLinuxOptions: type \"spc_t\"; user may not be set)",
            ]
        );
    }
}
