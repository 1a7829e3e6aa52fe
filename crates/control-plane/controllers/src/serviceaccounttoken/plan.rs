//! ServiceAccount token Secrets: fills Secrets of type `kubernetes.io/service-account-token` with a token,
//! the API server's CA and their namespace, and deletes them with their account.
//!
//! The annotation `kubernetes.io/service-account.name` names the account. Its uid is recorded too, so that a
//! recreated account does not inherit the Secret.

use std::sync::Arc;

use coracle_objects::action::{Plan, Write};
use coracle_objects::object;
use coracle_objects::reason::Reason;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};

/// The type of these Secrets.
pub const SECRET_TYPE: &str = "kubernetes.io/service-account-token";
const NAME: &str = "kubernetes.io/service-account.name";
const UID: &str = "kubernetes.io/service-account.uid";
const TOKEN: &str = "token";
const NAMESPACE: &str = "namespace";
const ROOT_CA: &str = "ca.crt";

/// A Secret and its account.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The Secret; `None` once it is deleted.
    pub secret: Option<Arc<Secret>>,
    /// Its name.
    pub name: String,
    /// The account that it names.
    pub account: Option<Arc<ServiceAccount>>,
    /// The certificate, in PEM; empty if this cluster publishes none.
    pub ca_pem: Arc<str>,
    /// A new token, if the Secret [`lacks_token`].
    pub token: Option<String>,
}

/// The account that a Secret names; empty if it names none.
#[must_use]
pub fn account_of(secret: &Secret) -> &str {
    object::annotation(&secret.metadata, NAME).unwrap_or_default()
}

/// Whether an account is the one that a Secret was created for.
#[must_use]
pub fn belongs_to(secret: &Secret, account: &ServiceAccount) -> bool {
    let uid = object::annotation(&secret.metadata, UID).unwrap_or_default();
    account_of(secret) == object::name(&account.metadata)
        && (uid.is_empty() || uid == object::uid(&account.metadata))
}

/// Whether a Secret waits for its token.
#[must_use]
pub fn lacks_token(secret: &Secret) -> bool {
    !object::is_deleting(&secret.metadata) && is_empty(secret, TOKEN)
}

fn is_empty(secret: &Secret, key: &str) -> bool {
    secret.data.as_ref().and_then(|data| data.get(key)).is_none_or(|value| value.0.is_empty())
}

/// Plans one reconcile of a token Secret.
#[must_use]
pub fn plan(snapshot: &Snapshot, _now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let account = snapshot.account.as_deref();
    let Some(secret) = snapshot.secret.as_deref() else {
        if let Some(write) = account.and_then(|account| without_reference(account, &snapshot.name)) {
            plan.add_reason(Reason::SecretDeleted);
            plan.write(write);
        }
        return plan;
    };
    if object::is_deleting(&secret.metadata) {
        return plan;
    }
    let Some(account) = account.filter(|account| belongs_to(secret, account)) else {
        plan.add_reason(Reason::ServiceAccountDeleted);
        plan.write(Write::delete(secret));
        return plan;
    };
    let filled = filled(secret, account, snapshot);
    if filled.data != secret.data {
        plan.write(Write::update(&filled));
    }
    plan
}

fn filled(secret: &Secret, account: &ServiceAccount, snapshot: &Snapshot) -> Secret {
    let mut filled = secret.clone();
    let data = filled.data.get_or_insert_default();
    let ca = ByteString(snapshot.ca_pem.as_bytes().to_vec());
    if !ca.0.is_empty() {
        data.insert(ROOT_CA.to_owned(), ca);
    }
    if is_empty(secret, NAMESPACE) {
        let namespace = secret.metadata.namespace.clone().unwrap_or_default();
        data.insert(NAMESPACE.to_owned(), ByteString(namespace.into_bytes()));
    }
    if let Some(token) = snapshot.token.as_ref().filter(|_| is_empty(secret, TOKEN)) {
        data.insert(TOKEN.to_owned(), ByteString(token.clone().into_bytes()));
    }
    let annotations = filled.metadata.annotations.get_or_insert_default();
    annotations.insert(NAME.to_owned(), object::name(&account.metadata).to_owned());
    annotations.insert(UID.to_owned(), object::uid(&account.metadata).to_owned());
    filled
}

