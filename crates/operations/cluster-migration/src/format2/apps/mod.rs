//! Converts the applications that were stored as Deployments to Apps and Releases.
//!
//! | Module | Job |
//! |---|---|
//! | `objects` | The objects of a namespace, and writes to them |
//! | `old` | Finds an application's objects, and decodes its options and the records of its releases |
//! | `edits` | Reads the settings from those objects, which users may have changed with kubectl |
//! | `history` | Derives the Releases and their Secrets |
//! | `plan` | The writes of each step |

mod edits;
mod history;
mod objects;
mod old;
mod plan;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_api::meta;
use coracle_apps_types::names::{self, restore};
use coracle_json::FromJson as _;
use http::header::CONTENT_TYPE;
use http::{Method, Request};
use jiff::Timestamp;
use serde_json::{Value, json};

use self::history::Traits;
use self::objects::{CLAIM, DEPLOYMENT, Kind, NAMESPACE, NAMESPACED, Objects, SECRET, VOLUME, Verb, Write};
use self::old::MANAGER;
use self::plan::Step;

/// The time for running controllers to observe a step. Their caches of different kinds do not advance together.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// Explains what cannot be converted.
pub(crate) async fn blockers(client: &kube::Client) -> Result<Vec<String>> {
    let mut blockers = Vec::new();
    for namespace in namespaces(client).await? {
        blockers.extend(plan::blockers(&read(client, &namespace).await?));
    }
    Ok(blockers)
}

/// Converts all applications. After an interruption, another call continues.
pub(crate) async fn convert(client: &kube::Client) -> Result<()> {
    let namespaces = namespaces(client).await?;
    for step in Step::ALL {
        let mut has_written = false;
        for namespace in &namespaces {
            let taken = take(client, step, namespace).await;
            has_written |= taken
                .with_context(|| format!("failed to convert the applications in namespace {namespace}"))?;
        }
        if has_written && step.must_settle() {
            tokio::time::sleep(SETTLE_TIME).await;
        }
    }

    for namespace in &namespaces {
        let objects = read(client, namespace).await?;
        let is_done = old::applications(&objects).is_empty();
        ensure!(is_done, "an application in namespace {namespace} has changed during its conversion");
    }
    Ok(())
}

/// Whether an application with this name, its staged secrets or its retained volume have yet to be converted.
pub(crate) async fn exists(client: &kube::Client, namespace: &str, name: &str) -> Result<bool> {
    // An invalid name could change the selector.
    if coracle_apps_types::validation::validate_name(name).is_err() {
        return Ok(false);
    }

    let selector = format!("{},{}={name}", old_selector(), names::NAME_LABEL);
    let candidates =
        [(DEPLOYMENT, name.to_owned()), (SECRET, old::staged(name)), (CLAIM, names::claim(name))];
    for (kind, wanted) in candidates {
        let found = list(client, kind, Some(namespace), &selector).await?;
        if found.iter().any(|object| meta::name(object) == wanted) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Takes one step in a namespace. Returns whether it had anything to write.
async fn take(client: &kube::Client, step: Step, namespace: &str) -> Result<bool> {
    let objects = read(client, namespace).await?;
    let blockers = plan::blockers(&objects);
    ensure!(blockers.is_empty(), "{}", blockers.join("; "));

    let mut traits = Traits::new();
    if step == Step::Record {
        for image in plan::images(&objects) {
            let declared = coracle_apps_controller::image_traits(client, namespace, &image).await;
            traits.insert(image, declared.map_err(|message| anyhow!(message))?.unwrap_or_default());
        }
    }

    let writes = plan::writes(step, &objects, &traits, Timestamp::now())?;
    for write in &writes {
        let sent = send(client, namespace, write).await;
        sent.with_context(|| format!("failed to write {} {}", write.kind.name, write.name))?;
    }
    Ok(!writes.is_empty())
}

/// The namespaces that have objects of old applications.
async fn namespaces(client: &kube::Client) -> Result<BTreeSet<String>> {
    let mut namespaces = BTreeSet::new();
    for kind in [DEPLOYMENT, SECRET, CLAIM] {
        let found = list(client, kind, None, &old_selector()).await?;
        namespaces.extend(found.iter().map(|object| meta::namespace(object).to_owned()));
    }
    Ok(namespaces)
}

/// A namespace that is being deleted accepts no new objects, and counts as empty.
async fn read(client: &kube::Client, namespace: &str) -> Result<Objects> {
    let mut objects = Objects::default();
    let found = list(client, NAMESPACE, None, &format!("kubernetes.io/metadata.name={namespace}")).await?;
    if found.iter().any(meta::is_deleting) {
        return Ok(objects);
    }

    for kind in NAMESPACED {
        objects.0.insert(kind.name, list(client, kind, Some(namespace), "").await?);
    }
    let switching = format!("{}={}", restore::STATE, restore::SWITCHING);
    objects.0.insert(VOLUME.name, list(client, VOLUME, None, &switching).await?);
    Ok(objects)
}

async fn list(
    client: &kube::Client,
    kind: Kind,
    namespace: Option<&str>,
    selector: &str,
) -> Result<Vec<Value>> {
    let path = format!("{}?labelSelector={}", kind.path(namespace), selector.replace('=', "%3D"));
    let context = || format!("failed to list {}", kind.plural);
    let text = client.request_text(Request::get(path).body(Vec::new())?).await.with_context(context)?;
    Ok(kube::api::ObjectList::<Value>::from_json(&text).with_context(context)?.items)
}

async fn send(client: &kube::Client, namespace: &str, write: &Write) -> Result<()> {
    const JSON: &str = "application/json";
    const MERGE_PATCH: &str = "application/merge-patch+json";

    let collection = write.kind.path(Some(namespace));
    let path = format!("{collection}/{}", write.name);
    let mut body = write.body.clone();
    let (method, path, media_type) = match write.verb {
        Verb::Create => (Method::POST, collection, JSON),
        Verb::Merge => (Method::PATCH, path, MERGE_PATCH),
        Verb::MergeStatus => (Method::PATCH, format!("{path}/status"), MERGE_PATCH),
        Verb::ReplaceSpec => {
            body = json!([{"op": "add", "path": "/spec", "value": write.body}]);
            (Method::PATCH, path, "application/json-patch+json")
        }
        Verb::Delete => (Method::DELETE, path, JSON),
    };

    let request = Request::builder().method(method).uri(path).header(CONTENT_TYPE, media_type);
    match coracle_client::send(client, request.body(body.to_string().into_bytes())?).await {
        // Controllers delete pods, ReplicaSets and expired releases at any time.
        Err(kube::Error::Api(status)) if status.is_not_found() && write.verb != Verb::Create => Ok(()),
        result => Ok(result?),
    }
}

fn old_selector() -> String {
    format!("{}={MANAGER}", names::MANAGED_BY.0)
}
