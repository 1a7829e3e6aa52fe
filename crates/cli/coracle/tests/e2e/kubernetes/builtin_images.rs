//! The built-in replacements for busybox, curl, nginx and pause.

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use crate::harness::Cluster;
use crate::kubernetes::conformance::{create, output, shell};
use crate::kubernetes::fake_nodes::wait_for_pod_fields;

const EXIT_CODE: &str = "/status/containerStatuses/0/state/terminated/exitCode";
const NGINX: &str = "coracle.local/samples/nginx:latest";

/// The cases share one namespace, and with it a worker.
// Threat model: Built-in curl
#[tokio::test]
async fn behave_like_the_images_that_they_replace() -> Result<()> {
    let cluster = Cluster::shared();
    tokio::try_join!(
        container_name_does_not_select_the_program(&cluster),
        bin_is_a_directory(&cluster),
        has_the_tools_that_client_suites_run(&cluster),
        curl_reports_real_responses(&cluster),
        nginx_serves_files(&cluster),
        nginx_uses_mounted_ports_and_pages(&cluster),
    )?;
    nginx_and_pause_stop_with_code_zero(&cluster).await
}

async fn container_name_does_not_select_the_program(cluster: &Cluster) -> Result<()> {
    let cases = [
        ("test", json!([]), json!(["false"]), 1),
        ("sleep", json!([]), json!(["sh", "-c", "exit 7"]), 7),
        ("false", json!([]), json!([]), 0),
        ("true", json!([]), json!(["missing", "true"]), 127),
        ("missing", json!(["missing"]), json!(["true"]), 127),
        ("echo", json!(["sh", "-c"]), json!(["exit 8"]), 8),
    ];
    for (name, command, args, _) in &cases {
        let container = json!({"name": name, "image": "busybox:1.28", "command": command, "args": args});
        let spec = json!({"restartPolicy": "Never", "containers": [container]});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
        cluster.apply(&pod.to_string()).await?;
    }
    for (name, _, _, code) in cases {
        wait_for_pod_fields(cluster, name, &[(EXIT_CODE, json!(code))]).await?;
    }
    Ok(())
}

async fn bin_is_a_directory(cluster: &Cluster) -> Result<()> {
    let script = "ls / | grep -x bin; [ -d /bin ] && cd /bin && touch mine && ls | grep -x -e cat -e mine; \
                  echo /bin/wh*; ls -l /bin | grep -c '^-rwxr-xr-x.* sh$'";
    create(cluster, "bin", json!({}), shell(script)).await?;
    assert_eq!(output(cluster, "bin").await?, "bin\ncat\nmine\n/bin/whoami\n1\n");
    Ok(())
}

async fn has_the_tools_that_client_suites_run(cluster: &Cluster) -> Result<()> {
    create(cluster, "tools", json!({}), shell("uptime | grep -c ' up .* min'; date foo; echo $?")).await?;
    assert_eq!(output(cluster, "tools").await?, "1\ndate: invalid date 'foo'\n1\n");

    // Scheduled requests also rely on this header.
    let script = r"printf 'HTTP/1.0 200 OK\r\n\r\nbody\n' | nc -l 8000 > /tmp/request &
        until wget -qO- --header 'Host: a.test' localhost:8000 2> /dev/null; do sleep 0.05; done
        wait; grep -c '^Host: a.test' /tmp/request";
    create(cluster, "host-header", json!({}), shell(script)).await?;
    assert_eq!(output(cluster, "host-header").await?, "body\n1\n");
    Ok(())
}

async fn curl_reports_real_responses(cluster: &Cluster) -> Result<()> {
    let script = r#"cd /var/run/secrets/kubernetes.io/serviceaccount; api=https://kubernetes.default.svc
        for path in version metrics; do
            curl -v -k -H "Authorization: Bearer $(cat token)" $api/$path 2>&1 | grep '^< HTTP'
        done
        check() { curl -so/dev/null -w '%{http_code} ' --oauth2-bearer $(cat token) "$@"; echo $?; }
        check -f --cacert ca.crt $api/metrics
        check --cacert ca.crt --resolve other:443:$KUBERNETES_SERVICE_HOST https://other
        curl -s $api || echo untrusted
        check localhost:1"#;
    let image = "coracle.local/samples/curl:latest";
    let security = json!({"readOnlyRootFilesystem": true, "runAsNonRoot": true, "runAsUser": 1000});
    let container = json!({"image": image, "args": ["sh", "-c", script], "securityContext": security});
    create(cluster, "curl", json!({}), container).await?;
    let args = ["https://kubernetes.default.svc", "-ko", "/dev/null", "-w", "%{exitcode}\n"];
    create(cluster, "curl-args", json!({}), json!({"image": image, "args": args})).await?;
    let expected = "< HTTP/1.1 200 OK\n< HTTP/1.1 403 Forbidden\n403 22\n000 60\nuntrusted\n000 7\n";
    assert_eq!(output(cluster, "curl").await?, expected);
    assert_eq!(output(cluster, "curl-args").await?, "0\n");
    Ok(())
}

