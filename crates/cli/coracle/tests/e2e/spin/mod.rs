//! Spin applications: routing, grants and host capabilities, with `docs/guides/applications/spin.md`.

use std::fs;

use crate::harness::{Cluster, GUEST_P2, GUEST_P3, expect_exit, guide, typed_module};

const CORE_MODULE: &[u8] = include_bytes!("../../../../../runtime/host-interfaces/tests/guest/guest-p1.wasm");
const MANIFEST: &str = r#"
spin_manifest_version = 2
application = { name = "bazaar" }
variables = { greeting = { required = true }, unused = { default = "hidden" } }

[trigger]
http = [
    { route = "/sync/:id/...", component = "sync" },
    { route = "/async/...", component = "async" },
    { route = { private = true }, component = "private" },
    { route = "/candidate", component = "candidate" },
    { route = "/redirect", component = "redirect" },
    { route = "/fixed", static_response = { status_code = 200, body = "fixed" } },
]

[component.sync]
source = "built.wasm"
build = { command = "cp p2.wasm built.wasm" }
files = [{ source = "assets", destination = "/" }]
environment = { ROLE = "sync" }
variables = { message = "{{ greeting }} world" }
key_value_stores = ["default"]
sqlite_databases = ["default"]
allowed_outbound_hosts = ["tcp://127.0.0.1:8080"]

[component.async]
source = "p3.wasm"
variables = { message = "{{ greeting }}" }
key_value_stores = ["default"]
sqlite_databases = ["default"]
allowed_outbound_hosts = ["http://private.spin.internal", "http://self"]

[component.candidate]
source = "candidate.wasm"

[component.redirect]
source = "redirect.wasm"
variables = { message = "/{{ greeting }}" }

[component.private]
source = "p1.wasm"
environment = { ROLE = "private" }
"#;

/// Requests in order, and the start of their responses.
const EXCHANGES: &[(&str, &str)] = &[
    ("/fixed", "fixed"),
    ("/.well-known/spin/health", "OK"),
    ("/sync/7/a/b?header,spin-path-info", "/a/b"),
    ("/sync/7/a/b?header,spin-path-match-id", "7"),
    ("/async/a?header,spin-full-url", "http://bazaar.localhost"),
    ("/sync/1/?variable,message", "hello world"),
    ("/async/?variable,message", "hello"),
    ("/async/?variable,unused", "error: Error::Undefined"),
    ("/sync/1/?env,ROLE", "sync"),
    ("/sync/1/?env,SPIN_VARIABLE_GREETING", "error: NotPresent"),
    ("/sync/1/?file,/index.html", "welcome"),
    ("/sync/1/?write,/index.html", "error: "),
    ("/sync/1/?file,/../../var/run/secrets/kubernetes.io/serviceaccount/token", "error: "),
    ("/async/?file,/index.html", "error: "),
    ("/sync/1/?set,default,a,1", "1"),
    ("/async/?set,default,b,2", "2"),
    ("/async/?get,default,a", "1"),
    ("/async/?keys,default", "a b"),
    ("/async/?delete,default,a", "false"),
    ("/sync/1/?keys,default", "b"),
    ("/sync/1/?get,other,a", "error: Error::AccessDenied"),
    ("/async/?get,/tmp,a", "error: Error::AccessDenied"),
    ("/sync/1/?sqlite,default", "1"),
    ("/async/?sqlite,default", "2"),
    ("/async/?sqlite,other", "error: Error::AccessDenied"),
    ("/async/?fetch,http://private.spin.internal/?env,ROLE", "private"),
    ("/async/?fetch,http://self.alt/async/?fetch,http://self.alt/fixed", "fixed"),
    ("/async/?fetch,http://sync.spin.internal/", "error: ErrorCode::HttpRequestDenied"),
    ("/async/?fetch,http://127.0.0.1:8080/fixed", "error: ErrorCode::HttpRequestDenied"),
    ("/async/?redis,redis://127.0.0.1:8080", "error: Error::InvalidAddress"),
    ("/sync/1/?postgres,postgres://app@127.0.0.1:8080", "error: Error::ConnectionFailed"),
    ("/sync/1/?connect,127.0.0.1:8080", "connected"),
    ("/sync/1/?connect,127.0.0.1:8081", r#"error: ErrorCode { code: 1, name: "access-denied""#),
    ("/async/?llm", "the application failed"),
];

// Threat model: Spin manifests
#[test]
fn components_get_what_the_manifest_grants() {
    let Some(machine) = Cluster::shared_with_tools() else { return };
    fs::create_dir(machine.path("assets")).unwrap();
    for (name, content) in [
        ("spin.toml", MANIFEST.as_bytes()),
        ("p1.wasm", CORE_MODULE),
        ("p2.wasm", GUEST_P2),
        ("p3.wasm", GUEST_P3),
        ("candidate.wasm", candidate().as_slice()),
        ("redirect.wasm", wat::parse_str(include_str!("redirect.wat")).unwrap().as_slice()),
        ("assets/index.html", b"welcome"),
    ] {
        fs::write(machine.path(name), content).unwrap();
    }
    let url = machine.deploy(&guide("guides/applications/spin.md")[0]);
    let unexpected =
        EXCHANGES.iter().map(|(path, expected)| (path, expected, machine.get(&format!("{url}{path}"))));
    let unexpected: Vec<_> =
        unexpected.filter(|(_, expected, response)| !response.starts_with(**expected)).collect();
    assert!(unexpected.is_empty(), "{unexpected:#?}");

    assert_eq!(machine.sh(&format!("curl -s -w '%{{http_code}}' {url}/private")), "404");
    let forged = format!("curl -s -H 'spin-path-match-id: 1' '{url}/async/?header,spin-path-match-id'");
    assert_eq!(machine.sh(&forged), "none");
    let log = machine.sh("kubectl logs -l app.kubernetes.io/name=bazaar --tail 100");
    for expected in
        ["add \"http://127.0.0.1:8080\" to", "fermyon:spin/llm@2.0.0#infer, which Coracle does not"]
    {
        assert!(log.contains(expected), "{log}");
    }
    let failure = |script: &str| expect_exit(1, &mut machine.script(script)).1;
    let details: serde_json::Value =
        serde_json::from_str(&machine.sh("coracle image inspect p3.wasm")).unwrap();
    assert_eq!(details["unimplementedImports"], serde_json::json!(["fermyon:spin/llm@2.0.0"]));
    let message = failure("coracle deploy spin.toml --name unset");
    assert!(message.contains("greeting"), "{message}");

    // The interfaces of Spin's `static-fileserver` and `redirect` templates.
    for (options, path, expected) in [
        ("-H 'content-type: a/b' -w ' %{http_code} %{content_type}'", "/candidate?a", "/candidate?a 201 a/b"),
        ("-w ' %{http_code}'", "/redirect?a", "/redirect?a 302"),
        ("-w ' %{redirect_url}' -d body", "/redirect", format!("body {url}/hello").as_str()),
        ("-w '%{http_code}' -X PURGE", "/redirect", "405"),
    ] {
        assert_eq!(machine.sh(&format!("curl -s {options} '{url}{path}'")), expected);
    }
    let message = failure("coracle deploy redirect.wasm");
    assert!(message.contains("deploy the module with a spin.toml"), "{message}");
}

/// A core module that describes its types, as those of Spin's SDK 2.0 do.
fn candidate() -> Vec<u8> {
    let [wat, wit] = [include_str!("candidate.wat"), include_str!("candidate.wit")]
        .map(|text| text.replace("@RC", "@0.2.0-rc-2023-10-18"));
    typed_module(&wat, &wit)
}
