//! Creates a project in each language, builds it with the real toolchain, and sends requests to it.
//!
//! These tests run by default, so each deploys a template only once. Large modules get a dedicated cluster, because
//! compiling them would delay the pods of other tests. A sandbox shares the cluster and the interpreter of a service.

use std::process::Command;

use coracle_test_support::tool;

use super::{Project, check_template, curl, sandbox};
use crate::harness::{Builder, Cluster};

/// The build compiles the interpreter to run it, and the node finds that code in the test cache.
// Threat model: Runs
#[test]
fn python_application_builds_and_serves() {
    let (Some(mut project), Some(_)) = (Project::python(), tool("curl")) else { return };
    project.append("app.py", include_str!("python/routes.py"));
    project.use_cluster(dedicated_cluster().launch().unwrap());

    let url = project.run();
    check_template(&url, "Python");
    check_added_routes(&url);
    check_wsgi(&url);
    sandbox::check_python(&project);
}

// Threat model: Runs
#[test]
fn javascript_application_builds_and_serves() {
    let (Some(mut project), Some(_)) = (Project::javascript(), tool("curl")) else { return };
    project.append("src/index.js", include_str!("javascript/routes.js"));
    project.use_cluster(dedicated_cluster().launch().unwrap());

    let url = project.run();
    check_template(&url, "JavaScript");
    check_added_routes(&url);
    sandbox::check_javascript(&project);
}

/// Only Go produces a core module, which Winch can compile. The slow tests cover Cranelift.
#[test]
fn go_application_builds_and_serves() {
    let (Some(mut project), Some(_)) = (Project::go(), tool("curl")) else { return };
    project.use_cluster(dedicated_cluster().flag("--compiler=winch").launch().unwrap());

    let url = project.run();
    check_template(&url, "Go");
    check_routing_errors(&url);
}

#[test]
fn rust_application_builds_and_serves() {
    let (Some(mut project), Some(_)) = (Project::rust(), tool("curl")) else { return };
    project.use_shared_cluster();

    let url = project.run();
    check_template(&url, "Rust");
    check_routing_errors(&url);
}

fn dedicated_cluster() -> Builder {
    Cluster::start().free_gateway_ports()
}

fn check_routing_errors(url: &str) {
    assert_eq!(status(&format!("{url}/missing"), &[]), "404");
    assert_eq!(status(&format!("{url}/hello/a"), &["--data", "b"]), "405");
}

/// Checks `routes.js` or `routes.py`.
fn check_added_routes(url: &str) {
    let body = "0123456789".repeat(10_000);
    for encoding in ["Transfer-Encoding:", "Transfer-Encoding: chunked"] {
        assert!(
            curl(&format!("{url}/echo"), &["--data-binary", &body, "-H", encoding]) == body,
            "{encoding}"
        );
    }
    assert_eq!(curl(&format!("{url}/env"), &[]), "hi");
    assert_eq!(curl(&format!("{url}/static/a.txt"), &[]), "asset");
    assert_eq!(status(url, &["--head"]), "200");
    assert_eq!(status(&format!("{url}/fail"), &[]), "500");
    assert_eq!(status(&format!("{url}/missing"), &[]), "404");
}

fn check_wsgi(url: &str) {
    let failed = "Internal Server Error\n500";
    for (case, expected) in [
        ("write", "ab201"),
        ("replaced", "later503"),
        ("long", "ab200"),
        ("header", failed),
        ("text", failed),
        ("canceled", failed),
    ] {
        assert_eq!(curl(&format!("{url}/wsgi/{case}"), &["-w", "%{http_code}"]), expected, "{case}");
    }
    curl(&format!("{url}/wsgi/endless"), &["--head", "--fail"]);
    let peer = curl(&format!("{url}/scheme"), &["-H", "X-Forwarded-For: 192.0.2.1"]);
    assert_eq!(peer, "http,");
    let aborted =
        Command::new("curl").args(["-fks", "--noproxy", "*", &format!("{url}/wsgi/abort")]).output();
    assert!(!aborted.unwrap().status.success());
}

fn status(url: &str, flags: &[&str]) -> String {
    curl(url, &[flags, &["-o", "/dev/null", "-w", "%{http_code}"]].concat())
}
