//! `webhook` and `crd-conversion-webhook`: admission and conversion webhooks. The conformance tests depend on
//! their exact rules, patches and messages.

use std::time::Duration;

use base64ct::{Base64, Encoding as _};
use serde_json::{Value, json};
use wstd::task::sleep;

use crate::CommandResult;
use crate::flags::Flags;
use crate::host::forever;
use crate::http::{Request, Response, serve_with};
use crate::log::log;
use crate::tls;

/// The delay of `/always-allow-delay-5s`.
const DELAY: Duration = Duration::from_secs(5);
/// The label or data key that tests set to select the webhook's behavior.
const TEST_MARKER: &str = "webhook-e2e-test";

/// An admission decision.
enum Verdict {
    Allowed,
    /// Allowed, with one JSON Patch operation.
    Patched(Value),
    Denied(String),
}

impl Verdict {
    fn denied(reason: impl Into<String>) -> Self {
        Self::Denied(reason.into())
    }

    fn add(path: &str, value: Value) -> Self {
        Self::Patched(json!({ "op": "add", "path": path, "value": value }))
    }
}

const FLAGS: [&str; 4] = ["port", "tls-cert-file", "tls-private-key-file", "sidecar-image"];

async fn serve<F>(flags: &Flags, handler: impl Fn(Request) -> F + 'static) -> CommandResult
where
    F: Future<Output = Response> + 'static,
{
    let file = |name: &str| flags.text(name).ok_or_else(|| format!("--{name} is required"));
    let tls = tls::config(file("tls-cert-file")?, file("tls-private-key-file")?)?;
    serve_with(flags.value("port", 443)?, Some(tls), handler).await
}

/// `webhook --tls-cert-file FILE --tls-private-key-file FILE [--port 443] [--sidecar-image IMAGE]`
pub async fn admission(args: &[String]) -> CommandResult {
    let flags = Flags::parse(args, &FLAGS, &[])?;
    let sidecar = flags.text("sidecar-image").map(str::to_owned);
    serve(&flags, move |request| {
        let sidecar = sidecar.clone();
        async move { handle_request(&request, sidecar.as_deref()).await }
    })
    .await
}

async fn handle_request(request: &Request, sidecar: Option<&str>) -> Response {
    let path = request.path();
    if path == "/readyz" {
        return Response::ok("ok");
    }
    let review: Value = match serde_json::from_slice(&request.body) {
        Ok(review) => review,
        Err(error) => return Response::new(400, format!("Request could not be decoded: {error}\n")),
    };
    let review_request = &review["request"];
    log!(
        "{path}: {} {} {}/{}",
        review_request["operation"],
        review_request["resource"]["resource"],
        review_request["namespace"],
        review_request["name"]
    );
    let Some(verdict) = decide(&path, review_request, sidecar).await else {
        return Response::new(404, "404 page not found\n");
    };
    let mut response =
        json!({ "uid": review_request["uid"], "allowed": !matches!(verdict, Verdict::Denied(_)) });
    match verdict {
        Verdict::Allowed => {}
        Verdict::Patched(operation) => {
            response["patchType"] = json!("JSONPatch");
            response["patch"] = json!(Base64::encode_string(json!([operation]).to_string().as_bytes()));
        }
        Verdict::Denied(reason) => response["status"] = json!({ "message": reason }),
    }
    review_response(&review, response)
}

/// Wraps `response` in a review with the request's `apiVersion` and `kind`.
fn review_response(review: &Value, response: Value) -> Response {
    let review = json!({ "apiVersion": review["apiVersion"], "kind": review["kind"], "response": response });
    Response::ok(review.to_string()).with("Content-Type", "application/json")
}

/// Runs the webhook at `path`. Returns `None` for an unknown path.
async fn decide(path: &str, review_request: &Value, sidecar: Option<&str>) -> Option<Verdict> {
    let object = &review_request["object"];
    Some(match path {
        "/always-allow-delay-5s" => {
            sleep(DELAY.into()).await;
            Verdict::Allowed
        }
        "/always-deny" => Verdict::denied("this webhook denies all requests"),
        "/add-label" => add_label(&object["metadata"]["labels"]),
        "/pods" => admit_pod(object).await,
        "/pods/attach" => admit_attachment(review_request),
        "/mutating-pods" => add_init_container(object),
        "/mutating-pods-sidecar" => match sidecar {
            Some(image) => add_sidecar(object, image),
            None => Verdict::denied("No image specified by the sidecar-image parameter"),
        },
        "/configmaps" => admit_data(review_request, "configmap", "key and value"),
        "/custom-resource" => admit_data(review_request, "custom resource", "data"),
        "/mutating-configmaps" | "/mutating-custom-resource" => next_stage(&object["data"]),
        "/crd" if object["metadata"]["labels"][TEST_MARKER] == "webhook-disallow" => {
            Verdict::denied("the crd contains unwanted label")
        }
        "/crd" => Verdict::Allowed,
        _ => return None,
    })
}

fn add_label(labels: &Value) -> Verdict {
    match labels.as_object() {
        Some(labels) if labels.get("added-label").is_some_and(|value| value == "yes") => Verdict::Allowed,
        Some(labels) if !labels.is_empty() => Verdict::add("/metadata/labels/added-label", json!("yes")),
        _ => Verdict::add("/metadata/labels", json!({ "added-label": "yes" })),
    }
}

fn names(containers: &Value) -> impl Iterator<Item = &str> {
    containers.as_array().into_iter().flatten().filter_map(|container| container["name"].as_str())
}

async fn admit_pod(pod: &Value) -> Verdict {
    let mark = &pod["metadata"]["labels"][TEST_MARKER];
    if mark == "wait-forever" {
        // Never respond, so that the API server's timeout applies.
        forever().await;
    }
    let mut reasons = Vec::new();
    if mark == "webhook-disallow" {
        reasons.push("the pod contains unwanted label");
    }
    if names(&pod["spec"]["containers"]).any(|name| name.contains("webhook-disallow")) {
        reasons.push("the pod contains unwanted container name");
    }
    if reasons.is_empty() { Verdict::Allowed } else { Verdict::denied(reasons.join("; ")) }
}

fn admit_attachment(review_request: &Value) -> Verdict {
    let name = "to-be-attached-pod";
    let options = &review_request["object"];
    if review_request["name"] == name && options["stdin"] == true && options["container"] == "container1" {
        return Verdict::denied(format!("attaching to pod '{name}' is not allowed"));
    }
    Verdict::Allowed
}

fn add_init_container(pod: &Value) -> Verdict {
    let name = "webhook-added-init-container";
    let is_target = pod["metadata"]["name"] == "webhook-to-be-mutated";
    if !is_target || names(&pod["spec"]["initContainers"]).any(|existing| existing == name) {
        return Verdict::Allowed;
    }
    Verdict::add(
        "/spec/initContainers",
        json!([{ "name": name, "image": "webhook-added-image", "resources": {} }]),
    )
}

fn add_sidecar(pod: &Value, image: &str) -> Verdict {
    let name = "webhook-added-sidecar";
    if names(&pod["spec"]["containers"]).any(|existing| existing == name) {
        return Verdict::Allowed;
    }
    Verdict::add("/spec/containers/-", json!({ "name": name, "image": image, "resources": {} }))
}

/// Denies writes of objects marked `webhook-disallow` and deletion of objects marked `webhook-nondeletable`.
fn admit_data(review_request: &Value, kind: &str, unwanted: &str) -> Verdict {
    let is_deleted = review_request["operation"] == "DELETE";
    let mark = &review_request[if is_deleted { "oldObject" } else { "object" }]["data"][TEST_MARKER];
    match is_deleted {
        false if mark == "webhook-disallow" => {
            Verdict::denied(format!("the {kind} contains unwanted {unwanted}"))
        }
        true if mark == "webhook-nondeletable" => Verdict::denied(format!(
            "the {kind} cannot be deleted because it contains unwanted key and value"
        )),
        _ => Verdict::Allowed,
    }
}

/// Adds the next mutation stage. Each stage requires the previous one, which lets tests check webhook
/// ordering.
fn next_stage(data: &Value) -> Verdict {
    match () {
        () if data["mutation-stage-1"] == "yes" => Verdict::add("/data/mutation-stage-2", json!("yes")),
        () if data["mutation-start"] == "yes" => Verdict::add("/data/mutation-stage-1", json!("yes")),
        () => Verdict::Allowed,
    }
}

/// `crd-conversion-webhook --tls-cert-file FILE --tls-private-key-file FILE [--port 443]`
pub async fn conversion(args: &[String]) -> CommandResult {
    let flags = Flags::parse(args, &FLAGS[..3], &[])?;
    serve(&flags, |request| std::future::ready(convert_all(&request))).await
}

fn convert_all(request: &Request) -> Response {
    match request.path().as_str() {
        "/readyz" => return Response::ok("ok"),
        "/crdconvert" => {}
        _ => return Response::new(404, "404 page not found\n"),
    }
    let review: Value = match serde_json::from_slice(&request.body) {
        Ok(review) => review,
        Err(error) => return Response::new(400, format!("failed to deserialize body: {error}\n")),
    };
    let review_request = &review["request"];
    let version = review_request["desiredAPIVersion"].as_str().unwrap_or_default();
    let objects = review_request["objects"].as_array().into_iter().flatten();
    log!("/crdconvert: {} objects to {version}", objects.clone().count());
    let converted: Result<Vec<Value>, String> =
        objects.map(|object| convert(object.clone(), version)).collect();
    let response = match converted {
        Ok(objects) => {
            json!({ "uid": review_request["uid"], "convertedObjects": objects, "result": { "status": "Success" } })
        }
        Err(reason) => {
            json!({ "uid": review_request["uid"], "result": { "status": "Failure", "message": reason } })
        }
    };
    review_response(&review, response)
}

/// Converts the test resource between v1 (`hostPort`) and v2 (`host` and `port`).
fn convert(mut object: Value, version: &str) -> Result<Value, String> {
    let old = object["apiVersion"].as_str().unwrap_or_default().to_owned();
    let fields = object.as_object_mut().ok_or("invalid object: expected a JSON object")?;
    let mut take =
        |name: &str| fields.remove(name).map(|value| value.as_str().unwrap_or_default().to_owned());
    match (old.as_str(), version) {
        ("stable.example.com/v1", "stable.example.com/v2") => {
            if let Some(both) = take("hostPort") {
                let (host, port) =
                    both.split_once(':').ok_or_else(|| format!("invalid hostPort value `{both}`"))?;
                fields.insert("host".to_owned(), json!(host));
                fields.insert("port".to_owned(), json!(port));
            }
        }
        ("stable.example.com/v2", "stable.example.com/v1") => {
            let host = take("host");
            let port = take("port");
            if host.is_some() || port.is_some() {
                let both = format!("{}:{}", host.unwrap_or_default(), port.unwrap_or_default());
                fields.insert("hostPort".to_owned(), json!(both));
            }
        }
        _ => return Err(format!("unexpected conversion of {old:?} to {version:?}")),
    }
    fields.insert("apiVersion".to_owned(), json!(version));
    Ok(object)
}
