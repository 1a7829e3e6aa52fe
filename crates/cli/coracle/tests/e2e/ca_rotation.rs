//! CA rotation, following `docs/operations/key-rotation.md`, and rejoining a cluster whose CA has changed.

use std::fs;

use coracle_pki::{CertRequest, Pki, Usage, tls};
use serde_json::json;

use crate::harness::{Cluster, SERVERS, Steps, send_json, unique_ip};

const PAGE: &str = "key-rotation.md";

fn restart(machines: &mut Cluster, servers: &[&str]) {
    for server in servers {
        machines.stop_machine(server);
        machines.start_server(server, "");
    }
}

/// Waits until the status contains `line`.
async fn wait_for_status(machines: &Cluster, line: &str) {
    machines.retry("server-1", &format!("coracle admin pki rotate-ca status | grep -xE '{line}'")).await;
}

/// A script that succeeds if the API server can connect to the node, and the node's serving certificate is valid.
fn reaches(node: &str) -> String {
    format!("kubectl get --raw /api/v1/nodes/{node}/proxy/healthz")
}

// Threat model: Rotated CAs
#[tokio::test]
async fn rotates_cas_with_a_server_down_and_a_device_offline_throughout() {
    let Some(mut machines) = Cluster::highly_available() else { return };
    machines.retry("server-1", &Cluster::run_pod("web", "coracle.local/samples/hello", "agent-1")).await;
    machines
        .sh_on("server-1", "kubectl expose pod web --port 8080; coracle admin kubeconfig > old.kubeconfig");
    machines.retry("server-1", "kubectl get node agent-2 -o yaml | grep client-key-sha256").await;
    let old_pki = Pki::load_or_create(Some(&machines.data("server-1").join("pki"))).unwrap();
    let client_key = "cat .local/share/coracle/agent-1/pki/client.key";
    let old_client_key = machines.sh_on("agent-1", client_key);
    machines.kill("agent-2");
    machines.kill("server-3");

    let mut steps = Steps::read(PAGE, "Rotate the CAs");
    let start = steps.next();
    machines.retry("server-1", "coracle admin pki rotate-ca status").await;
    machines.sh_on("server-1", &start);
    assert!(machines.failure("server-1", &start).contains("already in progress"));
    let force = Steps::read(PAGE, "Devices that are offline").next();
    assert!(machines.failure("server-1", &force).contains("server-3"));
    machines.start_server("server-3", "");
    restart(&mut machines, &SERVERS[..2]);
    wait_for_status(&machines, "pending nodes: +agent-2").await;
    assert!(machines.sh_on("server-2", &steps.next()).contains("pending servers: none"));
    machines.retry("server-1", "kubectl --kubeconfig old.kubeconfig logs web").await;
    assert!(machines.sh_on("agent-1", client_key) == old_client_key, "earlier backups record this key");
    machines.sh_on("server-1", &steps.next());

    assert!(machines.failure("server-1", &steps.next()).contains("still use the old CA: agent-2"));
    machines.sh_on("server-1", &force);
    restart(&mut machines, &SERVERS);
    machines.sh_on("server-1", &steps.next());
    machines.retry("server-1", "kubectl --kubeconfig admin.kubeconfig logs web").await;
    machines.failure("server-1", "kubectl --kubeconfig old.kubeconfig get nodes");
    assert_old_ca_cannot_impersonate(&machines, &old_pki, "agent-2").await;
    let old_ca = old_pki.ca_pem().lines().nth(2).unwrap();
    for (machine, source) in [
        ("agent-1", "cat .local/share/coracle/agent-1/pki/ca.crt"),
        ("server-1", "kubectl get configmaps --all-namespaces -o yaml"),
    ] {
        machines.retry(machine, &format!("{source} > found && ! grep -F -e '{old_ca}' found")).await;
    }

    // The expiry metrics follow the rotation, also on the agent that was never restarted.
    let new_ca = fs::read_to_string(machines.data("server-1").join("pki/ca.crt")).unwrap();
    let (_, not_after) = tls::validity(&new_ca).unwrap();
    for path in ["/metrics", "/api/v1/nodes/agent-1/proxy/metrics"] {
        let sample =
            format!("coracle_certificate_expiration_timestamp_seconds{{certificate=\"ca\"}} {not_after}");
        machines.retry("server-1", &format!("kubectl get --raw {path} | grep -xF '{sample}'")).await;
    }
    // Only the agent that is running has an uplink, and only to one server.
    let connected =
        SERVERS.map(|server| format!("kubectl -s https://{}:6443 get --raw /metrics", machines.ip(server)));
    let connected = format!("({}) | grep ^coracle_node_connected", connected.join("; "));
    machines
        .retry(
            "server-1",
            &format!("test \"$({connected})\" = 'coracle_node_connected{{node=\"agent-1\"}} 1'"),
        )
        .await;

    // The device returns without a token, and opens a tunnel to the agent that was never restarted.
    machines.start_agent("agent-2", "");
    wait_for_status(&machines, "pending nodes: +none").await;
    let client = Cluster::run_pod("client", "busybox", "agent-2").replace("\n", " -- sleep 600\n");
    machines.retry("server-1", &client).await;
    machines.retry("server-1", "kubectl exec client -- wget -qO- web:8080").await;
    let restarts = "kubectl get pod web -o jsonpath={.status.containerStatuses[0].restartCount}";
    assert_eq!(machines.sh_on("server-1", restarts), "0");

    // New machines can join.
    let token = machines.sh_on("server-1", "coracle join-token create");
    machines.start_server("server-4", &format!("--join https://192.0.2.1:6443 --token {token}"));
    let token = machines.sh_on("server-4", "coracle join-token create --agent");
    machines.start_agent("agent-3", &format!("--server https://192.0.2.4:6443 --token {token}"));
    machines.retry("server-4", &reaches("agent-3")).await;
}

