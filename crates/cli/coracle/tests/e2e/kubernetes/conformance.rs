//! Regression tests for findings of the Kubernetes conformance suite, using its images
//! (`docs/concepts/conformance.md`).

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use coracle_test_support::tool;
use coracle_testkit::eventually;
use http::Request;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::{DeleteParams, DynamicObject, ListParams, LogParams, PostParams};
use kube::core::{ApiResource, GroupVersionKind};
use serde_json::{Value, json};

use crate::harness::Cluster;

const AGNHOST: &str = "example.test/agnhost:1";
const SAMPLE_APISERVER: &str = "example.test/sample-apiserver:1";
const TOOLBOX: &str = "coracle.local/samples/toolbox:latest";

/// Builds the images as documented, and loads them.
fn load_images(cluster: &Cluster) -> Result<()> {
    let archive = cluster.path("images.tar");
    let script = Path::new(env!("CORACLE_ROOT")).join("images/conformance/images.sh");
    let created =
        std::process::Command::new(script).arg(&archive).args([AGNHOST, SAMPLE_APISERVER]).output()?;
    ensure!(created.status.success(), "{}", String::from_utf8_lossy(&created.stderr));
    cluster.load_archive(&archive)
}

/// Creates a single-container pod that runs once. `spec` and `container` supply the other fields.
pub async fn create(cluster: &Cluster, name: &str, mut spec: Value, mut container: Value) -> Result<()> {
    container["name"] = json!("c");
    spec["containers"] = json!([container]);
    spec["restartPolicy"] = json!("Never");
    let metadata = json!({"name": name, "labels": {"app": name}});
    cluster
        .apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}).to_string())
        .await
}

/// The log of a pod, once it has succeeded.
pub async fn output(cluster: &Cluster, name: &str) -> Result<String> {
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually(&format!("{name} to succeed"), || async {
        let status = pods.get(name).await?.status.unwrap_or_default();
        let log = pods.logs(name, &LogParams::default()).await?;
        ensure!(status.phase.as_deref() == Some("Succeeded"), "{log}\n{status:?}");
        Ok(log)
    })
    .await
}

pub fn shell(script: &str) -> Value {
    json!({"image": TOOLBOX, "command": ["/bin/sh", "-c", format!("exec 2>&1; {script}")]})
}

#[tokio::test]
async fn a_container_sees_its_mounts_and_kernel_parameters() -> Result<()> {
    let cluster = Cluster::shared();
    let spec = json!({
        "securityContext": {"sysctls": [{"name": "kernel/shm_rmid_forced", "value": "1"}]},
        "volumes": [{"name": "memory", "emptyDir": {"medium": "Memory"}}],
    });
    let mut container = shell(
        "/bin/sysctl kernel.shm_rmid_forced; sysctl -n net.ipv4.tcp_syncookies; mount -t cgroup2,overlay; \
         mount | grep cache; echo x > /file; ip link add dummy0 type dummy; echo $?",
    );
    container["volumeMounts"] = json!([{"name": "memory", "mountPath": "/cache"}]);
    container["securityContext"] = json!({"readOnlyRootFilesystem": true});
    create(&cluster, "system", spec, container).await?;
    let expected = "kernel.shm_rmid_forced = 1\n1\noverlay on / type overlay (ro)\n\
        cgroup2 on /sys/fs/cgroup type cgroup2 (ro)\ntmpfs on /cache type tmpfs (rw,size=262144k)\n\
        /bin/sh: can't create /file: Read-only file system\n\
        ip: Operation not permitted: the pod network is read-only\n1\n";
    assert_eq!(output(&cluster, "system").await?, expected);
    Ok(())
}

#[tokio::test]
async fn privileged_containers_run_where_host_paths_are_allowed() -> Result<()> {
    let mut container = shell("echo ran");
    container["securityContext"] = json!({"privileged": true});
    let open = Cluster::start().flag("--allow-host-path").await?;
    create(&open, "privileged", json!({}), container.clone()).await?;
    assert_eq!(output(&open, "privileged").await?, "ran\n");
    let closed = Cluster::shared();
    create(&closed, "privileged", json!({}), container).await?;
    let rejection = closed.event("privileged", "Failed").await?;
    ensure!(rejection.contains("--allow-host-path"), "{rejection}");
    Ok(())
}

