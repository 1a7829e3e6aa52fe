//! Publishes the [reports of corrupt files](coracle_util::corruption) as Node events and as a metric.

use coracle_client::events::Type;
use coracle_util::corruption::{self, Report};

use crate::events::EventRecorder;
use crate::node_state::NodeState;

/// Records each report once the node has registered; never returns.
pub(crate) async fn report(events: &EventRecorder, node: &NodeState) {
    // Events refer to the Node by its UID. `node` keeps the sender alive.
    let _ = node.uid.subscribe().wait_for(|uid| !uid.is_empty()).await;
    loop {
        let Report { path, recovery } = corruption::next_report().await;
        if let Some(metrics) = &node.metrics {
            metrics.corrupt_files.with([]).inc();
        }
        events.node_event(
            Type::Warning,
            "CorruptFile",
            &format!("{} is corrupt; {recovery}", path.display()),
        );
    }
}
