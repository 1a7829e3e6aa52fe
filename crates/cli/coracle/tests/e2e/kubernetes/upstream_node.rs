//! Regression tests for node behavior that upstream's end-to-end tests check outside the conformance set.

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::{DeleteParams, Patch, PatchParams};
use serde_json::json;

use crate::harness::Cluster;
use crate::kubernetes::conformance::{create, output, shell};

/// The cases share one cluster, to compile the toolbox only once.
#[tokio::test]
async fn containers_see_what_they_do_upstream() -> Result<()> {
    let cluster = Cluster::start().flag("--allow-host-network").await?;
    tokio::try_join!(
        tokens_belong_to_the_user_and_fs_group(&cluster),
        sub_paths_belong_to_the_fs_group(&cluster),
        hostname_override_replaces_the_subdomain(&cluster),
        host_network_uses_the_node_name(&cluster),
        terminating_pod_becomes_unready(&cluster),
        running_init_container_is_resized(&cluster),
        netstat_lists_listeners(&cluster),
        nc_sends_from_the_given_port(&cluster),
        df_shows_memory_volumes(&cluster),
        ls_shows_inodes(&cluster),
        debug_capabilities_are_accepted_but_not_granted(&cluster),
        pods_for_another_os_are_rejected(&cluster),
    )?;
    Ok(())
}

async fn tokens_belong_to_the_user_and_fs_group(cluster: &Cluster) -> Result<()> {
    let other_user =
        json!([{"name": "i", "image": "busybox", "command": ["true"], "securityContext": {"runAsUser": 7}}]);
    for (name, context, init, token, other) in [
        ("neither", json!({}), json!([]), "644 0 0", "644 0 0"),
        ("user", json!({"runAsUser": 1000}), json!([]), "600 1000 0", "644 0 0"),
        ("users", json!({"runAsUser": 1000}), other_user, "644 0 0", "644 0 0"),
        ("group", json!({"fsGroup": 50}), json!([]), "640 0 50", "644 0 50"),
        ("both", json!({"runAsUser": 1000, "fsGroup": 50}), json!([]), "640 1000 50", "644 0 50"),
    ] {
        let field = json!({"path": "name", "fieldRef": {"fieldPath": "metadata.name"}});
        let sources =
            json!([{"serviceAccountToken": {"path": "a/token"}}, {"downwardAPI": {"items": [field]}}]);
        let volumes = json!([{"name": "v", "projected": {"sources": sources}}]);
        let spec = json!({"securityContext": context, "initContainers": init, "volumes": volumes});
        let mut container =
            shell("stat -L -c '%a %u %g' /v/a/token /token /v/name /name; head -c 2 /v/a/token");
        container["volumeMounts"] = json!([
            {"name": "v", "mountPath": "/v"},
            {"name": "v", "mountPath": "/token", "subPath": "a/token"},
            {"name": "v", "mountPath": "/name", "subPath": "name"},
        ]);
        create(cluster, name, spec, container).await?;
        assert_eq!(
            output(cluster, name).await?.trim_end(),
            format!("{token}\n{token}\n{other}\n{other}\ney"),
            "{name}"
        );
    }
    Ok(())
}

async fn sub_paths_belong_to_the_fs_group(cluster: &Cluster) -> Result<()> {
    let volumes = json!([{"name": "m", "emptyDir": {"medium": "Memory"}}, {"name": "d", "emptyDir": {}}]);
    let spec = json!({"securityContext": {"runAsUser": 1000, "fsGroup": 50}, "volumes": volumes});
    let mut container = shell("touch /m/f /d/f; stat -c '%a %u %g' /m /d; stat -c '%u %g' /m/f /d/f");
    container["volumeMounts"] = json!([{"name": "m", "mountPath": "/m", "subPath": "a/b"}, {"name": "d", "mountPath": "/d", "subPath": "a/b"}]);
    create(cluster, "sub-paths", spec, container).await?;
    assert_eq!(output(cluster, "sub-paths").await?, "3777 0 50\n2777 0 50\n1000 50\n1000 50\n");
    Ok(())
}

async fn hostname_override_replaces_the_subdomain(cluster: &Cluster) -> Result<()> {
    let spec = json!({"hostname": "h", "subdomain": "sub", "hostnameOverride": "a.example.test"});
    create(cluster, "override", spec, shell("hostname; hostname -f")).await?;
    assert_eq!(output(cluster, "override").await?, "a.example.test\na.example.test\n");
    Ok(())
}

async fn host_network_uses_the_node_name(cluster: &Cluster) -> Result<()> {
    create(cluster, "host", json!({"hostname": "h", "hostNetwork": true}), shell("hostname")).await?;
    let log = output(cluster, "host").await?;
    let pod: Pod = Api::default_namespaced(cluster.client()).get("host").await?;
    assert_eq!(Some(log.trim_end()), pod.spec.context("no spec")?.node_name.as_deref());
    Ok(())
}

