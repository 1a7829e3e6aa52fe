//! Which kinds and fields an older Kubernetes release lacks.
//!
//! The table is `data/versions.txt`, which also documents its columns. It is read only if an older release is
//! emulated or a feature gate is set.

use std::collections::HashMap;

use crate::Version;

static TEXT: &str = include_str!("../data/versions.txt");
static GATES: &str = include_str!("../overlay/gates.txt");

/// Why a release does not store a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// A later release added it.
    Unknown,
    /// It exists, but its feature gate is disabled by default.
    Disabled,
}

/// The kinds and fields that are missing from one release. Definitions are named in full, such as
/// `io.k8s.api.core.v1.Pod`.
#[derive(Clone, Debug, Default)]
pub struct Missing {
    version: Version,
    kinds: Vec<&'static str>,
    fields: HashMap<&'static str, Vec<(&'static str, Absence)>>,
}

impl Missing {
    /// What `version` lacks.
    pub fn new(version: Version) -> Self {
        // `never` is later than every release.
        let is_later = |text: &str| !text.parse().is_ok_and(|since: Version| since <= version);
        let mut missing = Self { version, ..Self::default() };
        let mut definition = "";
        for line in TEXT.lines().filter(|line| !line.starts_with('#')) {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                [name] => definition = name,
                [name, since] => {
                    definition = name;
                    missing.kinds.extend(is_later(since).then_some(name));
                }
                [field, added, enabled] if is_later(enabled) => {
                    let absence = if is_later(added) { Absence::Unknown } else { Absence::Disabled };
                    missing.fields.entry(definition).or_default().push((field, absence));
                }
                _ => {}
            }
        }
        missing
    }

    /// The release.
    pub fn version(&self) -> Version {
        self.version
    }

    /// See [`crate::ServedApis::set_gate`].
    pub(crate) fn set_gate(&mut self, gate: &str, is_enabled: bool) -> Option<bool> {
        let mut outcome = None;
        let mut definition = "";
        for line in GATES.lines().filter(|line| !line.starts_with('#')) {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                [name] => definition = name,
                [field, since, name] if name == gate => {
                    let fields = self.fields.entry(definition).or_default();
                    let exists = since != "never" && !fields.contains(&(field, Absence::Unknown));
                    if exists {
                        fields.retain(|other| other.0 != field);
                        fields.extend((!is_enabled).then_some((field, Absence::Disabled)));
                    }
                    outcome = outcome.max(Some(exists));
                }
                _ => {}
            }
        }
        outcome
    }

    /// Whether the release lacks the kind with this definition.
    pub fn lacks_kind(&self, definition: &str) -> bool {
        self.kinds.contains(&short_name(definition))
    }

    /// The fields of a definition that the release does not store.
    pub fn fields(&self, definition: &str) -> &[(&'static str, Absence)] {
        self.fields.get(short_name(definition)).map(Vec::as_slice).unwrap_or_default()
    }
}

/// The group, version and kind at the end of a definition's name.
fn short_name(definition: &str) -> &str {
    definition.rmatch_indices('.').nth(2).map_or(definition, |(at, _)| &definition[at + 1..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_is_unknown_then_disabled_then_stored() {
        let absence = |minor| {
            let missing = Missing::new(Version::v1(minor));
            let fields = missing.fields("io.k8s.api.core.v1.PodSpec");
            fields.iter().find(|field| field.0 == "hostnameOverride").map(|field| field.1)
        };
        assert_eq!([33, 34, 35].map(absence), [Some(Absence::Unknown), Some(Absence::Disabled), None]);
    }

    #[test]
    fn gates_switch_their_fields() {
        let mut missing = Missing::new(Version::v1(34));
        for is_enabled in [true, false] {
            assert_eq!(missing.set_gate("ImageVolume", is_enabled), Some(true));
            assert_eq!(missing.fields("io.k8s.api.core.v1.Volume").is_empty(), is_enabled);
        }
    }

    #[test]
    fn table_spans_the_supported_releases() {
        assert!(TEXT.lines().next().unwrap().contains(&format!("Kubernetes {}.", Version::CURRENT)));
        let rows = TEXT.lines().filter(|line| !line.starts_with('#'));
        for release in rows.flat_map(|line| line.split_whitespace().skip(1)) {
            assert!(release == "never" || release.parse::<Version>().is_ok(), "{release}");
        }
    }

    #[test]
    fn every_newer_kind_has_a_resource() {
        for kind in Missing::new(Version::OLDEST).kinds {
            assert!(crate::resource::builtin().iter().any(|row| short_name(&row.schema) == kind), "{kind}");
        }
    }
}