const NAMED: &str = "
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {ports: [{name: http, port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: alias}
spec: {type: ExternalName, externalName: web.ZONE}
";

#[tokio::test]
async fn dig_and_nslookup_get_the_records_of_services() -> Result<()> {
    let cluster = Cluster::shared();
    let namespace = cluster.namespace();
    let domain = format!("{namespace}.svc.cluster.local");
    cluster.apply(&NAMED.replace("ZONE", &domain)).await?;
    let web = cluster.until_object(&format!("/api/v1/namespaces/{namespace}/services/web"), |_| true).await?;
    let address = web["spec"]["clusterIP"].as_str().context("no cluster IP")?;
    let fill =
        |text: &str| text.replace("WEB", "web.ZONE").replace("ZONE", &domain).replace("CLUSTER_IP", address);

    let script = "until nslookup alias > /dev/null; do sleep 0.05; done
        dig +notcp +noall +answer +search web A | tr -s '\\t' ' ' | cut -d' ' -f1,3-
        dig +tcp +short +search _http._tcp.web SRV | cut -d' ' -f3-
        dig +short -x CLUSTER_IP
        dig +short alias.ZONE CNAME
        dig none.ZONE | grep -o 'status: [A-Z]*'
        nslookup alias | tail -n 3
        nslookup none.ZONE. | tail -n 1";
    create(&cluster, "asker", json!({}), shell(&fill(script))).await?;
    let expected = "WEB. IN A CLUSTER_IP\n80 WEB.\nWEB.\nWEB.\nstatus: NXDOMAIN\n\
        alias.ZONE\tcanonical name = WEB.\nName:\tWEB\nAddress: CLUSTER_IP\n\
        ** server can't find none.ZONE.: NXDOMAIN\n";
    assert_eq!(output(&cluster, "asker").await?, fill(expected));
    Ok(())
}

#[tokio::test]
async fn a_pod_resolves_its_full_name_without_a_service() -> Result<()> {
    let cluster = Cluster::shared();
    let full_name = format!("h.sub.{}.svc.cluster.local", cluster.namespace());
    for (name, is_full) in [("short", false), ("full", true)] {
        let spec = json!({"hostname": "h", "subdomain": "sub", "setHostnameAsFQDN": is_full});
        create(&cluster, name, spec, shell(&format!("getent hosts {full_name} h"))).await?;
        let log = output(&cluster, name).await?;
        let pod: Pod = Api::default_namespaced(cluster.client()).get(name).await?;
        let ip = pod.status.and_then(|status| status.pod_ip).context("no address")?;
        assert_eq!(log, format!("{ip:<15} {full_name}\n{ip:<15} h\n"));
    }
    Ok(())
}

/// The cases share one cluster, to compile the images only once.
#[tokio::test]
async fn conformance_images_report_observed_state() -> Result<()> {
    let Some(_) = tool("openssl") else { return Ok(()) };
    let cluster = Cluster::start().await?;
    load_images(&cluster)?;
    tokio::try_join!(
        mounttest_reports_modes_and_types(&cluster),
        groups_of_the_image_are_merged_unless_strict(&cluster),
        proxy_rewrites_page_links(&cluster),
        redirect_to_another_host_is_a_probe_warning(&cluster),
    )?;
    an_extension_server_runs_in_a_pod(&cluster).await?;
    Ok(())
}

async fn mounttest_reports_modes_and_types(cluster: &Cluster) -> Result<()> {
    for (name, medium, kind) in [("memory", "Memory", "tmpfs"), ("disk", "", "hostfs")] {
        let spec = json!({"securityContext": {"runAsUser": 1001}, "volumes": [{"name": "v", "emptyDir": {"medium": medium}}]});
        let args = ["mounttest", "-v=4", "--fs_type=/v", "--new_file_0660=/v/f", "--file_perm=/v/f"];
        let container =
            json!({"image": AGNHOST, "args": args, "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
        create(cluster, name, spec, container).await?;
        let log = output(cluster, name).await?;
        ensure!(log.starts_with(&format!("mount type of \"/v\": {kind}\n")), "{log}");
        ensure!(log.ends_with("perms of file \"/v/f\": -rw-rw----\n"), "{log}");
    }
    Ok(())
}

async fn groups_of_the_image_are_merged_unless_strict(cluster: &Cluster) -> Result<()> {
    for (policy, expected) in [("Merge", "1000 50000 60000\n"), ("Strict", "1000 60000\n")] {
        let context =
            json!({"runAsUser": 1000, "supplementalGroups": [60000], "supplementalGroupsPolicy": policy});
        let name = policy.to_lowercase();
        let container = json!({"image": AGNHOST, "command": ["id", "-G"]});
        create(cluster, &name, json!({"securityContext": context}), container).await?;
        assert_eq!(output(cluster, &name).await?, expected);
    }
    Ok(())
}

async fn proxy_rewrites_page_links(cluster: &Cluster) -> Result<()> {
    let env = json!([{"name": "SERVE_PORT_80", "value": "<a href=\"/next\">on</a>"}]);
    create(cluster, "porter", json!({}), json!({"image": AGNHOST, "args": ["porter"], "env": env})).await?;
    let proxy = "/api/v1/namespaces/default/pods/porter:80/proxy/";
    let page = eventually("the page", || async {
        Ok(cluster.client().request_text(Request::get(proxy).body(Vec::new())?).await?)
    });
    assert_eq!(page.await?, format!("<a href=\"{proxy}next\">on</a>"));
    Ok(())
}

async fn redirect_to_another_host_is_a_probe_warning(cluster: &Cluster) -> Result<()> {
    let probe =
        json!({"httpGet": {"path": "/redirect?loc=http://0.0.0.0/", "port": 8080}, "periodSeconds": 1});
    let container = json!({"image": AGNHOST, "args": ["liveness"], "readinessProbe": probe});
    create(cluster, "redirecting", json!({}), container).await?;
    let warning = cluster.event("redirecting", "ProbeWarning").await?;
    ensure!(
        warning.contains("redirects, Response body: <a href=\"http://0.0.0.0/\">Found</a>."),
        "{warning}"
    );
    cluster.ready_pod("default", "redirecting").await.map(drop)
}

const EXTENSION: &str = "
apiVersion: v1
kind: Service
metadata: {name: wardle}
spec: {selector: {app: wardle}, ports: [{port: 443}]}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1alpha1.wardle.example.com}
spec:
  {group: wardle.example.com, version: v1alpha1, groupPriorityMinimum: 100, versionPriority: 1,
   insecureSkipTLSVerify: true, service: {namespace: default, name: wardle}}
";

async fn an_extension_server_runs_in_a_pod(cluster: &Cluster) -> Result<()> {
    // The certificate comes from the agnhost image.
    let spec = json!({"volumes": [{"name": "v", "image": {"reference": AGNHOST}}]});
    let args = ["--tls-cert-file=/v/localhost.crt", "--tls-private-key-file=/v/localhost.key"];
    let container =
        json!({"image": SAMPLE_APISERVER, "args": args, "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    create(cluster, "wardle", spec, container).await?;
    cluster.apply(EXTENSION).await?;
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("wardle.example.com", "v1alpha1", "Flunder"));
    let flunders: Api<DynamicObject> = Api::default_namespaced_with(cluster.client(), &resource);
    let count = async || anyhow::Ok(flunders.list(&ListParams::default()).await?.items.len());
    assert_eq!(eventually("the extension server", &count).await?, 0);
    flunders.create(&PostParams::default(), &DynamicObject::new("one", &resource)).await?;
    assert_eq!(count().await?, 1);
    flunders.delete("one", &DeleteParams::default()).await?;
    assert_eq!(count().await?, 0);
    Ok(())
}
