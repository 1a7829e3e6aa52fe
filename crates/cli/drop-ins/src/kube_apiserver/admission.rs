//! Translates `--enable-admission-plugins` and `--disable-admission-plugins` into the plugins that do not run.

use anyhow::{Result, bail};
use coracle_apiserver::config::{admission_plugins, opt_in_admission_plugins};

use super::unsupported::Unsupported;

/// Enabled by default in Coracle, but opt-in in kube-apiserver.
const NODE_RESTRICTION: &str = "NodeRestriction";
/// Plugins that have nothing to do: no-ops, and those of APIs that are not served.
const WITHOUT_EFFECT: &str = "AlwaysAdmit JobValidation PodGroupProtection PodGroupWorkloadExists";
/// kube-apiserver's other plugins, which can only be disabled.
const UNIMPLEMENTED: &str = "AlwaysDeny AlwaysPullImages DenyServiceExternalIPs EventRateLimit
    ExtendedResourceToleration ImagePolicyWebhook LimitPodHardAntiAffinityTopology NamespaceAutoProvision
    NamespaceExists NodeDeclaredFeatureValidator PodNodeSelector PodResizeValidator PodTolerationRestriction";

/// Returns the plugins that do not run, and records those that are unknown or cannot be enabled.
pub(super) fn disabled_plugins(
    enable: &[String],
    disable: &[String],
    unsupported: &mut Unsupported,
) -> Result<Vec<String>> {
    let implemented = admission_plugins();
    let is_in = |list: &str, name: &str| list.split_whitespace().any(|known| known == name);
    let can_run = |name: &str| name.is_empty() || implemented.contains(&name) || is_in(WITHOUT_EFFECT, name);
    if let Some(name) = enable.iter().find(|name| !name.is_empty() && disable.contains(name)) {
        bail!("admission plugin {name} is both enabled and disabled");
    }
    for name in enable.iter().filter(|name| !can_run(name)) {
        unsupported.add("enable-admission-plugins", name);
    }
    for name in disable.iter().filter(|name| !can_run(name) && !is_in(UNIMPLEMENTED, name)) {
        unsupported.add("disable-admission-plugins", name);
    }
    let opt_in = opt_in_admission_plugins().into_iter().chain([NODE_RESTRICTION.to_owned()]);
    Ok(disable.iter().cloned().chain(opt_in.filter(|name| !enable.contains(name))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWNERS: &str = "OwnerReferencesPermissionEnforcement";

    fn disabled(enable: &str, disable: &str) -> Result<Vec<String>> {
        let [enable, disable] =
            [enable, disable].map(|names| names.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
        let mut unsupported = Unsupported::default();
        let disabled = disabled_plugins(&enable, &disable, &mut unsupported)?;
        unsupported.check(false).map(|()| disabled)
    }

    #[test]
    fn opt_in_plugins_run_only_when_enabled() {
        assert_eq!(disabled("", "Priority").unwrap(), ["Priority", OWNERS, NODE_RESTRICTION]);
        assert_eq!(disabled(OWNERS, "").unwrap(), [NODE_RESTRICTION]);
    }

    #[test]
    fn unimplemented_plugins_can_only_be_disabled() {
        assert!(disabled("AlwaysAdmit", "AlwaysPullImages").is_ok());
        for (enable, disable) in [("AlwaysPullImages", ""), ("", "Priorty"), ("Priority", "Priority")] {
            assert!(disabled(enable, disable).is_err(), "{enable} {disable}");
        }
    }
}
