//! How nodes route to a Service that scales to zero. The controller annotates a Service with an
//! [`Activation`]. Nodes hold its requests while it has no endpoint, and report their concurrency in Leases.
//!
//! Nodes never scale anything. The controller decides, from the sum of their reports.

use std::time::Duration;

use coracle_objects::object;
use coracle_objects::well_known::ACTIVATION;
use k8s_openapi::api::core::v1::Service;
use serde::{Deserialize, Serialize};

/// The longest time that a request is held. Longer timeouts are cut to it.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// Maximum ignored paths, and ignored user agents, that each request is compared with.
const IGNORED_MAX: usize = 64;
/// How much of a `User-Agent` is searched.
const USER_AGENT_BYTES_MAX: usize = 512;

/// How nodes treat requests to a Service whose workload scales to zero.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Activation {
    /// How long a request may wait for an endpoint.
    #[serde(rename = "timeoutMilliseconds", with = "milliseconds")]
    pub timeout: Duration,
    /// Paths that do not count as load: exact ones, or prefixes that end with `*`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored_paths: Vec<String>,
    /// Case-insensitive `User-Agent` substrings whose requests do not count as load.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored_user_agents: Vec<String>,
    /// How many requests each pod handles at a time, if its template limits that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u32>,
    /// Whether scaling is paused, so that another controller can replace the pods. Gateways then hold requests instead
    /// of sending them to a terminating pod.
    #[serde(default, rename = "paused", skip_serializing_if = "std::ops::Not::not")]
    pub is_paused: bool,
    /// Why no pod can start, if the workload is scaled up and the cause is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl Activation {
    /// `None` for a Service that does not scale to zero.
    #[must_use]
    pub fn of(service: &Service) -> Option<Self> {
        let mut activation: Self =
            serde_json::from_str(object::annotation(&service.metadata, ACTIVATION)?).ok()?;
        for list in [&mut activation.ignored_paths, &mut activation.ignored_user_agents] {
            list.truncate(IGNORED_MAX);
            list.shrink_to_fit();
        }
        Some(Self { timeout: activation.timeout.min(TIMEOUT_MAX), ..activation })
    }

    /// Whether a request neither wakes the workload nor keeps it awake. `path` is without the query, and `user_agent`
    /// is empty where the request has none.
    #[must_use]
    pub fn ignores(&self, path: &str, user_agent: &str) -> bool {
        let is_path = |pattern: &String| match pattern.strip_suffix('*') {
            Some(prefix) => path.starts_with(prefix),
            None => path == pattern,
        };
        let user_agent = &user_agent[..user_agent.floor_char_boundary(USER_AGENT_BYTES_MAX)];
        let is_agent = |part: &String| {
            let part = part.as_bytes();
            !part.is_empty()
                && user_agent.as_bytes().windows(part.len()).any(|window| window.eq_ignore_ascii_case(part))
        };
        self.ignored_paths.iter().any(is_path) || self.ignored_user_agents.iter().any(is_agent)
    }
}

mod milliseconds {
    use std::time::Duration;

    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(time: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        u64::deserialize(deserializer).map(Duration::from_millis)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn activation(text: &str) -> Option<Activation> {
        Activation::of(
            &serde_json::from_value(json!({"metadata": {"annotations": {ACTIVATION: text}}})).unwrap(),
        )
    }

    #[test]
    fn timeouts_are_bounded() {
        let timeout = |text| activation(text).map(|activation| activation.timeout);
        assert_eq!(timeout(r#"{"timeoutMilliseconds":1500}"#), Some(Duration::from_millis(1500)));
        assert_eq!(timeout(r#"{"timeoutMilliseconds":99999999999}"#), Some(TIMEOUT_MAX));
        assert_eq!(timeout("yes"), None);
    }

    #[test]
    fn paths_and_user_agents_are_ignored() {
        let text = r#"{"timeoutMilliseconds":1,"ignoredPaths":["/metrics","/debug/*"],"ignoredUserAgents":["uptime",""]}"#;
        let activation = activation(text).unwrap();
        for (path, agent, is_ignored) in [
            ("/metrics", "", true),
            ("/metrics/x", "", false),
            ("/debug/vars", "curl", true),
            ("/", "Mozilla/5.0 (UptimeRobot/2.0)", true),
            ("/", "curl", false),
        ] {
            assert_eq!(activation.ignores(path, agent), is_ignored, "{path} {agent}");
        }
    }
}
