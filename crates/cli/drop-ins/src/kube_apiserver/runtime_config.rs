//! Applies `--runtime-config`, which turns built-in APIs on and off.
//!
//! As in kube-apiserver, the more specific setting wins, whatever the order: `api/all`, then `api/ga`, `api/beta`
//! and `api/alpha`, then `GROUP/VERSION`, then `GROUP/VERSION/RESOURCE`.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_api::{Resource, ServedApis, resource};
use coracle_hint::WithHint as _;

use super::unsupported::{Unsupported, parse_bool};

/// The resources that the API server itself depends on, by group and plural. `None` is the whole group.
const REQUIRED: [(&str, Option<&str>); 3] =
    [("", Some("namespaces")), ("", Some("services")), ("rbac.authorization.k8s.io", None)];

/// The resources that a key selects, ordered from the least specific.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Selector<'a> {
    All,
    /// `ga`, `beta` or `alpha`.
    Stage(&'a str),
    Version {
        group: &'a str,
        version: &'a str,
    },
    Resource {
        group: &'a str,
        version: &'a str,
        plural: &'a str,
    },
}

/// Applies settings of the form `KEY[=BOOL]`, and records those that need an API which Coracle does not have.
pub(super) fn apply(
    settings: &[String],
    served: &mut ServedApis,
    unsupported: &mut Unsupported,
) -> Result<()> {
    let mut by_specificity = BTreeMap::new();
    for setting in settings.iter().map(|setting| setting.trim()).filter(|setting| !setting.is_empty()) {
        let (key, value) = setting.split_once('=').unwrap_or((setting, ""));
        let is_enabled = if value.is_empty() { Some(true) } else { parse_bool(value.trim()) };
        let (selector, is_enabled) = Selector::parse(key.trim()).zip(is_enabled).with_context(|| {
            format!("invalid --runtime-config {setting:?}: expected GROUP/VERSION[/RESOURCE]=true or false")
        })?;
        by_specificity.insert(selector, (setting, is_enabled));
    }
    for (selector, (setting, is_enabled)) in by_specificity {
        let selected = resource::builtin().iter().filter(|resource| selector.matches(resource));
        let applied = selected.filter(|resource| served.set_enabled(resource, is_enabled)).count();
        // Coracle has none of Kubernetes' alpha and beta APIs, so they can only be off.
        let is_honored = match is_enabled {
            true => applied > 0 && !selector.includes_prerelease(),
            false => applied > 0 || selector.includes_prerelease(),
        };
        if !is_honored {
            unsupported.add("runtime-config", setting);
        }
    }
    if let Some(missing) =
        resource::builtin().iter().find(|resource| is_required(resource) && !served.serves(resource))
    {
        let hint = format!("append {}/{}=true", missing.api_version(), missing.plural);
        bail!(anyhow!("invalid --runtime-config: the API server requires {}", missing.plural).hint(hint));
    }
    Ok(())
}

fn is_required(resource: &Resource) -> bool {
    REQUIRED.iter().any(|(group, plural)| {
        resource.group == *group && plural.is_none_or(|plural| resource.plural == plural)
    })
}

impl<'a> Selector<'a> {
    fn parse(key: &'a str) -> Option<Self> {
        Some(match *key.split('/').collect::<Vec<_>>() {
            ["api", "all"] => Self::All,
            ["api", stage @ ("ga" | "beta" | "alpha")] => Self::Stage(stage),
            ["v1"] | ["api" | "", "v1"] => Self::Version { group: "", version: "v1" },
            ["v1", plural] | ["api" | "", "v1", plural] => {
                Self::Resource { group: "", version: "v1", plural }
            }
            [group, version] => Self::Version { group, version },
            [group, version, plural] => Self::Resource { group, version, plural },
            _ => return None,
        })
    }

    fn matches(self, resource: &Resource) -> bool {
        match self {
            Self::All => true,
            Self::Stage(stage) => stage_of(&resource.version) == stage,
            Self::Version { group, version } => resource.group == group && resource.version == version,
            Self::Resource { group, version, plural } => {
                Self::Version { group, version }.matches(resource) && resource.plural == plural
            }
        }
    }

    /// Whether it selects alpha or beta APIs of Kubernetes.
    fn includes_prerelease(self) -> bool {
        match self {
            Self::All => true,
            Self::Stage(stage) => stage != "ga",
            Self::Version { group, version } | Self::Resource { group, version, .. } => {
                stage_of(version) != "ga" && !group.ends_with("coracle.dev")
            }
        }
    }
}

fn stage_of(version: &str) -> &'static str {
    ["alpha", "beta"].into_iter().find(|stage| version.contains(stage)).unwrap_or("ga")
}

#[cfg(test)]
mod tests {
    use coracle_api::Version;

    use super::*;

    /// The resources that 1.33 serves by default, but not with these settings.
    fn disabled(line: &str) -> Result<Vec<String>> {
        let settings: Vec<String> = line.split(',').map(str::to_owned).collect();
        let default = ServedApis::new(Version::v1(33));
        let mut unsupported = Unsupported::default();
        let mut served = default.clone();
        apply(&settings, &mut served, &mut unsupported)?;
        unsupported.check(false)?;
        let missing = resource::builtin()
            .iter()
            .filter(|resource| default.serves(resource) && !served.serves(resource));
        Ok(missing.map(|resource| format!("{}/{}", resource.api_version(), resource.plural)).collect())
    }

    #[test]
    fn more_specific_setting_wins() {
        assert_eq!(disabled("batch/v1/jobs,batch/v1=false").unwrap(), ["batch/v1/cronjobs"]);
        assert_eq!(disabled("api/v1/podtemplates=false,v1=true").unwrap(), ["v1/podtemplates"]);
        let minimal = disabled("v1,rbac.authorization.k8s.io/v1=true,api/all=false").unwrap();
        assert!(
            minimal.contains(&"apps/v1/deployments".to_owned()) && !minimal.contains(&"v1/pods".to_owned())
        );
        assert!(disabled("api/beta=false,storage.k8s.io/v1beta1=false,api/ga=true").unwrap().is_empty());
    }

    #[test]
    fn rejects_what_it_cannot_do() {
        let unavailable =
            ["api/all=true", "api/alpha", "resource.k8s.io/v1beta2=true", "resource.k8s.io/v1=true"];
        let invalid = ["batch=false", "batch/v1=no", "bach/v1=false", "batch/v1/Jobs=false", "api/all=false"];
        for line in unavailable.into_iter().chain(invalid) {
            assert!(disabled(line).is_err(), "{line}");
        }
    }
}
