//! ServiceAccount tokens in Secrets: watches Secrets of that type, and the accounts that they name.

pub(crate) mod plan;

use std::fmt;
use std::sync::Arc;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Api, Informer, Informers};
use coracle_objects::action::Plan;
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};

use self::plan::{SECRET_TYPE, Snapshot, account_of};

pub(crate) const NAME: &str = "serviceaccount-token-controller";

/// Signs a Secret's token for a ServiceAccount in its namespace.
pub type TokenSigner =
    Arc<dyn Fn(&Secret, &ServiceAccount) -> Result<String, coracle_pki::Error> + Send + Sync>;

/// A Secret and its ServiceAccount; the key keeps the account's name after the Secret is deleted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Key {
    namespace: String,
    secret: String,
    account: String,
}

impl Key {
    fn of(secret: &Secret) -> Self {
        Key {
            namespace: secret.metadata.namespace.clone().unwrap_or_default(),
            secret: object::name(&secret.metadata).to_owned(),
            account: account_of(secret).to_owned(),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.secret)
    }
}

pub(crate) struct ServiceAccountTokens {
    client: kube::Client,
    secrets: Informer<Secret>,
    accounts: Informer<ServiceAccount>,
    ca_pem: Arc<str>,
    signer: TokenSigner,
}

pub(crate) fn driver(
    client: &kube::Client,
    informers: &Informers,
    ca_pem: Arc<str>,
    signer: TokenSigner,
) -> Driver<ServiceAccountTokens> {
    let secrets = informers.get_filtered::<Secret>(None, Some(&format!("type={SECRET_TYPE}")));
    let accounts = informers.get::<ServiceAccount>();
    let controller = ServiceAccountTokens {
        client: client.clone(),
        secrets: secrets.clone(),
        accounts: accounts.clone(),
        ca_pem,
        signer,
    };
    let known = secrets.clone();
    Driver::new(client.clone(), controller)
        .watch(&secrets, |change, queue| queue.add(Key::of(change.object())))
        .watch(&accounts, move |change, queue| {
            let meta = &change.object().metadata;
            let all = known.list_in(meta.namespace.as_deref().unwrap_or_default());
            for secret in all.iter().filter(|secret| account_of(secret) == object::name(meta)) {
                queue.add(Key::of(secret));
            }
        })
}

impl ServiceAccountTokens {
    /// The Secret's ServiceAccount. A cache miss is confirmed with a live read, since the informer may lag.
    async fn account(
        &self,
        key: &Key,
        secret: Option<&Secret>,
    ) -> Result<Option<Arc<ServiceAccount>>, SnapshotError> {
        let known = self.accounts.get(Some(&key.namespace), &key.account);
        let Some(secret) = secret else { return Ok(known) };
        if known.as_ref().is_some_and(|account| plan::belongs_to(secret, account)) {
            return Ok(known);
        }
        let api: Api<ServiceAccount> = Api::namespaced(self.client.clone(), &key.namespace);
        let found = api.get_opt(&key.account).await;
        let found =
            found.map_err(|error| SnapshotError::read(format!("ServiceAccount {:?}", key.account), error))?;
        Ok(found.map(Arc::new))
    }
}

impl Controller for ServiceAccountTokens {
    type Key = Key;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "serviceaccount_tokens_service"
    }

    async fn snapshot(&self, key: &Key) -> Result<Option<Snapshot>, SnapshotError> {
        if key.account.is_empty() {
            return Ok(None);
        }
        let secret = self.secrets.get(Some(&key.namespace), &key.secret);
        let account = self.account(key, secret.as_deref()).await?;
        let token = match (secret.as_deref(), account.as_deref()) {
            (Some(secret), Some(account)) if plan::lacks_token(secret) => {
                match (self.signer)(secret, account) {
                    Ok(token) => Some(token),
                    Err(why) => {
                        tracing::error!(%key, reason = why.to_string(), "failed to sign service account token");
                        return Ok(None);
                    }
                }
            }
            _ => None,
        };
        let name = key.secret.clone();
        let ca_pem = Arc::clone(&self.ca_pem);
        Ok(Some(Snapshot { secret, name, account, ca_pem, token }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}
