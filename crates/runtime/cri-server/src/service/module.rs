//! Module details in a verbose ContainerStatus: imports, compilation and instance counts.

use std::collections::HashMap;

use coracle_images::{ModuleInfo, Store};
use coracle_wasi::describe;
use serde_json::json;

use crate::node::Container;

/// The container's `info` map; empty unless it is running.
pub(super) async fn info(container: &Container, images: Store) -> HashMap<String, String> {
    container.measure().await;
    let usage = container.usage();
    let Some(program) = usage.program else { return HashMap::new() };
    // Parsed lazily, since most modules are never inspected.
    let read = move || ModuleInfo::of(&images.module(&program.module).ok()?).ok().map(Box::new);
    let module =
        container.module_info.get_or_init(|| async { tokio::task::spawn_blocking(read).await.ok()? }).await;
    let details = json!({
        "module": module.as_deref().map(describe),
        "instances": usage.instances,
        "coldStarts": usage.cold_starts,
        "warmStarts": usage.warm_starts,
        "memoryBytes": usage.memory_bytes,
        "memoryPeakBytes": usage.memory_peak_bytes,
        "compilation": {"cached": program.is_cached, "seconds": program.time.as_secs_f64()},
    });
    HashMap::from([(coracle_cri::MODULE_INFO.to_owned(), details.to_string())])
}
