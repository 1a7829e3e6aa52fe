//! The routes for an application's key-value stores, databases and backups.

use aide::axum::ApiRouter;
use aide::axum::routing::{get_with, post_with};
use aide::transform::TransformOperation;
use coracle_api::status::Status;
use coracle_apps_types::Backup;
use futures::FutureExt as _;
use schemars::JsonSchema;
use serde::Deserialize;

use super::content::{Content, Format, Json};
use super::parameters::{Page, Paging, Parameters, Path, Wait};
use super::reply::{Binary, Forwarded, Outcome, Reply};
use super::{APP_PATH, Result};
use crate::backends::{KeyValueOperation, KeyValueResponse};
use crate::caller::Caller;
use crate::data::backups::authorized_claim;
use crate::data::keyvalue;
use crate::data::restore::{self, Restored, Source};
use crate::data::sql::{self, SqlRequest, SqlResult};
use crate::id::AppId;
use crate::request::read_body;

pub(super) fn routes() -> ApiRouter {
    let value = get_with(get_value, |operation| named(operation, "getAppValue", "Read a value"))
        .put_with(set_value, |operation| named(operation, "setAppValue", "Store a value"))
        .delete_with(delete_value, |operation| named(operation, "deleteAppValue", "Delete a key"));
    let backups =
        get_with(list_backups, |operation| named(operation, "listBackups", "List backups, newest first"))
            .post_with(create_backup, |operation| named(operation, "createBackup", "Back up the volume"));

    let routes = [
        (
            "keyvalue",
            get_with(list_names, |operation| {
                named(operation, "listAppStores", "List the stores that have data")
            }),
        ),
        (
            "keyvalue/{store}",
            get_with(list_names, |operation| named(operation, "listAppKeys", "List the keys of a store")),
        ),
        ("keyvalue/{store}/{*key}", value),
        ("sql", post_with(run_sql, |operation| named(operation, "runSql", "Run SQL statements"))),
        (
            "sql/revert",
            post_with(revert, |operation| named(operation, "revertMigration", "Revert the last migration")),
        ),
        ("backups", backups),
        (
            "backups/{backup}",
            get_with(download, |operation| named(operation, "downloadBackup", "Download a backup")),
        ),
        (
            "restore",
            post_with(restore, |operation| named(operation, "restoreApp", "Restore a backup or an archive")),
        ),
    ];
    let mut router = ApiRouter::new();
    for (suffix, methods) in routes {
        router = router.api_route(&format!("{APP_PATH}/{suffix}"), methods);
    }
    router
}

