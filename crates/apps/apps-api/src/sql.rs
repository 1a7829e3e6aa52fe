//! `POST sql` and `POST sql/revert`. The volume's node runs them in the namespace's worker, which needs no pod.
//!
//! The worker resolves the database's name. It gets the mounts and the runtime configuration of the pod template.

use std::sync::Arc;

use axum::body::Body;
use coracle_api::status::Status;
use coracle_util::fair::Turns;
use futures::FutureExt as _;
use http::Request;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::backups::VolumeBackups;
use crate::caller::{Caller, Client};
use crate::id::AppId;
use crate::journal::{Journal, Lock};
use crate::query::Query;
use crate::volume::{self, AppVolume, conflict};
use crate::{manage, request, runtime_config};

const DEFAULT_DATABASE: &str = "default";
/// Requests in progress, in total and for one namespace. Others wait before their body is read.
const REQUESTS_MAX: usize = 32;
const REQUESTS_PER_NAMESPACE_MAX: usize = 2;

/// The SQL endpoints of one server.
#[derive(Clone)]
pub(crate) struct Sql(Arc<Turns>);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SqlRequest<'a> {
    database: Option<String>,
    sql: String,
    #[serde(borrow)]
    parameters: Option<Vec<&'a RawValue>>,
}

/// What the runtime's `databases` module expects.
#[derive(Serialize)]
struct Command<'a> {
    database: &'a str,
    config: Option<String>,
    mounts: Vec<(&'a str, Option<&'a str>)>,
    action: Action<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
enum Action<'a> {
    Execute { sql: String, parameters: Vec<&'a RawValue> },
    CheckRevert,
    Revert,
}

impl Default for Sql {
    fn default() -> Self {
        Self(Arc::new(Turns::new(REQUESTS_MAX, REQUESTS_PER_NAMESPACE_MAX)))
    }
}

impl Sql {
    /// Runs the statements in a request's body, and returns the result as JSON.
    pub(crate) async fn execute(
        &self,
        caller: &Caller<'_>,
        id: &AppId,
        query: Query,
        body: &mut Body,
    ) -> Result<Body, Status> {
        query.finish()?;
        caller.may_access_data(id).await?;
        let _turn = self.0.wait(&id.namespace).await;
        let body = request::read_body(body).await?;
        let SqlRequest { database, sql, parameters } = serde_json::from_slice(&body)
            .map_err(|error| Status::bad_request(format!("invalid request body: {error}")))?;
        send(caller, id, database, Action::Execute { sql, parameters: parameters.unwrap_or_default() }).await
    }

    /// Backs up the volume, restores the copy taken before the last migration, and returns a success Status.
    pub(crate) async fn revert(
        &self,
        caller: &Caller<'_>,
        journal: &Journal,
        backups: Arc<dyn VolumeBackups>,
        id: &AppId,
        mut query: Query,
    ) -> Result<Value, Status> {
        let database = query.text("database")?;
        let backs_up = query.one("backup", "true or false", |text| text.parse::<bool>().ok())?;
        query.finish()?;
        caller.may_access_data(id).await?;
        let this = self.clone();
        let client = Client::clone(caller);
        let app = id.clone();
        let backups = backs_up.unwrap_or(true).then_some(backups);
        let revert = move |lock: Lock| async move {
            // A deployment does not hold the lock while its pods run migrations.
            if lock.operation().await?.is_some() {
                return Err(conflict(
                    "cannot revert a migration while a release is being deployed".to_owned(),
                ));
            }
            this.revert_locked(&client, backups, &app, database).await
        };
        journal.with_lock(id, None, |lock| revert(lock).boxed()).await
    }

    async fn revert_locked(
        &self,
        caller: &Client,
        backups: Option<Arc<dyn VolumeBackups>>,
        id: &AppId,
        database: Option<String>,
    ) -> Result<Value, Status> {
        let mut message = "restored the copy taken before the last migration".to_owned();
        let mut status =
            json!({"apiVersion": "v1", "kind": "Status", "metadata": {}, "status": "Success", "code": 200});
        if let Some(backups) = backups {
            // A needless backup would rotate away an earlier one.
            let turn = self.0.wait(&id.namespace).await;
            drop(send(caller, id, database.clone(), Action::CheckRevert).await?);
            drop(turn);
            let claim = volume::claim(caller, id, &manage::get(caller, id).await?).await?;
            let claim = claim.metadata.name.unwrap_or_default();
            let backup = backups.create(&id.namespace, &claim).await.map_err(|status| Status {
                message: format!("failed to back up the volume first: {}", status.message),
                ..status
            })?;
            message = format!("{message}; the previous data is in backup {}", backup.name);
            status["details"] = json!({"kind": "backups", "name": backup.name});
        }
        let _turn = self.0.wait(&id.namespace).await;
        drop(send(caller, id, database, Action::Revert).await?);
        status["message"] = message.into();
        Ok(status)
    }
}

async fn send(
    caller: &Client,
    id: &AppId,
    database: Option<String>,
    action: Action<'_>,
) -> Result<Body, Status> {
    let snapshot = manage::get(caller, id).await?;
    let privileged = caller.privileged();
    let claim = volume::claim(&privileged, id, &snapshot).await?;
    let mut path = format!("{}/sql", AppVolume::bound_to(&privileged, &claim).await?.proxy_path());
    let container =
        snapshot.container().ok_or_else(|| conflict(format!("container {:?} does not exist", id.name)))?;
    let volumes =
        snapshot.template().spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();

    let database = database.or_else(|| snapshot.base_spec().options.sqlite);
    let database = database.as_deref().unwrap_or(DEFAULT_DATABASE);
    let mut command = Command { database, config: None, mounts: Vec::new(), action };
    for mount in container.volume_mounts.as_deref().unwrap_or_default() {
        let Some(volume) = volumes.iter().find(|volume| volume.name == mount.name) else { continue };
        if mount.mount_path == runtime_config::PATH {
            let file = runtime_config::read(&privileged, id, &snapshot).await?;
            command.config = Some(file.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or_else(|| {
                conflict(format!(
                    "failed to read {}: expected a key of a Secret or ConfigMap",
                    mount.mount_path
                ))
            })?);
        }
        let claim_name = volume.persistent_volume_claim.as_ref().map(|source| source.claim_name.as_str());
        // An expression can select another directory for each pod.
        let is_data = claim_name == snapshot.claim_name() && mount.sub_path_expr.is_none();
        command.mounts.push((
            mount.mount_path.as_str(),
            is_data.then_some(mount.sub_path.as_deref().unwrap_or_default()),
        ));
    }
    if let (None, Some(image)) = (&command.config, &container.image) {
        path.push_str("?image=");
        path.extend(form_urlencoded::byte_serialize(image.as_bytes()));
    }
    let body = serde_json::to_vec(&command).map_err(Status::internal)?;
    privileged.open(Request::post(path), body.into()).await
}
