//! `coracle doctor`, `coracle debug dump` and `coracle admin man`.

use std::fs::read_to_string;
use std::net::TcpListener;
use std::path::Path;

use anyhow::ensure;
use coracle_testkit::eventually;
use serde_json::Value;

use crate::harness::{Cluster, coracle, failure, output};

const OBJECTS: &str = "
apiVersion: v1
kind: Secret
metadata: {name: password}
stringData: {password: hunter2}
---
apiVersion: v1
kind: Pod
metadata: {name: crashing}
spec:
  automountServiceAccountToken: false
  containers: [{name: c, image: coracle.local/samples/toolbox, command: [sh, -c, 'echo last words; exit 1']}]
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.away.test}
spec: {group: away.test, version: v1, groupPriorityMinimum: 1, versionPriority: 1, service: {namespace: default, name: away}}
";

fn doctor(data: &Path, arguments: &[&str]) -> (bool, String) {
    let output = coracle(data, &["doctor"]).args(arguments).output().unwrap();
    (output.status.success(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn doctor_reports_port_in_use_and_invalid_directory() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let (is_well, report) = doctor(&file.path().join("data"), &["--port", &port]);
    assert!(!is_well, "{report}");
    assert!(report.contains(&format!("cannot bind port {port}: address in use")), "{report}");
    assert!(report.contains("Choose another directory with --data-dir"), "{report}");
}

#[tokio::test]
async fn a_broken_cluster_is_dumped_without_its_secrets() {
    let builder = Cluster::start().persistent().file("objects.yaml", OBJECTS);
    let cluster = builder.flags(&["-f", "objects.yaml"]).await.unwrap();
    let data = cluster.data_dir();
    let report = doctor(data, &[]).1;
    assert!(report.contains("ready nodes: 1") && report.contains("in sync with the API server"), "{report}");
    let mut by_kubeconfig = coracle(data, &["doctor"]);
    by_kubeconfig.env_remove("CORACLE_DATA_DIR").env("KUBECONFIG", data.join("kubeconfig"));
    let report = String::from_utf8(by_kubeconfig.output().unwrap().stdout).unwrap();
    assert!(report.contains("ready nodes: 1") && !report.contains(" ports "), "{report}");

    // A dump is too expensive to wait with.
    let has_crashed =
        |pod: &Value| pod["status"]["containerStatuses"][0]["lastState"]["terminated"].is_object();
    cluster.until_object("/api/v1/namespaces/default/pods/crashing", has_crashed).await.unwrap();
    let dump = cluster.path("dump");
    let arguments = ["debug", "dump", "--output", dump.to_str().unwrap()];
    let dumped = eventually("a complete dump", || async {
        let _ = std::fs::remove_dir_all(&dump);
        output(data, &arguments);
        for (file, expected) in [
            ("logs/default/crashing/c.previous.log", "last words"),
            ("events.txt", "Scheduled Pod default/crashing"),
            ("objects/core/pods.yaml", "kind: Pod"),
            ("objects/core/nodes.yaml", "coracle.dev/workload-confinement"),
            ("errors.txt", "/apis/away.test/v1: 503"),
            ("metrics.txt", "apiserver_request_total"),
        ] {
            ensure!(read_to_string(dump.join(file))?.contains(expected), "no {expected} in {file}");
        }
        Ok(())
    });
    dumped.await.unwrap();
    let mut grep = std::process::Command::new("grep");
    assert_eq!(
        grep.args(["-rq", "-e", "hunter2", "-e", "aHVudGVyMg"]).arg(&dump).status().unwrap().code(),
        Some(1)
    );
    assert!(failure(data, &arguments).contains("is not empty"));
}

#[test]
fn every_command_has_a_man_page() {
    let dir = tempfile::tempdir().unwrap();
    output(dir.path(), &["admin", "man", dir.path().join("man").to_str().unwrap()]);
    assert!(read_to_string(dir.path().join("man/coracle-image-push.1")).unwrap().contains("kubeconfig"));
}

#[test]
fn completion_does_not_panic_if_its_output_is_closed() {
    let dir = tempfile::tempdir().unwrap();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = coracle(dir.path(), &["admin", "completion", "bash"]);
    assert_eq!(command.stdout(writer).status().unwrap().code(), Some(1));
}
