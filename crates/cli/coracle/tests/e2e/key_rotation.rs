//! CA renewal and ServiceAccount key rotation, following `docs/operations/key-rotation.md`.

use std::fs;

use crate::harness::{Cluster, SERVERS, Steps};

const PKI: &str = ".local/share/coracle/pki";
const FOR_EACH_CA: &str = "cd .local/share/coracle/pki; for ca in ca peer-ca front-proxy-ca";
const LEGACY_SECRET: &str = "apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata: {name: ci-token, annotations: {kubernetes.io/service-account.name: ci}}";

fn three_servers() -> Option<Cluster> {
    coracle_test_support::tool("openssl")?;
    let mut machines = Cluster::machines_with_kubectl()?;
    machines.start_servers("");
    Some(machines)
}

fn restart(machines: &mut Cluster, servers: &[&str], flags: &str) {
    for server in servers {
        machines.stop_machine(server);
        machines.start_server(server, flags);
    }
}

/// Kills all servers, and restores the first one's `backup.tar` on `server-4`.
fn restore(machines: &mut Cluster) {
    for server in SERVERS {
        machines.kill(server);
    }
    let archive = machines.home("server-1").join("backup.tar");
    machines.sh_on("server-4", &format!("coracle backup restore {}", archive.display()));
}

#[tokio::test]
async fn servers_renew_expiring_cas_without_invalidating_credentials() {
    let Some(mut machines) = three_servers() else { return };
    let join = machines.agent_join_flags();
    machines.start_agent("agent-1", &join);
    machines.kill("agent-1");
    let shorten = "openssl x509 -in $ca.crt -signkey $ca.key -days 30 -out short; mv short $ca.crt";
    for server in SERVERS {
        machines.sh_on(server, &format!("{FOR_EACH_CA}; do {shorten}; done"));
    }
    machines.sh_on(
        "server-1",
        "coracle admin kubeconfig > old.kubeconfig; coracle backup create --output backup.tar",
    );

    restart(&mut machines, &SERVERS, "");
    // Fails if a CA expires within nine years.
    let print_cas =
        format!("{FOR_EACH_CA}; do openssl x509 -in $ca.crt -checkend 283824000; cat $ca.crt; done");
    let cas = SERVERS.map(|server| machines.sh_on(server, &print_cas));
    assert!(cas.iter().all(|ca| *ca == cas[0]), "{cas:?}");

    // The second line of the PEM includes the serial number.
    let renewed = machines.sh_on("server-1", &format!("sed -n 2p {PKI}/ca.crt"));
    machines.start_agent("agent-1", "");
    machines.start_agent("agent-2", &join);
    for (machine, source) in [
        ("agent-1", "cat .local/share/coracle/agent-1/pki/ca.crt"),
        ("server-1", "kubectl --kubeconfig old.kubeconfig get configmap kube-root-ca.crt -o yaml"),
    ] {
        machines.retry(machine, &format!("{source} | grep -F -e '{renewed}'")).await;
    }
    machines.retry("server-1", "kubectl get --raw /api/v1/nodes/agent-1/proxy/healthz").await;

    restore(&mut machines);
    machines.start_server("server-4", "");
    machines.sh_on("server-4", &print_cas);
}

#[tokio::test]
async fn retired_service_account_key_stays_retired_after_a_restore() {
    let Some(mut machines) = three_servers() else { return };
    machines
        .sh_on("server-1", &format!("kubectl create sa ci; echo '{LEGACY_SECRET}' | kubectl create -f -"));
    let create_token = "kubectl create token ci";
    let read_legacy = "kubectl get secret ci-token -o jsonpath={.data.token} | base64 -d | grep .";
    let old = machines.retry("server-1", create_token).await;
    let old_legacy = machines.retry("server-1", read_legacy).await;

    let mut steps = Steps::read("key-rotation.md", "Rotate the ServiceAccount signing key");
    machines.sh_on("server-1", &steps.next());
    for server in &SERVERS[1..] {
        fs::copy(machines.home("server-1").join("sa-2.key"), machines.home(server).join("sa-2.key")).unwrap();
    }
    let flags = |command: String| command.strip_prefix("coracle server").unwrap().to_owned();
    restart(&mut machines, &SERVERS, &flags(steps.next()));

    let switch = flags(steps.next());
    restart(&mut machines, &SERVERS[..1], &switch);
    let new = machines.retry("server-1", create_token).await;
    expect_tokens(&machines, &SERVERS[..2], &[&old, &old_legacy, &new], &[]).await;
    restart(&mut machines, &SERVERS[1..], &switch);
    assert!(machines.retry("server-1", &steps.next()).await.contains("ci-token"));
    machines.retry("server-1", &steps.next()).await;
    let new_legacy = machines.retry("server-1", read_legacy).await;

    restart(&mut machines, &SERVERS, &flags(steps.next()));
    expect_tokens(&machines, &SERVERS, &[&new, &new_legacy], &[&old]).await;
    assert_eq!(machines.retry("server-1", &steps.next()).await.matches("\"kid\"").count(), 1);

    machines.sh_on("server-1", &steps.next());
    restore(&mut machines);
    let refused = machines.failure("server-4", "coracle server --bind-address 192.0.2.4 --name server-4");
    assert!(refused.contains("sa.key is retired"), "{refused}");
    let flag = "service-account-signing-key-file";
    let key = machines.data("server-4").join("external-keys").join(flag);
    machines.start_server("server-4", &format!("--{flag} {}", key.display()));
    expect_tokens(&machines, &["server-4"], &[&new, &new_legacy], &[&old]).await;
}

async fn expect_tokens(machines: &Cluster, servers: &[&str], accepted: &[&str], rejected: &[&str]) {
    for server in servers {
        let request = |token: &str| {
            let flags =
                format!("-s https://{}:6443 --certificate-authority {PKI}/ca.crt", machines.ip(server));
            format!("kubectl --kubeconfig /dev/null {flags} --token {token} get --raw /api")
        };
        for &token in accepted {
            machines.retry(server, &request(token)).await;
        }
        for &token in rejected {
            let error = machines.failure(server, &request(token));
            assert!(error.contains("You must be logged in"), "{error}");
        }
    }
}
