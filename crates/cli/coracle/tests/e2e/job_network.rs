//! Jobs without a network, and jobs that reach only a list of hosts.

use crate::harness::Cluster;

/// An application that redirects to `billing`.
const MANIFEST: &str = r#"
spin_manifest_version = 2
application = { name = "front" }
trigger.http = [{ route = "/...", component = "redirect" }]
component.redirect = { source = "redirect.wasm", variables = { message = "http://billing/" } }
"#;
/// The exit codes of curl.
const UNRESOLVED: u8 = 6;
const NOT_CONNECTED: u8 = 7;

// Threat model: Runs
#[test]
fn jobs_reach_only_their_allowed_hosts() {
    let Some(cluster) = Cluster::shared_with_tools() else { return };
    let module = wat::parse_str(include_str!("spin/redirect.wat")).unwrap();
    std::fs::write(cluster.path("redirect.wasm"), module).unwrap();
    cluster.write("spin.toml", MANIFEST);
    cluster.sh("coracle deploy spin.toml --name front");
    cluster.sh("coracle deploy coracle.local/samples/hello --name billing");
    let address = cluster.sh("kubectl get service billing -o jsonpath='{.spec.clusterIP}'");

    let deploy = |flags: &str| {
        cluster.sh(&format!("coracle deploy coracle.local/samples/curl --name job --type job {flags}"));
    };
    let api = cluster.rest("ci --role deploy");
    let expect = |code: u8, host: &str, flags: &str| {
        let request = format!("POST apps/job/runs?wait=true&arg={flags}&arg=-m&arg=20&arg=http://{host}/");
        let run = api.expect(201, &request, "");
        assert_eq!(run["exitCode"], code, "{host} {flags}: {run:#}");
    };

    deploy("--no-network");
    expect(UNRESOLVED, "front", "-s");
    expect(NOT_CONNECTED, &address, "-s");

    // A rollback never widens the network, so it keeps the second list.
    deploy("--allowed-host front --allowed-host billing --env VERSION=1");
    expect(0, "front", "-sfL");
    deploy("--unset allowed-host:billing --replace");
    cluster.sh("coracle app rollback job");
    expect(0, "front", "-s");
    expect(UNRESOLVED, "billing", "-s");
    expect(UNRESOLVED, "front", "-sL");
    expect(NOT_CONNECTED, &address, "-s");
}
