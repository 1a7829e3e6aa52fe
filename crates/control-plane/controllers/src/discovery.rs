//! API discovery: the served kinds, including custom ones, and the group versions that failed discovery.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};

use coracle_objects::action::ResourceType;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{APIResource, APIResourceList};
use kube::api::ApiResource;
use kube::core::Version;
use kube::core::discovery::v2::{APIGroupDiscovery, APIResourceDiscovery};

/// The verbs that an object's kind must have to be collected.
const DELETABLE: [&str; 2] = ["list", "delete"];

/// A served kind, at its most stable version.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ServedResource {
    pub(crate) resource: ApiResource,
    pub(crate) namespaced: bool,
    pub(crate) watchable: bool,
    /// Every version that the kind is served in.
    pub(crate) versions: Vec<String>,
}

impl ServedResource {
    /// The resource, in the form that plan actions use.
    pub(crate) fn resource_type(&self) -> ResourceType {
        resource_type_of(&self.resource)
    }
}

/// Converts a discovered resource to the form that plan actions use.
pub(crate) fn resource_type_of(resource: &ApiResource) -> ResourceType {
    ResourceType {
        group: Cow::Owned(resource.group.clone()),
        version: Cow::Owned(resource.version.clone()),
        kind: Cow::Owned(resource.kind.clone()),
        plural: Cow::Owned(resource.plural.clone()),
    }
}

/// The outcome of a discovery, which may be a partial one.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Discovered {
    /// The kinds whose objects can be listed and deleted, by group and kind.
    pub(crate) served: BTreeMap<(String, String), ServedResource>,
    /// Discovery errors by group version, as when its extension server is unavailable.
    pub(crate) failures: BTreeMap<String, String>,
}

impl Discovered {
    /// Records a group version's resource. The most stable version of a kind is the one to use.
    fn add(&mut self, resource: ApiResource, namespaced: bool, verbs: &[String]) {
        if !DELETABLE.iter().all(|verb| verbs.iter().any(|can| can == verb)) {
            return;
        }
        let version = resource.version.clone();
        let watchable = verbs.iter().any(|can| can == "watch");
        let key = (resource.group.clone(), resource.kind.clone());
        let next = ServedResource { resource, namespaced, watchable, versions: Vec::new() };
        let known = self.served.entry(key).or_insert_with(|| next.clone());
        let stability = |version: &str| Version::parse(version).priority();
        if stability(&known.resource.version) < stability(&version) {
            *known = ServedResource { versions: std::mem::take(&mut known.versions), ..next };
        }
        known.versions.push(version);
    }

    /// Records a group from aggregated discovery. Stale versions count as failures: their resources may no
    /// longer exist.
    fn add_group(&mut self, group: APIGroupDiscovery) {
        let name = group.metadata.and_then(|meta| meta.name).unwrap_or_default();
        for version in group.versions {
            let number = version.version.unwrap_or_default();
            if version.freshness.as_deref() == Some("Stale") {
                let failed = api_version(&name, &number);
                let message = format!("stale GroupVersion discovery: {failed}");
                self.failures.insert(failed, message);
                continue;
            }
            for resource in version.resources {
                let namespaced = resource.scope.as_deref() == Some("Namespaced");
                let verbs = resource.verbs.clone();
                self.add(aggregated(&name, &number, resource), namespaced, &verbs);
            }
        }
    }

    /// Records the discovery response of one group version.
    fn add_list(&mut self, group: &str, version: &str, response: Result<APIResourceList, kube::Error>) {
        let list = match response {
            Ok(list) => list,
            Err(error) => {
                self.failures.insert(api_version(group, version), error.to_string());
                return;
            }
        };
        for APIResource { name, kind, namespaced, verbs, .. } in list.resources {
            if !name.contains('/') {
                self.add(resource(group, version, kind, name), namespaced, &verbs);
            }
        }
    }

