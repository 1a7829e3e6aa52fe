//! `coracle up --image-rules`: substituted and simulated containers, with the real Helm and kubectl. All image names
//! that could be pulled have a registry that does not exist.

use anyhow::ensure;
use coracle_test_support::tool;
use coracle_testkit::eventually;
use serde_json::{Value, json};

use crate::harness::{Cluster, failure, output, run_to_exit, stdout};

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/image_rules/chart");
const HELLO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../wasm-samples/prebuilt/hello.wasm");
const GUIDE: &str = include_str!("../../../../../../docs/guides/ci/image-rules.md");

/// Starts an ephemeral cluster with image rules. Returns `None` if kubectl is missing.
fn start(rules: &str) -> Option<Cluster> {
    tool("kubectl")?;
    let builder = Cluster::start().ephemeral_defaults().file("rules.yaml", rules);
    let mut cluster = builder.flag("--image-rules=rules.yaml").launch().unwrap();
    cluster.shell.export("no_proxy", "*");
    Some(cluster)
}

/// Runs kubectl with space-separated arguments, and returns its output or its error message.
fn try_kubectl(cluster: &Cluster, arguments: &str) -> anyhow::Result<String> {
    run_to_exit(0, &mut cluster.kubectl(arguments)).map(|(stdout, stderr)| stdout + stderr.as_str())
}

fn kubectl(cluster: &Cluster, arguments: &str) -> String {
    try_kubectl(cluster, arguments).expect(arguments)
}

fn create(cluster: &Cluster, object: &Value) {
    cluster.write("object.json", &object.to_string());
    kubectl(cluster, "create -f object.json");
}

fn create_pod(cluster: &Cluster, name: &str, spec: &Value) {
    create(cluster, &json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}));
}

/// Waits until the output or the error message of kubectl contains `expected`.
async fn wait_for(cluster: &Cluster, arguments: &str, expected: &str) {
    let printed = eventually(expected, || async {
        let text = try_kubectl(cluster, arguments).unwrap_or_else(|error| error.to_string());
        ensure!(text.contains(expected), "kubectl {arguments}: {text}");
        Ok(())
    });
    printed.await.unwrap();
}

/// The guide's code blocks in a language, without the indentation that they have in lists.
fn guide_blocks(language: &str) -> Vec<String> {
    let start = format!("    ```{language}\n");
    let blocks = GUIDE.split(start.as_str()).skip(1).map(|block| block.split_once("    ```").unwrap().0);
    blocks
        .map(|block| block.lines().map(|line| format!("{}\n", line.get(4..).unwrap_or(""))).collect())
        .collect()
}

#[tokio::test]
async fn helm_installs_upgrades_and_rolls_back_a_simulated_chart() {
    let rules = "rules:
        - images: ['*/operator']
          simulate: {checkReferences: false, skipWebhooks: true, skipAPIServices: true}
        - {images: ['*'], simulate: {}}";
    let (Some(_), Some(cluster)) = (tool("helm"), start(rules)) else {
        return;
    };
    let helm = |arguments: &[&str]| {
        stdout(cluster.command("helm", arguments).args(["--namespace=widgets", "--timeout=2m"]));
    };
    helm(&["install", "widgets", CHART, "--wait", "--create-namespace"]);
    helm(&["upgrade", "widgets", CHART, "--wait", "--set=tag=v2"]);
    helm(&["rollback", "widgets", "1", "--wait"]);
    helm(&["test", "widgets"]);

    assert!(kubectl(&cluster, "get pvc -n widgets").contains("Bound"));
    assert!(kubectl(&cluster, "logs -n widgets database-0 -c migrate").contains("is simulated"));
    assert!(kubectl(&cluster, "label -n widgets widget default a=b").contains("skipped admission webhook"));
    assert!(
        kubectl(&cluster, "get -n widgets widgets.v1.example.com -oyaml")
            .contains("apiVersion: example.com/v1\n")
    );
    wait_for(&cluster, "get apiservice v1.metrics.example.com -oyaml", "reason: Simulated").await;
    assert!(!kubectl(&cluster, "api-resources").contains("metrics.example.com"));
    let summary = coracle_image_rules::report::summary(cluster.data_dir()).unwrap().unwrap();
    assert!(summary.contains("widgets/test\n    widgets/smoke-test/check"), "{summary}");

    // The webhooks and the APIService outlive their Service.
    kubectl(
        &cluster,
        "delete -n widgets deployment/operator service/operator --cascade=foreground --timeout=2m",
    );
    kubectl(&cluster, "delete namespace widgets --timeout=2m");
}

