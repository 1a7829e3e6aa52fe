//! `--proxy-port`, with curl and Python as clients.

use std::io::{BufRead as _, BufReader, ErrorKind, Write as _};
use std::net::{TcpListener, TcpStream};

use coracle_util::proxy_url::ProxyUrl;

use super::start;
use crate::harness::TIMEOUT;

const WEB: &str = "
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  nodeName: node-2
  containers: [{name: c, image: coracle.local/samples/hello}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}";

/// curl's options for each of the proxy's protocols.
const PROTOCOLS: [&str; 3] = ["-x $PROXY", "-x $PROXY --proxytunnel", "-x socks5h${PROXY#http}"];

#[tokio::test]
async fn proxy_reaches_names_cluster_ips_and_pod_ips() {
    let Some(cluster) = start(&["--proxy-port=0", "--agents=2"], &["curl", "python3"]) else { return };
    cluster.kubectl_apply(WEB);
    cluster.until("curl -sSf -x $PROXY http://web.default.svc/", "Hello from web").await;
    let field =
        |kind: &str, path: &str| cluster.sh(&format!("kubectl get {kind} web -o jsonpath={{{path}}}"));
    let node_ip = cluster.ready_json["nodeIPs"][0].as_str().unwrap();
    let hosts = [
        "web".to_owned(),
        "web.default.svc.cluster.local".to_owned(),
        field("service", ".spec.clusterIP"),
        format!("{}:8080", field("pod", ".status.podIP")),
        format!("{node_ip}:{}", field("service", ".spec.ports[0].nodePort")),
    ];
    for protocol in PROTOCOLS {
        for host in &hosts {
            cluster.until(&format!("curl -sSf {protocol} http://{host}/"), "Hello from web").await;
        }
    }
    // Some clients ignore NO_PROXY.
    for server in ["$SERVER", "https://kubernetes.default.svc"] {
        assert_eq!(cluster.sh(&format!("curl -sSfk -x $PROXY {server}/readyz")), "ok");
    }
    // kubebuilder's metrics test searches this output for "200 OK", which a denied request must not print.
    let denied = cluster.sh("curl -sSvk --http1.1 -x $PROXY https://kubernetes.default.svc/metrics 2>&1");
    assert!(denied.contains("< HTTP/1.1 200 Connection established"), "{denied}");
    assert!(denied.contains("< HTTP/1.1 40") && !denied.contains("200 OK"), "{denied}");
    assert!(cluster.sh("curl -sS -x $PROXY http://web:81/").contains("connection refused"));

    let url: ProxyUrl = cluster.ready_json["proxy"].as_str().unwrap().parse().unwrap();
    let variables: Vec<_> =
        url.environment(None).iter().map(|(name, value)| format!("{name}={value}")).collect();
    let python = "import urllib.request as r; print(r.urlopen('http://web.default', b'x' * 1000).read())";
    let output = cluster.sh(&format!("env {} python3 -c \"{python}\"", variables.join(" ")));
    assert!(output.contains("Hello from web"), "{output}");
    cluster.sh(&format!(
        "env {} sh -ec 'kubectl get nodes; coracle cluster fault node-down node-1'",
        variables.join(" ")
    ));
    cluster.until("curl -sSf -x $PROXY http://web/", "Hello from web").await;

    cluster.kubectl_apply(
        "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny}, spec: {podSelector: {}}}",
    );
    cluster.until("curl -sS -x $PROXY http://web/", "connection refused").await;
}

// Threat model: Proxy for host processes
#[test]
fn proxy_requires_its_password_and_does_not_reach_the_host() {
    let Some(cluster) = start(&["--proxy-port=0"], &["curl"]) else { return };
    let url = cluster.ready_json["proxy"].as_str().unwrap();
    let address = url.split_once('@').unwrap().1;
    assert!(address.starts_with("127.0.0.1:"));
    for credentials in ["", "coracle:wrong@", "coracle:@"] {
        let curl =
            |options: &str| cluster.sh(&format!("curl -sSk {options}://{credentials}{address} 2>&1 || true"));
        assert_eq!(curl("-o /dev/null -w %{http_code} http://kubernetes -x http"), "407");
        assert!(curl("https://kubernetes/readyz -x http").contains("407"));
        assert!(curl("https://kubernetes/readyz -x socks5h").contains("curl: (97)"));
    }

    let service = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = service.local_addr().unwrap().port();
    for protocol in PROTOCOLS {
        for host in ["127.0.0.1", "0.0.0.0", "[::ffff:127.0.0.1]", "localhost.", "host.coracle.internal"] {
            let script = format!("curl -sSf --max-time 60 {protocol} 'http://{host}:{port}/'");
            assert!(cluster.try_sh(&script).is_err(), "{script}");
        }
    }
    service.set_nonblocking(true).unwrap();
    assert_eq!(service.accept().unwrap_err().kind(), ErrorKind::WouldBlock);

    // More connections than the proxy serves at a time, so each must release its slot.
    for _ in 0..600 {
        let mut client = TcpStream::connect(address).unwrap();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        client.write_all(b"CONNECT kubernetes:443 HTTP/1.1\r\n\r\n").unwrap();
        assert!(BufReader::new(client).lines().next().unwrap().unwrap().contains("407"));
    }
}
