//! Routes the requests of the applications API and encodes its responses.

use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_util::fair::Turns;
use futures::future::BoxFuture;
use http::header::{CONTENT_TYPE, EXPECT, HeaderValue, RETRY_AFTER, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use k8s_openapi::api::apps::v1::Deployment;
use serde_json::{Value, json};

use crate::backups::{BackupList, authorized_claim};
use crate::caller::{ApiServer, Caller};
use crate::deploy::{DeployRequest, deploy};
use crate::keyvalue::{self, KeyValueRequest};
use crate::logs::{self, LogRequest};
use crate::objects::{AppId, valid_label};
use crate::query::Query;
use crate::snapshot::Snapshot;
use crate::sql::Sql;
use crate::upload::Uploads;
use crate::{manage, wait};

const PREFIX: &str = "/coracle/v1/namespaces/";
const OPENAPI_PATH: &str = "/coracle/v1/openapi.json";
const OPENAPI: &str = include_str!("openapi.json");
/// Requests that hold lists of objects in memory at a time, in total and for one namespace. Others wait.
const LISTS_MAX: usize = 8;
const LISTS_PER_NAMESPACE_MAX: usize = 2;
/// How much of a rejected body is discarded, and for how long. A client that is still sending when the
/// connection closes would miss the response.
const DISCARDED_BYTES_MAX: usize = 1 << 30;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(30);

/// The applications API of one server.
pub struct Service {
    uploads: Uploads,
    lists: Turns,
    sql: Sql,
}

impl Default for Service {
    fn default() -> Self {
        Self {
            uploads: Uploads::new(),
            lists: Turns::new(LISTS_MAX, LISTS_PER_NAMESPACE_MAX),
            sql: Sql::default(),
        }
    }
}

impl Service {
    /// Whether `path` belongs to the applications API.
    #[must_use]
    pub fn serves(path: &str) -> bool {
        path == OPENAPI_PATH
            || path
                .strip_prefix(PREFIX)
                .is_some_and(|rest| matches!(rest.split('/').nth(1), Some("apps" | "modules")))
    }

    /// The response to a request without valid credentials.
    #[must_use]
    pub fn unauthorized() -> Response<Body> {
        failure(&Status::unauthorized())
    }

    /// Handles a request whose path [`Service::serves`].
    pub fn handle<'a>(
        &'a self,
        server: &'a dyn ApiServer,
        request: Request<Body>,
    ) -> BoxFuture<'a, Response<Body>> {
        Box::pin(self.handle_inner(server, request))
    }

    async fn handle_inner(&self, server: &dyn ApiServer, request: Request<Body>) -> Response<Body> {
        if server.user().in_group(UserInfo::UNAUTHENTICATED) {
            return Self::unauthorized();
        }
        let (parts, mut body) = request.into_parts();
        let result = self.route(&Caller::new(server), &parts, &mut body).await;
        // A client that sent `Expect` may not have started sending.
        if !body.is_end_stream() && !parts.headers.contains_key(EXPECT) {
            let _ = tokio::time::timeout(DISCARD_TIMEOUT, discard(body)).await;
        }
        result.unwrap_or_else(|status| failure(&status))
    }

    async fn route(
        &self,
        caller: &Caller<'_>,
        parts: &Parts,
        body: &mut Body,
    ) -> Result<Response<Body>, Status> {
        check_client(caller.server.user(), parts)?;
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
            ("PUT", [namespace, "apps", name]) => {
                let (id, request) = (AppId::new(namespace, name)?, DeployRequest::parse(query)?);
                let (code, app) =
                    Box::pin(deploy(caller, (&self.uploads, &self.lists), &id, request, body)).await?;
                Ok(encode(code, &json!(app)))
            }
            ("GET", [namespace, "apps", name]) => {
                self.get(caller, &AppId::new(namespace, name)?, query).await
            }
            ("DELETE", [namespace, "apps", name]) => {
                query.finish()?;
                Ok(ok(&json!(manage::delete(caller, &AppId::new(namespace, name)?).await?)))
            }
            ("GET", [namespace, "apps", name, "logs"]) => {
                let (id, request) = (AppId::new(namespace, name)?, LogRequest::parse(query)?);
                let logs = logs::open(caller, &id, self.read(caller, &id).await?, &request).await?;
                Ok(respond(StatusCode::OK, "text/plain; charset=utf-8", logs))
            }
            (_, [namespace, "apps", name, "keyvalue", rest @ ..]) => {
                let id = AppId::new(namespace, name)?;
                caller.may_access_data(&id).await?;
                let request = KeyValueRequest::parse(&parts.method, rest, query, body).await?;
                let snapshot = self.read(caller, &id).await?;
                let (content_type, body) =
                    keyvalue::execute(&*self.key_values, &caller.privileged(), &id, snapshot, request)
                        .await?;
                Ok(respond(StatusCode::OK, content_type, body))
            }
            ("POST", [namespace, "apps", name, "rollback"]) => {
                self.roll_back(caller, &AppId::new(namespace, name)?, query).await
            }
            ("POST", [namespace, "apps", name, "sql"]) => {
                let result = self.sql.execute(caller, &AppId::new(namespace, name)?, query, body).await?;
                Ok(respond(StatusCode::OK, "application/json", result))
            }
            ("POST", [namespace, "apps", name, "sql", "revert"]) => {
                Ok(ok(&self.sql.revert(caller, &AppId::new(namespace, name)?, query).await?))
            }
            (_, [_, "apps", _, "sql"] | [_, "apps", _, "sql", "revert"]) => Err(Status::method_unknown()),
            (method, [namespace, "apps", name, "backups", rest @ ..]) => {
                query.finish()?;
                self.route_backups(caller, &AppId::new(namespace, name)?, method, rest).await
            ("POST", [namespace, "apps", name, "restore"]) => {
                let (id, shared) = (AppId::new(namespace, name)?, (&self.journal, &self.backups));
                let restore = crate::restore::handle(caller, shared, &id, query, (&parts.headers, body));
                let restored = Box::pin(restore).await?;
                Ok(ok(&json!(restored)))
            }
            ("POST", [namespace, "modules", name, "inspect"]) => {
                query.finish()?;
                let module = self.uploads.receive(caller, &AppId::new(namespace, name)?, body).await?;
                Ok(ok(&self.uploads.inspect(caller, namespace, module).await?))
            }
            (_, [""] | [_, "apps"] | [_, "apps", _] | [_, "apps", _, "logs" | "rollback"]) => {
                Err(Status::method_unknown())
            }
            _ => Err(Status::no_such_path()),
        }
    }

    async fn get(&self, caller: &Caller<'_>, id: &AppId, query: Query) -> Result<Response<Body>, Status> {
        let timeout = wait_parameters(caller, id, query).await?;
        Ok(ok(&json!(wait::finish(caller, id, self.read(caller, id).await?, timeout).await?)))
    }

    async fn roll_back(
        &self,
        caller: &Caller<'_>,
        id: &AppId,
        mut query: Query,
    ) -> Result<Response<Body>, Status> {
        let revision = query.one("revision", "a number", |text| text.parse().ok())?;
        let timeout = wait_parameters(caller, id, query).await?;
        let snapshot = manage::roll_back(caller, id, self.read(caller, id).await?, revision).await?;
        Ok(ok(&json!(wait::finish(caller, id, snapshot, timeout).await?)))
    }

    async fn route_backups(
        &self,
        caller: &Caller<'_>,
        id: &AppId,
        method: &str,
        path: &[&str],
    ) -> Result<Response<Body>, Status> {
        let (namespace, claim) = (&id.namespace, &authorized_claim(caller, id).await?);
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

fn check_client(user: &UserInfo, parts: &Parts) -> Result<(), Status> {
    // Requests on a node's behalf would be free of the restrictions that are tied to its certificate.
    if user.in_group("system:nodes") {
        return Err(Status::failure(403, "Forbidden", "nodes may not use the applications API"));
    }
    // Browsers attach client certificates regardless of the requesting site.
    if parts.headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site" || site == "same-site") {
        return Err(Status::failure(403, "Forbidden", "cross-origin requests are not allowed"));
    }
    Ok(())
}

