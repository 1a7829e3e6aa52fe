//! Fetches a pod's module details from its node.

use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use serde_json::{Value, json};

use crate::api::{self, ApiServer};
use crate::wire;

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
