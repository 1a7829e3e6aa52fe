//! Parses the paths and parameters of the applications API, and calls the modules that handle them.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use coracle_api::status::{Details, Status};
use coracle_apps_types::App;
use coracle_images::Reference;
use coracle_util::fair::Turns;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use http::request::Parts;
use http::{Response, StatusCode};
use serde_json::json;

use crate::application::{self, Application, ReleaseSummary};
use crate::caller::{Caller, object_path};
use crate::data::backups::{BackupList, VolumeBackups, authorized_claim};
use crate::data::keyvalue::{self, KeyValueRequest, KeyValues};
use crate::data::restore;
use crate::data::sql::Sql;
use crate::deploy::update::Update;
use crate::deploy::upload::Uploads;
use crate::deploy::{self, Edit, secrets, wait};
use crate::id::{AppId, valid_label};
use crate::logs::{self, LogRequest};
use crate::query::Query;
use crate::response::{encode, ok, respond};
use crate::{data, runs};

pub(crate) const PREFIX: &str = "/coracle/v1/namespaces/";
const OPENAPI: &str = include_str!("openapi.json");
/// Requests that hold lists of objects in memory at a time, in total and for one namespace. Others wait.
const LISTS_MAX: usize = 8;
const LISTS_PER_NAMESPACE_MAX: usize = 2;
/// Time until a body of unknown length starts or ends; 408 on expiry.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(300);

/// The state that requests share.
pub(crate) struct Routes {
    key_values: Arc<dyn KeyValues>,
    backups: Arc<dyn VolumeBackups>,
    uploads: Uploads,
    lists: Turns,
    sql: Sql,
}

impl Routes {
    pub(crate) fn new(key_values: Arc<dyn KeyValues>, backups: Arc<dyn VolumeBackups>) -> Self {
        let lists = Turns::new(LISTS_MAX, LISTS_PER_NAMESPACE_MAX);
        Self { key_values, backups, uploads: Uploads::new(), lists, sql: Sql::default() }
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
                self.list(caller, valid_label("namespace", namespace)?).await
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
                let timeout = wait_parameters(query)?;
                Ok(ok(&json!(
                    wait::for_release(caller, application::get(caller, id).await?, release, timeout).await?
                )))
            }
            (method @ ("PUT" | "PATCH"), []) => {
                self.update(caller, id, method == "PUT", query, body).boxed().await
            }
            ("DELETE", []) => self.delete(caller, id, query).await,
            ("GET", ["releases"]) => {
                query.finish()?;
                let history = application::history(caller, &application::get(caller, id).await?).await?;
                Ok(ok(&json!({"items": ReleaseSummary::list(&history)})))
            }
            ("POST", ["rollback"]) => {
                let edit = Edit::Rollback(release(&mut query)?);
                submit(caller, id, edit, wait_parameters(query)?).await
            }
            ("POST", ["restart"]) => submit(caller, id, Edit::Restart, wait_parameters(query)?).await,
            ("POST", [action @ ("stop" | "start")]) => {
                submit(caller, id, Edit::Suspend(*action == "stop"), wait_parameters(query)?).await
            }
            ("GET", ["secrets"]) => {
                query.finish()?;
                Ok(ok(&json!({"items": application::get(caller, id).await?.status.secret_names})))
            }
            ("PATCH", ["secrets"]) => {
                let timeout = wait_parameters(query)?;
                caller.may_change(id).await?;
                submit(caller, id, Edit::Secrets(secrets::read_changes(body).await?), timeout).await
            }
            ("POST", ["runs"]) => {
                let timeout = wait_parameters(query)?;
                caller.may_change(id).await?;
                let privileged = caller.privileged();
                let job = runs::start(&privileged, &application::get(&privileged, id).await?).await?;
                Ok(encode(StatusCode::CREATED, &json!(runs::describe(caller, id, &job, timeout).await?)))
            }
            ("GET", ["runs", job]) => {
                let timeout = wait_parameters(query)?;
                application::get(caller, id).await?;
                Ok(ok(&json!(runs::describe(caller, id, job, timeout).await?)))
            }
            ("GET", ["logs"]) => {
                let request = LogRequest::parse(query)?;
                let logs = logs::open(caller, application::get(caller, id).await?, &request).await?;
                Ok(respond(StatusCode::OK, "text/plain; charset=utf-8", logs))
            }
            (_, ["keyvalue", rest @ ..]) => {
                caller.may_change(id).await?;
                let request = KeyValueRequest::parse(&parts.method, rest, query, body).await?;
                let (content_type, body) =
                    keyvalue::execute(&*self.key_values, &caller.privileged(), id, request).await?;
                Ok(respond(StatusCode::OK, content_type, body))
            }
            ("POST", ["sql"]) => Ok(respond(
                StatusCode::OK,
                "application/json",
                self.sql.execute(caller, id, query, body).await?,
            )),
            ("POST", ["sql", "revert"]) => {
                Ok(ok(&self.sql.revert(caller, &*self.backups, id, query).await?))
            }
            (method, ["backups", rest @ ..]) => {
                query.finish()?;
                self.route_backups(caller, id, method, rest).await
            }
            ("POST", ["restore"]) => {
                let restore = restore::handle(caller, &*self.backups, id, query, (&parts.headers, body));
                Ok(ok(&json!(restore.boxed().await?)))
            }
            (
                _,
                []
                | [
                    "releases" | "rollback" | "restart" | "stop" | "start" | "secrets" | "runs" | "logs"
                    | "sql" | "restore",
                ]
                | ["sql", "revert"]
                | ["runs", _],
            ) => Err(Status::method_unknown()),
            _ => Err(Status::no_such_path()),
        }
    }

    async fn list(&self, caller: &Caller<'_>, namespace: &str) -> Result<Response<Body>, Status> {
        // Only a user of the namespace may take its turns.
        caller.may::<App>("list", namespace, None).await?;
        let _turn = self.lists.wait(namespace).await;
        let mut items = Vec::new();
        for app in caller.list::<App>(Some(namespace), "").await? {
            items.push(application::describe(caller, &app).await?);
        }
        Ok(ok(&json!({"items": items})))
    }

    /// Handles `PUT`, which replaces the settings, and `PATCH`.
    async fn update(
        &self,
        caller: &Caller<'_>,
        id: &AppId,
        replaces_settings: bool,
        mut query: Query,
        body: &mut Body,
    ) -> Result<Response<Body>, Status> {
        let image = |text: &str| text.parse::<Reference>().is_ok().then(|| text.to_owned());
        let mut update = Box::new(Update {
            image: query.one("image", "an image reference", image)?,
            change: query.change(!replaces_settings)?,
            replaces_settings,
            package: None,
        });
        let is_dry_run = query.one("dryRun", "All", |text| (text == "All").then_some(()))?.is_some();
        let timeout = wait_parameters(query)?;
        if is_dry_run && timeout.is_some() {
            return Err(Status::bad_request("parameters dryRun and wait cannot be combined"));
        }

        caller.may_change(id).await?;
        let has_code = (replaces_settings && update.image.is_none()) || has_content(body).await?;
        if has_code && update.image.is_some() {
            return Err(Status::bad_request("parameter image cannot be combined with a body"));
        }
        if has_code {
            update.package =
                Some(self.uploads.package(caller, id, self.uploads.receive(caller, id, body).await?).await?);
        }
        if !is_dry_run {
            return submit(caller, id, Edit::Update(update), timeout).await;
        }
        let written = deploy::write(caller, id, Edit::Update(update), true).boxed().await?;
        let application = Application::new(&written.app, written.app.spec.clone());
        Ok(ok(&json!(Application { warnings: written.warnings, ..application })))
    }

    /// The garbage collector deletes the objects that the App owns.
    async fn delete(
        &self,
        caller: &Caller<'_>,
        id: &AppId,
        mut query: Query,
    ) -> Result<Response<Body>, Status> {
        let deletes_data = query.flag("deleteData")?;
        query.finish()?;
        if deletes_data {
            caller.may_change(id).await?;
        }
        let mut has_existed = caller.delete(&object_path::<App>(id), None).await?;
        // The key-value stores of an unrelated workload with the same name must not be deleted.
        if deletes_data && deploy::name_conflict(&caller.privileged(), id).await?.is_none() {
            has_existed |= data::delete(&caller.privileged(), &*self.key_values, id).await?;
        }
        if !has_existed {
            return Err(application::not_found(id));
        }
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
}