async fn nginx_serves_files(cluster: &Cluster) -> Result<()> {
    let script = r"cd /usr/share/nginx/html; mkdir docs; dd if=/dev/random of='a b' bs=1M count=3 2> /dev/null
        nginx -t; nginx -s reload; nginx -g 'daemon off;' > /dev/null 2>&1 &
        until wget -qO /tmp/page http://localhost/ 2> /dev/null; do sleep 0.05; done
        grep '<h1>' /tmp/page; wget -qO- 'http://localhost/a%20b?x' | cmp - 'a b' && echo same
        requests() {
            printf 'POST / HTTP/1.1\r\nContent-Length: 2\r\n\r\nxx'
            printf 'HEAD %s HTTP/1.1\r\n\r\n' / /missing /docs /docs/ /%2e%2e/html/index.html
            printf 'nonsense\r\n\r\n'
        }
        requests | nc localhost 80 | grep -o '^HTTP/1.1 ...'";
    let container = json!({"image": NGINX, "args": ["sh", "-c", script]});
    create(cluster, "files", json!({}), container).await?;
    let statuses = [405, 200, 404, 301, 403, 400, 400].map(|status| format!("HTTP/1.1 {status}\n")).concat();
    assert_eq!(output(cluster, "files").await?, format!("<h1>Welcome to nginx!</h1>\nsame\n{statuses}"));
    Ok(())
}

async fn nginx_uses_mounted_ports_and_pages(cluster: &Cluster) -> Result<()> {
    let data = json!({"index.html": "mounted\n", "site.conf": "# listen 81;\nserver { listen [::]:8080; }"});
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "site"}, "data": data});
    cluster.apply(&map.to_string()).await?;
    let mounts =
        ["/usr/share/nginx/html", "/etc/nginx/conf.d"].map(|at| json!({"name": "v", "mountPath": at}));
    let probe = json!({"httpGet": {"port": 8080}, "periodSeconds": 1});
    let container = json!({"image": NGINX, "volumeMounts": mounts, "readinessProbe": probe});
    create(cluster, "site", json!({"volumes": [{"name": "v", "configMap": {"name": "site"}}]}), container)
        .await?;
    let pod = cluster.ready_pod(cluster.namespace(), "site").await?;
    let address = pod.status.and_then(|status| status.pod_ip).context("no pod IP")?;
    let script = format!("wget -qO- http://{address}:8080/; nc -z {address} 81 2> /dev/null || echo closed");
    create(cluster, "visitor", json!({}), shell(&script)).await?;
    assert_eq!(output(cluster, "visitor").await?, "mounted\nclosed\n");
    Ok(())
}

async fn nginx_and_pause_stop_with_code_zero(cluster: &Cluster) -> Result<()> {
    // The probe shows that the module has had time to subscribe to the stop request.
    let probe = json!({"exec": {"command": ["true"]}, "periodSeconds": 1, "successThreshold": 2});
    let container = json!({"image": "coracle.local/samples/pause:latest", "readinessProbe": probe});
    create(cluster, "pause", json!({}), container).await?;
    let pods = Api::<Pod>::default_namespaced(cluster.client());
    for name in ["site", "pause"] {
        cluster.ready_pod(cluster.namespace(), name).await?;
        let deadline = Patch::Merge(json!({"spec": {"activeDeadlineSeconds": 1}}));
        pods.patch(name, &PatchParams::default(), &deadline).await?;
        let pod = wait_for_pod_fields(cluster, name, &[(EXIT_CODE, json!(0))]).await?;
        ensure!(pod["status"]["reason"] == "DeadlineExceeded", "{pod}");
    }
    Ok(())
}
