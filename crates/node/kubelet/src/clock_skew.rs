//! Reports in events when the node's clock differs from the server's.

use std::time::Duration;

use coracle_client::events::Type;
use jiff::Timestamp;
use tokio::time::Instant;

use crate::config::Config;
use crate::events::EventRecorder;
use crate::node_state::NodeState;
use crate::plan::backoff::{go_duration, seconds_between};

/// The smallest difference that is reported, in seconds: well above the delay of a congested link.
const SKEW_MIN_S: i64 = 60;
/// Interval between comparisons, which need no network traffic.
const PERIOD: Duration = Duration::from_secs(5);
/// How often a lasting skew is reported again. Events expire after an hour.
const REPEAT_PERIOD: Duration = Duration::from_secs(30 * 60);

/// Compares the clocks while the node is connected; never returns.
pub(crate) async fn report(config: &Config, events: &EventRecorder, node: &NodeState) {
    let Some(uplink) = &config.uplink else { return std::future::pending().await };
    // Events refer to the Node by its UID. `node` keeps the sender alive.
    let _ = node.uid.subscribe().wait_for(|uid| !uid.is_empty()).await;
    let mut reported_at: Option<Instant> = None;
    loop {
        uplink.wait_for_connection_state(true).await;
        let skew = config.server_time().map(|server| describe(seconds_between(server, Timestamp::now())));
        match skew {
            Some(Some(message)) if reported_at.is_none_or(|at| at.elapsed() >= REPEAT_PERIOD) => {
                tracing::warn!("{message}");
                events.node_event(Type::Warning, "ClockSkew", &message);
                reported_at = Some(Instant::now());
            }
            Some(None) if reported_at.take().is_some() => {
                events.node_event(
                    Type::Normal,
                    "ClockSynchronized",
                    "The node's clock matches the server's again",
                );
            }
            _ => {}
        }
        tokio::time::sleep(PERIOD).await;
    }
}

/// The message for a node whose clock is `skew_s` ahead; `None` if that is negligible.
fn describe(skew_s: i64) -> Option<String> {
    let direction = if skew_s < 0 { "behind" } else { "ahead of" };
    (skew_s.abs() >= SKEW_MIN_S).then(|| {
        format!(
            "The node's clock is {} {direction} the server's. Enable time synchronization (NTP) on both machines.",
            go_duration(skew_s.abs())
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn describes_size_and_direction() {
        assert!(describe(-1800).unwrap().contains("30m0s behind"));
        assert!(describe(7200).unwrap().contains("2h0m0s ahead of"));
        assert_eq!(describe(-59), None);
    }
}
