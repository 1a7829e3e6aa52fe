//! Describes a DaemonSet's rollout on each node.

use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_device_rollout::status::{RolloutStatus, label_selector};
use coracle_json::FromJson;
use kube_core::ObjectList;
use serde_json::Value;

use crate::api::{self, ApiServer};

/// Returns a [`RolloutStatus`]. All objects are read as `user`.
pub(crate) async fn daemon_set_rollout(
    api: &dyn ApiServer,
    user: UserInfo,
    namespace: &str,
    name: &str,
) -> Result<Value, Status> {
    let apps = format!("/apis/apps/v1/namespaces/{namespace}");
    let set = api::get(api, user.clone(), &format!("{apps}/daemonsets/{name}")).await?;
    let set = FromJson::from_slice(&set).map_err(Status::internal)?;
    let selector: String = form_urlencoded::byte_serialize(label_selector(&set).as_bytes()).collect();
    let revisions =
        api::get(api, user.clone(), &format!("{apps}/controllerrevisions?labelSelector={selector}")).await?;
    let revisions: ObjectList<_> = FromJson::from_slice(&revisions).map_err(Status::internal)?;
    let pods =
        api::get(api, user, &format!("/api/v1/namespaces/{namespace}/pods?labelSelector={selector}")).await?;
    let pods: ObjectList<_> = FromJson::from_slice(&pods).map_err(Status::internal)?;
    let revisions: Vec<_> = revisions.items.iter().collect();
    let pods: Vec<_> = pods.items.iter().collect();
    serde_json::to_value(RolloutStatus::new(&set, &revisions, &pods)).map_err(Status::internal)
}
