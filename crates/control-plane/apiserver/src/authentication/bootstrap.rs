//! Bootstrap token authentication, for joining a cluster.
//!
//! A token `<id>.<secret>` is backed by the Secret `bootstrap-token-<id>` in `kube-system`, of type
//! `bootstrap.kubernetes.io/token`. It authenticates as `system:bootstrap:<id>`, in `system:bootstrappers`
//! and the Secret's extra groups; RBAC decides what these may do. The fields follow the Kubernetes
//! documentation on bootstrap tokens. The token's [grant](coracle_objects::node_grant) becomes `extra` attributes.

use base64::Engine as _;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_objects::node_grant;
use jiff::Timestamp;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::resources::Lister;

const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
const GROUP: &str = "system:bootstrappers";
/// Longest name of a group that a Secret may add, in bytes.
const GROUP_BYTES_MAX: usize = 256 + GROUP.len();

/// Why a bootstrap token is rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BootstrapTokenError {
    /// The Secret does not exist or cannot be read.
    #[error(transparent)]
    Lookup(#[from] Status),
    #[error("bootstrap token Secret is not of type {SECRET_TYPE}")]
    SecretType,
    #[error("bootstrap token Secret is being deleted")]
    Deleted,
    #[error("bootstrap token does not match its Secret")]
    Secret,
    #[error("invalid bootstrap token expiration: expected an RFC 3339 timestamp")]
    Expiration,
    #[error("bootstrap token has expired")]
    Expired,
    #[error("bootstrap token is not enabled for authentication")]
    Usage,
    #[error("invalid bootstrap token group {group:?}: expected system:bootstrappers:NAME")]
    Group { group: String },
}

/// Splits a token into ID and secret; `None` if it is not in bootstrap token format.
pub(super) fn parse(token: &str) -> Option<(&str, &str)> {
    let (id, secret) = token.split_once('.')?;
    let plain = |text: &str| text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
    (id.len() == 6 && secret.len() == 16 && plain(id) && plain(secret)).then_some((id, secret))
}

/// Checks a token against its Secret and returns its user.
///
/// # Errors
/// Why it is rejected, for the log.
pub(super) async fn authenticate(
    lister: &Lister,
    id: &str,
    secret: &str,
) -> Result<UserInfo, BootstrapTokenError> {
    let name = format!("bootstrap-token-{id}");
    let stored = lister.get_latest_served("secrets", "kube-system", &name).await?;
    check(&stored, id, secret, Timestamp::now())
}

fn check(stored: &Value, id: &str, secret: &str, now: Timestamp) -> Result<UserInfo, BootstrapTokenError> {
    if stored.get("type").and_then(Value::as_str) != Some(SECRET_TYPE) {
        return Err(BootstrapTokenError::SecretType);
    }
    if stored.pointer("/metadata/deletionTimestamp").is_some() {
        return Err(BootstrapTokenError::Deleted);
    }
    let field = |name: &str| -> Option<String> {
        let text = stored.get("data")?.get(name)?.as_str()?;
        String::from_utf8(base64::engine::general_purpose::STANDARD.decode(text).ok()?).ok()
    };
    // Compare digests, so that timing does not leak the secret.
    let same = |a: &str, b: &str| Sha256::digest(a.as_bytes()) == Sha256::digest(b.as_bytes());
    if field("token-id").as_deref() != Some(id) || !field("token-secret").is_some_and(|s| same(&s, secret)) {
        return Err(BootstrapTokenError::Secret);
    }
    if let Some(expiration) = field("expiration") {
        let until = coracle_api::time::parse(&expiration).ok_or(BootstrapTokenError::Expiration)?;
        if until <= now {
            return Err(BootstrapTokenError::Expired);
        }
    }
    if field("usage-bootstrap-authentication").as_deref() != Some("true") {
        return Err(BootstrapTokenError::Usage);
    }
    let mut groups = vec![GROUP.to_owned()];
    for group in field("auth-extra-groups").unwrap_or_default().split(',').filter(|group| !group.is_empty()) {
        if !is_bootstrap_group(group) {
            return Err(BootstrapTokenError::Group { group: group.to_owned() });
        }
        groups.push(group.to_owned());
    }

    let attribute = |name: &str| Some((node_grant::extra_key(name), vec![field(name)?]));
    let extra = node_grant::FIELDS.into_iter().filter_map(attribute).collect();
    Ok(UserInfo { extra, ..UserInfo::new(format!("system:bootstrap:{id}"), groups) })
}

/// Whether `group` is a valid extra group, which must start with `system:bootstrappers:`.
fn is_bootstrap_group(group: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b':' || b == b'-';
    group.len() <= GROUP_BYTES_MAX
        && group.strip_prefix("system:bootstrappers:").is_some_and(|rest| {
            rest.bytes().all(allowed)
                && rest.bytes().last().is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit())
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn encoded(text: &str) -> String {
        base64::engine::general_purpose::STANDARD.encode(text)
    }

    fn secret(changes: &[(&str, Option<&str>)]) -> Value {
        let mut data = serde_json::Map::new();
        let fields = [
            ("token-id", Some("abcdef")),
            ("token-secret", Some("0123456789abcdef")),
            ("usage-bootstrap-authentication", Some("true")),
            ("auth-extra-groups", Some("system:bootstrappers:coracle:servers")),
            ("expiration", Some("2026-01-01T00:00:00Z")),
        ];
        for (name, value) in fields.iter().chain(changes) {
            match value {
                Some(value) => drop(data.insert((*name).to_owned(), encoded(value).into())),
                None => drop(data.remove(*name)),
            }
        }
        json!({ "type": SECRET_TYPE, "data": data })
    }

    fn at(text: &str) -> Timestamp {
        coracle_api::time::parse(text).unwrap()
    }

    #[test]
    fn recognizes_bootstrap_token_format() {
        assert_eq!(parse("abcdef.0123456789abcdef"), Some(("abcdef", "0123456789abcdef")));
        for other in ["abcdef.0123456789abcde", "ABCDEF.0123456789abcdef", "a.b.c", "", "abcdef"] {
            assert_eq!(parse(other), None, "{other}");
        }
    }

    #[test]
    fn authenticates_token_as_bootstrap_user() {
        let now = at("2025-12-31T23:59:59Z");
        let user = check(&secret(&[]), "abcdef", "0123456789abcdef", now).unwrap();
        assert_eq!(user.name, "system:bootstrap:abcdef");
        assert_eq!(
            user.groups,
            ["system:bootstrappers", "system:bootstrappers:coracle:servers", "system:authenticated"]
        );
    }

    #[test]
    fn rejects_invalid_tokens() {
        let now = at("2025-12-31T23:59:59Z");
        let rejected: &[&[(&str, Option<&str>)]] = &[
            &[("token-secret", Some("0123456789abcdee"))],
            &[("token-secret", None)],
            &[("token-id", Some("abcdee"))],
            &[("usage-bootstrap-authentication", None)],
            &[("expiration", Some("2025-12-31T23:59:59Z"))],
            &[("expiration", Some("soon"))],
            &[("auth-extra-groups", Some("system:masters"))],
            &[("auth-extra-groups", Some("system:bootstrappers:"))],
        ];
        for changes in rejected {
            assert!(check(&secret(changes), "abcdef", "0123456789abcdef", now).is_err(), "{changes:?}");
        }
        let mut other_type = secret(&[]);
        other_type["type"] = "Opaque".into();
        assert!(check(&other_type, "abcdef", "0123456789abcdef", now).is_err());
    }
}
