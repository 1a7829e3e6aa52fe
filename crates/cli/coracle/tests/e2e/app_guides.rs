//! Runs the commands of the guides in `docs/guides/applications` that have no other test.

use coracle_test_support::tool;

use crate::harness::{Cluster, Steps, expect_exit, guide};

const HELLO: &[u8] = include_bytes!("../../../../../wasm-samples/prebuilt/hello.wasm");
/// Exports both an HTTP handler and a command.
const EITHER: &[u8] = include_bytes!("../../../../../wasm-samples/prebuilt/either.wasm");

#[tokio::test]
async fn workers() {
    let Some(cluster) = Cluster::shared_with_tools() else { return };
    let steps: [String; 3] = guide("guides/applications/workers.md").try_into().unwrap();
    let [deploy, inspect, clean_up] = steps;

    cluster.sh(&deploy);
    assert!(cluster.until(&inspect, "working").await.contains("Running"));
    assert_eq!(cluster.sh("kubectl get ingresses -o name"), "");
    cluster.sh(&clean_up);
}

/// Omits the steps for a sandbox, which need an interpreter. `languages/sandbox.rs` sends such requests.
#[test]
fn runs_and_jobs() {
    let Some(cluster) = Cluster::shared_with_tools() else { return };
    assert_eq!(cluster.sh(&section("runs.md", "Run a module").next()), "some input");
    assert_eq!(cluster.sh(&section("runs.md", "Send and receive files").next()), "a,b\n3");

    let mut steps = section("runs.md", "Run a job");
    cluster.sh(&steps.next());
    assert_eq!(cluster.sh("kubectl get runs -l apps.coracle.dev/app -o name"), "");
    assert!(cluster.sh(&steps.next()).contains("report sent"));
    assert!(cluster.sh(&steps.next()).starts_with("second report\nNAME"));

    assert!(cluster.sh(&section("runs.md", "Schedule a job").next()).contains("0 3 * * *"));
    cluster.sh(&section("runs.md", "Restrict the network").next());
    assert_eq!(field(&cluster, "app/report", ".spec.allowedHosts[*]"), "billing api.example.com:443");
    cluster.sh(&section("runs.md", "Clean up").next());
}

#[test]
fn kubectl_and_helm() {
    let Some(cluster) = Cluster::local(&[], &[]) else { return };
    let steps: [String; 8] = guide("guides/applications/kubectl-and-helm.md").try_into().unwrap();
    let [create, explain, update, scale, conditions, install, uninstall, clean_up] = steps;

    for (step, expected) in [
        (create, "http://hello.localhost:"),
        (explain, "kind: App"),
        (update, "hello-2"),
        (scale, "condition met"),
        (conditions, "Released=True"),
    ] {
        let printed = cluster.sh(&step);
        assert!(printed.contains(expected), "{step}: {printed}");
    }
    assert_eq!(field(&cluster, "app/hello", ".status.release"), "2");

    if tool("helm").is_some() {
        cluster.sh(&install);
        cluster.sh(&uninstall);
    }
    cluster.sh(&clean_up);
    assert_eq!(cluster.sh("kubectl get apps -o name"), "");
}

#[test]
fn token_for_one_application() {
    let Some(cluster) = Cluster::local(&[], &[]).map(with_module) else { return };
    let steps: [String; 4] = guide("guides/applications/permissions.md").try_into().unwrap();
    let [create, operate, add_secret, revoke] = steps;

    cluster.sh("kubectl create secret generic billing --from-literal KEY=private");
    cluster.sh(&create);
    let operate = operate
        .replace("https://127.0.0.1:6443", &cluster.url())
        .replace("~/.local/share/coracle", cluster.data_dir().to_str().unwrap());
    assert!(cluster.sh(&operate).contains("system:serviceaccount:default:access-token-ci"));

    let (_, error) = expect_exit(1, &mut cluster.script(&add_secret));
    assert!(error.contains("billing"), "{error}");
    assert_eq!(field(&cluster, "app/shop", ".spec.secrets"), "");

    assert!(cluster.sh(&revoke).contains("application shop"));
}

#[test]
fn release_command_and_preview() {
    let Some(cluster) = Cluster::local(&[], &[]) else { return };
    std::fs::write(cluster.path("app.wasm"), EITHER).unwrap();

    cluster.sh(&section("releases.md", "Release command").next());
    assert!(cluster.sh("coracle app runs list --app app").contains("ReleaseCommand   Succeeded"));

    let printed = cluster.sh(&section("deploy.md", "Deploy a preview").next());
    assert!(printed.contains("http://app--pr-7.localhost:"), "{printed}");
    cluster.sh(&section("deploy.md", "Clean up").next());
}

#[test]
fn release_settings() {
    let Some(cluster) = Cluster::shared_with_tools().map(with_module) else { return };
    for heading in ["Restart unhealthy pods", "Graceful shutdown", "Scheduled requests"] {
        cluster.sh(&section("releases.md", heading).next());
    }
    let pod = |path: &str| field(&cluster, "deployment/app", &format!(".spec.template.spec{path}"));
    assert_eq!(pod(".containers[0].livenessProbe.httpGet.path"), "/healthz");
    assert_eq!(pod(".terminationGracePeriodSeconds"), "120");
    assert_eq!(field(&cluster, "app/app", ".status.schedules[0].path"), "/cleanup");

    cluster.sh(&section("scale-to-zero.md", "Scale an application to zero").next());
    assert_eq!(field(&cluster, "app/app", ".spec.maxReplicas"), "4");
    // Schedules and scaling start no release.
    assert_eq!(field(&cluster, "app/app", ".status.release"), "2");
}

#[test]
fn exclusive_and_shared_volumes() {
    let Some(cluster) = Cluster::shared_with_tools().map(with_module) else { return };
    cluster.sh(&section("volumes.md", "Give an application a volume").next());
    assert_eq!(field(&cluster, "app/app", ".status.volumeClaim"), "app-data");
    assert_eq!(field(&cluster, "deployment/app", ".spec.strategy.type"), "Recreate");

    cluster.sh(&section("volumes.md", "Releases with a volume").next());
    cluster.sh("coracle app env set --app app MODE=live");
    assert_eq!(field(&cluster, "deployment/app", ".spec.strategy.type"), "RollingUpdate");
}

#[test]
fn certificate_for_each_host() {
    let Some(cluster) = Cluster::local(&[], &[]).map(with_module) else { return };
    let mut steps = section("certificates.md", "Certificates for an application");
    cluster.sh(&steps.next());
    let printed = cluster.sh(&steps.next());
    let ready = printed.lines().filter(|line| line.contains(" shop-tls-") && line.ends_with(" True"));
    assert_eq!(ready.count(), 2, "{printed}");
}

/// Writes the `app.wasm` that the guides require to the working directory.
fn with_module(cluster: Cluster) -> Cluster {
    std::fs::write(cluster.path("app.wasm"), HELLO).unwrap();
    cluster
}

fn section(page: &str, heading: &str) -> Steps {
    Steps::read(&format!("../guides/applications/{page}"), heading)
}

fn field(cluster: &Cluster, object: &str, path: &str) -> String {
    cluster.sh(&format!("kubectl get {object} -o jsonpath='{{{path}}}'"))
}