async fn terminating_pod_becomes_unready(cluster: &Cluster) -> Result<()> {
    let mut container = shell("touch /tmp/ready; sleep 3600");
    container["readinessProbe"] =
        json!({"exec": {"command": ["cat", "/tmp/ready"]}, "periodSeconds": 1, "timeoutSeconds": 60});
    container["lifecycle"] =
        json!({"preStop": {"exec": {"command": ["sh", "-c", "rm /tmp/ready; sleep 3600"]}}});
    create(cluster, "stopping", json!({"terminationGracePeriodSeconds": 3600}), container).await?;
    cluster.ready_pod("default", "stopping").await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    pods.delete("stopping", &DeleteParams::default()).await?;
    eventually("the pod to be unready while its hook runs", || async {
        let status = json!(pods.get("stopping").await?.status);
        let container = &status["containerStatuses"][0];
        ensure!(container["ready"] == false && container["state"]["running"].is_object(), "{status}");
        Ok(())
    })
    .await?;
    pods.delete("stopping", &DeleteParams::default().grace_period(0)).await?;
    Ok(())
}

async fn running_init_container_is_resized(cluster: &Cluster) -> Result<()> {
    let limits = |memory: &str| json!({"requests": {"memory": "16Mi"}, "limits": {"memory": memory}});
    let mut init = shell("until grep -q 134217728 /sys/fs/cgroup/memory.max; do sleep 0.1; done");
    init["name"] = json!("i");
    init["resources"] = limits("64Mi");
    create(cluster, "resized", json!({"initContainers": [init]}), shell("true")).await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually("the init container to run", || async {
        let status = json!(pods.get("resized").await?.status);
        ensure!(status["initContainerStatuses"][0]["state"]["running"].is_object(), "{status}");
        Ok(())
    })
    .await?;
    let patch = json!({"spec": {"initContainers": [{"name": "i", "resources": limits("128Mi")}]}});
    pods.patch_subresource("resize", "resized", &PatchParams::default(), &Patch::Strategic(patch)).await?;
    output(cluster, "resized").await.map(drop)
}

async fn netstat_lists_listeners(cluster: &Cluster) -> Result<()> {
    let script = "netstat -ltn | wc -l; nc -l -p 8080 & until netstat -na | grep LISTEN; do sleep 0.05; done
        grep -c ' 00000000:1F90 00000000:0000 0A ' /proc/net/tcp; netstat -lun | wc -l; kill $!";
    create(cluster, "netstat", json!({}), shell(script)).await?;
    let log = output(cluster, "netstat").await?;
    assert_eq!(
        log.split_whitespace().collect::<Vec<_>>().join(" "),
        "2 tcp 0 0 0.0.0.0:8080 0.0.0.0:* LISTEN 1 2"
    );
    Ok(())
}

async fn nc_sends_from_the_given_port(cluster: &Cluster) -> Result<()> {
    let script =
        "echo x | nc -u -p 4321 127.0.0.1 53 & until netstat -lu | grep -o ':4321'; do sleep 0.05; done";
    create(cluster, "nc", json!({}), shell(script)).await?;
    assert_eq!(output(cluster, "nc").await?, ":4321\n");
    Ok(())
}

async fn df_shows_memory_volumes(cluster: &Cluster) -> Result<()> {
    let spec = json!({"volumes": [{"name": "m", "emptyDir": {"medium": "Memory", "sizeLimit": "10Mi"}}]});
    let mut container = shell("dd if=/dev/zero of=/m/f bs=1024 count=1024 2> /dev/null; df | tail -n +2");
    container["volumeMounts"] = json!([{"name": "m", "mountPath": "/m"}]);
    create(cluster, "df", spec, container).await?;
    let log = output(cluster, "df").await?;
    assert_eq!(log.split_whitespace().collect::<Vec<_>>(), ["tmpfs", "10240", "1024", "9216", "10%", "/m"]);
    Ok(())
}

async fn ls_shows_inodes(cluster: &Cluster) -> Result<()> {
    let script =
        "cd /tmp; touch a b; ln a c; { ls -i; ls -idlh .; } | cut -d' ' -f1 | sort -u | grep -c '^[0-9]'";
    create(cluster, "ls", json!({}), shell(script)).await?;
    assert_eq!(output(cluster, "ls").await?, "3\n");
    Ok(())
}

async fn debug_capabilities_are_accepted_but_not_granted(cluster: &Cluster) -> Result<()> {
    let mut container = shell("ip link add dummy0 type dummy || true");
    container["securityContext"] = json!({"capabilities": {"add": ["SYS_PTRACE", "NET_ADMIN", "NET_RAW"]}});
    create(cluster, "debug", json!({}), container).await?;
    ensure!(output(cluster, "debug").await?.contains("Operation not permitted"));
    ensure!(cluster.event("debug", "NotSupported").await?.contains("capabilities are not granted"));
    Ok(())
}

async fn pods_for_another_os_are_rejected(cluster: &Cluster) -> Result<()> {
    create(cluster, "linux", json!({"os": {"name": "linux"}}), shell("echo ran")).await?;
    assert_eq!(output(cluster, "linux").await?, "ran\n");
    create(cluster, "windows", json!({"os": {"name": "windows"}}), shell("true")).await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually("the pod to be rejected", || async {
        let status = pods.get("windows").await?.status.unwrap_or_default();
        let outcome = (status.phase.as_deref(), status.reason.as_deref());
        ensure!(outcome == (Some("Failed"), Some("PodOSNotSupported")), "{status:?}");
        Ok(())
    })
    .await
}
