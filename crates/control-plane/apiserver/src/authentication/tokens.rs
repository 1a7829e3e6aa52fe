//! ServiceAccount token authentication: checks signature and audience, and that bound objects still exist.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_api::meta;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_pki::tokens::{
    BoundObject, Claims, LEGACY_ISSUER, LegacyClaims, Signer, Verifier, unverified_issuer,
};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::is_read_failure;
use crate::resources::Lister;

/// How long a token stays valid after its bound object's deletion timestamp, so that terminating containers
/// can finish their calls.
const DELETED_LEEWAY_S: i64 = 60;
/// The label with the date on which a legacy token was last used.
const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
/// The label of a Secret whose token is no longer accepted.
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";

/// Why a ServiceAccount token is rejected; safe to show to clients.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AccountTokenError {
    /// The signature, expiry or audience check failed.
    #[error(transparent)]
    Token(#[from] coracle_pki::Error),
    /// A bound object is missing or cannot be read.
    #[error(transparent)]
    Lookup(#[from] Status),
    #[error("{plural} {name:?}: {reason}")]
    Bound { plural: String, name: String, reason: BoundObjectError },
    #[error(transparent)]
    Legacy(#[from] LegacyTokenError),
}

/// Why the object that a token is bound to invalidates it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BoundObjectError {
    #[error("UID does not match the token claim")]
    UidMismatch,
    #[error("object has been deleted")]
    Deleted,
}

/// Why a legacy, Secret-based token was rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LegacyTokenError {
    #[error("Token has been invalidated")]
    Invalidated,
    #[error("Token does not match server's copy")]
    TokenMismatch,
    #[error("ServiceAccount {namespace}/{name} has been deleted")]
    AccountDeleted { namespace: String, name: String },
    #[error("ServiceAccount UID ({uid}) does not match claim ({claimed})")]
    UidMismatch { uid: String, claimed: String },
    #[error("the token in secret {namespace}/{name} has been marked invalid")]
    MarkedInvalid { namespace: String, name: String },
}

/// How the objects that a token depends on are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Freshness {
    /// With a consistent read, which sees every revocation but needs a quorum.
    Latest,
    /// From this server's copy. A server that is cut off from the others can miss a revocation.
    Cached,
}

/// Records the use of legacy tokens: the only write that authentication causes.
pub(crate) trait TokenUseRecorder: Send + Sync {
    /// Stores a token's Secret with its new last-used label, in the background. A failure is only logged.
    fn record(&self, secret: Value);
}

/// Issues and verifies ServiceAccount tokens.
pub(crate) struct ServiceAccountTokens {
    signer: Signer,
    verifier: Verifier,
    lister: Lister,
    recorder: Box<dyn TokenUseRecorder>,
}

impl ServiceAccountTokens {
    /// Bound objects are looked up in `lister`.
    pub(crate) fn new(
        signer: Signer,
        verifier: Verifier,
        lister: Lister,
        recorder: Box<dyn TokenUseRecorder>,
    ) -> Self {
        Self { signer, verifier, lister, recorder }
    }

    /// The token signer. Its issuer is also this server's audience.
    pub(crate) fn signer(&self) -> &Signer {
        &self.signer
    }

    /// Authenticates a token whose audience is this server.
    ///
    /// # Errors
    /// Why it is rejected, for the log.
    pub(super) async fn authenticate(
        &self,
        token: &str,
        freshness: Freshness,
    ) -> Result<UserInfo, AccountTokenError> {
        if unverified_issuer(token).as_deref() == Some(LEGACY_ISSUER) {
            return self.authenticate_legacy(token, freshness).await;
        }
        let audience = self.signer.issuer().to_owned();
        Ok(user_of(&self.verify(token, &[&audience], freshness).await?))
    }

    /// Returns a token's claims after checking that it is valid for one of `audiences` and that its
    /// ServiceAccount and bound object exist.
    ///
    /// # Errors
    /// Why it is rejected; safe to show.
    pub(crate) async fn verify(
        &self,
        token: &str,
        audiences: &[&str],
        freshness: Freshness,
    ) -> Result<Claims, AccountTokenError> {
        let now_s = Timestamp::now().as_second();
        let claims = self.verifier.verify(token, audiences, now_s)?;
        let bound = &claims.kubernetes;
        let namespace = &bound.namespace;
        self.check_bound_object("serviceaccounts", namespace, &bound.serviceaccount, now_s, freshness)
            .await?;
        if let Some(pod) = &bound.pod {
            self.check_bound_object("pods", namespace, pod, now_s, freshness).await?;
        } else if let Some(node) = &bound.node {
            // In a pod-bound token the node claim is only informational.
            self.check_bound_object("nodes", "", node, now_s, freshness).await?;
        }
        if let Some(secret) = &bound.secret {
            self.check_bound_object("secrets", namespace, secret, now_s, freshness).await?;
        }
        Ok(claims)
    }

