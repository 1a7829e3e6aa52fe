//! What a join token determines about the nodes that join with it.
//!
//! A grant is stored as [`FIELDS`] of the token's Secret. The API server copies them to the `extra` attributes of the
//! token's user, and so into its certificate request. The certificate controller then creates the Node from them.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Node;

use crate::device;
use crate::object::Labels;

const DEVICE: &str = "node-device";
const LABELS: &str = "node-labels";
const NAMESPACES: &str = "node-namespaces";
const NODES_MAX: &str = "node-limit";
/// The keys of a grant in a bootstrap token Secret.
pub const FIELDS: [&str; 4] = [DEVICE, LABELS, NAMESPACES, NODES_MAX];
/// Node annotation: the ID of the token that it was created for, if that token had a grant.
pub const JOIN_TOKEN: &str = "coracle.dev/join-token";

/// The properties of a new Node. The default is an ordinary agent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeGrant {
    /// Whether the node is a [device].
    pub is_device: bool,
    /// Its labels.
    pub labels: Labels,
    /// The namespaces that a device serves; empty for all.
    pub namespaces: Vec<String>,
    /// How many Nodes that joined with the token may exist; `None` for any number.
    pub nodes_max: Option<usize>,
}

/// The key of one of the [`FIELDS`] among a user's `extra` attributes.
#[must_use]
pub fn extra_key(field: &str) -> String {
    format!("coracle.dev/{field}")
}

impl NodeGrant {
    /// Reads the grant of an authenticated user.
    #[must_use]
    pub fn from_extra(extra: &BTreeMap<String, Vec<String>>) -> Self {
        Self::from_fields(|field| extra.get(&extra_key(field))?.first().cloned())
    }

    /// Reads a grant, given a lookup of its [`FIELDS`]. A list of namespaces implies a device, and an invalid limit
    /// counts as zero.
    #[must_use]
    pub fn from_fields(field: impl Fn(&str) -> Option<String>) -> Self {
        let items = |name: &str| -> Vec<String> {
            field(name).iter().flat_map(|list| list.split(',')).map(str::to_owned).collect()
        };
        let label = |text: String| {
            let (key, value) = text.split_once('=')?;
            Some((key.to_owned(), value.to_owned()))
        };
        let namespaces = items(NAMESPACES);
        Self {
            is_device: field(DEVICE).is_some() || !namespaces.is_empty(),
            labels: items(LABELS).into_iter().filter_map(label).collect(),
            namespaces,
            nodes_max: field(NODES_MAX).map(|limit| limit.parse().unwrap_or(0)),
        }
    }

    /// The [`FIELDS`] that are set.
    #[must_use]
    pub fn to_fields(&self) -> Vec<(&'static str, String)> {
        let labels: Vec<String> = self.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let device = if self.is_device { "true" } else { "" };
        let mut fields = vec![
            (DEVICE, device.to_owned()),
            (LABELS, labels.join(",")),
            (NAMESPACES, self.namespaces.join(",")),
            (NODES_MAX, self.nodes_max.map(|limit| limit.to_string()).unwrap_or_default()),
        ];
        fields.retain(|(_, value)| !value.is_empty());
        fields
    }

    /// Records the grant on a Node that is about to be created.
    pub fn apply_to(&self, node: &mut Node) {
        let mut labels = self.labels.clone();
        if self.is_device {
            labels.insert(device::LABEL.to_owned(), "true".to_owned());
            labels.extend(node.metadata.name.clone().map(|name| (device::HOSTNAME_LABEL.to_owned(), name)));
            node.spec.get_or_insert_default().taints.get_or_insert_default().push(device::taint());
        }
        if !labels.is_empty() {
            node.metadata.labels.get_or_insert_default().extend(labels);
        }
        if !self.namespaces.is_empty() {
            let annotations = node.metadata.annotations.get_or_insert_default();
            annotations.insert(device::NAMESPACES.to_owned(), self.namespaces.join(","));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_through_user_attributes() {
        let labels = Labels::from([("a".to_owned(), "b".to_owned()), ("c".to_owned(), String::new())]);
        let device = NodeGrant {
            is_device: true,
            labels,
            namespaces: vec!["x".to_owned(), "y".to_owned()],
            nodes_max: Some(3),
        };
        for grant in [device, NodeGrant::default()] {
            let fields = grant.to_fields().into_iter();
            let extra = fields.map(|(field, value)| (extra_key(field), vec![value])).collect();
            assert_eq!(NodeGrant::from_extra(&extra), grant);
        }
    }
}