/// The update that removes a Secret from an account's `secrets`, if it is listed.
fn without_reference(account: &ServiceAccount, secret: &str) -> Option<Write> {
    let mut account = account.clone();
    let listed = account.secrets.as_mut()?;
    let before = listed.len();
    listed.retain(|reference| reference.name.as_deref() != Some(secret));
    (listed.len() < before).then(|| Write::update(&account))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ObjectReference;

    use super::*;
    use crate::testing::{at, meta};

    fn account() -> ServiceAccount {
        ServiceAccount { metadata: meta("deployer"), ..ServiceAccount::default() }
    }

    fn snapshot(uid: Option<&str>) -> Snapshot {
        let mut secret = Secret { metadata: meta("s"), ..Secret::default() };
        let annotations = secret.metadata.annotations.get_or_insert_default();
        annotations.insert(NAME.into(), "deployer".into());
        if let Some(uid) = uid {
            annotations.insert(UID.into(), uid.into());
        }
        Snapshot {
            secret: Some(Arc::new(secret)),
            name: "s".into(),
            account: Some(Arc::new(account())),
            ca_pem: "PEM".into(),
            token: Some("signed".into()),
        }
    }

    fn writes(plan: &Plan) -> Vec<String> {
        plan.writes().map(|write| format!("{} {}", write.verb(), write.name())).collect()
    }

    #[test]
    fn populates_secret_once() {
        let mut facts = snapshot(None);
        let first = plan(&facts, at(0));
        assert_eq!(writes(&first), ["update s"]);
        let Some(Write::Update { object, .. }) = first.writes().next() else { panic!() };
        let filled: Secret = serde_json::from_value(object.clone()).unwrap();
        let text = |key: &str| String::from_utf8(filled.data.as_ref().unwrap()[key].0.clone()).unwrap();
        assert_eq!([text("token"), text("ca.crt"), text("namespace")], ["signed", "PEM", "ns"]);
        assert_eq!(filled.metadata.annotations.as_ref().unwrap()[UID], "uid-deployer");
        assert!(!lacks_token(&filled));
        facts.secret = Some(Arc::new(filled));
        facts.token = Some("another".into());
        assert!(plan(&facts, at(0)).actions.is_empty());
        facts.ca_pem = "NEW".into();
        assert_eq!(writes(&plan(&facts, at(0))), ["update s"], "the certificate is corrected");
    }

    #[test]
    fn deletes_secret_with_service_account() {
        let mut gone = snapshot(None);
        gone.account = None;
        assert_eq!(writes(&plan(&gone, at(0))), ["delete s"]);
        assert_eq!(writes(&plan(&snapshot(Some("uid-of-before")), at(0))), ["delete s"]);
        assert_eq!(writes(&plan(&snapshot(Some("uid-deployer")), at(0))), ["update s"]);
    }

    #[test]
    fn removes_reference_to_deleted_secret() {
        let mut facts = snapshot(None);
        facts.secret = None;
        assert!(plan(&facts, at(0)).actions.is_empty());
        let mut account = account();
        let reference =
            |name: &str| ObjectReference { name: Some(name.into()), ..ObjectReference::default() };
        account.secrets = Some(vec![reference("s"), reference("other")]);
        facts.account = Some(Arc::new(account));
        let plan = plan(&facts, at(0));
        let Some(Write::Update { object, .. }) = plan.writes().next() else { panic!("{plan:?}") };
        assert_eq!(object["secrets"], serde_json::json!([{ "name": "other" }]));
    }
}