/// Writes the App, and describes it once the controller has acted.
async fn submit(
    caller: &Caller<'_>,
    id: &AppId,
    edit: Edit,
    timeout: Option<Duration>,
) -> Result<Response<Body>, Status> {
    caller.may_change(id).await?;
    let written = deploy::write(caller, id, edit, false).boxed().await?;
    let code = match written.app.spec.template.image.is_empty() {
        true => StatusCode::ACCEPTED,
        false if written.is_new => StatusCode::CREATED,
        false => StatusCode::OK,
    };
    Ok(encode(code, &json!(wait::after_edit(caller, written, timeout).boxed().await?)))
}

/// Consumes the last parameters. Returns how long to wait, if at all.
fn wait_parameters(mut query: Query) -> Result<Option<Duration>, Status> {
    let timeout = query.wait()?;
    query.finish().map(|()| timeout)
}

fn release(query: &mut Query) -> Result<Option<u32>, Status> {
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

    use coracle_apps_types::settings;
    use jiff::Timestamp;
    use serde_json::Value;

    use super::*;

    #[test]
    fn openapi_document_lists_every_option_and_field() {
        let document: Value = serde_json::from_str(OPENAPI).unwrap();
        let keys = |value: &Value| value.as_object().unwrap().keys().cloned().collect::<BTreeSet<_>>();
        let fields = |name: &str| keys(&document["components"]["schemas"][name]["properties"]);
        for method in ["put", "patch"] {
            let operation = &document["paths"]["/coracle/v1/namespaces/{namespace}/apps/{name}"][method];
            for name in settings::ALL.iter().map(|setting| setting.parameter) {
                let reference = json!({"$ref": format!("#/components/parameters/{name}")});
                assert!(operation["parameters"].as_array().unwrap().contains(&reference), "{method} {name}");
                assert_eq!(document["components"]["parameters"][name]["name"], name);
            }
        }
        let text = || Some(String::new());
        let time = Some(Timestamp::UNIX_EPOCH);
        let app = Application {
            message: text(),
            url: text(),
            serving_release: Some(1),
            warnings: vec![String::new()],
            ..Application::default()
        };
        assert_eq!(keys(&json!(app)), fields("App"));
        assert_eq!(
            keys(&json!(ReleaseSummary {
                reason: text(),
                message: text(),
                served_at: time,
                ..ReleaseSummary::default()
            })),
            fields("Release")
        );
    }
}
