//! The membership API for servers: `POST /coracle/v1/masters` joins. Administrators list servers with GET and
//! remove a dead one with DELETE.
//!
//! The API server has already authorized the caller; the default roles allow holders of a join token. The
//! join response contains every key of the cluster.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use coracle_api::names;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_apiserver::Extension;
use coracle_pki::{Keys, Pki};
use coracle_store::{Embedded, Error};
use futures::future::BoxFuture;
use http::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The path of the membership API.
pub const PATH: &str = "/coracle/v1/masters";

/// A new server's request to join.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct JoinRequest {
    /// The server name.
    pub(crate) name: String,
    /// `ip:port` where its peers reach it.
    pub(crate) peer_address: String,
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
            let message = "this server does not accept peers: start it with `coracle server`";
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
        let members = self.store.members();
        let existing = members.iter().find(|member| member.peer_address == request.peer_address);
        let id = match existing {
            Some(member) if member.name == request.name && member.is_learner => member.id,
            Some(member) => {
                let message = format!(
                    "peer address {} is already used by server {:?}",
                    member.peer_address, member.name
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
        Ok(JoinResponse { member_id: format!("{id:x}"), keys: self.pki.export_keys() })
    }
}

impl MembershipApi {
    fn list(&self) -> Value {
        let leader = self.store.leader();
        let servers: Vec<Value> = self
            .store
            .members()
            .into_iter()
            .map(|member| {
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
                })
            })
            .collect();
        json!({ "masters": servers })
    }

    /// Removes a permanently lost server.
    async fn remove(&self, body: &Value) -> Result<(), Status> {
        let id = body.get("memberId").and_then(Value::as_str);
        let id = id.and_then(|id| u64::from_str_radix(id, 16).ok());
        let id =
            id.ok_or_else(|| Status::bad_request("invalid memberId: expected a hexadecimal member ID"))?;
        self.store.member_remove(id).await.map_err(|error| to_status(&error))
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
                Method::GET => return Ok((StatusCode::OK, self.list())),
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
