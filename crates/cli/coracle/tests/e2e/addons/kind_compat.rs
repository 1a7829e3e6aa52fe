//! The `standard` StorageClass and the mirror pods of the built-in components.

use super::start;

const PODS: &str = "kubectl -n kube-system get pods";

#[tokio::test]
async fn claims_of_the_standard_class_bind() {
    let Some(cluster) = start(&[], &[]) else { return };
    cluster.kubectl_apply(
        "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: db}
spec:
  containers: [{name: c, image: coracle.local/samples/hello, volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]",
    );
    cluster
        .until(
            "kubectl get pvc data -o jsonpath='{.status.phase} {.spec.storageClassName}'",
            "Bound standard",
        )
        .await;
    assert_eq!(cluster.sh("kubectl get storageclasses").matches("(default)").count(), 1);
    cluster.until(&format!("{PODS} kube-apiserver-node-1"), "1/1").await;
}

#[tokio::test]
async fn mirror_pods_follow_the_health_of_components() {
    let Some(cluster) = start(&["--kind-compat", "--agents=2"], &[]) else { return };
    let names =
        |selector: &str| cluster.sh(&format!("{PODS} -l {selector} -o jsonpath={{.items[*].metadata.name}}"));
    cluster.sh("kubectl -n kube-system wait pods --all --for condition=Ready --timeout 60s");
    assert_eq!(
        names("tier=control-plane"),
        "etcd-node-1 kube-apiserver-node-1 kube-controller-manager-node-1 kube-scheduler-node-1"
    );
    assert_eq!(names("component=metrics-server"), "metrics-server-node-1");
    assert_eq!(names("k8s-app=kube-dns"), "coredns-node-1 coredns-node-2");
    cluster.until("kubectl -n kube-system logs etcd-node-1", "etcd runs inside the Coracle process").await;

    let uid = |pod: &str| cluster.sh(&format!("{PODS} {pod} -o jsonpath={{.metadata.uid}}"));
    let deleted = uid("etcd-node-1");
    let kept = uid("kube-apiserver-node-1");
    // kubectl can mistake the replacement for the deleted pod and wait forever.
    cluster.sh("kubectl -n kube-system delete pod etcd-node-1 --wait=false");
    let current = format!("current=$({PODS} etcd-node-1 -o jsonpath={{.metadata.uid}})");
    cluster.until(&format!("{current}; test $current != {deleted}; {PODS} etcd-node-1"), "1/1").await;

    // The scheduler loses its Lease to a holder that does not renew it.
    let lease = r#"{"spec":{"holderIdentity":"x","leaseDurationSeconds":3600,"renewTime":"2000-01-01T00:00:00.000000Z"}}"#;
    cluster.sh(&format!("kubectl -n kube-system patch lease kube-scheduler -p '{lease}'"));
    cluster.until(&format!("{PODS} kube-scheduler-node-1 -o yaml"), "no leader is elected").await;
    assert!(cluster.sh(&format!("{PODS} kube-scheduler-node-1")).contains("0/1"));
    cluster.sh("kubectl -n kube-system delete lease kube-scheduler");
    cluster.until(&format!("{PODS} kube-scheduler-node-1"), "1/1").await;
    // Two health checks take longer than a kubelet waits before it deletes an orphaned mirror pod.
    assert_eq!(uid("kube-apiserver-node-1"), kept);
}

#[test]
fn kind_compatibility_can_be_disabled() {
    let Some(cluster) = start(&["--kind-compat=false"], &[]) else { return };
    assert_eq!(cluster.sh(&format!("{PODS} -o name")), "");
    assert!(!cluster.sh("kubectl get storageclasses").contains("standard"));
}
