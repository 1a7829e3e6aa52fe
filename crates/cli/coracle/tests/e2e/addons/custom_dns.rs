//! The `coredns-custom` ConfigMap.

use super::start;

const MANIFEST: &str = r"
apiVersion: v1
kind: ConfigMap
metadata: {name: coredns-custom, namespace: kube-system}
data:
  a.override: |
    rewrite name sso.default.svc.cluster.local kubernetes.default.svc.cluster.local
    rewrite stop {
      name regex (.*)\.apps\.test {1}.kube-system.svc.cluster.local
      answer auto
    }
    forward example.test 192.0.2.53
  b.server: |
    static.test:53 {
      hosts {
        192.0.2.7 db.static.test
        fallthrough
      }
    }
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  nodeName: node-2
  containers: [{name: c, image: coracle.local/samples/toolbox, command: [sleep, '3600']}]";

#[tokio::test]
async fn custom_names_take_effect_without_a_restart() {
    let Some(cluster) = start(&["--agents=2"], &[]) else { return };
    cluster.kubectl_apply(MANIFEST);
    for (command, expected) in [
        ("nslookup sso.default.svc.cluster.local.", "10.47.0.1\n"),
        ("nslookup db.static.test", "192.0.2.7"),
        ("dig +short kube-dns.apps.test", "10.47.0.10"),
        ("dig +short SRV _dns._udp.kube-dns.apps.test", "53 kube-dns.kube-system.svc.cluster.local."),
        ("sh -c 'nc -z sso 443 && echo connected'", "connected"),
    ] {
        cluster.until(&format!("kubectl exec client -- {command}; echo end"), expected).await;
    }
    let events = "kubectl -n kube-system events --for configmap/coredns-custom";
    cluster.until(events, "a.override line 6 (forward)").await;

    cluster.sh("kubectl -n kube-system delete configmap coredns-custom");
    cluster
        .until("kubectl exec client -- nslookup sso.default.svc.cluster.local. 2>&1 || true", "NXDOMAIN")
        .await;
}
