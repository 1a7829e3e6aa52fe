//! [`ServedApis`]: which built-in resources and fields an API server serves.

use std::sync::Arc;

use crate::Version;
use crate::history::{Absence, Missing};
use crate::resource::{self, Resource};

/// The APIs of one Kubernetes release, less those that were turned off. The default is all of the current
/// release.
#[derive(Clone, Debug, Default)]
pub struct ServedApis {
    version: Version,
    /// `None` for the current release with its default feature gates.
    missing: Option<Arc<Missing>>,
    /// The definition names of the resources that were turned off.
    disabled: Vec<String>,
}

impl ServedApis {
    /// What `version` serves by default.
    pub fn new(version: Version) -> Self {
        let missing = (version < Version::CURRENT).then(|| Arc::new(Missing::new(version)));
        Self { version, missing, disabled: Vec::new() }
    }

    /// The release to report.
    pub fn version(&self) -> Version {
        self.version
    }

    /// What the release lacks; `None` unless an older one is emulated or a feature gate is set.
    pub fn missing(&self) -> Option<&Arc<Missing>> {
        self.missing.as_ref()
    }

    /// Whether a built-in resource is served.
    pub fn serves(&self, resource: &Resource) -> bool {
        self.exists(resource) && !self.disabled.iter().any(|name| *name == resource.schema)
    }

    /// Turns a built-in resource on or off. Returns `false`, and changes nothing, if asked to turn on a resource
    /// that the release does not have.
    pub fn set_enabled(&mut self, resource: &Resource, is_enabled: bool) -> bool {
        self.disabled.retain(|name| *name != resource.schema);
        if !is_enabled {
            self.disabled.push(resource.schema.to_string());
        }
        !is_enabled || self.exists(resource)
    }

    /// Stores or drops the fields behind a feature gate. Returns `None` if the gate has no fields, and otherwise
    /// whether both the release and Coracle have them.
    pub fn set_gate(&mut self, gate: &str, is_enabled: bool) -> Option<bool> {
        let mut missing = self.missing.as_deref().cloned().unwrap_or_default();
        let outcome = missing.set_gate(gate, is_enabled);
        if outcome == Some(true) {
            self.missing = Some(Arc::new(missing));
        }
        outcome
    }

    /// The served resources in discovery's order, without the subresources that the release lacks.
    pub fn resources(&self) -> impl Iterator<Item = Resource> {
        resource::builtin().iter().filter(|resource| self.serves(resource)).map(|resource| {
            let mut resource = resource.clone();
            let fields = self.missing.as_ref().map(|missing| missing.fields(&resource.schema));
            // A `status` subresource is added together with its field.
            if fields.is_some_and(|fields| fields.contains(&("status", Absence::Unknown))) {
                resource.subresources.retain(|subresource| subresource.name != "status");
            }
            resource
        })
    }

    fn exists(&self, resource: &Resource) -> bool {
        self.missing.as_ref().is_none_or(|missing| !missing.lacks_kind(&resource.schema))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_release_adds_resources() {
        let counts =
            [33, 34, 35, 36, 37].map(|minor| ServedApis::new(Version::v1(minor)).resources().count());
        assert_eq!(counts, [61, 66, 66, 68, 72]);
        let has_status = |minor| {
            let served = ServedApis::new(Version::v1(minor));
            served.resources().any(|row| row.plural == "csinodes" && row.subresource("status").is_some())
        };
        assert_eq!([36, 37].map(has_status), [false, true]);
    }

    #[test]
    fn only_resources_of_the_release_can_be_enabled() {
        let mut served = ServedApis::new(Version::OLDEST);
        let [v1, v2] = ["v1", "v2"]
            .map(|version| resource::find("autoscaling", version, "horizontalpodautoscalers").unwrap());
        assert!(served.set_enabled(v1, false) && !served.serves(v1) && served.serves(v2));
        assert!(served.set_enabled(v1, true) && served.serves(v1));
        let claims = resource::find("resource.k8s.io", "v1", "resourceclaims").unwrap();
        assert!(!served.set_enabled(claims, true) && !served.serves(claims));
    }
}
