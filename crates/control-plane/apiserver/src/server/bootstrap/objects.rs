//! Default namespaces, priority classes, and the authentication ConfigMap for extension servers.

use serde_json::{Value, json};

use super::RequiredObject;
use crate::server::config::{Config, FrontProxy};

/// The namespaces that every cluster has.
pub(super) fn namespaces() -> Vec<RequiredObject> {
    ["default", "kube-system", "kube-public", "kube-node-lease"]
        .into_iter()
        .map(|name| {
            let value = json!({
                "apiVersion": "v1",
                "kind": "Namespace",
                "metadata": { "name": name, "labels": { "kubernetes.io/metadata.name": name } },
            });
            RequiredObject::create_only("", "namespaces", value)
        })
        .collect()
}

/// The two system classes, which rank above all user-defined ones.
pub(super) fn priority_classes() -> Vec<RequiredObject> {
    let classes = [
        ("system-cluster-critical", 2_000_000_000, "Priority for pods that are critical to the cluster."),
        ("system-node-critical", 2_000_001_000, "Priority for pods that are critical to their node."),
    ];
    classes
        .into_iter()
        .map(|(name, value, description)| {
            let value = json!({
                "apiVersion": "scheduling.k8s.io/v1",
                "kind": "PriorityClass",
                "metadata": { "name": name },
                "value": value,
                "globalDefault": false,
                "description": description,
                "preemptionPolicy": "PreemptLowerPriority",
            });
            RequiredObject::create_only("scheduling.k8s.io", "priorityclasses", value)
        })
        .collect()
}

/// The ConfigMap from which extension servers read the client CA and the front-proxy settings.
pub(super) fn extension_authentication(config: &Config) -> Vec<RequiredObject> {
    let list = |items: &[&str]| json!(items).to_string();
    let value = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": "extension-apiserver-authentication", "namespace": "kube-system" },
        "data": {
            "client-ca-file": config.ca_pem,
            "requestheader-allowed-names": list(&[FrontProxy::NAME]),
            "requestheader-client-ca-file": config.front_proxy.ca_pem,
            "requestheader-extra-headers-prefix": list(&["X-Remote-Extra-"]),
            "requestheader-group-headers": list(&["X-Remote-Group"]),
            "requestheader-uid-headers": list(&["X-Remote-Uid"]),
            "requestheader-username-headers": list(&["X-Remote-User"]),
        },
    });
    vec![RequiredObject { reconcile: add_trust, ..RequiredObject::create_only("", "configmaps", value) }]
}

/// Merges this server's CAs and names into the stored ones, which may include other servers'.
fn add_trust(stored: &Value, desired: &Value) -> Option<Value> {
    let mut updated = stored.clone();
    updated["data"] = json!({});
    for (key, own) in desired["data"].as_object().into_iter().flatten() {
        let existing = stored["data"][key].as_str().unwrap_or_default();
        let own = own.as_str().unwrap_or_default();
        let both =
            if own.starts_with('[') { join_lists(existing, own) } else { join_certificates(existing, own) };
        updated["data"][key] = both.into();
    }
    (updated != *stored).then_some(updated)
}

/// The union of two JSON lists. An invalid list counts as empty.
fn join_lists(existing: &str, own: &str) -> String {
    let read = |text| serde_json::from_str::<Vec<String>>(text).unwrap_or_default();
    let mut all = read(existing);
    for item in read(own) {
        if !all.contains(&item) {
            all.push(item);
        }
    }
    json!(all).to_string()
}

/// Merges two PEM bundles. An existing one without certificates is discarded.
fn join_certificates(existing: &str, own: &str) -> String {
    match existing {
        _ if existing.contains(own.trim()) => existing.to_owned(),
        _ if existing.contains("BEGIN CERTIFICATE") => format!("{}\n{own}", existing.trim_end()),
        _ => own.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_to_existing_ca_bundle() {
        let desired = json!({ "data": { "ca": "BEGIN CERTIFICATE own\n", "names": r#"["own"]"# } });
        let updated = |ca: &str, names: &str| {
            add_trust(&json!({ "data": { "ca": ca, "names": names } }), &desired).map(|updated| {
                let of = |key: &str| updated["data"][key].as_str().unwrap().to_owned();
                (of("ca"), of("names"))
            })
        };
        let both =
            ("BEGIN CERTIFICATE other\nBEGIN CERTIFICATE own\n".to_owned(), r#"["other","own"]"#.to_owned());
        assert_eq!(updated("BEGIN CERTIFICATE other\n", r#"["other"]"#), Some(both.clone()));
        assert_eq!(updated(&both.0, &both.1), None);
        let own = ("BEGIN CERTIFICATE own\n".to_owned(), r#"["own"]"#.to_owned());
        assert_eq!(updated("garbled", "garbled"), Some(own));
        assert_eq!(add_trust(&json!({}), &desired).unwrap()["data"], desired["data"]);
    }
}
