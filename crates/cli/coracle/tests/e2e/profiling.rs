//! Runs the commands of the profiling guide against a pod on an agent.

use coracle_test_support::Go;

use crate::harness::{AGENTS, Cluster, SERVERS, Steps};

const GUIDE: &str = "../guides/applications/profiling.md";
const SERVER: &str = SERVERS[0];
/// `shop::checkout`, as Rust mangles it, does all the work.
const MODULE: &str = r#"(module
  (memory (export "memory") 1)
  (func $_ZN4shop8checkout17h0123456789abcdefE (loop (br 0)))
  (func $main (export "_start") (call $_ZN4shop8checkout17h0123456789abcdefE)))"#;
/// Creates `developer.kubeconfig`, whose user can only read pods and their logs.
const CREATE_DEVELOPER: &str = "
    kubectl create serviceaccount developer
    kubectl create role reader --verb get --resource pods,pods/log,pods/exec
    kubectl create rolebinding reader --role reader --serviceaccount default:developer
    token=$(kubectl create token developer)
    kubectl config view --raw > developer.kubeconfig
    export KUBECONFIG=developer.kubeconfig
    kubectl config set-credentials developer --token $token
    kubectl config set-context --current --user developer";

// Threat model: Privilege escalation
#[tokio::test]
async fn profile_names_the_hot_function_and_requires_exec_permission() {
    let (Some(go), Some(mut machines)) = (Go::find(), Cluster::machines_with_kubectl()) else { return };
    // `go tool pprof` compiles the tool on first use, so it needs the shared build cache.
    machines.environment.extend(go.environment);
    // The pod spins, so it should not run during that compilation.
    machines.sh_on(SERVER, "go tool -n pprof");
    machines.start_server(SERVER, "");
    machines.start_agent(AGENTS[0], &machines.agent_join_flags());
    std::fs::write(machines.home(SERVER).join("shop.wasm"), wat::parse_str(MODULE).unwrap()).unwrap();
    machines.sh_on(SERVER, "coracle image push shop.wasm default/shop:v1");
    machines.retry(SERVER, &Cluster::run_pod("shop", "coracle.local/default/shop:v1", AGENTS[0])).await;

    let mut steps = Steps::read(GUIDE, "Record a profile");
    assert_eq!(machines.retry(SERVER, &steps.next()).await, "wrote shop.pb.gz");
    let top = machines.sh_on(SERVER, &steps.next());
    let hottest = top.lines().skip_while(|line| !line.contains("flat%")).nth(1).unwrap_or_default();
    assert!(top.contains("Type: cpu") && hottest.ends_with(" shop::checkout"), "{top}");

    let folded = machines.retry(SERVER, &Steps::read(GUIDE, "Export folded stacks").next()).await;
    assert!(folded.lines().any(|line| line.starts_with("main;shop::checkout ")), "{folded}");

    let error = |command: &str| machines.failure(SERVER, command);
    assert!(error("coracle debug profile shop --duration 1h").contains("at most 300 seconds"));
    assert!(error("coracle debug profile shop -c other").contains("container other is not valid"));
    assert!(error("coracle debug profile pod/shop -c other").contains("container other is not valid"));
    assert!(
        error("coracle debug profile shop -c other -o missing/file").contains("failed to write missing/file")
    );
    machines.sh_on(SERVER, "gzip --test shop.pb.gz");

    machines.sh_on(SERVER, CREATE_DEVELOPER);
    machines.retry(SERVER, "kubectl --kubeconfig developer.kubeconfig logs shop").await;
    let as_developer = "coracle debug profile shop --duration 200ms --kubeconfig developer.kubeconfig";
    let denied = error(as_developer);
    assert!(denied.contains(r#"cannot create resource "pods/exec""#), "{denied}");
    // Without the reader role, the developer has only the permission that the guide grants.
    machines.sh_on(SERVER, "kubectl delete rolebinding reader");
    machines.sh_on(SERVER, &Steps::read(GUIDE, "Allow profiling").next());
    machines.retry(SERVER, as_developer).await;
    let restarts = "kubectl get pod shop -o 'jsonpath={.status.containerStatuses[0].restartCount}'";
    assert_eq!(machines.sh_on(SERVER, restarts), "0");
}
