//! Access tokens, previews, and the access control of applications.

use serde_json::json;

use crate::harness::{Cluster, Process, expect_exit};
use crate::runs::CLI;

const JSON: &str = "-H 'Content-Type: application/json'";

// Threat model: Access tokens
#[tokio::test]
async fn tokens_have_only_their_role() {
    let Some(cluster) = Cluster::shared_with_tools() else { return };
    let namespace = cluster.namespace();
    std::fs::write(cluster.path("cli.wasm"), CLI).unwrap();
    cluster.sh("kubectl create secret generic billing --from-literal KEY=private");
    cluster.sh("coracle deploy cli.wasm --name other --type job");

    // A token for one application can create that application, and no other.
    let shop = cluster.rest("shop --role deploy --app shop");
    shop.expect(201, "PUT apps/shop?type=job&wait=true", "-T cli.wasm");
    shop.expect(403, "PUT apps/third?type=job", "-T cli.wasm");
    shop.expect(403, "GET apps/other", "");

    // Input that would be altered or ignored is rejected.
    shop.expect(400, "POST apps/shop/runs?arg=%ff", "");
    shop.expect(400, "PATCH apps/shop/secrets", &format!(r#"{JSON} -d '{{"A": "a\u0000b"}}'"#));
    shop.expect(
        400,
        "PATCH apps/shop",
        r#"-H 'Content-Type: application/merge-patch+json' -d '{"image": null}'"#,
    );

    let job = json!({"metadata": {"name": "j"}, "spec": {"template": {"spec": {
        "restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}}}});
    let pod = json!({"metadata": {"name": "p"}, "spec": job["spec"]["template"]["spec"]});
    let data = |body: serde_json::Value| format!("{JSON} -d '{body}'");
    // Each request, and the number of the first role that may send it.
    let requests = [
        (0, "GET apps/shop", String::new()),
        (0, "GET apps/shop/logs", String::new()),
        (1, "POST apps/shop/runs", String::new()),
        (2, "PATCH apps/shop?env=A=1&dryRun=All", String::new()),
        (2, "GET apps/shop/keyvalue", String::new()),
        (4, "PATCH apps/shop?secret=billing&dryRun=All", String::new()),
        (4, "GET /api/v1/namespaces/NAMESPACE/secrets/billing", String::new()),
        (4, "POST /api/v1/namespaces/NAMESPACE/pods?dryRun=All", data(pod)),
        (4, "POST /apis/batch/v1/namespaces/NAMESPACE/jobs?dryRun=All", data(job)),
        (4, "POST /api/v1/namespaces/NAMESPACE/serviceaccounts/default/token", data(json!({}))),
        (4, "POST tokens", data(json!({"name": "child", "role": "deploy"}))),
        (5, "GET /coracle/v1/namespaces/kube-system/apps", String::new()),
    ];
    let roles = ["view --app shop", "run", "deploy", "admin --app shop", "admin"];
    for (number, role) in roles.into_iter().enumerate() {
        let api = cluster.rest(&format!("token-{number} --role {role}"));
        for (least, request, flags) in &requests {
            let (code, body) = api.send(&request.replace("NAMESPACE", namespace), flags);
            let is_expected = if number >= *least { code < 300 } else { code == 403 };
            assert!(is_expected, "{role}: {request}: {code} {body}");
        }
    }
    shop.expect(403, "DELETE apps/shop", "");

    let listed = cluster.sh("coracle admin token list");
    assert!(listed.contains("application shop") && !listed.contains(&shop.token), "{listed}");
    let error =
        expect_exit(1, &mut cluster.script("coracle admin token create long --role view --expires-in 3650d"))
            .1;
    assert!(error.contains("10m to 365d"), "{error}");

    // A second login keeps the first, and a newer token of the same user replaces its predecessor.
    let logins = cluster.sh(
        r#"field() { kubectl config view --raw --flatten --minify -o "jsonpath={.clusters[0].cluster.$1}"; }
        field certificate-authority-data | base64 -d > ca.crt
        login() { coracle login "$(field server)" --certificate-authority ca.crt --kubeconfig laptop >&2; }
        coracle admin token create first --role view | login
        coracle admin token create second --role view | login
        coracle admin token revoke first >&2
        coracle admin token create first --role view | login
        for context in $(kubectl --kubeconfig laptop config get-contexts -o name); do
            kubectl --kubeconfig laptop --context $context auth whoami -o 'jsonpath={.status.userInfo.username} '
        done"#,
    );
    let users: Vec<_> = logins.split_whitespace().filter_map(|user| user.rsplit('-').next()).collect();
    assert_eq!(users, ["first", "second"]);

    // A new token with the same name inherits nothing, and does not revive the old one.
    shop.expect(201, "POST apps/shop/runs?wait=true&arg=echo:logged", "");
    let follow = format!("exec {}", shop.curl("GET apps/shop/logs?follow=true", "-N"));
    let mut follower = Process::spawn(&mut cluster.script(&follow));
    follower.wait_for_output("logged").unwrap();
    cluster.sh("coracle admin token revoke shop; coracle admin token revoke token-4");
    assert!(follower.wait().success());
    shop.expect(401, "GET apps/shop", "");
    cluster.rest("token-4 --role view --app shop").expect(403, "GET apps/other", "");
    cluster.rest("shop --role view").expect(200, "GET apps/shop", "");
    shop.expect(401, "GET apps/shop", "");
}

#[test]
fn secret_variables_are_copied_only_by_those_who_may_change_their_app() {
    let Some(cluster) = Cluster::shared_with_tools() else { return };
    std::fs::write(cluster.path("cli.wasm"), CLI).unwrap();
    cluster.sh("coracle app secret set -a shop KEY=a OLD=b");

    let copy = "PATCH apps/worker?type=job&arg=env&copySecretsFrom=shop&wait=true";
    let deployer = cluster.rest("ci --role deploy");
    deployer.expect(201, copy, "-T cli.wasm");
    cluster.rest("worker --role deploy --app worker").expect(403, copy, "");
    cluster.sh("coracle app secret unset -a shop OLD");
    deployer.expect(200, copy, "");

    // The copy outlives its original.
    cluster.sh("kubectl delete app shop");
    cluster.sh("kubectl wait secret -l apps.coracle.dev/app=shop --for delete");
    deployer.expect(200, "PATCH apps/worker?env=MODE=live&wait=true", "");
    let printed = cluster.sh("coracle run -a worker");
    assert!(printed.contains("KEY=a") && !printed.contains("OLD"), "{printed}");
}

// Threat model: Previews
#[tokio::test]
async fn previews_are_isolated_copies() {
    let Some(cluster) = Cluster::shared_with_tools() else { return };
    std::fs::write(cluster.path("cli.wasm"), CLI).unwrap();
    cluster.sh("kubectl create secret generic billing --from-literal BILLING=private");
    cluster.sh(
        "coracle deploy cli.wasm --name shop --type job --secret billing --volume 1Mi -e MODE=live -- env",
    );
    cluster.write(".env", "# Production\nexport PASSWORD='p$w d'\n");
    cluster.sh("coracle app secret import -a shop .env; coracle app kv set -a shop key value");
    cluster.sh("coracle run -a shop -- write:/data/file=real");

    let api = cluster.rest("ci --role deploy --app shop");
    let run = |query: &str| api.expect(201, &format!("POST apps/shop--pr/runs?wait=true&{query}"), "");
    let variables = || run("")["stdout"].as_str().unwrap().to_owned();
    api.expect(201, "PUT apps/shop/previews/pr?wait=true&env=PR=1", "");
    let printed = variables();
    assert!(printed.contains("MODE=live") && printed.contains("PR=1"), "{printed}");
    assert!(!printed.contains("PASSWORD") && !printed.contains("BILLING"), "{printed}");
    assert_eq!(run("arg=cat:/data/file")["exitCode"], 1);
    api.expect(404, "GET apps/shop--pr/keyvalue/default/key", "");

    api.expect(200, "PUT apps/shop/previews/pr?wait=true&copySecrets=true", "-T cli.wasm");
    let printed = variables();
    assert!(printed.contains("PASSWORD=p$w d") && printed.contains("BILLING=private"), "{printed}");

    // Admission applies as to any App, and only previews have such names.
    api.expect(403, "PUT apps/shop/previews/bad?serviceAccount=default", "");
    api.expect(404, "GET apps/shop--bad", "");
    api.expect(422, "PUT apps/shop--forever?type=job", "-T cli.wasm");
    api.expect(403, "PUT apps/other/previews/pr", "");

    api.expect(200, "PUT apps/shop--pr/keyvalue/default/key", "-d preview");
    assert!(cluster.sh("coracle app previews shop").contains("shop--pr"));
    api.send("PUT apps/shop/previews/pr?expiresIn=1s", "");
    cluster.until("echo \"<$(kubectl get apps,pvc -o name | grep shop--pr)>\"", "<>").await;
    cluster.sh("coracle deploy cli.wasm --name shop --preview pr");
    api.expect(404, "GET apps/shop--pr/keyvalue/default/key", "");
    api.expect(200, "DELETE apps/shop--pr", "");
    assert_eq!(cluster.sh("coracle app kv get -a shop key"), "value");
}

/// A script that prints the status of a request for a path of an application's first host, without TLS.
fn visit(app: &str, path: &str, flags: &str) -> String {
    let url = format!("$(kubectl get app {app} -o 'jsonpath={{.status.hosts[0].urls[1]}}')");
    format!("url={url}; curl -s --path-as-is -o /dev/null -w '%{{http_code}}' {flags} \"${{url%/}}{path}\"")
}

// Threat model: Visitor access control
#[tokio::test]
async fn password_protects_previews_and_retained_data() {
    const DEPLOY: &str = "coracle deploy coracle.local/samples/hello --name guarded";
    const LOGIN: &str = "-u ann:s3cret";
    let Some(cluster) = Cluster::shared_with_tools() else { return };
    cluster.sh("echo s3cret | coracle app password set ann -a guarded");
    cluster.sh(&format!(
        "{DEPLOY} -e A=1; {DEPLOY} --replace; coracle app rollback guarded; {DEPLOY} --preview pr"
    ));
    for app in ["guarded", "guarded--pr"] {
        assert_eq!(cluster.sh(&visit(app, "/", "")), "401");
        cluster.until(&visit(app, "/", LOGIN), "200").await;
    }
    let visible =
        cluster.sh("kubectl get apps,releases,ingresses -o yaml; coracle app status guarded -o json");
    assert!(!visible.contains("s3cret") && !visible.contains("$2b$"), "{visible}");

    cluster.sh(&format!("{DEPLOY} --allowed-address 192.0.2.0/24"));
    cluster.until(&visit("guarded--pr", "/", LOGIN), "403").await;
    let unset_address = format!("{DEPLOY} --preview pr --unset allowed-address");
    for removal in ["coracle app password unset -a guarded--pr", unset_address.as_str()] {
        let error = cluster.try_sh(removal).unwrap_err().to_string();
        assert!(error.contains("of its original, guarded") && error.contains("hint: remove the"), "{error}");
    }
    cluster.sh(&format!("coracle app delete guarded; {DEPLOY}"));
    for app in ["guarded", "guarded--pr"] {
        assert_eq!(cluster.sh(&visit(app, "/", LOGIN)), "403");
    }

    cluster.sh(&format!("{DEPLOY} --unset allowed-address"));
    cluster.until(&visit("guarded", "/", ""), "401").await;
    cluster.sh("coracle app password unset -a guarded");
    cluster.until(&visit("guarded--pr", "/", ""), "200").await;

    cluster.sh("echo other | coracle app password set bob -a guarded");
    cluster.until(&visit("guarded--pr", "/", ""), "401").await;
    cluster.sh(&format!("coracle app delete guarded --delete-data; {DEPLOY}"));
    assert_eq!(cluster.sh(&visit("guarded--pr", "/", "")), "401");

    cluster
        .sh(&format!("coracle app delete guarded--pr; coracle app delete guarded --delete-data; {DEPLOY}"));
    cluster.until(&visit("guarded", "/", ""), "200").await;
}

// Threat model: Visitor access control
#[tokio::test]
async fn scheduled_paths_annotations_and_certificates_protect_an_application() {
    const DEPLOY: &str = "coracle deploy coracle.local/samples/hello --name tidy";
    let Some(cluster) = Cluster::shared_with_tools() else { return };
    cluster.sh(&format!("{DEPLOY} --schedule '@every 2s /cleanup'; {DEPLOY} --preview pr"));
    for (app, path) in [("tidy", "/cleanup"), ("tidy", "//a/../%43leanup/;b?c"), ("tidy--pr", "/cleanup")] {
        assert_eq!(cluster.sh(&visit(app, path, "")), "403", "{app} {path}");
    }
    assert_eq!(cluster.sh(&visit("tidy", "/", "")), "200");
    cluster
        .until("kubectl get app tidy -o 'jsonpath={.status.schedules[0].lastRun.result}'", "Succeeded")
        .await;
    cluster.sh(&format!("{DEPLOY} --schedule '@every 2s /cleanup public'"));
    cluster.until(&visit("tidy", "/cleanup", ""), "200").await;

    cluster.sh("kubectl create secret generic users --from-literal 'auth=ann:{PLAIN}secret'
         kubectl annotate ingress tidy nginx.ingress.kubernetes.io/auth-type=basic \
           nginx.ingress.kubernetes.io/auth-secret=users");
    cluster.until(&visit("tidy--pr", "/", ""), "401").await;

    cluster.sh(&format!("{DEPLOY} --issuer cluster --unset schedule"));
    cluster.until(&visit("tidy", "/", ""), "308").await;
    assert_eq!(cluster.sh(&visit("tidy", "/", "-X OPTIONS -H 'Max-Forwards: 0'")), "308");
    assert_eq!(cluster.sh(&visit("tidy", "/", "-kL")), "401");
}