/// Runs the Helm commands of `ct install`.
#[test]
fn helm_scaffold_passes_with_the_rules_of_the_guide() {
    let section = GUIDE.split_once("## Test a chart with chart-testing").unwrap().1;
    let rules = section.split_once("```yaml\n").unwrap().1.split_once("```").unwrap().0;
    let (Some(_), Some(cluster)) = (tool("helm"), start(rules)) else { return };
    let script = "helm create demo &&
        helm install demo ./demo --wait --timeout=2m --set=image.repository=registry.invalid/app &&
        helm test demo --timeout=2m";
    stdout(&mut cluster.script(script));
}

#[test]
fn commands_of_the_guide_work() {
    let Some(cluster) = start(&guide_blocks("yaml")[0]) else { return };
    let printed = stdout(&mut cluster.script(&guide_blocks("sh")[1..].concat()));
    for expected in guide_blocks("text") {
        assert!(printed.contains(&expected), "{expected}: {printed}");
    }
}

#[tokio::test]
async fn rules_apply_per_container() {
    let rules =
        "rules: [{builtin: [busybox, pause, nginx]}, {images: ['*'], except: ['*/real'], simulate: {}}]";
    let Some(cluster) = start(rules) else { return };
    output(cluster.data_dir(), &["image", "load", HELLO, "registry.invalid/hello:v1"]);
    let probe = |port: u16| json!({"httpGet": {"port": port}, "periodSeconds": 1});
    let containers = json!([
        {"name": "module", "image": "registry.invalid/hello:v1", "readinessProbe": probe(8080)},
        {"name": "web", "image": "registry.invalid/library/nginx:1.27", "readinessProbe": probe(80)},
        {"name": "idle", "image": format!("registry.invalid/pause@sha256:{}", "a".repeat(64))},
        {"name": "shell", "image": "registry.invalid/busybox:1.37", "command": ["sleep", "3600"]},
        {"name": "cache", "image": "registry.invalid/redis:8", "readinessProbe": probe(6379)},
    ]);
    create_pod(&cluster, "mixed", &json!({"containers": containers}));
    kubectl(&cluster, "wait --for=condition=Ready pod/mixed --timeout=5m");
    assert!(
        kubectl(&cluster, "exec mixed -c shell -- wget -qO- http://127.0.0.1:8080").contains("Hello from")
    );
    let error = try_kubectl(&cluster, "exec mixed -c cache -- true").unwrap_err().to_string();
    assert!(error.contains("not supported by simulated containers"), "{error}");
    let error = try_kubectl(&cluster, "exec mixed -c cache -- coracle:profile").unwrap_err().to_string();
    assert!(error.contains("the container is simulated"), "{error}");
    let pod = kubectl(&cluster, "get pod mixed -ojsonpath={.status.conditions[*].message}");
    assert_eq!(pod.matches("(image rule").count(), 4, "{pod}");
    let events = "get events --field-selector=reason=ImageRuleApplied";
    wait_for(&cluster, events, r#"Image "registry.invalid/redis:8" is simulated"#).await;
    wait_for(&cluster, events, r#"Image "registry.invalid/busybox:1.37" is replaced"#).await;

    // Nothing listens on this port, so the pull fails at once.
    kubectl(&cluster, "run unmatched --image=127.0.0.1:1/real");
    wait_for(&cluster, "describe pod unmatched", &coracle_image_rules::GUIDE.to_string()).await;
}

// Threat model: Simulated containers
#[tokio::test]
async fn simulation_hides_only_what_the_rule_allows() {
    let rules = "rules: [{images: ['*'], simulate: {}}]";
    let Some(cluster) = start(rules) else { return };
    let container =
        json!({"name": "c", "image": "registry.invalid/a", "envFrom": [{"secretRef": {"name": "word"}}]});
    create_pod(&cluster, "strict", &json!({"containers": [container]}));
    wait_for(&cluster, "get pod strict", "CreateContainerConfigError").await;
    wait_for(&cluster, "describe pod strict", "checkReferences: false").await;
    for (name, volume, expected) in [
        ("secret", json!({"name": "v", "secret": {"secretName": "word"}}), "checkReferences: false"),
        ("csi", json!({"name": "v", "csi": {"driver": "example.com"}}), "checkVolumes: false"),
    ] {
        let mounts = json!([{"name": "v", "mountPath": "/v"}]);
        let container = json!({"name": "c", "image": "registry.invalid/a", "volumeMounts": mounts});
        create_pod(&cluster, name, &json!({"containers": [container], "volumes": [volume]}));
        wait_for(&cluster, &format!("describe pod {name}"), expected).await;
    }

    // A stage makes a simulated container fail.
    let stages = json!({"fake.coracle.dev/stages": "[{exitCode: 3}]"});
    let spec =
        json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "registry.invalid/a"}]});
    let metadata = json!({"name": "failing", "annotations": stages});
    create(&cluster, &json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}));
    wait_for(&cluster, "get pod failing -oyaml", "exitCode: 3").await;

    kubectl(&cluster, "create deployment hook --image=registry.invalid/hook");
    kubectl(&cluster, "expose deployment hook --port=443");
    kubectl(&cluster, "rollout status deployment hook --timeout=2m");
    let webhook = json!({
        "name": "hook.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "clientConfig": {"service": {"namespace": "default", "name": "hook"}},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["secrets"], "operations": ["CREATE"]}],
    });
    create(
        &cluster,
        &json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
            "metadata": {"name": "hook"}, "webhooks": [webhook],
        }),
    );
    wait_for(&cluster, "create secret generic word --dry-run=server", "failed calling webhook").await;
}