async fn discard(body: Body) {
    let mut body = Limited::new(body, DISCARDED_BYTES_MAX);
    while let Some(Ok(_)) = body.frame().await {}
}

fn ok(value: &Value) -> Response<Body> {
    encode(StatusCode::OK, value)
}

/// Indents the JSON, since people read these responses in terminals.
fn encode(code: StatusCode, value: &Value) -> Response<Body> {
    respond(code, "application/json", format!("{value:#}\n").into())
}

fn failure(status: &Status) -> Response<Body> {
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = encode(code, &json!(status));
    if let Some(seconds) = status.details.as_ref().map(|it| it.retry_after_seconds).filter(|it| *it > 0) {
        response.headers_mut().insert(RETRY_AFTER, seconds.into());
    }
    response
}

fn respond(code: StatusCode, content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    // Logs are written by tenants, and share their origin with the console.
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Options;
    use crate::rollout::{App, Revision};

    #[test]
    fn openapi_document_lists_every_option_and_field() {
        let document: Value = serde_json::from_str(OPENAPI).unwrap();
        let keys = |value: &Value| {
            value.as_object().unwrap().keys().cloned().collect::<std::collections::BTreeSet<_>>()
        };
        let all =
            "host=a&port=1&env=A=b&secret=a&configMap=a&arg=a&cpu=1&memory=1&scaleToZero=1s&issuer=acme";
        let options = Options { replicas: Some(1), ..Options::parse(&mut Query::parse(all)).unwrap() };
        let operation = &document["paths"]["/coracle/v1/namespaces/{namespace}/apps/{name}"]["put"];
        for name in keys(&json!(options)) {
            assert!(
                operation["parameters"].as_array().unwrap().iter().any(|it| it["name"] == *name),
                "{name}"
            );
        }
        let app = App {
            message: Some(String::new()),
            url: Some(String::new()),
            revisions: vec![Revision { revision: 1, image: String::new() }],
            warnings: vec![String::new()],
            ..App::default()
        };
        assert_eq!(keys(&json!(app)), keys(&document["components"]["schemas"]["App"]["properties"]));
    }
}
