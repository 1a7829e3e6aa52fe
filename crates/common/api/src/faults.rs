//! Request faults that tests inject into an ephemeral cluster's API servers.

use serde::{Deserialize, Serialize};

/// User name prefixes of cluster components.
const COMPONENT_USER_PREFIXES: [&str; 3] = ["system:kube-", "system:node:", "system:apiserver"];

/// Selects requests. An unset field matches everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RequestMatch {
    /// Plurals such as `pods`, which includes its subresources, or `pods/status`.
    pub resources: Vec<String>,
    /// The namespace that the request names.
    pub namespace: Option<String>,
    /// The requesting user.
    pub user: Option<String>,
}

/// Delays requests, or fails them before they have any effect.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct RequestFault {
    /// The requests affected.
    #[serde(rename = "match")]
    pub matching: RequestMatch,
    /// RBAC verbs; empty matches all.
    pub verbs: Vec<String>,
    /// The delay before the request proceeds or fails.
    pub delay_ms: u64,
    /// The HTTP status that they fail with.
    pub status: Option<u16>,
    /// The number of requests to affect; `None` until faults are cleared.
    pub times: Option<u32>,
}

impl RequestMatch {
    /// Whether a request is selected. Cluster components match only if `user` names them.
    #[must_use]
    pub fn matches(
        &self,
        plural: &str,
        subresource: Option<&str>,
        namespace: Option<&str>,
        user: &str,
    ) -> bool {
        let names = |resource: &String| match resource.split_once('/') {
            Some((desired, part)) => desired == plural && Some(part) == subresource,
            None => resource == plural,
        };
        (self.resources.is_empty() || self.resources.iter().any(names))
            && (self.namespace.is_none() || self.namespace.as_deref() == namespace)
            && match &self.user {
                Some(desired) => desired == user,
                None => !COMPONENT_USER_PREFIXES.iter().any(|prefix| user.starts_with(prefix)),
            }
    }
}
