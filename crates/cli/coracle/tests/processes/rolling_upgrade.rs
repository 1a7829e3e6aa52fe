//! Replaces the binary of a running cluster, one machine at a time.
//!
//! Set `CORACLE_PREVIOUS_BINARY` to the absolute path of an earlier version to upgrade from. By default, the cluster
//! starts with this version, which tests a rolling restart.

use std::fs;

use crate::harness::{AGENTS, Machines, SERVERS, coracle_binary};

const HELLO: &str = concat!(env!("CORACLE_ROOT"), "wasm-samples/prebuilt/hello.wasm");

/// Asserts that every server accepts writes and image pushes, reads the others' writes, and reaches the pod.
async fn assert_works(machines: &Machines, step: &str) {
    for (writer, reader) in SERVERS.iter().zip(SERVERS.iter().cycle().skip(1)) {
        let name = format!("{step}-{writer}");
        let secret =
            format!("kubectl create secret generic {name} --from-literal a=b --dry-run=client -o yaml");
        machines
            .retry(
                writer,
                &format!("{secret} | kubectl apply -f - && coracle image push {HELLO} team/{name}"),
            )
            .await;
        assert_eq!(
            machines.run(reader, &format!("kubectl get secret {name} -o jsonpath={{.data.a}}")),
            "Yg=="
        );
        machines.retry(reader, "kubectl logs web").await;
    }
}

#[tokio::test]
async fn cluster_keeps_working_while_its_binaries_are_replaced() {
    let Some(machines) = Machines::new() else { return };
    let previous = std::env::var("CORACLE_PREVIOUS_BINARY").unwrap_or(coracle_binary().to_owned());
    for machine in SERVERS.iter().chain(&AGENTS) {
        fs::create_dir(machines.bin_dir(machine)).unwrap();
        std::os::unix::fs::symlink(&previous, machines.bin_dir(machine).join("coracle")).unwrap();
    }
    let mut machines = machines.with_cluster().await;
    machines.run("server-1", &format!("coracle image push {HELLO} default/app:v1"));
    machines.retry("server-1", &Machines::run_pod("web", "coracle.local/default/app:v1", "agent-1")).await;

    for machine in SERVERS.iter().chain(&AGENTS) {
        machines.stop(machine);
        fs::remove_dir_all(machines.bin_dir(machine)).unwrap();
        if SERVERS.contains(machine) {
            machines.start_server(machine, "");
            assert_works(&machines, machine).await;
        } else {
            machines.start_agent(machine, "");
        }
    }
    machines.retry("server-2", &Machines::run_pod("new", "coracle.local/default/app:v1", "agent-2")).await;
    machines.retry("server-3", "kubectl wait --for condition=Ready pod/web && kubectl logs web").await;
    machines.run("server-3", "coracle backup verify $(coracle backup create)");
}
