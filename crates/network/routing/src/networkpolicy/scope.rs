//! Finds the pods that a node's rules depend on, so that a device need not watch all pods of the cluster.

use std::collections::BTreeSet;

use coracle_objects::object::{Labels, selects};
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyPeer};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// The pods that have all of `labels`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerScope {
    /// `None` for all namespaces.
    pub namespace: Option<String>,
    /// Empty for all pods.
    pub labels: Labels,
}

/// A superset of the peers that `policy` has for a pod. `namespaces` are the names and labels of all namespaces.
#[must_use]
pub fn peer_scopes(
    policy: &NetworkPolicy,
    pod_labels: &Labels,
    namespaces: &[(&str, Option<&Labels>)],
) -> BTreeSet<PeerScope> {
    let mut scopes = BTreeSet::new();
    let Some(spec) = &policy.spec else { return scopes };
    if spec.pod_selector.as_ref().is_some_and(|selector| !selects(selector, Some(pod_labels))) {
        return scopes;
    }
    let mut peers: Vec<&NetworkPolicyPeer> =
        spec.ingress.iter().flatten().flat_map(|rule| rule.from.iter().flatten()).collect();
    for rule in spec.egress.iter().flatten() {
        let to = rule.to.as_deref().unwrap_or_default();
        let has_named_port =
            rule.ports.iter().flatten().any(|port| matches!(port.port, Some(IntOrString::String(_))));
        // The name is resolved against every pod with a matching address.
        if has_named_port && (to.is_empty() || to.iter().any(|peer| peer.ip_block.is_some())) {
            scopes.insert(PeerScope::default());
        }
        peers.extend(to);
    }
    for peer in peers.into_iter().filter(|peer| peer.ip_block.is_none()) {
        let labels =
            peer.pod_selector.as_ref().and_then(|selector| selector.match_labels.clone()).unwrap_or_default();
        let within: Vec<Option<&str>> = match &peer.namespace_selector {
            None => vec![policy.metadata.namespace.as_deref()],
            Some(selector) if namespaces.iter().all(|(_, labels)| selects(selector, *labels)) => vec![None],
            Some(selector) => {
                let selected = namespaces.iter().filter(|(_, labels)| selects(selector, *labels));
                selected.map(|(name, _)| Some(*name)).collect()
            }
        };
        for namespace in within {
            scopes.insert(PeerScope { namespace: namespace.map(str::to_owned), labels: labels.clone() });
        }
    }
    scopes
}

#[cfg(test)]
mod tests {
    use coracle_json::FromJson as _;

    use super::*;

    #[test]
    fn scopes_cover_only_possible_peers() {
        let labels: Labels = [("k".to_owned(), "v".to_owned())].into();
        let namespaces = [("own", None), ("other", Some(&labels))];
        for (spec, expected) in [
            (r#""ingress": [{}]"#, None),
            (
                r#""podSelector": {"matchLabels": {"k": "w"}}, "ingress": [{"from": [{"podSelector": {}}]}]"#,
                None,
            ),
            (
                r#""ingress": [{"from": [{"podSelector": {"matchLabels": {"a": "b"}}}]}]"#,
                Some((Some("own"), 1)),
            ),
            (
                r#""egress": [{"to": [{"namespaceSelector": {"matchLabels": {"k": "v"}}}]}]"#,
                Some((Some("other"), 0)),
            ),
            (r#""egress": [{"ports": [{"port": "http"}]}]"#, Some((None, 0))),
        ] {
            let text = format!(r#"{{"metadata": {{"namespace": "own"}}, "spec": {{{spec}}}}}"#);
            let scopes = peer_scopes(&NetworkPolicy::from_json(&text).unwrap(), &labels, &namespaces);
            assert_eq!(
                scopes.first().map(|scope| (scope.namespace.as_deref(), scope.labels.len())),
                expected,
                "{spec}"
            );
        }
    }
}
