//! Module details in a verbose ContainerStatus: imports, compilation and instance counts.

use std::collections::HashMap;
use std::sync::Arc;

use coracle_images::ModuleInfo;
use serde_json::json;

use crate::node::Container;

/// The container's `info` map; empty unless it is running.
pub(super) async fn info(container: &Container) -> HashMap<String, String> {
    let Some(workload) = container.workload() else { return HashMap::new() };
    let Some(program) = workload.program().map(Arc::clone) else { return HashMap::new() };
    let images = workload.images().clone();
    let (is_cached, load_time) = (program.origin.is_cached, program.origin.load_time);
    // Parsed lazily, since most modules are never inspected.
    let module = tokio::task::spawn_blocking(move || {
        let read = || ModuleInfo::of(&images.module(&program.origin.module).ok()?).ok().map(Box::new);
        json!(program.origin.info.get_or_init(read))
    });
    let account = &container.account;
    let details = json!({
        "module": module.await.unwrap_or_default(),
        "instances": account.instances(),
        "coldStarts": account.cold_starts(),
        "warmStarts": account.warm_starts(),
        "memoryBytes": account.memory_bytes(),
        "memoryPeakBytes": account.memory_peak_bytes(),
        "compilation": {"cached": is_cached, "seconds": load_time.as_secs_f64()},
    });
    HashMap::from([(coracle_cri::MODULE_INFO.to_owned(), details.to_string())])
}
