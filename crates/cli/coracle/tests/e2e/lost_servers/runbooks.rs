//! The runbooks for replacing a server, quorum loss and encryption key rotation.

use crate::harness::{AGENTS, Cluster, SERVERS, Steps};

/// Runs a step that sets `TOKEN`, and makes the variable available to later steps.
async fn create_token(machines: &mut Cluster, step: &str) {
    let output = machines.retry(SERVERS[0], &format!("{step}\necho \"$TOKEN\"")).await;
    machines.environment.insert("TOKEN", output.lines().last().unwrap().to_owned());
}

/// Waits until `step` lists this many members with this health.
async fn assert_members(machines: &Cluster, step: &str, health: &str, count: usize) {
    machines.retry(SERVERS[0], &format!("test \"$({step} | grep -cw {health})\" = {count}")).await;
}

/// Checks that `server` has the Secret from the start of the test, and that both agents run new pods.
async fn assert_cluster_works(machines: &Cluster, server: &str, round: &str) {
    let secret = machines.retry(server, "kubectl get secret precious -o 'jsonpath={.data.a}'").await;
    assert_eq!(secret, "Yg==");
    for agent in AGENTS {
        let script = Cluster::run_pod(&format!("{round}-{agent}"), "coracle.local/samples/hello", agent);
        machines.retry(server, &script).await;
    }
}

#[tokio::test]
async fn a_cluster_survives_the_server_runbooks() {
    let Some(mut machines) = Cluster::highly_available() else { return };
    let [first, second, third] = SERVERS;
    machines.sh_on(first, "kubectl create secret generic precious --from-literal a=b");

    let mut steps = Steps::read("key-rotation.md", "Rotate the Secret encryption key");
    assert!(machines.sh_on(second, &steps.next()).ends_with("retired the old key"));
    assert!(machines.sh_on(third, &steps.next()).contains("precious"));

    let mut steps = Steps::read("high-availability.md", "Replace a server");
    machines.destroy(third);
    assert_members(&machines, &steps.next(), "unreachable", 1).await;
    machines.sh_on(first, &steps.next());
    create_token(&mut machines, &steps.next()).await;
    machines.start_command(third, &steps.next());
    assert_members(&machines, &steps.next(), "healthy", 3).await;
    assert_cluster_works(&machines, third, "replaced").await;

    let mut steps = Steps::read("high-availability.md", "Recover from quorum loss");
    machines.destroy(second);
    machines.destroy(third);
    assert_members(&machines, &steps.next(), "unreachable", 2).await;
    machines.stop_machine(first);
    machines.start_command(first, &steps.next());
    create_token(&mut machines, &steps.next()).await;
    machines.start_command(second, &steps.next());
    machines.start_command(third, &steps.next());
    assert_members(&machines, &steps.next(), "healthy", 3).await;
    assert_cluster_works(&machines, second, "reset").await;
}
