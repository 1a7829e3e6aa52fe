//! A minimal fake API server: in-memory objects, resourceVersions, streaming lists and watches. It can
//! simulate an outage for individual clients.
//!
//! Only tests depend on it, which is why it may panic.

use std::collections::{BTreeMap, HashSet};
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::{Method, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use kube::client::Body;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::mpsc;

/// Cluster-scoped resources.
const CLUSTER_SCOPED: [&str; 10] = [
    "certificatesigningrequests",
    "clusterroles",
    "flowschemas",
    "namespaces",
    "nodes",
    "persistentvolumes",
    "prioritylevelconfigurations",
    "storageclasses",
    "validatingadmissionpolicies",
    "apiservices",
];

type HttpResponse = Response<http_body_util::combinators::UnsyncBoxBody<Bytes, Infallible>>;

/// The server. Cheap to clone.
#[derive(Clone, Default)]
pub struct FakeApi {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// By kind's plural, namespace and name.
    objects: BTreeMap<(String, String, String), Value>,
    revision: u64,
    watchers: Vec<(String, mpsc::UnboundedSender<Value>)>,
    unavailable: HashSet<&'static str>,
    watches: usize,
    lists_expire: bool,
}

impl FakeApi {
    /// A client identified by `name` for [`Self::set_unavailable`].
    pub fn client(&self, name: &'static str) -> kube::Client {
        let api = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let api = api.clone();
            async move { Ok::<_, Infallible>(api.handle(name, request).await) }
        });
        kube::Client::new(service, "default")
    }

    /// Sets whether every request of the named client fails with 503.
    pub fn set_unavailable(&self, name: &'static str, is_unavailable: bool) {
        let mut state = self.state.lock();
        if is_unavailable {
            state.unavailable.insert(name)
        } else {
            state.unavailable.remove(name)
        };
    }

    /// Stores an object as another client would; in the namespace `default`, unless it names one.
    ///
    /// # Panics
    /// If it has no name.
    pub fn put(&self, plural: &str, object: Value) {
        self.state.lock().store(key(plural, &object), object);
    }

    /// Deletes the object with the name and namespace of `object`.
    ///
    /// # Panics
    /// If it does not exist.
    pub fn delete(&self, plural: &str, object: &Value) {
        self.state.lock().delete(&key(plural, object));
    }

    /// The names of all objects of a kind.
    pub fn names(&self, plural: &str) -> Vec<String> {
        let state = self.state.lock();
        state.objects.keys().filter(|key| key.0 == plural).map(|key| key.2.clone()).collect()
    }

    /// Sets whether streaming lists fail with 410 before they complete.
    pub fn set_lists_expire(&self, expire: bool) {
        self.state.lock().lists_expire = expire;
    }

    /// Deletes all objects without events, and tells watchers that they are ahead, as after a restore.
    pub fn roll_back(&self) {
        let mut state = self.state.lock();
        state.objects.clear();
        for (_, watcher) in &state.watchers {
            let _ = watcher.send(json!({ "type": "ERROR", "object": {
                "kind": "Status", "apiVersion": "v1", "status": "Failure",
                "code": 504, "reason": "Timeout", "message": "Too large resource version: 9, current: 1",
            }}));
        }
    }

    /// The number of watches started so far.
    pub fn watch_count(&self) -> usize {
        self.state.lock().watches
    }

    async fn handle(&self, client: &'static str, request: Request<Body>) -> HttpResponse {
        if self.state.lock().unavailable.contains(client) {
            return error_response(StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable");
        }
        let method = request.method().clone();
        let uri = request.uri().clone();
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let skipped = if uri.path().starts_with("/apis/") { 4 } else { 3 };
        let mut segments: Vec<String> = uri.path().split('/').skip(skipped).map(str::to_owned).collect();
        let mut namespace = String::new();
        if segments.len() > 2 && segments[0] == "namespaces" {
            namespace = segments.remove(1);
            segments.remove(0);
        }
        let plural = segments.remove(0);
        let mut state = self.state.lock();
        if uri.query().unwrap_or_default().contains("watch=") {
            return state.watch(&plural);
        }
        let name = segments.first().cloned();
        let key = (plural, namespace, name.unwrap_or_default());
        let version = |object: &Value| object["metadata"]["resourceVersion"].as_str().map(str::to_owned);
        match (method, state.objects.get(&key).cloned()) {
            (Method::POST, _) => {
                let meta = &body["metadata"];
                let generated =
                    format!("{}{}", meta["generateName"].as_str().unwrap_or_default(), state.revision);
                let name = meta["name"].as_str().map_or(generated, str::to_owned);
                let key = (key.0, key.1, name);
                if state.objects.contains_key(&key) {
                    return error_response(StatusCode::CONFLICT, "AlreadyExists");
                }
                json_response(&state.store(key, body))
            }
            (_, None) => error_response(StatusCode::NOT_FOUND, "NotFound"),
            (Method::GET, Some(found)) => json_response(&found),
            (Method::PUT, Some(found)) if version(&body).is_some_and(|v| Some(v) != version(&found)) => {
                error_response(StatusCode::CONFLICT, "Conflict")
            }
            (Method::PUT, Some(_)) => json_response(&state.store(key, body)),
            (_, Some(_)) => error_response(StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed"),
        }
    }
}

fn key(plural: &str, object: &Value) -> (String, String, String) {
    let meta = &object["metadata"];
    let default = if CLUSTER_SCOPED.contains(&plural) { "" } else { "default" };
    let namespace = meta["namespace"].as_str().unwrap_or(default);
    (plural.to_owned(), namespace.to_owned(), meta["name"].as_str().unwrap().to_owned())
}

impl State {
    fn store(&mut self, key: (String, String, String), mut object: Value) -> Value {
        self.revision += 1;
        let meta = &mut object["metadata"];
        meta["resourceVersion"] = self.revision.to_string().into();
        if !key.1.is_empty() {
            meta["namespace"] = key.1.clone().into();
        }
        meta["name"] = key.2.clone().into();
        let existing = self.objects.get(&key).map(|existing| existing["metadata"]["uid"].clone());
        let kind = if existing.is_some() { "MODIFIED" } else { "ADDED" };
        meta["uid"] = existing.unwrap_or_else(|| format!("uid-{}", self.revision).into());
        self.broadcast(&key.0, kind, &object);
        self.objects.insert(key, object.clone());
        object
    }

    fn delete(&mut self, key: &(String, String, String)) {
        let mut object = self.objects.remove(key).unwrap();
        self.revision += 1;
        object["metadata"]["resourceVersion"] = self.revision.to_string().into();
        self.broadcast(&key.0, "DELETED", &object);
    }

    fn broadcast(&mut self, kind: &str, event_type: &str, object: &Value) {
        let event = json!({ "type": event_type, "object": object });
        self.watchers.retain(|(plural, watcher)| plural != kind || watcher.send(event.clone()).is_ok());
    }

    /// Serves a streaming list, followed by watch events.
    fn watch(&mut self, plural: &str) -> HttpResponse {
        self.watches += 1;
        let (sender, receiver) = mpsc::unbounded_channel();
        for (_, object) in self.objects.iter().filter(|(key, _)| key.0 == plural) {
            let _ = sender.send(json!({ "type": "ADDED", "object": object }));
        }
        if self.lists_expire {
            let _ = sender.send(json!({ "type": "ERROR", "object": {
                "kind": "Status", "apiVersion": "v1", "status": "Failure",
                "code": 410, "reason": "Expired", "message": "too old",
            }}));
        }
        let _ = sender.send(
            json!({ "type": "BOOKMARK", "object": { "kind": "x", "apiVersion": "v1", "metadata": {
                "resourceVersion": self.revision.to_string(),
                "annotations": { "k8s.io/initial-events-end": "true" },
            }}}),
        );
        self.watchers.push((plural.to_owned(), sender));
        let events = stream::unfold(receiver, |mut receiver| async {
            let event: Value = receiver.recv().await?;
            // The type comes first, as from any API server.
            Some((format!("{{\"type\":{},\"object\":{}}}\n", event["type"], event["object"]), receiver))
        });
        let frames = events.map(|line| Ok(Frame::data(Bytes::from(line))));
        Response::new(StreamBody::new(frames).boxed_unsync())
    }
}

fn json_response(value: &Value) -> HttpResponse {
    let bytes = Bytes::from(value.to_string());
    Response::new(http_body_util::Full::new(bytes).boxed_unsync())
}

fn error_response(code: StatusCode, reason: &str) -> HttpResponse {
    let mut response = json_response(&json!({
        "kind": "Status", "apiVersion": "v1", "status": "Failure",
        "code": code.as_u16(), "reason": reason, "message": reason,
    }));
    *response.status_mut() = code;
    response
}
