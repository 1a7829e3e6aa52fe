//! `POST sql` and `POST sql/revert`. The volume's node runs them in the namespace's worker, which needs no pod.
//!
//! The worker resolves the database's name. It gets the mounts and the runtime configuration of the release.

use axum::body::Body;
use coracle_api::status::Status;
use coracle_apps_types::{App, ConditionStatus, names};
use coracle_util::fair::Turns;
use http::Request;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::backups::VolumeBackups;
use super::volume::{self, AppVolume, conflict};
use crate::caller::{Caller, Client};
use crate::id::AppId;
use crate::query::Query;
use crate::{application, request};

const DEFAULT_DATABASE: &str = "default";
/// Requests in progress, in total and for one namespace. Others wait before their body is read.
const REQUESTS_MAX: usize = 32;
const REQUESTS_PER_NAMESPACE_MAX: usize = 2;

/// The SQL endpoints of one server.
pub(crate) struct Sql(Turns);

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
        Self(Turns::new(REQUESTS_MAX, REQUESTS_PER_NAMESPACE_MAX))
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
        caller.may_change(id).await?;
        let _turn = self.0.wait(&id.namespace).await;
        let body = request::read_body(body).await?;
        let SqlRequest { database, sql, parameters } = serde_json::from_slice(&body)
            .map_err(|error| Status::bad_request(format!("invalid request body: {error}")))?;
        let privileged = caller.privileged();
        let action = Action::Execute { sql, parameters: parameters.unwrap_or_default() };
        send(&privileged, &application::get(&privileged, id).await?, database, action).await
    }

    /// Backs up the volume, restores the copy taken before the last migration, and returns a success Status.
    pub(crate) async fn revert(
        &self,
        caller: &Caller<'_>,
        backups: &dyn VolumeBackups,
        id: &AppId,
        mut query: Query,
    ) -> Result<Value, Status> {
        let database = query.text("database")?;
        let backs_up = query.one("backup", "true or false", |text| text.parse::<bool>().ok())?;
        query.finish()?;
        caller.may_change(id).await?;
        let privileged = caller.privileged();

        let mut message = "restored the copy taken before the last migration".to_owned();
        let mut status =
            json!({"apiVersion": "v1", "kind": "Status", "metadata": {}, "status": "Success", "code": 200});
        if backs_up.unwrap_or(true) {
            let app = settled_app(&privileged, id).await?;
            // A needless backup would rotate away an earlier one.
            let turn = self.0.wait(&id.namespace).await;
            drop(send(&privileged, &app, database.clone(), Action::CheckRevert).await?);
            drop(turn);
            let claim = volume::claim(&privileged, &app).await?;
            let claim = claim.metadata.name.unwrap_or_default();
            let backup = backups.create(&id.namespace, &claim).await.map_err(|status| Status {
                message: format!("failed to back up the volume first: {}", status.message),
                ..status
            })?;
            message = format!("{message}; the previous data is in backup {}", backup.name);
            status["details"] = json!({"kind": "backups", "name": backup.name});
        }
        let _turn = self.0.wait(&id.namespace).await;
        drop(send(&privileged, &settled_app(&privileged, id).await?, database, Action::Revert).await?);
        status["message"] = message.into();
        Ok(status)
    }
}

/// Reads the App. 409 while a release is in progress, since its pods may be running migrations.
async fn settled_app(privileged: &Client, id: &AppId) -> Result<App, Status> {
    let app = application::get(privileged, id).await?;
    if !application::is_observed(&app) || app.status.released() == ConditionStatus::Unknown {
        return Err(conflict("cannot revert a migration while a release is being deployed".to_owned()));
    }
    Ok(app)
}

async fn send(
    privileged: &Client,
    app: &App,
    database: Option<String>,
    action: Action<'_>,
) -> Result<Body, Status> {
    let claim = volume::claim(privileged, app).await?;
    let mut path = format!("{}/sql", AppVolume::bound_to(privileged, &claim).await?.proxy_path());
    let release = application::current_release(privileged, app).await?;

    let database =
        database.as_deref().or(release.spec.template.sqlite.as_deref()).unwrap_or(DEFAULT_DATABASE);
    let mut command = Command { database, config: None, mounts: vec![(names::DATA_PATH, Some(""))], action };
    if let Some(file) = super::runtime_config(privileged, &AppId::of(app), &release).await? {
        let text = String::from_utf8(file)
            .map_err(|_| conflict(format!("invalid {}: expected UTF-8", names::RUNTIME_CONFIG_KEY)));
        command.config = Some(text?);
        command.mounts.push((names::RUNTIME_CONFIG_PATH, None));
    } else {
        path.push_str("?image=");
        path.extend(form_urlencoded::byte_serialize(release.image().as_bytes()));
    }
    let body = serde_json::to_vec(&command).map_err(Status::internal)?;
    privileged.open(Request::post(path), body.into()).await
}
