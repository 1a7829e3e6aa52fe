//! Custom cluster DNS names and rewrites, from the ConfigMap that k3s and AKS use for CoreDNS.
//!
//! A controller translates the ConfigMap into an annotation on the `kube-dns` Service. Every node already
//! watches Services, so nodes need neither another watch nor access to ConfigMaps.

mod corefile;
mod directives;
#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::sync::Arc;

use coracle_objects::action::{Plan, Severity, Write};
use coracle_objects::object::{annotation, reference};
use k8s_openapi::api::core::v1::{ConfigMap, Service};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The namespace of the ConfigMap and of the Service.
pub const NAMESPACE: &str = "kube-system";
/// The name of the ConfigMap.
pub const CONFIG_MAP: &str = "coredns-custom";
/// The name of the cluster DNS Service.
pub const SERVICE: &str = "kube-dns";
/// On that Service: [`CustomNames`] as JSON.
pub const ANNOTATION: &str = "network.coracle.dev/custom-names";

/// Maximum size of the annotation, in bytes: half of what an object's annotations may take. A larger
/// configuration is reported, and the previous one stays in effect.
const ANNOTATION_BYTES_MAX: usize = 128 << 10;
/// Maximum number of problems listed in an event; the others are counted.
const PROBLEMS_LISTED_MAX: usize = 4;

/// The names that administrators have added to cluster DNS.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CustomNames {
    /// In the order in which they are tried.
    pub rewrites: Vec<Rewrite>,
    /// Names in lower case and without a trailing dot, each with one of its addresses.
    pub hosts: Vec<(String, IpAddr)>,
}

/// A rule that resolves one name in place of another.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rewrite {
    /// An ASCII regular expression, which is searched in the lowercase name with its trailing dot.
    pub pattern: String,
    /// The whole new name, in which `${1}` stands for the first group.
    pub replacement: String,
    /// The domains to which the rule is limited, without trailing dots; empty for all.
    pub zones: Vec<String>,
    /// Whether later rules apply to the result.
    pub continues: bool,
}

impl CustomNames {
    /// Reads the annotation of the DNS Service. A malformed one counts as empty until the controller repairs it.
    #[must_use]
    pub fn of(service: &Service) -> Self {
        let text = annotation(&service.metadata, ANNOTATION);
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }
}

/// What the decision depends on.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The DNS Service.
    pub service: Arc<Service>,
    /// The ConfigMap, if it exists.
    pub config_map: Option<Arc<ConfigMap>>,
}

/// Plans the annotation, and a warning about the parts of the ConfigMap that have no effect.
#[must_use]
pub fn plan(snapshot: &Snapshot) -> Plan {
    let mut plan = Plan::default();
    let files = snapshot.config_map.as_ref().and_then(|config_map| config_map.data.as_ref());
    let (names, mut problems) = files.map(directives::translate).unwrap_or_default();
    let desired = (names != CustomNames::default()).then(|| json!(names).to_string());
    if desired.as_ref().is_some_and(|text| text.len() > ANNOTATION_BYTES_MAX) {
        problems = vec![format!("the whole change: names exceed {} KiB", ANNOTATION_BYTES_MAX >> 10)];
    } else if desired.as_deref() != annotation(&snapshot.service.metadata, ANNOTATION) {
        let patch = json!({ "metadata": { "annotations": { ANNOTATION: desired } } });
        plan.write(Write::merge(&*snapshot.service, patch));
    }
    if let Some(config_map) = snapshot.config_map.as_ref().filter(|_| !problems.is_empty()) {
        plan.event(reference(&**config_map), Severity::Warning, "UnsupportedDNSConfig", summarize(problems));
    }
    plan
}

fn summarize(mut problems: Vec<String>) -> String {
    let unlisted = problems.len().saturating_sub(PROBLEMS_LISTED_MAX);
    problems.truncate(PROBLEMS_LISTED_MAX);
    problems.extend((unlisted > 0).then(|| format!("and {unlisted} more")));
    format!("Ignored {}", problems.join("; "))
}
