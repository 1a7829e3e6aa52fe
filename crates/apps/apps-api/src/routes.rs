//! Parses the paths and parameters of the applications API, and calls the modules that handle them.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use coracle_api::status::{Details, Status};
use coracle_images::Reference;
use coracle_util::fair::Turns;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use http::request::Parts;
use http::{Response, StatusCode};
use k8s_openapi::api::apps::v1::Deployment;
use serde_json::json;

use crate::app::App;
use crate::backups::{BackupList, VolumeBackups, authorized_claim};
use crate::caller::{Caller, Client};
use crate::change::{Change, Update};
use crate::id::{AppId, valid_label};
use crate::images::Collector;
use crate::journal::{Journal, Lock};
use crate::keyvalue::{self, KeyValueRequest, KeyValues};
use crate::logs::{self, LogRequest};
use crate::options::Options;
use crate::query::Query;
use crate::response::{encode, ok, respond};
use crate::snapshot::{DATA_PATH, Snapshot};
use crate::sql::Sql;
use crate::upload::Uploads;
use crate::{deploy, manage, restore, sources, staged, wait};

pub(crate) const PREFIX: &str = "/coracle/v1/namespaces/";
const OPENAPI: &str = include_str!("openapi.json");
/// Requests that hold lists of objects in memory at a time, in total and for one namespace. Others wait.
const LISTS_MAX: usize = 8;
const LISTS_PER_NAMESPACE_MAX: usize = 2;
/// Time until a body of unknown length starts or ends; 408 on expiry.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(300);

/// The state that requests share.
pub(crate) struct Routes {
    pub(crate) journal: Journal,
    pub(crate) collector: Collector,
    key_values: Arc<dyn KeyValues>,
    backups: Arc<dyn VolumeBackups>,
    uploads: Uploads,
    lists: Turns,
    sql: Sql,
}

impl Routes {
    pub(crate) fn new(
        journal: Journal,
        key_values: Arc<dyn KeyValues>,
        backups: Arc<dyn VolumeBackups>,
    ) -> Self {
        let lists = Turns::new(LISTS_MAX, LISTS_PER_NAMESPACE_MAX);
        Self {
            journal,
            collector: Collector::default(),
            key_values,
            backups,
            uploads: Uploads::new(),
            lists,
            sql: Sql::default(),
        }
    }

    pub(crate) async fn route(
        &self,
        caller: &Caller<'_>,
        parts: &Parts,
        body: &mut Body,
    ) -> Result<Response<Body>, Status> {
        let query = Query::parse(parts.uri.query().unwrap_or_default());
        let path: Vec<&str> = parts.uri.path().strip_prefix(PREFIX).unwrap_or_default().split('/').collect();
        match (parts.method.as_str(), &path[..]) {
            ("GET", [""]) => Ok(respond(StatusCode::OK, "application/json", OPENAPI.into())),
            ("GET", [namespace, "apps"]) => {
                query.finish()?;
                caller.may::<Deployment>("list", valid_label("namespace", namespace)?, None).await?;
                let _turn = self.lists.wait(namespace).await;
                Ok(ok(&json!({"items": manage::list(caller, namespace).await?})))
            }
            (_, [namespace, "apps", name, rest @ ..]) => {
                self.route_app(caller, &AppId::new(namespace, name)?, (parts, rest), query, body)
                    .boxed()
                    .await
            }
            ("POST", [namespace, "modules", name, "inspect"]) => {
                query.finish()?;
                let module = self.uploads.receive(caller, &AppId::new(namespace, name)?, body).await?;
                Ok(ok(&self.uploads.inspect(caller, namespace, module).await?))
            }
            (_, [""] | [_, "apps"]) => Err(Status::method_unknown()),
            _ => Err(Status::no_such_path()),
        }
    }

