//! Gives the applications API access to the volume backups of all servers, whose destinations may differ.
//!
//! Servers read each other's backups with `GET /coracle/v1/volume-backups/NAMESPACE/CLAIM[/NAME]`, which requires
//! the same permission as a backup of the cluster. A server that does not respond is skipped, because recovery
//! must work without it, but the result is then never "no backups" or "not found".

use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::response::IntoResponse as _;
use coracle_api::status::Status;
use coracle_apiserver::config::{Access, Mount};
use coracle_apiserver::request::Verb;
use coracle_apps_types::Backup;
use coracle_backup::volumes::{ClaimId, Kind, VolumeBackup};
use coracle_util::fair::{Quota, Share};
use futures::StreamExt as _;
use futures::future::{BoxFuture, join_all};
use http::{Method, Request, Response, StatusCode};
use jiff::Timestamp;

use super::claims::record_backup;
use super::peers::{JSON_BYTES_MAX, PREFIX, PROGRESS, Progress, SERVER_TIMEOUT};
use super::service::VolumeBackupService;
use crate::api::RESOURCE;

/// Concurrent requests, of which a namespace gets at most half. Further ones get 429.
const REQUESTS_MAX: usize = 64;

/// The address of another server, or `None` for this one.
type Server = Option<SocketAddr>;

/// The volume backups of the cluster. Callers must have authorized the request.
pub struct VolumeBackupApi {
    service: Arc<VolumeBackupService>,
    requests: Quota,
}

impl VolumeBackupApi {
    /// Creates the API.
    pub fn new(service: Arc<VolumeBackupService>) -> Self {
        Self { service, requests: Quota::new(REQUESTS_MAX) }
    }

    /// Lists a claim's backups, newest first.
    pub fn list<'a>(
        &'a self,
        namespace: &'a str,
        claim: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Backup>, Status>> {
        Box::pin(async move {
            let _share = self.admit(namespace)?;
            let found = self.find(&self.service.identify(namespace, claim).await?, None).await?;
            let mut backups: Vec<Backup> = found.into_iter().map(|(_, backup)| backup).collect();
            let now = Timestamp::now();
            backups.sort_by_cached_key(|backup| {
                std::cmp::Reverse((backup.created_at <= now, backup.name.clone()))
            });
            backups.dedup();
            Ok(backups)
        })
    }

    /// Backs up a claim's volume now.
    pub fn create<'a>(&'a self, namespace: &'a str, claim: &'a str) -> BoxFuture<'a, Result<Backup, Status>> {
        Box::pin(async move {
            let _share = self.admit(namespace)?;
            let id = self.service.identify(namespace, claim).await?;
            let client = self.service.client()?;
            let backup = self.service.back_up(&id, Kind::Manual).await?;
            if let Err(error) = record_backup(&client, namespace, claim, backup.time).await {
                tracing::warn!(namespace, claim, %error, "failed to record the time of a volume backup");
            }
            Ok(describe(backup))
        })
    }

    /// Streams a backup as it is stored; 404 if there is none with that name.
    pub fn open<'a>(
        &'a self,
        namespace: &'a str,
        claim: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Body, Status>> {
        Box::pin(async move {
            let share = self.admit(namespace)?;
            let id = self.service.identify(namespace, claim).await?;
            let found = self.find(&id, Some(name)).await?;
            let body = match found.first().ok_or_else(|| not_found(name))?.0 {
                Some(address) => {
                    self.service.peers.query(address, &format!("{namespace}/{claim}/{name}")).await?
                }
                None => self.service.open(&id, name).await?,
            };
            Ok(Body::from_stream(body.into_data_stream().map(move |chunk| {
                let _share = &share;
                chunk
            })))
        })
    }
}

impl Mount for VolumeBackupApi {
    fn serves(&self, path: &str) -> bool {
        path.starts_with(PREFIX)
    }

