//! `sample-apiserver`: an extension API server that serves `flunders` in `wardle.example.com/v1alpha1`. It
//! stores objects in memory and supports neither authentication nor watches.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::SystemTime;

use serde_json::{Value, json};

use crate::flags::Flags;
use crate::host::stopped;
use crate::http::{Request, Response, serve_with};
use crate::log::log;
use crate::{CommandResult, tls};

const GROUP: &str = "wardle.example.com";
const VERSION: &str = "v1alpha1";
const API_VERSION: &str = "wardle.example.com/v1alpha1";
/// Maximum number of stored objects. Further creates are rejected.
const OBJECTS_MAX: usize = 10_000;

/// `sample-apiserver --tls-cert-file FILE --tls-private-key-file FILE [--secure-port 443]`
pub async fn main(args: &[String]) -> CommandResult {
    let unused = ["etcd-servers", "audit-log-path", "audit-log-maxage", "audit-log-maxbackup"];
    let flags = Flags::parse(
        args,
        &[&unused[..], &["tls-cert-file", "tls-private-key-file", "secure-port"]].concat(),
        &[],
    )?;
    for flag in unused.iter().filter(|flag| flags.text(flag).is_some()) {
        log!("--{flag} has no effect: objects are in memory, and there is no audit log");
    }
    let file = |flag: &str| flags.text(flag).ok_or_else(|| format!("--{flag} is required"));
    let tls = tls::config(file("tls-cert-file")?, file("tls-private-key-file")?)?;
    let flunders = RefCell::new(Flunders::default());
    let handler = move |request| std::future::ready(route(&mut flunders.borrow_mut(), &request));
    serve_with(flags.value("secure-port", 443)?, Some(tls), handler).await
}

/// A placeholder for the etcd sidecar in the sample API server's pod.
pub async fn etcd() -> CommandResult {
    log!("started etcd placeholder; the sample API server stores objects in memory");
    stopped().await;
    Ok(0)
}

fn route(flunders: &mut Flunders, request: &Request) -> Response {
    let path = request.path();
    let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    let (namespace, name) = match segments[..] {
        ["healthz" | "livez" | "readyz"] => return Response::ok("ok"),
        ["apis"] => {
            return reply(200, &json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": [group()]}));
        }
        ["apis", GROUP] => return reply(200, &group()),
        ["apis", GROUP, VERSION] => return reply(200, &resources()),
        ["apis", GROUP, VERSION, "flunders"] => (None, None),
        ["apis", GROUP, VERSION, "namespaces", namespace, "flunders"] => (Some(namespace), None),
        ["apis", GROUP, VERSION, "namespaces", namespace, "flunders", name] => (Some(namespace), Some(name)),
        _ => return failure(404, "NotFound", "the server could not find the requested resource"),
    };
    if ["watch", "labelSelector", "fieldSelector"].iter().any(|option| !request.value(option).is_empty()) {
        return failure(400, "BadRequest", "watches and selectors are not supported");
    }
    match (request.method.as_str(), namespace, name) {
        ("GET", namespace, None) => reply(200, &flunders.list(namespace)),
        ("POST", Some(namespace), None) => flunders.create(namespace, &request.body),
        ("GET", Some(namespace), Some(name)) => found(name, flunders.objects.get(&key(namespace, name))),
        ("DELETE", Some(namespace), Some(name)) => found(name, flunders.delete(namespace, name).as_ref()),
        _ => failure(
            405,
            "MethodNotAllowed",
            "the server does not allow this method on the requested resource",
        ),
    }
}

#[derive(Default)]
struct Flunders {
    /// Objects keyed by namespace and name.
    objects: BTreeMap<(String, String), Value>,
    /// Incremented on every write.
    revision: u64,
}

impl Flunders {
    fn list(&self, namespace: Option<&str>) -> Value {
        let objects = self
            .objects
            .iter()
            .filter(|((object_namespace, _), _)| namespace.is_none_or(|wanted| wanted == object_namespace));
        let items: Vec<&Value> = objects.map(|(_, object)| object).collect();
        let metadata = json!({"resourceVersion": self.revision.to_string()});
        json!({"kind": "FlunderList", "apiVersion": API_VERSION, "metadata": metadata, "items": items})
    }

    fn create(&mut self, namespace: &str, body: &[u8]) -> Response {
        let mut object: Value = serde_json::from_slice(body).unwrap_or_default();
        let name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        if name.is_empty() || object["kind"] != "Flunder" || object["apiVersion"] != API_VERSION {
            return failure(
                400,
                "BadRequest",
                "invalid request body: expected a JSON Flunder with metadata.name",
            );
        }
        if self.objects.contains_key(&key(namespace, &name)) {
            return failure(409, "AlreadyExists", &format!("flunders.{GROUP} {name:?} already exists"));
        }
        if self.objects.len() >= OBJECTS_MAX {
            return failure(403, "Forbidden", "object limit reached");
        }
        self.revision += 1;
        let metadata = &mut object["metadata"];
        metadata["namespace"] = json!(namespace);
        metadata["resourceVersion"] = json!(self.revision.to_string());
        metadata["creationTimestamp"] =
            json!(humantime::format_rfc3339_seconds(SystemTime::now()).to_string());
        reply(201, self.objects.entry(key(namespace, &name)).or_insert(object))
    }

    fn delete(&mut self, namespace: &str, name: &str) -> Option<Value> {
        let object = self.objects.remove(&key(namespace, name))?;
        self.revision += 1;
        Some(object)
    }
}

fn key(namespace: &str, name: &str) -> (String, String) {
    (namespace.to_owned(), name.to_owned())
}

fn group() -> Value {
    let version = json!({"groupVersion": API_VERSION, "version": VERSION});
    json!({"kind": "APIGroup", "apiVersion": "v1", "name": GROUP, "versions": [version], "preferredVersion": version})
}

fn resources() -> Value {
    let flunders = json!({"name": "flunders", "singularName": "flunder", "kind": "Flunder", "namespaced": true,
        "verbs": ["create", "delete", "get", "list"]});
    json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": API_VERSION, "resources": [flunders]})
}

fn found(name: &str, object: Option<&Value>) -> Response {
    let absent = || failure(404, "NotFound", &format!("flunders.{GROUP} {name:?} not found"));
    object.map_or_else(absent, |object| reply(200, object))
}

fn failure(code: u16, reason: &str, message: &str) -> Response {
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "code": code,
        "reason": reason, "message": message});
    reply(code, &status)
}

fn reply(code: u16, body: &Value) -> Response {
    Response::new(code, body.to_string()).with("Content-Type", "application/json")
}
