//! The examples of `docs/guides/ci/host-commands.md`: an operator in Kubebuilder's layout, and PostgreSQL.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use coracle_test_support::{python_client, skip, tool};

use super::start;

const OPERATOR: &str = concat!(env!("CORACLE_ROOT"), "/crates/cli/coracle/tests/e2e/host_commands/operator");

/// The code blocks of a section of the guide.
fn code_blocks<const N: usize>(heading: &str) -> [String; N] {
    let guide =
        std::fs::read_to_string(concat!(env!("CORACLE_ROOT"), "/docs/guides/ci/host-commands.md")).unwrap();
    let section = guide.split_once(&format!("## {heading}\n")).unwrap().1.split("\n##").next().unwrap();
    let blocks = section.split("```").skip(1).step_by(2).map(|block| {
        // Blocks in a list are indented.
        let indent = block.rsplit('\n').next().unwrap();
        block
            .lines()
            .skip(1)
            .map(|line| format!("{}\n", line.strip_prefix(indent).unwrap_or(line)))
            .collect::<String>()
    });
    blocks.collect::<Vec<_>>().try_into().expect("the test should use every code block")
}

fn write_executable(path: &Path, script: &str) {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, script).unwrap();
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
}

#[tokio::test]
async fn an_operator_runs_with_leader_election_rbac_and_a_webhook() {
    let Some(python) = python_client() else { return };
    let [rules, _start, deploy] = code_blocks("Run an operator");
    // The guide's rule, and addresses with which replicas and other tests do not conflict.
    let [extra_args] = code_blocks("Port conflicts");
    let extra_args: String = extra_args.lines().map(|line| format!("      {line}\n")).collect();
    let Some(cluster) = start(&[rules, extra_args].concat(), &["--cert-manager"]) else { return };
    let manager =
        format!("#!/bin/sh\nexec '{}' -B {OPERATOR}/manager.py \"$@\"\n", Path::new(&python).display());
    write_executable(&cluster.path("bin/manager"), &manager);
    cluster.sh(&format!("cp -r {OPERATOR}/config .; {deploy}"));

    let create = |name: &str, size: i32| {
        let widget = format!(
            "{{apiVersion: example.com/v1, kind: Widget, metadata: {{name: {name}}}, spec: {{size: {size}}}}}"
        );
        format!("echo '---\n{widget}' | kubectl apply -f - 2>&1")
    };
    let size = |name: &str| format!("kubectl get configmap {name} -o jsonpath='{{.data.size}}'");
    cluster.until(&create("first", 3), "created").await;
    cluster.until(&size("first"), "3").await;
    cluster.until(&format!("! {}", create("negative", -1)), "size must not be negative").await;

    // Another replica takes over when the leader is deleted.
    let kubectl = "kubectl -n widget-system";
    let holder = format!("{kubectl} get lease widget.example.com -o jsonpath='{{.spec.holderIdentity}}'");
    let leader = cluster.sh(&holder);
    cluster
        .sh(&format!("{kubectl} scale deployment --all --replicas 2; {kubectl} rollout status deployment"));
    assert_eq!(cluster.sh(&holder), leader);
    cluster.sh(&format!("{kubectl} delete pod {leader}"));
    cluster.until(&create("second", 4), "widget").await;
    cluster.until(&size("second"), "4").await;
    assert_ne!(cluster.sh(&holder), leader);

    // Without its permission to create ConfigMaps, the operator stops working.
    let account = "system:serviceaccount:widget-system:widget-controller-manager";
    cluster.sh(r#"kubectl patch clusterrole widget-manager-role --type json -p '[{"op": "remove", "path": "/rules/0"}]'"#);
    cluster.until(&format!("! kubectl auth can-i create configmaps --as {account}"), "no").await;
    cluster.until(&create("third", 5), "widget").await;
    let logs = cluster
        .until(&format!("{kubectl} logs -l control-plane --tail 100"), "failed to reconcile third: 403")
        .await;
    assert!(logs.contains(account), "{logs}");
    assert!(cluster.try_sh(&size("third")).unwrap_err().to_string().contains("NotFound"));
}

// Threat model: Host command environment
#[tokio::test]
async fn the_kubeconfig_has_the_permissions_of_the_service_account() {
    let Some(kubectl) = tool("kubectl") else { return };
    let rules = serde_json::json!({"rules": [
        {"images": ["kubectl"], "namespaces": ["default"], "hostCommand": {"command": [kubectl]}},
    ]});
    let Some(cluster) = start(&rules.to_string(), &[]) else { return };
    cluster.until("kubectl run app --image kubectl --restart Never -- get secrets", "created").await;
    let denial = r#"User "system:serviceaccount:default:default" cannot list resource "secrets""#;
    cluster.until("kubectl logs app", denial).await;
}

#[tokio::test]
async fn postgresql_serves_behind_a_service_and_keeps_its_data() {
    if rustix::process::geteuid().is_root() || !Path::new("/usr/lib/postgresql").exists() {
        return skip("postgresql", "the test needs Debian's postgresql package and a user other than root");
    }
    let [entrypoint, rules, manifest, connect] = code_blocks("Run PostgreSQL");
    let Some(cluster) = start(&rules, &[]) else { return };
    write_executable(&cluster.path("postgres.sh"), &entrypoint);
    std::fs::write(cluster.path("postgres.yaml"), manifest).unwrap();
    cluster.until(&connect, "PostgreSQL").await;

    let psql = "PGPASSWORD=secret psql -h $CORACLE_NODE_IP -p 30432 -U postgres -Atc";
    cluster.sh(&format!("{psql} \"CREATE TABLE words AS SELECT 'persisted'\""));
    let uid = "kubectl get pod postgres-0 -o jsonpath={.metadata.uid}";
    let deleted = cluster.sh(uid);
    // kubectl can mistake the replacement for the deleted pod and wait forever.
    cluster.sh("kubectl delete pod postgres-0 --wait=false");
    let logs = format!("current=$({uid}) && test $current != {deleted} && kubectl logs postgres-0");
    cluster.until(&logs, "database system was shut down at").await;
    cluster.until(&format!("{psql} 'SELECT * FROM words'"), "persisted").await;
}
