//! Module details in a verbose ContainerStatus: imports, compilation and instance counts.

use std::collections::HashMap;

use coracle_wasi::inspection::describe_stored;
use serde_json::json;

use crate::node::{Container, NodeRuntime};

/// The container's `info` map; empty unless it is running.
pub(super) async fn info(container: &Container, node: &NodeRuntime) -> HashMap<String, String> {
    container.measure().await;
    let usage = container.usage();
    let Some(program) = usage.program else { return HashMap::new() };
    // Parsed lazily, since most modules are never inspected.
    let loader = node.compilations.loader(&node.images, &container.account.pod().namespace);
    let describe = || async { describe_stored(&loader, program.module).await.map(Box::new) };
    let module = container.module_info.get_or_try_init(describe).await.ok();
    let details = json!({
        "module": module,
        "instances": usage.instances,
        "coldStarts": usage.cold_starts,
        "warmStarts": usage.warm_starts,
        "memoryBytes": usage.memory_bytes,
        "memoryPeakBytes": usage.memory_peak_bytes,
        "compilation": {"cached": program.is_cached, "seconds": program.time.as_secs_f64()},
    });
    HashMap::from([(coracle_cri::MODULE_INFO.to_owned(), details.to_string())])
}