    async fn route_app(
        &self,
        caller: &Caller<'_>,
        id: &AppId,
        (parts, path): (&Parts, &[&str]),
        mut query: Query,
        body: &mut Body,
    ) -> Result<Response<Body>, Status> {
        match (parts.method.as_str(), path) {
            ("GET", []) => {
                let release = release(&mut query)?;
                let timeout = wait_parameters(caller, id, query).await?;
                Ok(ok(&json!(
                    wait::finish(caller, id, self.read(caller, id).await?, release, timeout).await?
                )))
            }
            (method @ ("PUT" | "PATCH"), []) => {
                self.update(caller, id, method == "PUT", query, body).boxed().await
            }
            ("DELETE", []) => self.delete(caller, id, query).await,
            ("GET", ["releases"]) => {
                query.finish()?;
                Ok(ok(&json!({"items": self.read(caller, id).await?.history.describe()})))
            }
            ("POST", ["rollback"]) => {
                let release = release(&mut query)?;
                let timeout = wait_parameters(caller, id, query).await?;
                deploy::authorize(caller, id).await?;
                self.submit(caller, id, Change::Rollback(release), timeout).await
            }
            ("GET", ["secrets"]) => {
                query.finish()?;
                let names = match self.read(caller, id).await {
                    Err(status) if status.code == 404 => staged::names(caller, id).await?.ok_or(status)?,
                    snapshot => snapshot?.base_spec().secret_names,
                };
                Ok(ok(&json!({"items": names})))
            }
            ("PATCH", ["secrets"]) => self.update_secrets(caller, id, query, body).boxed().await,
            ("GET", ["logs"]) => {
                let request = LogRequest::parse(query)?;
                let logs = logs::open(caller, id, self.read(caller, id).await?, &request).await?;
                Ok(respond(StatusCode::OK, "text/plain; charset=utf-8", logs))
            }
            (_, ["keyvalue", rest @ ..]) => {
                caller.may_access_data(id).await?;
                let request = KeyValueRequest::parse(&parts.method, rest, query, body).await?;
                let system = caller.privileged();
                let snapshot = self.read(caller, id).await?;
                let (content_type, body) =
                    keyvalue::execute(&*self.key_values, &system, id, snapshot, request).await?;
                Ok(respond(StatusCode::OK, content_type, body))
            }
            ("POST", ["sql"]) => Ok(respond(
                StatusCode::OK,
                "application/json",
                self.sql.execute(caller, id, query, body).await?,
            )),
            ("POST", ["sql", "revert"]) => {
                Ok(ok(&self.sql.revert(caller, &self.journal, Arc::clone(&self.backups), id, query).await?))
            }
            (method, ["backups", rest @ ..]) => {
                query.finish()?;
                self.route_backups(caller, id, method, rest).await
            }
            ("POST", ["restore"]) => {
                let restore = restore::handle(
                    caller,
                    (&self.journal, &self.backups),
                    id,
                    query,
                    (&parts.headers, body),
                );
                Ok(ok(&json!(restore.boxed().await?)))
            }
            (
                _,
                [] | ["releases" | "rollback" | "secrets" | "logs" | "sql" | "restore"] | ["sql", "revert"],
            ) => Err(Status::method_unknown()),
            _ => Err(Status::no_such_path()),
        }
    }

    /// Handles `PUT`, which replaces the options, and `PATCH`.
    async fn update(
        &self,
        caller: &Caller<'_>,
        id: &AppId,
        replaces_options: bool,
        mut query: Query,
        body: &mut Body,
    ) -> Result<Response<Body>, Status> {
        let image = |text: &str| text.parse::<Reference>().is_ok().then(|| text.to_owned());
        let mut update = Box::new(Update {
            image: query.one("image", "an image reference", image)?,
            options: Options::parse(&mut query)?,
            replaces_options,
            unset: if replaces_options { Vec::new() } else { query.all("unset") },
            client_address: caller.server.client_address(),
            ..Update::default()
        });
        let is_dry_run = query.one("dryRun", "All", |text| (text == "All").then_some(()))?.is_some();
        let timeout = wait_parameters(caller, id, query).await?;
        if is_dry_run && timeout.is_some() {
            return Err(Status::bad_request("parameters dryRun and wait cannot be combined"));
        }
        deploy::authorize(caller, id).await?;
        let has_code = (replaces_options && update.image.is_none()) || has_content(body).await?;
        if has_code && update.image.is_some() {
            return Err(Status::bad_request("parameter image cannot be combined with a body"));
        }
        if has_code {
            update.package =
                Some(self.uploads.package(caller, id, self.uploads.receive(caller, id, body).await?).await?);
        }
        if is_dry_run {
            let _turn = self.lists.wait(&id.namespace).await;
            return Ok(ok(&json!(deploy::dry_run(caller, id, Change::Update(update)).boxed().await?)));
        }
        self.submit(caller, id, Change::Update(update), timeout).await
    }

