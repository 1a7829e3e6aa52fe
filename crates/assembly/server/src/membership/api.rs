//! The membership API for servers: `POST /coracle/v1/members` joins. Administrators list servers with GET and
//! remove a dead one with DELETE.
//!
//! The API server has already authorized the caller; the default roles allow holders of a join token. The
//! join response contains every key of the cluster.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use coracle_api::names;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_apiserver::Extension;
use coracle_pki::{Keys, Pki};
use coracle_store::{Embedded, Error, KeyRange, Kv as _, MemberHealth, REQUEST_TIMEOUT, RangeRequest};
use coracle_util::datadir::OLDEST_FORMAT;
use futures::future::BoxFuture;
use http::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::tracker::clean_up_after;

/// The path of the membership API.
pub const PATH: &str = "/coracle/v1/members";

/// How long a removal is retried. A new leader needs a moment to find out which members are running.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(10);
const REMOVE_RETRY_DELAY: Duration = Duration::from_millis(200);

/// A new server's request to join.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct JoinRequest {
    /// The server name.
    pub(crate) name: String,
    /// `ip:port` where its peers reach it.
    pub(crate) peer_address: String,
    /// The member that this server was before it lost its store, which is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replaces: Option<u64>,
    /// Whether the server will register a new node with the same name.
    #[serde(default)]
    pub(crate) has_new_node: bool,
    /// The latest data format that the server reads. Servers of the oldest format do not send it.
    pub(crate) format: Option<u32>,
}

/// The response to a successful join.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct JoinResponse {
    /// The store member ID, hexadecimal.
    pub(crate) member_id: String,
    /// The cluster's keys.
    pub(crate) keys: Keys,
}

/// Adds, lists and removes servers.
pub struct MembershipApi {
    store: Arc<Embedded>,
    pki: Arc<Pki>,
    has_peers: bool,
}

impl MembershipApi {
    /// `has_peers` is whether this server listens for peers; if not, joins are rejected.
    pub(crate) fn new(store: Arc<Embedded>, pki: Arc<Pki>, has_peers: bool) -> Self {
        Self { store, pki, has_peers }
    }

    /// Adds a member as a learner. Idempotent while it remains a learner.
    ///
    /// # Errors
    /// If the request is invalid, or the store rejects the change.
    pub(crate) async fn add_learner(&self, request: &JoinRequest) -> Result<JoinResponse, Status> {
        if !self.has_peers {
            let message = "this server does not accept peers: restart it with a --bind-address other than loopback, or with --peer-port";
            return Err(Status::bad_request(message));
        }
        if let Some(message) = names::dns1123_subdomain(&request.name).first() {
            return Err(Status::bad_request(format!("invalid name {:?}: {message}", request.name)));
        }
        let address: Option<SocketAddr> = request.peer_address.parse().ok();
        if address.is_none_or(|a| a.port() == 0 || a.ip().is_unspecified()) {
            let message =
                format!("invalid peerAddress {:?}: expected a reachable IP:PORT", request.peer_address);
            return Err(Status::bad_request(message));
        }
        let stored = coracle_cluster_migration::stored_format(&*self.store).await;
        let stored = stored.map_err(|error| Status::service_unavailable(format!("{error:#}")))?;
        if request.format.unwrap_or(OLDEST_FORMAT) < stored {
            let message =
                format!("the cluster's data has format {stored}; upgrade the server before it joins");
            return Err(Status::failure(409, "Conflict", message));
        }
        if request.has_new_node {
            self.check_node_name(&request.name).await?;
        }

        let replaced = self.store.members().into_iter().find(|member| {
            Some(member.id) == request.replaces
                && (member.name == request.name || member.peer_address == request.peer_address)
        });
        if let Some(member) = replaced {
            self.remove_member(member.id).await.map_err(|error| to_status(&error))?;
        }
        let members = self.store.members();
        let existing = members.iter().find(|member| member.peer_address == request.peer_address);
        let id = match existing {
            Some(member) if member.name == request.name && member.is_learner => member.id,
            Some(member) => {
                let message = format!(
                    "peer address {} is already used by server {:?}; to replace it, first run \
                     `coracle admin store member remove {:x}`",
                    member.peer_address, member.name, member.id
                );
                return Err(Status::failure(409, "AlreadyExists", message));
            }
            None => {
                let added = self.store.member_add(None, &request.name, &request.peer_address).await;
                added.map_err(|error| to_status(&error))?.id
            }
        };
        tracing::info!(
            name = request.name,
            address = request.peer_address,
            "added server as a learner (non-voting datastore member)"
        );
        let mut keys = self.pki.export_keys();
        let rotated = coracle_key_rotation::encryption::current_config(&*self.store, &keys)
            .await
            .map_err(Status::internal)?;
        keys.encryption = rotated.or(keys.encryption);
        Ok(JoinResponse { member_id: format!("{id:x}"), keys })
    }
}