fn named<'a>(operation: TransformOperation<'a>, id: &str, summary: &str) -> TransformOperation<'a> {
    operation.id(id).tag("Data").summary(summary)
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RevertOptions {
    /// The label of the database. The default is the application's sqlite setting, or else default.
    database: Option<String>,
    /// Backs up the volume first, and changes nothing if that fails. The default is true.
    backup: Option<bool>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RestoreOptions {
    /// The node for the new volume. The default is the current node if it is available, or else another one.
    node: Option<String>,
    /// The backup to restore. The default is the latest, unless an archive is uploaded. For an encrypted backup, also
    /// upload the decrypted archive.
    backup: Option<String>,
}

struct StoredValue;

impl Format for StoredValue {
    const DESCRIPTION: &'static str = "The value, of up to 1 MiB.";
    const IS_REQUIRED: bool = true;
}

struct Archive;

impl Format for Archive {
    const DESCRIPTION: &'static str =
        "An unencrypted .tar.gz archive of the volume, which can also have the type application/gzip.";
    const IS_REQUIRED: bool = false;
}

/// Lists the stores, or the keys of one. A page can have fewer items than its limit.
async fn list_names(
    id: AppId,
    path: Path,
    Parameters(paging): Parameters<Paging>,
    caller: Caller,
) -> Result<Reply<Page<String>>> {
    let first = paging.token.clone().unwrap_or_default();
    let (store, key, operation) = match path.find("store") {
        Some(store) => (store.to_owned(), first, KeyValueOperation::ListKeys),
        None => (first, String::new(), KeyValueOperation::ListStores),
    };
    let KeyValueResponse::Page(mut items, next) =
        keyvalue::execute(&caller, &id, store, key, operation).await?
    else {
        return Err(Status::internal("the store has not returned a list").into());
    };
    let next = items.get(paging.limit()).cloned().or(next);
    items.truncate(paging.limit());
    Ok(Page { items, next }.into())
}

async fn get_value(id: AppId, path: Path, caller: Caller) -> Result<Binary> {
    match access(&caller, &id, &path, KeyValueOperation::Get).await? {
        KeyValueResponse::Value(value) => Ok(Binary(value.into())),
        _ => Err(Status::internal("the store has not returned a value").into()),
    }
}

async fn set_value(
    id: AppId,
    path: Path,
    caller: Caller,
    mut content: Content<StoredValue>,
) -> Result<Reply<Outcome>> {
    caller.may_change(&id).await?;
    let value = read_body(&mut content.body).await?;
    access(&caller, &id, &path, KeyValueOperation::Set(value)).await?;
    Ok(Outcome(Status::success(None)).into())
}

async fn delete_value(id: AppId, path: Path, caller: Caller) -> Result<Reply<Outcome>> {
    access(&caller, &id, &path, KeyValueOperation::Delete).await?;
    Ok(Outcome(Status::success(None)).into())
}

async fn access(
    caller: &Caller,
    id: &AppId,
    path: &Path,
    operation: KeyValueOperation,
) -> Result<KeyValueResponse> {
    let store = path.get("store").to_owned();
    let key = path.get("key").to_owned();
    Ok(keyvalue::execute(caller, id, store, key, operation).boxed().await?)
}

async fn run_sql(
    id: AppId,
    caller: Caller,
    mut content: Content<Json<SqlRequest<'static>>>,
) -> Result<Forwarded<SqlResult>> {
    Ok(Forwarded::new(sql::execute(&caller, &id, &mut content.body).boxed().await?))
}

async fn revert(
    id: AppId,
    Parameters(options): Parameters<RevertOptions>,
    caller: Caller,
) -> Result<Reply<Outcome>> {
    let backs_up = options.backup.unwrap_or(true);
    let status = sql::revert(&caller, &id, options.database, backs_up).boxed().await?;
    Ok(Outcome(status).into())
}

async fn list_backups(
    id: AppId,
    Parameters(paging): Parameters<Paging>,
    caller: Caller,
) -> Result<Reply<Page<Backup>>> {
    let claim = authorized_claim(&caller, &id).await?;
    let backups = caller.shared.backups.list(&id.namespace, &claim).await?;
    Ok(paging.descending(backups, |backup| format!("{:.9}/{}", backup.created_at, backup.name)).into())
}

async fn create_backup(id: AppId, caller: Caller) -> Result<Reply<Backup, 201>> {
    let claim = authorized_claim(&caller, &id).await?;
    Ok(caller.shared.backups.create(&id.namespace, &claim).await?.into())
}

async fn download(id: AppId, path: Path, caller: Caller) -> Result<Binary> {
    let claim = authorized_claim(&caller, &id).await?;
    Ok(Binary(caller.shared.backups.open(&id.namespace, &claim, path.get("backup")).await?))
}

async fn restore(
    id: AppId,
    Parameters(RestoreOptions { node, backup }): Parameters<RestoreOptions>,
    Wait(timeout): Wait,
    caller: Caller,
    content: Content<Archive>,
) -> Result<Reply<Restored>> {
    for (name, value) in [("node", &node), ("backup", &backup)] {
        if value.as_deref() == Some("") {
            return Err(crate::invalid::invalid(name, "", "a name").into());
        }
    }
    let source = Source::of(backup, &content.media_type(), content.body).await?;
    Ok(restore::handle(&caller, &id, node, source, timeout).boxed().await?.into())
}