    /// Authenticates a legacy token, which its Secret must still contain.
    async fn authenticate_legacy(
        &self,
        token: &str,
        freshness: Freshness,
    ) -> Result<UserInfo, AccountTokenError> {
        let claims = self.verifier.verify_legacy(token)?;
        let namespace = &claims.namespace;
        let secret = match self.get("secrets", namespace, &claims.secret, freshness).await {
            Err(status) if !is_read_failure(&status) => return Err(LegacyTokenError::Invalidated.into()),
            read => read?,
        };
        let account = self.get("serviceaccounts", namespace, &claims.account, freshness).await?;
        validate_legacy(token, &claims, &secret, &account)?;
        self.record_last_use(secret);
        Ok(service_account(&claims.sub, &claims.namespace, &claims.account_uid))
    }

    /// Labels the Secret with today's date in the background, so that unused tokens can be found.
    fn record_last_use(&self, mut secret: Value) {
        let now = Timestamp::now();
        let day = |time: Timestamp| time.strftime("%Y-%m-%d").to_string();
        let tomorrow = now.checked_add(SignedDuration::from_hours(24)).unwrap_or(now);
        let last_used = meta::labels(&secret).and_then(|labels| labels.get(LAST_USED)?.as_str());
        if last_used.is_some_and(|last_used| last_used == day(now) || last_used == day(tomorrow)) {
            return;
        }
        if !secret["metadata"]["labels"].is_object() {
            secret["metadata"]["labels"] = Value::Object(serde_json::Map::new());
        }
        secret["metadata"]["labels"][LAST_USED] = day(now).into();
        self.recorder.record(secret);
    }

    async fn check_bound_object(
        &self,
        plural: &str,
        namespace: &str,
        bound: &BoundObject,
        now_s: i64,
        freshness: Freshness,
    ) -> Result<(), AccountTokenError> {
        let object = self.get(plural, namespace, &bound.name, freshness).await?;
        let plural = plural.to_owned();
        let name = bound.name.clone();
        validate_bound(&object, bound, now_s).map_err(|reason| AccountTokenError::Bound {
            plural,
            name,
            reason,
        })
    }

    async fn get(
        &self,
        plural: &str,
        namespace: &str,
        name: &str,
        freshness: Freshness,
    ) -> Result<Value, Status> {
        match freshness {
            Freshness::Latest => self.lister.get_latest_served(plural, namespace, name).await,
            Freshness::Cached => self.lister.get_cached_served(plural, namespace, name).await,
        }
    }
}

/// Checks that the Secret still contains the token and that its account has the claimed UID.
fn validate_legacy(
    token: &str,
    claims: &LegacyClaims,
    secret: &Value,
    account: &Value,
) -> Result<(), LegacyTokenError> {
    if meta::deletion_timestamp(secret).is_some() {
        return Err(LegacyTokenError::Invalidated);
    }
    let held = secret.pointer("/data/token").and_then(Value::as_str).unwrap_or_default();
    // Compare digests, so that timing does not leak the token.
    if Sha256::digest(held) != Sha256::digest(STANDARD.encode(token)) {
        return Err(LegacyTokenError::TokenMismatch);
    }
    let namespace = claims.namespace.clone();
    if meta::deletion_timestamp(account).is_some() {
        return Err(LegacyTokenError::AccountDeleted { namespace, name: claims.account.clone() });
    }
    let uid = meta::uid(account);
    let claimed = &claims.account_uid;
    if uid != claimed {
        return Err(LegacyTokenError::UidMismatch { uid: uid.to_owned(), claimed: claimed.clone() });
    }
    let label = |key: &str| meta::labels(secret)?.get(key)?.as_str();
    if label(INVALID_SINCE).is_some_and(|since| !since.is_empty()) {
        return Err(LegacyTokenError::MarkedInvalid { namespace, name: claims.secret.clone() });
    }
    Ok(())
}

fn validate_bound(object: &Value, bound: &BoundObject, now_s: i64) -> Result<(), BoundObjectError> {
    if meta::uid(object) != bound.uid {
        return Err(BoundObjectError::UidMismatch);
    }
    let deleted_s =
        meta::deletion_timestamp(object).and_then(coracle_api::time::parse).map(|time| time.as_second());
    if deleted_s.is_some_and(|deleted_s| now_s > deleted_s.saturating_add(DELETED_LEEWAY_S)) {
        return Err(BoundObjectError::Deleted);
    }
    Ok(())
}