impl MembershipApi {
    /// Fails if the Node exists. A server that found out only after joining would exit, which can cost the quorum.
    async fn check_node_name(&self, name: &str) -> Result<(), Status> {
        let key = format!("{}{name}", coracle_apiserver::key_prefix("", "nodes"));
        let found = self.store.range(RangeRequest::new(KeyRange::Key(key.into()))).await;
        if found.map_err(|error| to_status(&error))?.kvs.is_empty() {
            return Ok(());
        }
        let message = format!(
            "the cluster already has a node named {name}; choose another --name, or delete that Node if this \
             machine replaces it"
        );
        Err(Status::failure(409, "AlreadyExists", message))
    }

    async fn list(&self) -> Value {
        let health = self.store.member_health().await;
        let leader = self.store.leader();
        let servers: Vec<Value> = health
            .into_iter()
            .map(|MemberHealth { member, is_reachable, lag, problem }| {
                let health = match (is_reachable, &problem) {
                    (false, _) => "unreachable",
                    (true, Some(_)) => "unhealthy",
                    (true, None) => "healthy",
                };
                let role = match (leader == Some(member.id), member.is_voter) {
                    (true, _) => "leader",
                    (false, true) => "voter",
                    (false, false) => "learner",
                };
                json!({
                    "memberId": format!("{:x}", member.id),
                    "name": member.name,
                    "peerAddress": member.peer_address,
                    "role": role,
                    "health": health,
                    "lag": lag,
                    "problem": problem,
                })
            })
            .collect();
        json!({ "members": servers })
    }

    /// Removes a permanently lost server.
    async fn remove(&self, body: &Value) -> Result<(), Status> {
        let id = body.get("memberId").and_then(Value::as_str);
        let id = id.and_then(|id| u64::from_str_radix(id, 16).ok());
        let id =
            id.ok_or_else(|| Status::bad_request("invalid memberId: expected a hexadecimal member ID"))?;
        self.remove_member(id).await.map_err(|error| to_status(&error))
    }

    async fn remove_member(&self, id: u64) -> Result<(), Error> {
        let member = self.store.members().into_iter().find(|member| member.id == id);
        let member = member.ok_or(Error::MemberNotFound)?;
        let deadline = Instant::now() + REMOVE_TIMEOUT;
        loop {
            match self.store.member_remove(id).await {
                // An earlier attempt with an unknown outcome may have succeeded.
                Ok(()) | Err(Error::MemberNotFound) => break,
                Err(Error::NotEnoughStarted | Error::NoLeader | Error::LeaderChanged | Error::Timeout)
                    if Instant::now() < deadline =>
                {
                    tokio::time::sleep(REMOVE_RETRY_DELAY).await;
                }
                Err(error) => return Err(error),
            }
        }
        if id == self.store.member_id() {
            // The other servers clean up.
            return Ok(());
        }
        self.store.ready(REQUEST_TIMEOUT).await?;
        clean_up_after(&self.store, &member).await
    }
}

impl fmt::Debug for MembershipApi {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MembershipApi").finish_non_exhaustive()
    }
}

fn to_status(error: &Error) -> Status {
    match error {
        Error::NoLeader | Error::LeaderChanged | Error::Timeout => {
            Status::failure(503, "ServiceUnavailable", format!("{error}; try again"))
        }
        Error::MemberNotFound => Status::failure(404, "NotFound", error.to_string()),
        Error::NotEnoughStarted | Error::Unhealthy => Status::failure(409, "Conflict", error.to_string()),
        other => Status::internal(other),
    }
}

impl Extension for MembershipApi {
    fn path(&self) -> &str {
        PATH
    }

    fn handle(
        &self,
        method: Method,
        _user: UserInfo,
        body: Value,
    ) -> BoxFuture<'_, Result<(StatusCode, Value), Status>> {
        Box::pin(async move {
            match method {
                Method::GET => return Ok((StatusCode::OK, self.list().await)),
                Method::DELETE => return self.remove(&body).await.map(|()| (StatusCode::OK, json!({}))),
                Method::POST => {}
                _ => return Err(Status::method_unknown()),
            }
            let request: JoinRequest =
                serde_json::from_value(body).map_err(|e| Status::bad_request(e.to_string()))?;
            let response = self.add_learner(&request).await?;
            let response = serde_json::to_value(response).map_err(Status::internal)?;
            Ok((StatusCode::CREATED, response))
        })
    }
}
