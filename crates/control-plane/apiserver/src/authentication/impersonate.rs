//! Impersonation: each `Impersonate-*` header requires the `impersonate` verb on its value.

use std::collections::BTreeMap;

use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_authorization::rbac::Target;
use http::HeaderMap;
use percent_encoding::percent_decode_str;

use super::ANONYMOUS;
use crate::authorization::Authorizer;

/// The common prefix of the headers.
const PREFIX: &str = "impersonate-";
const USER: &str = "impersonate-user";
const UID: &str = "impersonate-uid";
const GROUP: &str = "impersonate-group";
const EXTRA: &str = "impersonate-extra-";
const SERVICE_ACCOUNT: &str = "system:serviceaccount:";
const AUTHENTICATION: &str = "authentication.k8s.io";

/// The identity requested by the headers.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ImpersonatedUser {
    name: String,
    uid: Option<String>,
    groups: Vec<String>,
    extra: BTreeMap<String, Vec<String>>,
}

/// The user to act as: the one that the headers name, or `actor` when there are none.
///
/// # Errors
/// 403 if `actor` may not impersonate part of the identity, 400 if no user is named.
pub(super) async fn apply(
    actor: UserInfo,
    headers: &HeaderMap,
    authorizer: &Authorizer,
) -> Result<UserInfo, Status> {
    let Some(requested) = parse_headers(headers)? else { return Ok(actor) };
    for target in requested.targets() {
        authorizer.require(&actor, "impersonate", target).await?;
    }
    tracing::debug!(actor = %actor.name, user = %requested.name, "impersonating user");
    Ok(to_user_info(requested))
}

impl ImpersonatedUser {
    /// The resources on which the caller needs the `impersonate` verb.
    fn targets(&self) -> Vec<Target<'_>> {
        let mut targets = vec![match service_account(&self.name) {
            Some((namespace, name)) => target("", "serviceaccounts", None, Some(namespace), name),
            None => target("", "users", None, None, &self.name),
        }];
        targets.extend(self.uid.iter().map(|uid| target(AUTHENTICATION, "uids", None, None, uid)));
        targets.extend(self.groups.iter().map(|group| target("", "groups", None, None, group)));
        for (key, values) in &self.extra {
            let part = Some(key.as_str());
            targets
                .extend(values.iter().map(|value| target(AUTHENTICATION, "userextras", part, None, value)));
        }
        targets
    }
}

fn target<'a>(
    group: &'a str,
    plural: &'a str,
    subresource: Option<&'a str>,
    namespace: Option<&'a str>,
    name: &'a str,
) -> Target<'a> {
    Target::Resource { group, plural, subresource, namespace, name: Some(name) }
}

fn parse_headers(headers: &HeaderMap) -> Result<Option<ImpersonatedUser>, Status> {
    if !headers.keys().any(|name| name.as_str().starts_with(PREFIX)) {
        return Ok(None);
    }
    let text = |name: &str| {
        let value = headers.get(name)?.to_str().ok()?;
        (!value.is_empty()).then(|| value.to_owned())
    };
    let groups: Vec<String> =
        headers.get_all(GROUP).iter().filter_map(|v| v.to_str().ok()).map(str::to_owned).collect();
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, value) in headers {
        let (Some(key), Ok(value)) = (name.as_str().strip_prefix(EXTRA), value.to_str()) else { continue };
        let key = percent_decode_str(key).decode_utf8_lossy().into_owned();
        extra.entry(key).or_default().push(value.to_owned());
    }
    let uid = text(UID);
    match text(USER) {
        Some(name) => Ok(Some(ImpersonatedUser { name, uid, groups, extra })),
        None if uid.is_none() && groups.is_empty() && extra.is_empty() => Ok(None),
        None => {
            Err(Status::bad_request("impersonation of a group, uid or extra without impersonating a user"))
        }
    }
}