    /// Retains previously discovered resources of the group versions that failed this time.
    pub(crate) fn retain_failed(&mut self, before: &HashMap<(String, String), ServedResource>) {
        for (key, served) in before {
            if self.failures.contains_key(&served.resource.api_version) {
                self.served.entry(key.clone()).or_insert_with(|| served.clone());
            }
        }
    }
}

fn api_version(group: &str, version: &str) -> String {
    if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") }
}

fn resource(group: &str, version: &str, kind: String, plural: String) -> ApiResource {
    ApiResource {
        group: group.to_owned(),
        version: version.to_owned(),
        api_version: api_version(group, version),
        kind,
        plural,
    }
}

/// A resource's kind may be of another group version than the one it is served in.
fn aggregated(group: &str, version: &str, found: APIResourceDiscovery) -> ApiResource {
    let kind = found.response_kind.and_then(|kind| kind.kind).unwrap_or_default();
    resource(group, version, kind, found.resource.unwrap_or_default())
}

/// Discovers every kind that can be listed and deleted. The result may be partial.
///
/// # Errors
/// The API error, if the groups cannot be listed. Without aggregated discovery, each group is queried in
/// turn.
pub(crate) async fn deletable_resources(client: &kube::Client) -> Result<Discovered, kube::Error> {
    let core = client.list_core_api_versions_aggregated().await;
    let Some(core) = core.ok().filter(|core| !core.items.is_empty()) else {
        return by_group(client).await;
    };
    let mut discovered = Discovered::default();
    for group in core.items.into_iter().chain(client.list_api_groups_aggregated().await?.items) {
        discovered.add_group(group);
    }
    Ok(discovered)
}

async fn by_group(client: &kube::Client) -> Result<Discovered, kube::Error> {
    let mut discovered = Discovered::default();
    for version in client.list_core_api_versions().await?.versions {
        let response = client.list_core_api_resources(&version).await;
        discovered.add_list("", &version, response);
    }
    for group in client.list_api_groups().await?.groups {
        for version in group.versions {
            let response = client.list_api_group_resources(&version.group_version).await;
            discovered.add_list(&group.name, &version.version, response);
        }
    }
    Ok(discovered)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn version(number: &str, freshness: &str, kind: &str) -> serde_json::Value {
        let resource = json!({
            "resource": "tides", "responseKind": { "kind": kind }, "scope": "Namespaced",
            "verbs": ["delete", "get", "list", "watch"],
        });
        json!({ "version": number, "freshness": freshness, "resources": [resource] })
    }

    fn discovered(versions: &[serde_json::Value]) -> Discovered {
        let group = json!({ "metadata": { "name": "tides.example.com" }, "versions": versions });
        let mut discovered = Discovered::default();
        discovered.add_group(serde_json::from_value(group).unwrap());
        discovered
    }

    fn key() -> (String, String) {
        ("tides.example.com".to_owned(), "Tide".to_owned())
    }

    #[test]
    fn prefers_most_stable_version() {
        let found = discovered(&[
            version("v1beta1", "Current", "Tide"),
            version("v1", "Current", "Tide"),
            version("v2alpha1", "Current", "Tide"),
        ]);
        let tide = &found.served[&key()];
        assert_eq!(tide.resource.api_version, "tides.example.com/v1");
        assert_eq!(tide.versions, ["v1beta1", "v1", "v2alpha1"]);
        assert!(found.failures.is_empty());
    }

    #[test]
    fn stale_version_reports_failure_and_retains_resources() {
        let before = HashMap::from_iter(discovered(&[version("v1beta1", "Current", "Tide")]).served);
        let mut found = discovered(&[version("v1beta1", "Stale", "Tide")]);
        assert!(found.served.is_empty(), "{found:?}");
        assert_eq!(
            found.failures["tides.example.com/v1beta1"],
            "stale GroupVersion discovery: tides.example.com/v1beta1"
        );
        found.retain_failed(&before);
        assert_eq!(found.served[&key()], before[&key()]);

        let mut removed = discovered(&[]);
        removed.retain_failed(&before);
        assert!(removed.served.is_empty(), "a deleted group is not a discovery failure");
    }
}