/// Builds a ServiceAccount's user, with the global and per-namespace groups.
fn service_account(name: &str, namespace: &str, uid: &str) -> UserInfo {
    let groups = ["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{namespace}")];
    let mut user = UserInfo::new(name, groups);
    uid.clone_into(&mut user.uid);
    user
}

/// Builds the user for a token's claims, with the `extra` keys that kube-apiserver sets.
pub(crate) fn user_of(claims: &Claims) -> UserInfo {
    let bound = &claims.kubernetes;
    let mut user = service_account(&claims.sub, &bound.namespace, &bound.serviceaccount.uid);
    let mut add = |key: &str, value: &str| {
        if !value.is_empty() {
            user.extra.insert(format!("authentication.kubernetes.io/{key}"), vec![value.to_owned()]);
        }
    };
    if !claims.jti.is_empty() {
        add("credential-id", &format!("JTI={}", claims.jti));
    }
    for (key, object) in [("pod", &bound.pod), ("node", &bound.node)] {
        if let Some(object) = object {
            add(&format!("{key}-name"), &object.name);
            add(&format!("{key}-uid"), &object.uid);
        }
    }
    user
}

#[cfg(test)]
mod tests {
    use super::*;
    use coracle_pki::tokens::KubernetesClaims;
    use serde_json::json;

    fn bound(uid: &str) -> BoundObject {
        BoundObject { name: "p".into(), uid: uid.into() }
    }

    #[test]
    fn deleting_bound_object_invalidates_token() {
        let live = json!({"metadata": {"name": "p", "uid": "u"}});
        let gone =
            json!({"metadata": {"name": "p", "uid": "u", "deletionTimestamp": "2024-01-01T00:00:00Z"}});
        let deleted_s = coracle_api::time::parse("2024-01-01T00:00:00Z").unwrap().as_second();
        assert!(validate_bound(&live, &bound("u"), 0).is_ok());
        assert!(validate_bound(&live, &bound("other"), 0).is_err());
        assert!(validate_bound(&gone, &bound("u"), deleted_s + DELETED_LEEWAY_S).is_ok());
        assert!(validate_bound(&gone, &bound("u"), deleted_s + DELETED_LEEWAY_S + 1).is_err());
    }

    #[test]
    fn deleting_secret_or_account_invalidates_legacy_token() {
        let claims = LegacyClaims::new("ns", "s", "sa", "u");
        let account = json!({"metadata": {"name": "sa", "uid": "u"}});
        let secret = json!({"metadata": {"name": "s"}, "data": {"token": STANDARD.encode("abc")}});
        let with = |object: &Value, key: &str, value: Value| {
            let mut object = object.clone();
            object["metadata"][key] = value;
            object
        };
        let deleted = || json!("2024-01-01T00:00:00Z");
        assert_eq!(validate_legacy("abc", &claims, &secret, &account), Ok(()));
        for (token, secret, account, reason) in [
            ("abd", secret.clone(), account.clone(), "does not match server's copy"),
            ("abc", with(&secret, "deletionTimestamp", deleted()), account.clone(), "invalidated"),
            (
                "abc",
                with(&secret, "labels", json!({INVALID_SINCE: "2024-01-01"})),
                account.clone(),
                "marked invalid",
            ),
            ("abc", secret.clone(), with(&account, "deletionTimestamp", deleted()), "has been deleted"),
            ("abc", secret.clone(), with(&account, "uid", json!("later")), "does not match claim"),
        ] {
            let rejected = validate_legacy(token, &claims, &secret, &account).unwrap_err().to_string();
            assert!(rejected.contains(reason), "{rejected}");
        }
    }

    #[test]
    fn claims_become_user_groups_and_extra() {
        let claims = Claims {
            iss: "i".into(),
            sub: "system:serviceaccount:ns:sa".into(),
            aud: vec![],
            exp: 0,
            iat: 0,
            nbf: 0,
            jti: "x".into(),
            kubernetes: KubernetesClaims {
                namespace: "ns".into(),
                serviceaccount: bound("u1"),
                pod: Some(bound("u2")),
                node: None,
                secret: None,
            },
        };
        let user = user_of(&claims);
        assert_eq!((user.name.as_str(), user.uid.as_str()), ("system:serviceaccount:ns:sa", "u1"));
        assert_eq!(
            user.groups,
            ["system:serviceaccounts", "system:serviceaccounts:ns", "system:authenticated"]
        );
        assert_eq!(user.extra["authentication.kubernetes.io/credential-id"], ["JTI=x"]);
        assert_eq!(user.extra["authentication.kubernetes.io/pod-uid"], ["u2"]);
    }
}
