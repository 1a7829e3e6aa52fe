//! Finds the images of the cluster's registry that workloads name, by listing them in all namespaces.
//!
//! Any string in a workload can name an image, and any custom resource can be a workload.

use std::collections::HashSet;

use coracle_apps_types::{App, GROUP, Run};
use coracle_images::{CLUSTER_REGISTRY, Reference};
use coracle_json::FromJson as _;
use futures::future::BoxFuture;
use k8s_openapi::Resource as _;
use serde_json::Value;

/// Objects per page of a list, which bounds the memory for a large cluster.
const PAGE_OBJECTS: u32 = 64;
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
/// The built-in workloads that the collector watches. Owners come before the objects that they create, so that an image
/// that is handed on is not missed.
const WATCHED: [&str; 9] = [
    "/apis/apps/v1/deployments",
    "/apis/apps/v1/replicasets",
    "/apis/apps/v1/statefulsets",
    "/apis/apps/v1/daemonsets",
    "/apis/apps/v1/controllerrevisions",
    "/apis/batch/v1/cronjobs",
    "/apis/batch/v1/jobs",
    "/api/v1/replicationcontrollers",
    "/api/v1/pods",
];
/// The built-in workloads that no controller caches.
const UNWATCHED: [&str; 2] = ["/api/v1/podtemplates", "/apis/core.spinkube.dev/v1alpha1/spinapps"];

/// Lists the images that any workload names, even one without replicas or a revision that is retained for rollback.
///
/// # Errors
/// If a kind that the cluster serves cannot be listed.
pub fn images_in_use(client: &kube::Client) -> BoxFuture<'_, Result<HashSet<Reference>, kube::Error>> {
    Box::pin(async move {
        let mut images = in_unwatched_kinds(client).await?;
        for plural in ["apps", "releases"] {
            images.extend(list(client, &format!("/apis/{}/{plural}", App::API_VERSION), images_of).await?);
        }
        images.extend(list(client, &format!("/apis/{}/runs", Run::API_VERSION), images_of_run).await?);
        for collection in WATCHED {
            images.extend(list(client, collection, images_of).await?);
        }
        Ok(images)
    })
}

/// Lists the images in [`UNWATCHED`] and in custom resources.
pub(crate) async fn in_unwatched_kinds(client: &kube::Client) -> Result<HashSet<Reference>, kube::Error> {
    let mut collections = list(client, DEFINITIONS, collection_of).await?;
    collections.extend(UNWATCHED.map(str::to_owned));

    let mut images = HashSet::new();
    for collection in &collections {
        images.extend(list(client, collection, images_of).await?);
    }
    Ok(images)
}

/// Parses the images that are in the cluster's registry.
pub(crate) fn in_registry(images: Vec<&str>) -> Vec<Reference> {
    let images = images.into_iter().filter(|image| image.starts_with(CLUSTER_REGISTRY));
    let images = images.filter_map(|image| image.parse::<Reference>().ok());
    images.filter(|image| image.domain() == CLUSTER_REGISTRY).collect()
}

/// All strings in a value.
pub(crate) fn strings(value: &Value) -> Vec<&str> {
    match value {
        Value::String(text) => vec![text],
        Value::Array(items) => items.iter().flat_map(strings).collect(),
        Value::Object(fields) => fields.values().flat_map(strings).collect(),
        _ => Vec::new(),
    }
}

/// Reads a collection page by page, and keeps what `select` takes from each object. One that is not served is empty.
async fn list<T>(
    client: &kube::Client,
    collection: &str,
    select: fn(&Value) -> Vec<T>,
) -> Result<Vec<T>, kube::Error> {
    let mut found = Vec::new();
    let mut token = String::new();
    loop {
        let path = format!("{collection}?limit={PAGE_OBJECTS}&continue={token}");
        let request = http::Request::get(path).body(Vec::new()).map_err(kube::Error::HttpError)?;
        let page = match client.request::<Value>(request).await {
            Err(kube::Error::Api(status)) if status.code == 404 => return Ok(found),
            page => page?,
        };
        found.extend(page["items"].as_array().into_iter().flatten().flat_map(select));

        match page["metadata"]["continue"].as_str() {
            None | Some("") => return Ok(found),
            Some(next) => token = form_urlencoded::byte_serialize(next.as_bytes()).collect(),
        }
    }
}

fn images_of(object: &Value) -> Vec<Reference> {
    in_registry(strings(object))
}

/// A Run that cannot be decoded retains every image that it mentions.
fn images_of_run(object: &Value) -> Vec<Reference> {
    match Run::from_value(object) {
        Ok(run) => in_registry(run.images()),
        Err(_) => images_of(object),
    }
}

/// The path of a definition's objects, unless they are not served or are Apps, Releases or Runs. The storage version needs
/// no conversion webhook.
fn collection_of(definition: &Value) -> Vec<String> {
    let spec = &definition["spec"];
    let served =
        spec["versions"].as_array().into_iter().flatten().filter(|version| version["served"] == true);
    let Some(version) = served.max_by_key(|version| version["storage"] == true) else { return Vec::new() };
    match (spec["group"].as_str(), version["name"].as_str(), spec["names"]["plural"].as_str()) {
        (Some(group), Some(version), Some(plural)) if group != GROUP => {
            vec![format!("/apis/{group}/{version}/{plural}")]
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_run_retains_its_module_and_data_but_not_its_arguments() {
        let image = |name: &str| format!("coracle.local/a/{name}:upload-1");
        let mut run = json!({
            "spec": {"module": image("module"), "task": {"args": [image("argument")]}},
            "status": {"output": {"data": {"image": image("run.data")}}},
        });
        let found = images_of_run(&run);
        assert_eq!(found.iter().map(Reference::path).collect::<Vec<_>>(), ["a/module", "a/run.data"]);

        run["spec"]["kind"] = "Unknown".into();
        assert_eq!(images_of_run(&run).len(), 3);
    }
}
