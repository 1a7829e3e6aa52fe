//! Tests of `coracle app restore` with a lost node that returns, and after an application is deleted.

use std::fs;

use crate::harness::{AGENTS, Cluster, GUEST_P2, SERVERS};

const COUNTER: &[u8] = include_bytes!("../../../../../wasm-samples/prebuilt/counter.wasm");
const SERVER: &str = SERVERS[0];
const RESTORE: &str = "KUBECONFIG=editor coracle app restore -a web --file";
const VOLUME: &str = "kubectl get pvc web-data -o jsonpath={.spec.volumeName}";

/// Writes a kubeconfig that has only the role `edit`, in a namespace whose quota has no space for a second claim.
const TENANT: &str = "kubectl create rolebinding editor --clusterrole edit --serviceaccount default:default
    kubectl create quota claims --hard persistentvolumeclaims=1
    kubectl config view --flatten > editor
    kubectl config --kubeconfig editor set-credentials editor --token $(kubectl create token default)
    kubectl config --kubeconfig editor set-context --current --user editor";

// Threat model: Application restores
#[tokio::test]
async fn data_moves_to_another_node_and_the_stale_copy_is_retained() {
    let Some(mut machines) = Cluster::machines_with_kubectl() else { return };
    let [old, new] = AGENTS;
    machines.start_server(SERVER, "");
    let ports = "--gateway-http-port 18080 --gateway-https-port 18443";
    let join = format!("{} {ports}", machines.agent_join_flags());
    let autonomous = format!("{} {ports} --autonomous", machines.device_join_flags());
    // Each request inserts a row and returns the number of rows.
    let [via_old, via_new] = AGENTS.map(|node| {
        format!(
            "curl -fsS -m 30 -H 'Host: web.localhost' 'http://{}:18080/?sqlite,default'",
            machines.ip(node)
        )
    });
    machines.start_agent(old, &autonomous);
    machines.sh_on(
        SERVER,
        &format!("kubectl annotate node {old} coracle.dev/public-address={}", machines.ip(old)),
    );
    machines.retry(SERVER, &format!("kubectl taint node {old} coracle.dev/device-")).await;
    fs::write(machines.home(SERVER).join("web.wasm"), GUEST_P2).unwrap();
    machines.sh_on(SERVER, "coracle deploy web.wasm --volume 10Mi");
    machines.sh_on(SERVER, TENANT);
    assert_eq!(machines.sh_on(SERVER, &via_old), "1");
    machines.sh_on(SERVER, "coracle backup volume create web-data good.tgz");
    let stale = machines.sh_on(SERVER, VOLUME);

    machines.sh_on(SERVER, "head -c 100 good.tgz > cut.tgz; head -c 40000000 /dev/zero | gzip > huge.tgz");
    for (file, message) in [("cut.tgz", "failed to restore volume"), ("huge.tgz", "exceeds")] {
        let error = machines.failure(SERVER, &format!("{RESTORE} {file}"));
        assert!(error.contains(message), "{error}");
    }
    assert_eq!(machines.sh_on(SERVER, VOLUME), stale);
    machines.retry(SERVER, "test $(kubectl get pv -o name | wc -l) = 1").await;
    for rows in 2..=9 {
        assert_eq!(machines.sh_on(SERVER, &via_old), rows.to_string());
    }

    // The lost node is still Ready, and its pod is still Running.
    machines.start_agent(new, &join);
    machines.retry(SERVER, "kubectl wait --for condition=Ready node/agent-2").await;
    let pod =
        machines.sh_on(SERVER, "kubectl get pods -l pod-template-hash -o jsonpath={.items[0].metadata.uid}");
    let pod_dir = machines.data(old).join(old).join("kubelet/pods").join(pod);
    machines.kill(old);
    let printed = machines.sh_on(SERVER, &format!("{RESTORE} good.tgz -o json"));
    assert!(printed.contains(new) && printed.contains(&stale), "{printed}");
    assert_eq!(machines.retry(SERVER, &via_new).await, "2");

    machines.retry(SERVER, "coracle app status web | grep 'Restore: *Completed'").await;

    assert!(pod_dir.exists());
    machines.start_agent(old, &autonomous);
    machines.retry(SERVER, &format!("test ! -e {}", pod_dir.display())).await;
    assert_eq!(machines.retry(SERVER, &via_old).await, "3");

    // The stale copy can be restored in turn.
    let save = format!("kubectl get --raw /api/v1/nodes/{old}/proxy/volumes/{stale} > stale.tgz");
    machines.retry(SERVER, &save).await;
    machines.sh_on(SERVER, &format!("{RESTORE} stale.tgz"));
    assert_eq!(machines.retry(SERVER, &via_new).await, "10");
}

/// Each step of a switch must wake the controller, even if nothing else about the App changes.
#[test]
fn repeated_restores_complete() {
    let Some(cluster) = Cluster::local(&[], &[]) else { return };
    cluster.sh("coracle deploy coracle.local/samples/hello --name web --sqlite default");
    cluster.sh("coracle app sql -a web 'CREATE TABLE t (a)' && coracle app backup create -a web");
    for _ in 0..12 {
        cluster.sh("coracle app restore -a web");
    }
}

// Threat model: Deleted data
#[tokio::test]
async fn only_retained_data_reaches_a_later_application() {
    let Some(cluster) = Cluster::local(&[], &[]) else { return };
    fs::write(cluster.path("counter.wasm"), COUNTER).unwrap();
    let deploy = "coracle deploy counter.wasm --name counter --type job --volume 1Mi --key-value-store node";
    let count = || cluster.sh("coracle run -a counter").split_whitespace().next().unwrap().to_owned();
    let backups = || cluster.sh("coracle app backup list -a counter");
    cluster.sh(deploy);
    assert_eq!(count(), "1");
    let backup = cluster.sh("coracle app backup create -a counter");
    let download = "coracle app backup download -a counter --file saved.tgz 2>&1";
    cluster.sh(download);
    assert!(cluster.sh(&format!("{download} || true")).contains("saved.tgz already exists"));

    cluster.sh("coracle app delete counter");
    cluster.sh(deploy);
    assert_eq!(count(), "2");
    assert!(backups().contains(&backup));

    let printed = cluster.sh("coracle app delete counter --delete-data 2>&1");
    assert!(!backups().contains(&backup));
    assert!(printed.contains("administrator") && printed.contains("30 days"), "{printed}");
    cluster.until("echo \"<$(kubectl get pvc -o name)>\"", "<>").await;
    cluster.sh(deploy);
    assert_eq!(count(), "1");
    let restore = format!("coracle app restore -a counter --backup {backup} 2>&1 || true");
    assert!(cluster.sh(&restore).contains("not found"));
    assert!(cluster.sh("coracle backup list --volumes").contains(&backup));

    // The later application has its own backups and stores.
    cluster.sh("coracle app backup create -a counter && coracle app restore -a counter");
    assert_eq!(count(), "2");
}
