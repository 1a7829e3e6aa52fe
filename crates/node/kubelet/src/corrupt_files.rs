//! Publishes the [reports of corrupt files](coracle_util::corruption) as Node events and as a metric.

use coracle_client::events::{MESSAGE_BYTES_MAX, Type};
use coracle_util::corruption::{self, Report};

use crate::events::EventRecorder;
use crate::node_state::NodeState;

const SEPARATOR: &str = ". ";

/// Records each report once the node has registered; never returns.
pub(crate) async fn report(events: &EventRecorder, node: &NodeState) {
    // Events refer to the Node by its UID. `node` keeps the sender alive.
    let _ = node.uid.subscribe().wait_for(|uid| !uid.is_empty()).await;
    loop {
        let reports = corruption::next_reports().await;
        if let Some(metrics) = &node.metrics {
            metrics.corrupt_files.with([]).add(reports.len() as f64);
        }
        for message in messages(&reports) {
            events.node_event(Type::Warning, "CorruptFile", &message);
        }
    }
}

/// Combines reports into few messages. A Node has a burst of only 25 events, and a bad disk corrupts more files.
fn messages(reports: &[Report]) -> Vec<String> {
    let mut messages: Vec<String> = Vec::new();
    for Report { path, recovery } in reports {
        let sentence = format!("{} is corrupt; {recovery}", path.display());
        match messages.last_mut() {
            Some(last) if last.len() + SEPARATOR.len() + sentence.len() <= MESSAGE_BYTES_MAX => {
                last.push_str(SEPARATOR);
                last.push_str(&sentence);
            }
            _ => messages.push(sentence),
        }
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_reports_take_few_events_and_none_is_truncated() {
        let report = |number| Report { path: format!("/data/{number:064}").into(), recovery: "replacing it" };
        let reports: Vec<_> = (0..60).map(report).collect();

        let messages = messages(&reports);
        assert_eq!(messages.len(), 6);
        assert!(messages.iter().all(|message| message.len() <= MESSAGE_BYTES_MAX));
        assert_eq!(messages.concat().matches("is corrupt; replacing it").count(), reports.len());
    }
}
