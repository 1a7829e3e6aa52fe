//! Turns the list of datastore members into findings. Performs no I/O itself.

use coracle_api::meta::text;
use serde_json::Value;

use super::findings::{Finding, Level, finding};

/// A member that is more log entries behind than this is not keeping up. A busy cluster shows a few hundred.
const LAG_MAX: u64 = 5_000;

/// Returns one finding per member, and another if the voters that respond are not a quorum.
pub(super) fn check_members(list: &Value) -> Vec<Finding> {
    let members = list["members"].as_array().map(Vec::as_slice).unwrap_or_default();
    let mut findings: Vec<Finding> = members.iter().map(check_member).collect();
    let voters = || members.iter().filter(|member| member["role"] != "learner");
    let all = voters().count();
    let reachable = voters().filter(|voter| voter["health"] != "unreachable").count();
    if all > 0 && reachable * 2 <= all {
        findings.push(finding(
            Level::Problem,
            "datastore",
            format!("no quorum: {reachable} of {all} servers are reachable"),
            "Start the other servers. If they are permanently lost, use `coracle server --cluster-reset`.",
        ));
    }
    findings
}

fn check_member(member: &Value) -> Finding {
    let server = format!("server {} ({})", text(member, "name"), text(member, "role"));
    let (level, state, hint) = match (text(member, "health"), member["lag"].as_u64()) {
        ("unreachable", _) => (
            Level::Problem,
            format!("is unreachable at {}", text(member, "peerAddress")),
            format!(
                "Start it, or remove it with `coracle admin store member remove {}`.",
                text(member, "memberId")
            ),
        ),
        ("unhealthy", _) => (
            Level::Problem,
            format!("is unhealthy: {}", text(member, "problem")),
            "Check that server's log, disk space and firewall.".to_owned(),
        ),
        (_, Some(lag)) if lag > LAG_MAX => (
            Level::Warning,
            format!("is catching up; lag: {lag} entries"),
            "If the lag does not shrink, check that server's disk and network.".to_owned(),
        ),
        (_, Some(lag)) => (Level::Ok, format!("is healthy; lag: {lag} entries"), String::new()),
        (_, None) => (Level::Ok, "runs a version that does not report its health".to_owned(), String::new()),
    };
    finding(level, "datastore", format!("{server} {state}"), hint)
}