    /// Creates a release, or stages the secret variables if the application does not exist yet.
    async fn update_secrets(
        &self,
        caller: &Caller<'_>,
        id: &AppId,
        query: Query,
        body: &mut Body,
    ) -> Result<Response<Body>, Status> {
        let timeout = wait_parameters(caller, id, query).await?;
        deploy::authorize(caller, id).await?;
        let secrets = sources::read_changes(body).await?;
        if caller.get::<Deployment>(id).await?.is_none() {
            let client = Client::clone(caller);
            let app = id.clone();
            let changes = secrets.clone();
            let stage = async move { staged::update(&client, &app, changes).await };
            if let Some(secret_names) = self.journal.exclusive(id, stage.boxed()).await? {
                let AppId { namespace, name } = id.clone();
                let app = App { name, namespace, secret_names, ..App::default() };
                return Ok(encode(StatusCode::ACCEPTED, &json!(app)));
            }
        }
        self.submit(caller, id, Change::Update(Box::new(Update { secrets, ..Update::default() })), timeout)
            .await
    }

    async fn submit(
        &self,
        caller: &Caller<'_>,
        id: &AppId,
        change: Change,
        timeout: Option<Duration>,
    ) -> Result<Response<Body>, Status> {
        let has_data_files = matches!(&change, Change::Update(update) if update.package.as_ref().is_some_and(|package| package.has_directory(DATA_PATH)));
        let accepted = deploy::submit(caller, &self.journal, id, change).await?;
        let mut app =
            wait::finish(caller, id, self.read(caller, id).await?, Some(accepted.release), timeout).await?;
        app.warnings.extend(accepted.warnings);
        if has_data_files && (app.volume_claim.is_some() || app.options.volume_size().is_some()) {
            app.warnings
                .push(format!("the volume at {DATA_PATH} hides the uploaded files in that directory"));
        }
        Ok(encode(if accepted.is_new { StatusCode::CREATED } else { StatusCode::OK }, &json!(app)))
    }

    async fn delete(
        &self,
        caller: &Caller<'_>,
        id: &AppId,
        mut query: Query,
    ) -> Result<Response<Body>, Status> {
        let deletes_data = query.flag("deleteData")?;
        query.finish()?;
        manage::authorize_deletion(caller, id, deletes_data).await?;
        let client = Client::clone(caller);
        let app = id.clone();
        let key_values = Arc::clone(&self.key_values);
        let delete = move |lock: Lock| async move {
            let mut has_existed = manage::delete(&client, &app, deletes_data).await?;
            lock.save(None).await?;
            if deletes_data {
                restore::delete_copies(&client.privileged(), &app.namespace, &app.claim_name()).await?;
                has_existed |= key_values.delete_all(&app).await?;
            }
            if has_existed { Ok(()) } else { Err(manage::not_found(&app)) }
        };
        self.journal.with_lock(id, None, |lock| delete(lock).boxed()).await?;
        self.collector.notify(id);
        let details = Details { name: id.name.clone(), kind: "apps".to_owned(), ..Details::default() };
        Ok(ok(&json!(Status::success(Some(details)))))
    }