#[tokio::test]
async fn image_name_and_user_checks_can_be_disabled() {
    let rules = "rules:
        - {images: ['*/relaxed'], simulate: {checkImageName: false, checkUser: false}}
        - {images: ['*'], simulate: {}}";
    let Some(cluster) = start(rules) else { return };
    let context = json!({"runAsUser": 0, "runAsNonRoot": true});
    for (name, image, expected) in [
        ("name", "registry.invalid/UPPER/a", "checkImageName: false"),
        ("user", "registry.invalid/a", "checkUser: false"),
        ("relaxed", "registry.invalid/UPPER/relaxed", "Running"),
    ] {
        let container = json!({"name": "c", "image": image, "securityContext": context});
        create_pod(&cluster, name, &json!({"containers": [container]}));
        wait_for(&cluster, &format!("describe pod {name}"), expected).await;
    }
}

// Threat model: Simulated containers
#[tokio::test]
async fn simulated_pods_give_no_access_to_the_host() {
    let Some(cluster) = start("rules: [{images: ['*'], simulate: {}}]") else { return };
    let mounts = json!([{"name": "root", "mountPath": "/host"}]);
    let container = json!({"name": "c", "image": "registry.invalid/a", "command": ["sleep", "3600"], "volumeMounts": mounts});
    let volumes = json!([{"name": "root", "hostPath": {"path": "/"}}]);
    let spec = json!({"hostNetwork": true, "containers": [container], "volumes": volumes});
    create_pod(&cluster, "agent", &spec);
    kubectl(&cluster, "wait --for=condition=Ready pod/agent --timeout=2m");
    kubectl(&cluster, "set image pod/agent c=coracle.local/samples/toolbox");
    let state = "get pod agent -ojsonpath={.status.containerStatuses[0].state}";
    wait_for(&cluster, state, "hostPath is not allowed").await;
}

#[test]
fn invalid_rules_prevent_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("rules.yaml");
    std::fs::write(&file, "rules: [{builtin: [pause]}, {images: [a]}]").unwrap();
    let error =
        failure(dir.path(), &["up", "--ephemeral", "--port=0", "--image-rules", file.to_str().unwrap()]);
    assert!(error.contains("rules.yaml: rule 2: expected exactly one of"), "{error}");
}