    fn handle<'a>(&'a self, access: &'a dyn Access, request: Request<Body>) -> BoxFuture<'a, Response<Body>> {
        let method = request.method().clone();
        let uri = request.uri().clone();
        Box::pin(async move {
            let to_response = |status: Status| {
                (
                    StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
                    status.message,
                )
            };
            self.serve_peer(access, &method, uri.path()).await.map_err(to_response).into_response()
        })
    }

    fn unauthorized(&self) -> Response<Body> {
        StatusCode::UNAUTHORIZED.into_response()
    }
}

impl VolumeBackupApi {
    fn admit(&self, namespace: &str) -> Result<Share, Status> {
        let share = self.requests.try_take(namespace, 1);
        share.ok_or_else(|| Status::too_many_requests("too many backup requests in progress", 5))
    }

    async fn serve_peer(&self, access: &dyn Access, method: &Method, path: &str) -> Result<Body, Status> {
        access.authorize(Verb::Create, RESOURCE, None, None).await?;
        let path: Vec<&str> = path.strip_prefix(PREFIX).unwrap_or_default().splitn(3, '/').collect();
        let ("GET", [namespace, claim, name @ ..]) = (method.as_str(), &path[..]) else {
            return Err(Status::no_such_path());
        };
        let id = self.service.identify(namespace, claim).await?;
        if matches!(name, [PROGRESS]) {
            // In this order, a backup that finishes meanwhile is reported one way or the other.
            let is_busy = self.service.peers.is_announced(&id);
            let latest = self.service.manifest(&id).await?;
            return serde_json::to_vec(&Progress { is_busy, latest })
                .map(Body::from)
                .map_err(Status::internal);
        }
        let backups = self.list_on(None, &id).await?;
        let [name] = name else {
            return serde_json::to_vec(&backups).map(Body::from).map_err(Status::internal);
        };
        if !backups.iter().any(|backup| backup.name == *name) {
            return Err(not_found(name));
        }
        self.service.open(&id, name).await
    }

    /// Finds a claim's backups, or the copies of one, with this server's first.
    async fn find(&self, id: &ClaimId, name: Option<&str>) -> Result<Vec<(Server, Backup)>, Status> {
        let mut servers = vec![None];
        servers.extend(self.service.peers.addresses().into_iter().map(Some));
        let lists: Vec<_> = servers
            .iter()
            .map(|server| tokio::time::timeout(SERVER_TIMEOUT, self.list_on(*server, id)))
            .collect();
        let lists = join_all(lists).await;
        let mut found = Vec::<(Server, Backup)>::new();
        let mut failure = None;
        for (server, list) in servers.into_iter().zip(lists) {
            match list
                .unwrap_or_else(|_| Err(Status::service_unavailable("timed out listing a server's backups")))
            {
                Ok(backups) => found.extend(backups.into_iter().map(|backup| (server, backup))),
                Err(error) => {
                    tracing::warn!(?server, %error, "failed to list volume backups");
                    failure = Some(error);
                }
            }
        }
        found.retain(|(_, backup)| name.is_none_or(|name| backup.name == name));
        failure.filter(|_| found.is_empty()).map_or(Ok(found), Err)
    }

    async fn list_on(&self, server: Server, id: &ClaimId) -> Result<Vec<Backup>, Status> {
        if let Some(address) = server {
            let body = self.service.peers.query(address, &format!("{}/{}", id.namespace, id.claim)).await?;
            let body = to_bytes(body, JSON_BYTES_MAX).await.map_err(Status::internal)?;
            return serde_json::from_slice(&body).map_err(Status::internal);
        }
        let id = id.clone();
        let backups = self.service.with_store(move |store| id.backups_in(store.location())).await?;
        Ok(backups.into_iter().map(describe).collect())
    }
}

fn describe(backup: VolumeBackup) -> Backup {
    Backup {
        encrypted: backup.is_encrypted(),
        name: backup.name,
        created_at: backup.time,
        bytes: backup.bytes,
    }
}

fn not_found(name: &str) -> Status {
    Status::not_found("", "backups", name)
}
