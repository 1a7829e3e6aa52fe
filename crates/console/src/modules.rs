//! Uploads a module to the cluster's registry, and fetches a pod's module details from its node.

use axum::body::Body;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_images::{CLUSTER_REGISTRY, ModuleArtifact, ModuleInfo};
use http::{Method, Request, header};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::api::{self, ApiServer};
use crate::wire;

/// Maximum module size; larger ones get 413. The module is held in memory while it is read and pushed.
const MODULE_BYTES_MAX: usize = 256 << 20;
/// Maximum number of concurrent uploads; further ones wait.
const UPLOADS_MAX: usize = 2;
/// Timeout for receiving an upload, which blocks others; 504 on expiry.
const UPLOAD_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(300);
/// The API path used to authorize access to registry repositories.
const REPOSITORIES: &str = "/apis/registry.coracle.dev/v1/namespaces";
/// Number of digest digits in a module's tag, as in `coracle run`.
const TAG_DIGITS: usize = 16;

/// Handles module uploads.
pub(crate) struct Uploads(Semaphore);

impl Uploads {
    pub(crate) fn new() -> Self {
        Self(Semaphore::new(UPLOADS_MAX))
    }

    /// Pushes a module to a repository as the user; in a dry run it is only described.
    pub(crate) async fn put(
        &self,
        api: &dyn ApiServer,
        user: UserInfo,
        (namespace, name): (&str, &str),
        body: Body,
        is_dry_run: bool,
    ) -> Result<Value, Status> {
        let send = async |request: http::request::Builder, body: Body| {
            api::send(api, user.clone(), request.body(body).map_err(Status::internal)?).await
        };
        let repository = format!("{namespace}/{name}");
        // Authorize early: the registry would reject the push only after the module was read.
        api.authorize(&user, Method::PUT, &format!("{REPOSITORIES}/{namespace}/repositories/{name}")).await?;
        let uploads = format!("/v2/{repository}/blobs/uploads/");
        let _permit = self.0.acquire().await.map_err(Status::internal)?;
        let module = tokio::time::timeout(UPLOAD_TIMEOUT, wire::read_body(body, MODULE_BYTES_MAX)).await;
        let module = module.map_err(|_| Status::timeout("timed out receiving the module", 0))??;
        let described = tokio::task::spawn_blocking(move || {
            ModuleInfo::of(&module).map(|info| (info, ModuleArtifact::of(module)))
        });
        let (info, artifact) = described
            .await
            .map_err(Status::internal)?
            .map_err(|error| Status::bad_request(format!("invalid WebAssembly module: {error}")))?;
        let tag = &info.digest.to_hex()[..TAG_DIGITS];
        if !is_dry_run {
            for (digest, blob) in artifact.blobs {
                send(Request::post(format!("{uploads}?digest={digest}")), blob.into()).await?;
            }
            let manifest = Request::put(format!("/v2/{repository}/manifests/{tag}"));
            send(manifest.header(header::CONTENT_TYPE, artifact.media_type), artifact.manifest.into())
                .await?;
        }
        Ok(json!({"image": format!("{CLUSTER_REGISTRY}/{repository}:{tag}"), "module": info}))
    }
}

/// Returns a pod's modules. The user must be allowed to get the pod.
pub(crate) async fn pod_modules(
    api: &dyn ApiServer,
    user: UserInfo,
    namespace: &str,
    name: &str,
) -> Result<Value, Status> {
    let parse = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).map_err(Status::internal);
    let pod = parse(&api::get(api, user, &format!("/api/v1/namespaces/{namespace}/pods/{name}")).await?)?;
    let kubelet = match pod["spec"]["nodeName"].as_str() {
        Some(node) => format!("/api/v1/nodes/{}", wire::valid_name(node)?),
        None => return Ok(json!({"containers": []})),
    };
    let node = parse(&api::get(api, api::console_user(), &kubelet).await?)?;
    // Fake nodes have no port.
    if node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_u64().unwrap_or(0) == 0 {
        return Ok(json!({"containers": []}));
    }
    parse(&api::get(api, api::console_user(), &format!("{kubelet}/proxy/modules/{namespace}/{name}")).await?)
}