    async fn route_backups(
        &self,
        caller: &Caller<'_>,
        id: &AppId,
        method: &str,
        path: &[&str],
    ) -> Result<Response<Body>, Status> {
        let namespace = &id.namespace;
        let claim = &authorized_claim(caller, id).await?;
        match (method, path) {
            ("GET", []) => {
                let items = self.backups.list(namespace, claim).await?;
                Ok(ok(&json!(BackupList { items })))
            }
            ("POST", []) => {
                let backup = self.backups.create(namespace, claim).await?;
                Ok(encode(StatusCode::CREATED, &json!(backup)))
            }
            ("GET", [name]) => {
                let archive = self.backups.open(namespace, claim, name).await?;
                Ok(respond(StatusCode::OK, "application/octet-stream", archive))
            }
            (_, [] | [_]) => Err(Status::method_unknown()),
            _ => Err(Status::no_such_path()),
        }
    }

    async fn read(&self, caller: &Caller<'_>, id: &AppId) -> Result<Snapshot, Status> {
        // Only a user of the namespace may take its turns.
        caller.may::<Deployment>("get", &id.namespace, Some(&id.name)).await?;
        let _turn = self.lists.wait(&id.namespace).await;
        manage::get(caller, id).await
    }
}

/// Consumes the last parameters. Returns how long to wait, if the caller wants to and is allowed to.
async fn wait_parameters(
    caller: &Caller<'_>,
    id: &AppId,
    mut query: Query,
) -> Result<Option<Duration>, Status> {
    let timeout = query.wait()?;
    query.finish()?;
    if timeout.is_some() {
        wait::authorize(caller, id).await?;
    }
    Ok(timeout)
}

fn release(query: &mut Query) -> Result<Option<u64>, Status> {
    query.one("release", "the number of a release", |text| text.parse().ok().filter(|number| *number > 0))
}

/// Whether a body is not empty. Without a declared length, this waits for the first bytes and then puts them back.
async fn has_content(body: &mut Body) -> Result<bool, Status> {
    if let Some(length) = body.size_hint().exact() {
        return Ok(length > 0);
    }
    let mut chunks =
        std::mem::take(body).into_data_stream().try_filter(|chunk| std::future::ready(!chunk.is_empty()));
    let first = tokio::time::timeout(FIRST_BYTES_TIMEOUT, chunks.next()).await;
    let first = first.map_err(|_| Status::failure(408, "Timeout", "timed out receiving the request"))?;
    let has_content = first.is_some();
    if has_content {
        *body = Body::from_stream(futures::stream::iter(first).chain(chunks));
    }
    Ok(has_content)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use jiff::Timestamp;
    use serde_json::Value;

    use super::*;
    use crate::options::NAMES;
    use crate::release::Release;

    #[test]
    fn openapi_document_lists_every_option_and_field() {
        let document: Value = serde_json::from_str(OPENAPI).unwrap();
        let keys = |value: &Value| value.as_object().unwrap().keys().cloned().collect::<BTreeSet<_>>();
        let fields = |name: &str| keys(&document["components"]["schemas"][name]["properties"]);
        for method in ["put", "patch"] {
            let operation = &document["paths"]["/coracle/v1/namespaces/{namespace}/apps/{name}"][method];
            for name in NAMES {
                let reference = json!({"$ref": format!("#/components/parameters/{name}")});
                assert!(operation["parameters"].as_array().unwrap().contains(&reference), "{method} {name}");
                assert_eq!(document["components"]["parameters"][name]["name"], name);
            }
        }
        let text = || Some(String::new());
        let time = Some(Timestamp::UNIX_EPOCH);
        let app = App {
            message: text(),
            url: text(),
            serving_release: Some(1),
            volume_claim: text(),
            last_backup: time,
            warnings: vec![String::new()],
            ..App::default()
        };
        assert_eq!(keys(&json!(app)), fields("App"));
        assert_eq!(
            keys(&json!(Release { message: text(), served_at: time, ..Release::default() })),
            fields("Release")
        );
    }
}
