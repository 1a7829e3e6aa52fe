//! Safe mode: its runbook, and the hint that points to it.

use std::fs::File;

use rustix::process::Signal;

use crate::harness::{AGENTS, Cluster, Process, SERVERS, Steps, coracle};

// Threat model: Crashing workloads
#[tokio::test]
async fn runbook_removes_a_hostile_namespace() {
    let Some(mut machines) = Cluster::machines_with_kubectl() else { return };
    let server = SERVERS[0];
    let agent = AGENTS[0];
    machines.start_server(server, "");
    let join = machines.agent_join_flags();
    machines.start_agent(agent, &join);
    machines.sh_on(
        server,
        r#"kubectl create namespace tenant
           kubectl -n tenant create deployment web --image coracle.local/samples/hello
           kubectl -n tenant create ingress web --rule 'a.test/=web:80'
           kubectl -n tenant patch ingress web --type merge -p '{"metadata":{"finalizers":["example.com/keep"]}}'"#,
    );
    machines.retry(server, "kubectl -n tenant wait --for condition=Ready pod -l app=web").await;
    machines.retry(server, &Cluster::run_pod("single", "coracle.local/samples/hello", agent)).await;
    machines.kill(agent);
    machines.kill(server);

    let mut steps = Steps::read("safe-mode.md", "Delete the cause");
    machines.start_command(server, &steps.next());
    assert!(machines.sh_on(server, &steps.next()).contains("tenant"));
    machines.sh_on(server, "kubectl create deployment idle --image coracle.local/samples/hello");
    machines.sh_on(server, &steps.next().replace("NAMESPACE", "default").replace("POD", "single"));
    machines.sh_on(server, &steps.next());
    assert_eq!(machines.sh_on(server, "kubectl get pods,replicasets,ingresses -A -o name"), "");
    machines.stop_machine(server);

    machines.start_command(server, &steps.next());
    machines.start_agent(agent, &join);
    machines.retry(server, "kubectl wait --for condition=Available deployment/idle").await;
    machines.retry(server, "test -z \"$(kubectl get namespace tenant --ignore-not-found)\"").await;
}

// Threat model: Crashing workloads
#[test]
fn up_points_to_safe_mode_after_repeated_crashes() {
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path().join("data");
    let log = temp.path().join("log");
    let logs_hint = |flags: &[&str], signal| {
        let mut command = coracle(&data, &["up", "--port=0", "--node-ip=auto"]);
        command.args(flags).stderr(File::create(&log).unwrap());
        Process::start(&mut command).stop_with(signal);
        std::fs::read_to_string(&log).unwrap().contains("--safe-mode")
    };
    assert!(!logs_hint(&["--safe-mode"], Signal::KILL));
    assert!(!data.join("node-1").exists(), "safe mode must not start a node");
    let hints = [Signal::KILL, Signal::KILL, Signal::TERM, Signal::KILL].map(|signal| logs_hint(&[], signal));
    assert_eq!(hints, [false, false, true, false]);
}
