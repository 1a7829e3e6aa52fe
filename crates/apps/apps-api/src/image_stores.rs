//! Finds out what a release's image specifies about key-value stores.
//!
//! A server reads manifests, but does not unpack layers. If an image has files, a node reads its runtime configuration.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_apps_types::{Release, names};
use coracle_images::{CLUSTER_REGISTRY, Document, Reference, spin_application};
use coracle_objects::{device, object};
use coracle_util::lru::{self, LruCache};
use http::Request;
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;
use serde::Deserialize;

use crate::caller::Client;
use crate::id::AppId;

/// How many nodes are tried, and how long each may take, including a pull. The request then fails with 503.
const NODES_MAX: usize = 3;
const NODE_TIMEOUT: Duration = Duration::from_secs(15);
/// Runtime configurations that are remembered. The least recently used is evicted.
const CONFIGS_MAX: usize = 128;

/// The runtime configurations of images that are pinned to a digest, by namespace and image.
pub(crate) struct ImageConfigs(Mutex<LruCache<(String, String), Bytes>>);

/// What the cluster's registry shows about an image.
pub(crate) struct Outline {
    /// False if the image cannot contain a runtime configuration.
    pub(crate) may_have_files: bool,
    /// The only stores that a Spin application can open.
    pub(crate) spin_stores: Option<Vec<String>>,
}

impl Outline {
    pub(crate) async fn read(privileged: &Client, release: &Release) -> Result<Self, Status> {
        let unknown = Self { may_have_files: true, spin_stores: None };
        let image: Reference = release.image().parse().map_err(Status::internal)?;
        let (CLUSTER_REGISTRY, Some(digest)) = (image.domain(), image.digest()) else { return Ok(unknown) };

        let request = Request::get(format!("/v2/{}/manifests/{digest}", image.path()));
        let manifest = match privileged.send(request, Body::empty()).await {
            // The image may have been loaded on the nodes.
            Err(status) if status.code == 404 => return Ok(unknown),
            result => result?,
        };
        let Document::Image(manifest) = Document::parse(&manifest).map_err(Status::internal)? else {
            return Ok(unknown);
        };
        let may_have_files =
            manifest.layers().iter().any(|layer| layer.media_type().to_string().contains("tar"));
        let Some(locked) = spin_application(&manifest) else {
            return Ok(Self { may_have_files, spin_stores: None });
        };

        let request = Request::get(format!("/v2/{}/blobs/{}", image.path(), locked.digest()));
        let text = privileged.send(request, Body::empty()).await?;
        let app: LockedApp = serde_json::from_slice(&text).map_err(Status::internal)?;
        let stores = app.components.into_iter().flat_map(|component| component.metadata.key_value_stores);
        Ok(Self { may_have_files, spin_stores: Some(stores.collect()) })
    }
}

impl ImageConfigs {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(lru::new(CONFIGS_MAX)))
    }

    /// Returns the runtime configuration in a release's image, which is empty if there is none. 503 if no node responds.
    pub(crate) async fn get(
        &self,
        privileged: &Client,
        id: &AppId,
        release: &Release,
    ) -> Result<Bytes, Status> {
        let key = (id.namespace.clone(), release.image().to_owned());
        let known = self.0.lock().get(&key).cloned();
        if let Some(config) = known {
            return Ok(config);
        }

        let config = read_on_node(privileged, id, release).await?;
        if release.image().parse::<Reference>().is_ok_and(|image| image.digest().is_some()) {
            self.0.lock().insert(key, config.clone());
        }
        Ok(config)
    }
}

async fn read_on_node(privileged: &Client, id: &AppId, release: &Release) -> Result<Bytes, Status> {
    let query = form_urlencoded::Serializer::new(String::new())
        .append_pair("namespace", &id.namespace)
        .append_pair("image", release.image())
        .finish();

    let mut cause = "no node is ready".to_owned();
    for node in candidate_nodes(privileged, id, release).await?.into_iter().take(NODES_MAX) {
        let request = Request::get(format!("/api/v1/nodes/{node}/proxy/imageConfig?{query}"));
        match tokio::time::timeout(NODE_TIMEOUT, privileged.send(request, Body::empty())).await {
            Ok(Ok(config)) => return Ok(config),
            Ok(Err(status)) => cause = format!("node {node}: {}", status.message),
            Err(_) => cause = format!("node {node}: timed out"),
        }
    }
    Err(Status::service_unavailable(format!(
        "failed to check the application's image for {}, which may assign the store to another back end: {cause}",
        names::RUNTIME_CONFIG_PATH
    )))
}

/// The nodes of the release's ready pods, which have the image. Without those, any ready node that is not a device.
async fn candidate_nodes(privileged: &Client, id: &AppId, release: &Release) -> Result<Vec<String>, Status> {
    let number = release.spec.number;
    let node_of = move |pod: Pod| {
        let is_usable = object::is_ready(&pod) && names::release_of(&pod.metadata) == Some(number);
        if is_usable { pod.spec?.node_name } else { None }
    };
    let mut nodes = privileged.find::<Pod, String>(Some(&id.namespace), &id.selector(), node_of).await?;
    if nodes.is_empty() {
        nodes = privileged.find::<Node, String>(None, "", name_if_usable).await?;
    }

    nodes.sort_unstable();
    nodes.dedup();
    Ok(nodes)
}

fn name_if_usable(node: Node) -> Option<String> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    let is_ready =
        conditions.iter().any(|condition| condition.type_ == "Ready" && condition.status == "True");
    if is_ready && !device::is_device(&node) { node.metadata.name } else { None }
}

/// Parts of a locked Spin application. Its other fields could take far more memory than their text.
#[derive(Deserialize)]
struct LockedApp {
    components: Vec<LockedComponent>,
}

#[derive(Deserialize)]
struct LockedComponent {
    #[serde(default)]
    metadata: Permissions,
}

#[derive(Default, Deserialize)]
struct Permissions {
    #[serde(default)]
    key_value_stores: Vec<String>,
}
