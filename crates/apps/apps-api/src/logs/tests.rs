//! Tests races that a real cluster cannot reproduce reliably, with a scripted API server.

use std::future::pending;
use std::time::Duration;

use coracle_api::user::UserInfo;
use coracle_apps_types::Backup;
use futures::future::BoxFuture;
use http::{Request, Response};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::backends::{KeyValueRequest, KeyValueResponse, KeyValues, VolumeBackups};
use crate::caller::{ApiServer, Handler};
use crate::shared::Shared;

#[tokio::test]
async fn follows_a_pod_that_is_deleted_before_the_watch_starts() {
    let requested = Mutex::new(HashSet::new());
    let handler: Handler = Arc::new(move |request| match respond(&request, &mut requested.lock()) {
        Some(body) => ready(Ok(Response::new(body.into()))).boxed(),
        None => pending().boxed(),
    });
    let server = Arc::new(Server { user: UserInfo::new("admin", [UserInfo::MASTERS]), handler });
    let caller = Caller::new(server.clone(), Arc::new(Shared::new(server.clone(), server, Arc::default())));
    let app =
        json!({"metadata": {"namespace": "default", "name": "web", "uid": "1"}, "spec": {"image": "web"}});
    let request = LogRequest::new(LogOptions { follow: true, ..LogOptions::default() }).unwrap();

    let body = open(&caller, serde_json::from_value(app).unwrap(), &request).await.unwrap();
    let mut chunks = body.into_data_stream();
    let mut text = Vec::new();
    while !text.ends_with(b"last\n") {
        let chunk = tokio::time::timeout(Duration::from_secs(30), chunks.next()).await;
        text.extend(chunk.expect("the last line is missing").unwrap().unwrap());
    }
    assert_eq!(text, b"[web-1] first\n[web-1] last\n");
}

/// The pod writes its last line and is deleted once each path has been `requested`. Watches get no response.
fn respond(request: &Request<Body>, requested: &mut HashSet<String>) -> Option<String> {
    const FIRST: &str = "web-1 2026-01-02T03:04:05Z first\n";
    const LAST: &str = "web-1 2026-01-02T03:04:06Z last\n";
    let is_watch = request.uri().query().is_some_and(|query| query.contains("watch=true"));
    let path = request.uri().path().strip_prefix("/api/v1/")?;
    let exists = requested.insert(path.to_owned());
    match path {
        "namespaces/default/pods" if !is_watch => {
            let pod = json!({
                "metadata": {"name": "web-1", "annotations": {RETAIN_LOGS_AS: "1"}},
                "spec": {"nodeName": "node", "containers": []},
            });
            let pods = if exists { vec![pod] } else { Vec::new() };
            Some(json!({"metadata": {"resourceVersion": "1"}, "items": pods}).to_string())
        }
        "namespaces/default/pods/web-1/log" => Some(String::new()),
        "nodes/node" => Some("{}".to_owned()),
        "nodes/node/proxy/retainedLogs/default/1/web" => {
            Some(if exists { FIRST.to_owned() } else { [FIRST, LAST].concat() })
        }
        _ => None,
    }
}

/// Authorizes everything, and has no data.
struct Server {
    user: UserInfo,
    handler: Handler,
}

type Reply<'a, T> = BoxFuture<'a, Result<T, Status>>;

impl ApiServer for Server {
    fn user(&self) -> &UserInfo {
        &self.user
    }

    fn authorize(&self, _: &'static str, _: (&str, &str), _: &str, _: Option<&str>) -> Reply<'_, ()> {
        ready(Ok(())).boxed()
    }

    fn handler(&self) -> Handler {
        self.handler.clone()
    }

    fn authorized_handler(&self) -> Handler {
        self.handler.clone()
    }

    fn validate(&self, _: Bytes) -> Reply<'_, bool> {
        unreachable!()
    }

    fn describe(&self, _: Bytes) -> Reply<'_, Value> {
        unreachable!()
    }

    fn stopping(&self) -> CancellationToken {
        CancellationToken::new()
    }
}

impl KeyValues for Server {
    fn execute(&self, _: &AppId, _: KeyValueRequest) -> Reply<'_, KeyValueResponse> {
        unreachable!()
    }

    fn delete_all(&self, _: &AppId) -> Reply<'_, bool> {
        unreachable!()
    }
}

impl VolumeBackups for Server {
    fn list(&self, _: &str, _: &str) -> Reply<'_, Vec<Backup>> {
        unreachable!()
    }

    fn create(&self, _: &str, _: &str) -> Reply<'_, Backup> {
        unreachable!()
    }

    fn open(&self, _: &str, _: &str, _: &str) -> Reply<'_, Body> {
        unreachable!()
    }
}