fn to_user_info(requested: ImpersonatedUser) -> UserInfo {
    let ImpersonatedUser { name, uid, mut groups, extra } = requested;
    if let Some((namespace, _)) = service_account(&name).filter(|_| groups.is_empty()) {
        groups = vec!["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{namespace}")];
    }
    let has_group = |group: &str| groups.iter().any(|g| g == group);
    if name == ANONYMOUS {
        if !has_group(UserInfo::UNAUTHENTICATED) {
            groups.push(UserInfo::UNAUTHENTICATED.to_owned());
        }
    } else if !has_group(UserInfo::AUTHENTICATED) && !has_group(UserInfo::UNAUTHENTICATED) {
        groups.push(UserInfo::AUTHENTICATED.to_owned());
    }
    UserInfo { name, uid: uid.unwrap_or_default(), groups, extra }
}

/// Namespace and name of a ServiceAccount's user name.
fn service_account(user: &str) -> Option<(&str, &str)> {
    let (namespace, name) = user.strip_prefix(SERVICE_ACCOUNT)?.split_once(':')?;
    (!namespace.is_empty() && !name.is_empty() && !name.contains(':')).then_some((namespace, name))
}

#[cfg(test)]
mod tests {
    use coracle_authorization::rbac::{Index, RoleRef, Rule, Subject};
    use futures::FutureExt;
    use http::{HeaderName, HeaderValue};

    use super::*;

    fn headers(list: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for &(name, value) in list {
            map.append(HeaderName::from_bytes(name.as_bytes()).unwrap(), HeaderValue::from_static(value));
        }
        map
    }

    fn servers() -> UserInfo {
        UserInfo::new("admin", [UserInfo::MASTERS])
    }

    #[test]
    fn builds_impersonated_user_from_headers() {
        let authorizer = Authorizer::default();
        let act = |list: &[_]| apply(servers(), &headers(list), &authorizer).now_or_never().unwrap().unwrap();
        let user = act(&[
            ("Impersonate-User", "ann"),
            ("Impersonate-Group", "team"),
            ("impersonate-group", "other"),
            ("Impersonate-Uid", "u-1"),
            ("Impersonate-Extra-Scopes", "a"),
            ("Impersonate-Extra-acme.com%2fRole", "b"),
        ]);
        assert_eq!((user.name.as_str(), user.uid.as_str()), ("ann", "u-1"));
        assert_eq!(user.groups, ["team", "other", "system:authenticated"]);
        assert_eq!(user.extra["acme.com/role"], ["b"]);
        assert_eq!(user.extra["scopes"], ["a"]);

        let robot = act(&[("Impersonate-User", "system:serviceaccount:ns:robot")]);
        assert_eq!(
            robot.groups,
            ["system:serviceaccounts", "system:serviceaccounts:ns", "system:authenticated"]
        );
        assert_eq!(act(&[("Impersonate-User", ANONYMOUS)]).groups, ["system:unauthenticated"]);
        assert_eq!(act(&[]), servers());
    }

    #[test]
    fn each_header_requires_its_own_permission() {
        let mut index = Index::new();
        let rule = Rule {
            verbs: vec!["impersonate".into()],
            api_groups: vec![String::new()],
            resources: vec!["users".into()],
            resource_names: vec!["ann".into()],
            ..Rule::default()
        };
        index.set_role(None, "r", vec![rule]);
        let subject = Subject { kind: "User".into(), name: "bob".into(), namespace: None };
        index.set_binding(None, "b", &[subject], &RoleRef { kind: "ClusterRole".into(), name: "r".into() });
        let authorizer = Authorizer::from_index(index);
        let code = |list: &[_]| {
            let bob = UserInfo::new("bob", ["x"]);
            let outcome = apply(bob, &headers(list), &authorizer).now_or_never().unwrap();
            outcome.map_or_else(|s| s.code, |_| 200)
        };
        assert_eq!(code(&[("Impersonate-User", "ann")]), 200);
        assert_eq!(code(&[("Impersonate-User", "eve")]), 403);
        assert_eq!(code(&[("Impersonate-User", "ann"), ("Impersonate-Group", "system:masters")]), 403);
        assert_eq!(code(&[("Impersonate-User", "ann"), ("Impersonate-Uid", "1")]), 403);
        assert_eq!(code(&[("Impersonate-User", "ann"), ("Impersonate-Extra-a", "1")]), 403);
        assert_eq!(code(&[("Impersonate-Group", "x")]), 400);
    }
}
