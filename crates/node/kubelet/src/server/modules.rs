//! `/modules/<namespace>/<pod>`: the runtime's information on the WebAssembly modules of a pod's containers.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use serde_json::{Value, json};

use super::Host;
use crate::plan::ContainerPhase;

/// Omits containers that have just exited, and all containers if the runtime reports no modules.
pub(super) async fn serve(
    State(host): State<Arc<Host>>,
    Path((namespace, pod)): Path<(String, String)>,
) -> Json<Value> {
    let records = host.pods.find(&namespace, &pod).map(|entry| entry.observed().containers.clone());
    let mut containers = Vec::new();
    for record in
        records.iter().flat_map(|all| all.iter()).filter(|record| record.state == ContainerPhase::Running)
    {
        if let Ok(Some(mut info)) = host.runtime.container_module(&record.id).await {
            info.insert("name".to_owned(), record.name.as_str().into());
            containers.push(info);
        }
    }
    Json(json!({ "containers": containers }))
}
