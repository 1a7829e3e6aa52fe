//! The identity of a request's user. It is passed as a typed request extension, never as a header.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// An authenticated identity, as `authentication.k8s.io/v1 UserInfo`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserInfo {
    /// The name that uniquely identifies the user, such as `system:node:a`.
    #[serde(rename = "username")]
    pub name: String,
    /// A stable identifier; empty for identities that have none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub uid: String,
    /// The groups that the user is part of.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Extra attributes from the authenticator, such as the pod a token was issued for.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub extra: BTreeMap<String, Vec<String>>,
}

impl UserInfo {
    /// The superuser group.
    pub const MASTERS: &'static str = "system:masters";
    /// The group of all authenticated users.
    pub const AUTHENTICATED: &'static str = "system:authenticated";
    /// The group of anonymous requests.
    pub const UNAUTHENTICATED: &'static str = "system:unauthenticated";

    /// An authenticated user in `groups` and in `system:authenticated`.
    pub fn new(name: impl Into<String>, groups: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let mut groups: Vec<String> = groups.into_iter().map(Into::into).collect();
        if !groups.iter().any(|g| g == Self::AUTHENTICATED) {
            groups.push(Self::AUTHENTICATED.to_owned());
        }
        Self { name: name.into(), groups, ..Self::default() }
    }

    /// The identity of requests that carry no credentials.
    pub fn anonymous() -> Self {
        Self {
            name: "system:anonymous".to_owned(),
            groups: vec![Self::UNAUTHENTICATED.to_owned()],
            ..Self::default()
        }
    }

    /// Whether the user is in `group`.
    pub fn in_group(&self, group: &str) -> bool {
        self.groups.iter().any(|g| g == group)
    }

    /// The namespace and the name of the user's ServiceAccount; `None` for other users.
    #[must_use]
    pub fn service_account(&self) -> Option<(&str, &str)> {
        self.name.strip_prefix("system:serviceaccount:")?.split_once(':')
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_authenticated_group_once() {
        let user = UserInfo::new("a", ["x", UserInfo::AUTHENTICATED]);
        assert_eq!(user.groups, ["x", "system:authenticated"]);
        assert!(user.in_group("x") && !user.in_group("y"));
        assert!(!UserInfo::anonymous().in_group(UserInfo::AUTHENTICATED));
    }
}
