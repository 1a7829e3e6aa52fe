//! Distributes a CA [`Rotation`] to servers and agents through the store, and serves its API.
//!
//! A server applies the rotation when it starts, and then records the stage that it runs. A rotation can advance only
//! when every server runs its current stage, so no two servers are more than one stage apart.
//!
//! | Key under `/coracle/pki/` | Value |
//! |---|---|
//! | `rotation` | The [`Rotation`], as JSON; absent before the first one |
//! | `servers/<member ID>` | The stage that the server runs |

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_apiserver::Extension;
use coracle_bootstrap::ca_rotation::{NodeTrust, PATH, RotationRequest, RotationStatus};
use coracle_client::Api;
use coracle_pki::{Pki, Rotation, tls};
use coracle_store::{Embedded, KeyRange, Kv, Op, PutRequest, RangeRequest, TxnRequest};
use futures::future::BoxFuture;
use http::{Method, StatusCode};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::PostParams;
use serde_json::Value;

use crate::ca_renewal;

const ROTATION_KEY: &str = "/coracle/pki/rotation";
const SERVERS_PREFIX: &str = "/coracle/pki/servers/";
/// The ConfigMap in `kube-system` from which extension servers read their client CAs.
const EXTENSION_AUTHENTICATION: &str = "extension-apiserver-authentication";

/// What a starting server has to do about its CAs.
pub enum CaState {
    /// It has the cluster's CAs, which result from this rotation, if any.
    Current(Option<Box<Rotation>>),
    /// Its files were updated, so it must load them again.
    Updated,
}

/// Applies the cluster's rotation to the keys in `pki_dir`, or else records that the server `member` runs it.
///
/// # Errors
/// If the store fails, a file cannot be written, or the server has missed a rotation.
pub async fn apply(kv: &dyn Kv, pki: &Pki, pki_dir: &Path, member: &str) -> Result<CaState> {
    let (Some(rotation), _) = read(kv).await? else { return Ok(CaState::Current(None)) };
    if let Some(keys) = rotation.apply(pki).with_context(|| format!("failed to use {}", pki_dir.display()))? {
        Pki::import(pki_dir, &keys)?;
        tracing::info!(issuer = rotation.issuer(), stage = rotation.stage(), "applied CA rotation");
        return Ok(CaState::Updated);
    }
    let put = PutRequest::new(format!("{SERVERS_PREFIX}{member}"), rotation.stage().to_string());
    let recorded = kv.txn(TxnRequest { success: vec![Op::Put(put)], ..TxnRequest::default() }).await;
    // A server must be able to start when the store is over its quota.
    if let Err(error) = recorded {
        tracing::warn!(%error, "failed to record that this server has applied the CA rotation");
    }
    Ok(CaState::Current(Some(Box::new(rotation))))
}

/// Makes extension servers stop trusting retired CAs. API servers only ever add to their list.
pub async fn remove_retired_cas(client: kube::Client, rotation: &Rotation) -> Result<()> {
    let config_maps = Api::<ConfigMap>::namespaced(client, "kube-system");
    let Some(stored) = config_maps.get_opt(EXTENSION_AUTHENTICATION).await? else { return Ok(()) };
    let mut updated = stored.clone();
    for value in updated.data.iter_mut().flat_map(BTreeMap::values_mut) {
        *value = rotation.without_retired(value);
    }
    if updated != stored {
        config_maps.replace(EXTENSION_AUTHENTICATION, &PostParams::default(), &updated).await?;
    }
    Ok(())
}

/// Returns the rotation and the revision at which it was written, which is 0 if there is none.
async fn read(kv: &dyn Kv) -> Result<(Option<Rotation>, i64)> {
    let found = kv.range(RangeRequest::new(KeyRange::Key(ROTATION_KEY.into()))).await;
    let Some(stored) = found.context("failed to read the CA rotation")?.kvs.pop() else {
        return Ok((None, 0));
    };
    let rotation =
        serde_json::from_slice(&stored.value).with_context(|| format!("invalid {ROTATION_KEY}"))?;
    Ok((Some(rotation), stored.mod_revision))
}

/// Where the servers of a cluster are listed.
#[derive(Clone)]
pub enum Servers {
    /// They are the members of the embedded store.
    Members(Arc<Embedded>),
    /// With an external etcd, their IDs are the values of the keys with this prefix.
    Claims(&'static str),
}

impl Servers {
    /// Returns the ID and the name of each server.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn list(&self, kv: &dyn Kv) -> Result<Vec<(String, String)>> {
        Ok(match self {
            Self::Members(store) => {
                let servers = store.members().into_iter().map(|member| {
                    let id = format!("{:x}", member.id);
                    // A server that accepts no peers has no name.
                    let name = if member.name.is_empty() { format!("member {id}") } else { member.name };
                    (id, name)
                });
                servers.collect()
            }
            Self::Claims(prefix) => {
                let claims = kv.range(RangeRequest::new(KeyRange::prefix(*prefix))).await?.kvs;
                let ids = claims.iter().map(|claim| String::from_utf8_lossy(&claim.value).into_owned());
                ids.map(|id| (id.clone(), id)).collect()
            }
        })
    }
}