/// Asserts that a certificate forged with a retired CA's key is not renewed.
async fn assert_old_ca_cannot_impersonate(machines: &Cluster, old_pki: &Pki, node: &str) {
    let uid = machines.sh_on("server-1", &format!("kubectl get node {node} -o jsonpath={{.metadata.uid}}"));
    let (request, _) =
        CertRequest::client(&format!("system:node:{node}"), Some("system:nodes")).to_pkcs10().unwrap();
    let forged = old_pki.sign_with_uid(&request, Usage::Client, 3600, Some(&uid)).unwrap();
    let servers = coracle_client::ApiServers::new(&[machines.url()]).unwrap();
    let tls = coracle_pki::tls::client(None, old_pki.ca_pem()).unwrap();
    let anonymous = coracle_client::remote_with_tls(&servers, tls, None, "test").unwrap();
    let body = json!({"certificate": forged, "request": request});
    let (code, message) =
        send_json(&anonymous, "POST", "/coracle/v1/node-certificates", &body).await.unwrap();
    assert!(code == 401 && message.contains("retired"), "{code} {message}");
}

#[tokio::test]
async fn new_token_lets_a_device_rejoin_a_cluster_with_an_unrelated_ca() {
    let Some(mut machines) = Cluster::machines_with_kubectl() else { return };
    machines.start_server("server-1", "");
    machines.start_agent("agent-1", &machines.agent_join_flags());
    machines.retry("server-1", "kubectl get node agent-1 -o yaml | grep client-key-sha256").await;
    machines.kill("agent-1");
    machines.stop_machine("server-1");
    let (cert, key) = Pki::load_or_create(None).unwrap().export_keys().ca;
    fs::write(machines.data("server-1").join("pki/ca.crt"), cert).unwrap();
    fs::write(machines.data("server-1").join("pki/ca.key"), key).unwrap();
    machines.start_server("server-1", "");

    let token = machines.sh_on("server-1", "coracle join-token create --agent");
    machines.start_agent("agent-1", &format!("--token {token}"));
    machines.retry("server-1", &reaches("agent-1")).await;
}

#[test]
fn rotates_cas_of_a_cluster_in_one_process() {
    let Some(_) = coracle_test_support::tool("kubectl") else { return };
    let data = tempfile::tempdir().unwrap();
    let builder = Cluster::start().data_dir(data.path()).flag(format!("--node-ip={}", unique_ip()));
    let up = |then: &str| builder.clone().launch().unwrap().sh(then);
    up("coracle admin pki rotate-ca start");
    up("coracle admin pki rotate-ca finish");
    let status = up(&format!("{} && coracle admin pki rotate-ca status", reaches("node-1")));
    assert!(status.contains("finished") && status.matches("none").count() == 2, "{status}");
}
