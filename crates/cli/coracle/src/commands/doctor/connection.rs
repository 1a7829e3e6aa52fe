//! Explains why an agent is not connected to a server.

use anyhow::Result;
use coracle_kubelet::local_api::NodeStatus;

use super::findings::{Finding, Level, finding};

/// Advice by the words in a failure, which come from the system, TLS, a proxy or a server. The first match applies.
const HINTS: &[(&[&str], &str)] = &[
    (
        &["another agent"],
        "Stop the other agent, or join with an empty data directory and another --node-name.",
    ),
    (
        &["expired", "not valid yet", "notvalidyet"],
        "Check the clock on this machine and on the server, and run `coracle admin pki`.",
    ),
    (&["not valid for name"], "Add the address to the server's --tls-san, or change --server."),
    (
        &["invalid peer certificate", "corrupt message"],
        "Check for a captive portal or TLS inspection. If the cluster or its CA was replaced, join again.",
    ),
    (
        &["server rejected", "fatal alert"],
        "The server rejects this node's credentials. If the Node was deleted, join again with a new token.",
    ),
    (&["proxy ", "tunnel "], "Check HTTPS_PROXY and NO_PROXY in the agent's environment."),
    (&["dns error", "lookup address"], "The server's name does not resolve. Check the DNS settings."),
    (&["connection refused"], "The address is reachable. Check that the server is running on that port."),
    (
        &["network is unreachable"],
        "This machine has no route to the server. Check its link, `ip address` and `ip route`.",
    ),
];
const DEFAULT_HINT: &str =
    "Check the network link, that the server is up, and that firewalls allow its port.";

/// Evaluates the agent's status, which is `None` if it is not running. A node without an uplink has no finding.
pub(super) fn check(status: Result<Option<NodeStatus>>) -> Option<Finding> {
    let (level, text, hint) = match status {
        Ok(Some(NodeStatus { name, outage: Some(reason), .. })) => {
            (Level::Problem, format!("node {name} is offline: {reason}"), hint_for(&reason))
        }
        Ok(Some(NodeStatus { name, server, .. })) => {
            (Level::Ok, format!("node {name} is connected to {}", server?), "")
        }
        Ok(None) => (
            Level::Problem,
            "the agent is not running, or is still starting".to_owned(),
            "Start the agent. If it exits, its log has the cause.",
        ),
        Err(error) => {
            (Level::Problem, format!("{error:#}"), "Run this command as root or as the agent's user.")
        }
    };
    Some(finding(level, "connection", text, hint))
}

fn hint_for(reason: &str) -> &'static str {
    let reason = reason.to_lowercase();
    HINTS
        .iter()
        .find(|(words, _)| words.iter().any(|word| reason.contains(*word)))
        .map_or(DEFAULT_HINT, |&(_, hint)| hint)
}

#[cfg(test)]
mod tests {
    use rustls::CertificateError;

    use super::*;

    #[test]
    fn hints_match_the_cause() {
        for (reason, expected) in [
            (coracle_uplink::Error::Duplicate.to_string(), "other agent"),
            (coracle_uplink::Error::Refused { reason: String::new() }.to_string(), "new token"),
            (rustls::Error::from(CertificateError::NotValidYet).to_string(), "clock"),
            (rustls::Error::from(CertificateError::UnknownIssuer).to_string(), "captive portal"),
            (rustix::io::Errno::NETUNREACH.to_string(), "no route"),
            ("connection timed out".to_owned(), "firewalls"),
        ] {
            assert!(hint_for(&reason).contains(expected), "{reason}");
        }
    }
}