/// `GET` returns the [`RotationStatus`], and `POST` accepts a [`RotationRequest`].
pub struct CaRotationApi {
    kv: Arc<dyn Kv>,
    servers: Servers,
    pki: Arc<Pki>,
    /// The stage that `pki` is at.
    stage: u32,
}

impl CaRotationApi {
    /// Creates the API of a server whose `pki` is the result of the `applied` rotation.
    pub fn new(kv: Arc<dyn Kv>, servers: Servers, pki: Arc<Pki>, applied: Option<&Rotation>) -> Self {
        Self { kv, servers, pki, stage: applied.map_or(0, Rotation::stage) }
    }

    /// Returns the CAs that agents should trust; `None` if the cluster CA was never rotated or renewed.
    pub(crate) async fn node_trust(&self) -> Result<Option<NodeTrust>> {
        let (renewed, _) = ca_renewal::read(&*self.kv).await?;
        let ca_pem = self.pki.ca_pem();
        let mut trust = match self.status().await? {
            Some(status) => NodeTrust::from(status),
            None if renewed.includes(ca_pem) => {
                NodeTrust { ca_bundle: ca_pem.to_owned(), issuer: Some(tls::issuer_name(ca_pem)?) }
            }
            None => return Ok(None),
        };
        trust.ca_bundle = renewed.update_bundle(&trust.ca_bundle);
        Ok(Some(trust))
    }

    /// Returns the status of the latest rotation, if there was one.
    async fn status(&self) -> Result<Option<RotationStatus>> {
        let (Some(rotation), _) = read(&*self.kv).await? else { return Ok(None) };
        Ok(Some(RotationStatus {
            issuer: rotation.issuer().to_owned(),
            ca_bundle: rotation.ca_bundle(),
            is_overlapping: rotation.is_overlapping(),
            pending_servers: self.pending_servers(&rotation).await?,
        }))
    }

    /// Returns the names of the servers that have not restarted since `rotation` advanced.
    async fn pending_servers(&self, rotation: &Rotation) -> Result<Vec<String>> {
        let servers = self.servers.list(&*self.kv).await?;
        let stages = self.kv.range(RangeRequest::new(KeyRange::prefix(SERVERS_PREFIX))).await?.kvs;
        let is_current = |id: &str| {
            let key = format!("{SERVERS_PREFIX}{id}");
            let stage = rotation.stage().to_string();
            stages.iter().any(|stored| stored.key == key && stored.value == stage)
        };
        Ok(servers.into_iter().filter(|(id, _)| !is_current(id)).map(|(_, name)| name).collect())
    }

    async fn advance(&self, request: RotationRequest) -> Result<(), Status> {
        let conflict = |message: &str| Status::failure(409, "Conflict", message);
        let (current, revision) = read(&*self.kv).await.map_err(internal)?;
        let is_overlapping = current.as_ref().is_some_and(Rotation::is_overlapping);
        if request.finish != is_overlapping {
            let state = if is_overlapping { "a CA rotation is already" } else { "no CA rotation is" };
            return Err(conflict(&format!("{state} in progress")));
        }
        if let Some(current) = &current {
            let pending = self.pending_servers(current).await.map_err(internal)?;
            // Skipping a member would lock it out, which could cost the quorum.
            let may_skip = request.force && matches!(self.servers, Servers::Claims(_));
            if self.stage != current.stage() || !(pending.is_empty() || may_skip) {
                return Err(conflict(&format!(
                    "restart or remove these servers first: {}",
                    pending.join(", ")
                )));
            }
        }
        let next = match current {
            Some(current) if request.finish => current.finish(),
            previous => Rotation::start(&self.pki, previous.as_ref()).map_err(Status::internal)?,
        };
        let put = PutRequest::new(ROTATION_KEY, serde_json::to_vec(&next).map_err(Status::internal)?);
        let request = TxnRequest::put_if_unchanged(put, revision);
        match self.kv.txn(request).await.map_err(Status::internal)?.succeeded {
            true => Ok(()),
            false => Err(conflict("the CA rotation was changed concurrently")),
        }
    }
}

fn internal(error: anyhow::Error) -> Status {
    Status::internal(format!("{error:#}"))
}

impl Extension for CaRotationApi {
    fn path(&self) -> &str {
        PATH
    }

    fn handle(
        &self,
        method: Method,
        _: UserInfo,
        body: Value,
    ) -> BoxFuture<'_, Result<(StatusCode, Value), Status>> {
        Box::pin(async move {
            match method {
                Method::GET => {}
                Method::POST => {
                    let request =
                        serde_json::from_value(body).map_err(|e| Status::bad_request(e.to_string()))?;
                    self.advance(request).await?;
                }
                _ => return Err(Status::method_unknown()),
            }
            let status = self.status().await.map_err(internal)?;
            Ok((StatusCode::OK, serde_json::to_value(status).map_err(Status::internal)?))
        })
    }
}
