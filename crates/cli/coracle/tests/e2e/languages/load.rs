//! Checks that long-lived instances serve many requests within a memory limit.

use coracle_test_support::tool;

use super::{Project, curl};
use crate::harness::stdout;

const REQUESTS: usize = 100_000;

/// Limits the project's deployed application to 256Mi, and expects every request to succeed.
pub(super) fn check(project: &Project, url: &str) {
    stdout(&mut project.coracle(&["app", "scale", "--memory", "256Mi"]));
    let flags = [
        "--parallel",
        "--parallel-max",
        "16",
        "--fail-early",
        "--no-progress-meter",
        "--max-time",
        "120",
        "-w",
        "<%{http_code}>",
    ];
    let responses = curl(&format!("{url}/hello/[1-{REQUESTS}]"), &flags);
    assert_eq!(responses.matches("<200>").count(), REQUESTS);
}

#[test]
fn rust_component_stays_within_its_memory_limit() {
    let (Some(mut project), Some(_)) = (Project::rust(), tool("curl")) else { return };
    project.up(&[]);
    check(&project, &project.run());
}
