//! `POST sql` and `POST sql/revert`. The volume's node runs them in the namespace's worker, which needs no pod.
//!
//! The worker resolves the database's name. It gets the mounts and the runtime configuration of the release.

use axum::body::Body;
use coracle_api::status::{Details, Status};
use coracle_apps_types::{App, ConditionStatus, names};
use http::Request;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use super::volume::{self, AppVolume};
use crate::caller::{Caller, Client};
use crate::id::AppId;
use crate::invalid::conflict;
use crate::{application, request};

const DEFAULT_DATABASE: &str = "default";

/// SQL statements, which run in one transaction.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SqlRequest<'a> {
    /// The label of the database. The default is the application's sqlite setting, or else default.
    #[schemars(skip_serializing_if = "Option::is_none")]
    database: Option<String>,
    /// The statements, separated by semicolons.
    sql: String,
    /// The values of the placeholders of all statements, in order. A blob is an object with the field base64.
    #[serde(borrow)]
    #[schemars(with = "Option<Vec<Value>>", skip_serializing_if = "Option::is_none")]
    parameters: Option<Vec<&'a RawValue>>,
}

/// The result of SQL statements.
#[derive(JsonSchema)]
#[schemars(rename_all = "camelCase")]
#[expect(dead_code, reason = "the node's response is passed on without being decoded")]
pub(crate) struct SqlResult {
    /// The column names of the last query.
    columns: Vec<String>,
    /// The rows of the last query. A blob is an object with the field base64.
    rows: Vec<Vec<Value>>,
    /// The number of rows that all statements have inserted, updated or deleted.
    rows_affected: u64,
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

/// Runs the statements in a request's body, and returns the result as JSON.
pub(crate) async fn execute(caller: &Caller, id: &AppId, body: &mut Body) -> Result<Body, Status> {
    caller.may_change(id).await?;
    let _turn = caller.shared.sql_requests.wait(&id.namespace).await;
    let body = request::read_body(body).await?;
    let SqlRequest { database, sql, parameters } = serde_json::from_slice(&body)
        .map_err(|error| Status::bad_request(format!("invalid request body: {error}")))?;
    let privileged = caller.privileged();
    let action = Action::Execute { sql, parameters: parameters.unwrap_or_default() };
    send(&privileged, &application::get(&privileged, id).await?, database, action).await
}

/// Backs up the volume, restores the copy taken before the last migration, and returns a success Status.
pub(crate) async fn revert(
    caller: &Caller,
    id: &AppId,
    database: Option<String>,
    backs_up: bool,
) -> Result<Status, Status> {
    caller.may_change(id).await?;
    let privileged = caller.privileged();

    let mut message = "restored the copy taken before the last migration".to_owned();
    let mut details = None;
    if backs_up {
        let app = settled_app(&privileged, id).await?;
        // A needless backup would rotate away an earlier one.
        let turn = caller.shared.sql_requests.wait(&id.namespace).await;
        drop(send(&privileged, &app, database.clone(), Action::CheckRevert).await?);
        drop(turn);
        let claim = volume::claim(&privileged, &app).await?;
        let claim = claim.metadata.name.unwrap_or_default();
        let backup = caller.shared.backups.create(&id.namespace, &claim).await.map_err(|status| Status {
            message: format!("failed to back up the volume first: {}", status.message),
            ..status
        })?;
        message = format!("{message}; the previous data is in backup {}", backup.name);
        details = Some(Details { kind: "backups".to_owned(), name: backup.name, ..Details::default() });
    }
    let _turn = caller.shared.sql_requests.wait(&id.namespace).await;
    drop(send(&privileged, &settled_app(&privileged, id).await?, database, Action::Revert).await?);
    Ok(Status { message, code: 200, ..Status::success(details) })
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
        let text = coracle_util::text::decode(&file)
            .map_err(|error| conflict(format!("failed to read {}: {error}", names::RUNTIME_CONFIG_KEY)));
        command.config = Some(text?);
        command.mounts.push((names::RUNTIME_CONFIG_PATH, None));
    } else {
        path.push_str("?image=");
        path.extend(form_urlencoded::byte_serialize(release.image().as_bytes()));
    }
    let body = serde_json::to_vec(&command).map_err(Status::internal)?;
    privileged.open(Request::post(path), body.into()).await
}
