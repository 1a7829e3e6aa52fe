//! Containers that are restricted to a list of hosts.

use std::net::SocketAddr;

use coracle_cri::network::v1::{Protocol, SyncRequest};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::fixtures::{self, attach, endpoint, fabric, ip, policies, web};
use super::names::{self, SERVER, parse_response, query_dns, question, socket};
use crate::{AttachSpec, Error, Fabric, PodNet, Resolver};

const WEB: &str = "web.default.svc.cluster.local";
const OTHER: &str = "kube-dns.kube-system.svc.cluster.local";
const NXDOMAIN: u8 = 3;

/// A node with the name server and the Service `web`, and the pod behind that Service.
fn node() -> (Fabric, PodNet, SyncRequest) {
    let fabric = fabric();
    let server = attach(&fabric, "server");
    let mut request = names::request(1, &[]);
    request.services[0] = web(Protocol::Tcp, 80, vec![endpoint((server.ip(), 8080).into())]);
    fabric.sync(&request).unwrap();
    (fabric, server, request)
}

fn restricted(pod: PodNet, hosts: &str) -> PodNet {
    pod.with_allowed_hosts(hosts.parse().unwrap())
}

fn web_port(port: u16) -> SocketAddr {
    (ip("10.0.0.9"), port).into()
}

fn is_denied<T>(result: Result<T, Error>) -> bool {
    matches!(result, Err(Error::AccessDenied { .. }))
}

// Threat model: Runs
#[tokio::test]
async fn connections_need_a_lookup_of_an_allowed_name() {
    let (fabric, server, _) = node();
    let _listener = server.listen(None, 8080).unwrap();
    let job = restricted(attach(&fabric, "job"), "web:80");

    assert!(is_denied(job.connect(web_port(80)).await));
    for name in ["web", "WEB.default", WEB] {
        assert_eq!(job.lookup(name).await.unwrap(), [ip("10.0.0.9")]);
    }
    job.connect(web_port(80)).await.unwrap();

    assert!(matches!(job.lookup(OTHER).await, Err(Error::NameNotFound(_))));
    assert!(is_denied(job.connect(web_port(81)).await));
    let pod_port: SocketAddr = (server.ip(), 8080).into();
    job.lookup(&server.ip().to_string()).await.unwrap();
    assert!(is_denied(job.connect(pod_port).await));
    assert!(is_denied(job.connect_to_host("web", pod_port, true).await));
    assert!(is_denied(job.bind(job.ip(), 0).unwrap().connect(pod_port).await));
    assert!(is_denied(job.listen(None, 80)));

    let next = job.for_container();
    assert!(is_denied(next.connect(web_port(80)).await));
}

// Threat model: Runs
#[tokio::test(start_paused = true)]
async fn network_policies_apply_to_allowed_hosts() {
    let (fabric, server, request) = node();
    let _listener = server.listen(None, 8080).unwrap();
    let job = restricted(attach(&fabric, "job"), "10.0.0.0/24");
    job.connect(web_port(80)).await.unwrap();

    let policies = Some(policies(&[], &[("job", None, Some(0)), ("server", None, None)]));
    fabric.sync(&SyncRequest { generation: 2, policies, ..request }).unwrap();
    assert!(matches!(job.connect(web_port(80)).await, Err(Error::DeniedByPolicy(_))));
}

// Threat model: Runs; Hostile DNS queries
#[tokio::test]
async fn name_server_answers_only_for_allowed_names() {
    let (fabric, server, _) = node();
    let _listener = server.listen(None, 8080).unwrap();
    // Listing the name server makes no difference.
    let job = restricted(attach(&fabric, "job"), "web,10.0.0.10");

    let mut socket = socket(&job);
    assert_eq!(query_dns(&mut socket, 1, OTHER).await, (NXDOMAIN, None));
    assert_eq!(query_dns(&mut socket, 2, "example.org").await, (NXDOMAIN, None));
    assert!(is_denied(job.connect(web_port(80)).await));
    assert_eq!(query_dns(&mut socket, 3, WEB).await, (0, Some([10, 0, 0, 9])));
    job.connect(web_port(80)).await.unwrap();

    let mut stream = job.connect(SERVER.parse().unwrap()).await.unwrap();
    for (name, code) in [(OTHER, NXDOMAIN), (WEB, 0)] {
        let query = question(1, name);
        stream.write_u16(query.len() as u16).await.unwrap();
        stream.write_all(&query).await.unwrap();
        let mut response = vec![0; stream.read_u16().await.unwrap().into()];
        stream.read_exact(&mut response).await.unwrap();
        assert_eq!(parse_response(&response).0, code, "{name}");
    }
}

// Threat model: Runs; Hostile DNS queries
#[tokio::test]
async fn other_names_are_not_sent_to_name_servers() {
    let (fabric, server, _) = node();
    let mut name_server = server.bind_datagrams(ip("0.0.0.0"), 53).unwrap();
    let resolver = Resolver {
        searches: vec!["search.test".to_owned()],
        ndots: 5,
        nameservers: vec![server.ip()],
        is_exclusive: true,
    };
    let pod = fabric.attach(AttachSpec { resolver: Some(resolver), ..fixtures::pod("job") }).unwrap();
    let job = restricted(pod, "allowed.test");

    assert!(matches!(job.lookup("secret.test").await, Err(Error::NameNotFound(_))));
    assert!(is_denied(socket(&job).send(question(1, "secret.test").into(), (server.ip(), 53).into())));
    let first = tokio::select! {
        query = name_server.receive() => query.unwrap(),
        result = job.lookup("allowed.test") => panic!("expected a query: {result:?}"),
    };
    assert_eq!(first.bytes[12..], question(1, "allowed.test")[12..]);
}

// Threat model: Runs
#[tokio::test]
async fn datagrams_go_to_allowed_hosts_and_only_replies_return() {
    let (fabric, server, _) = node();
    let job = restricted(attach(&fabric, "job"), &format!("{}:7", server.ip()));
    let mut allowed = server.bind_datagrams(server.ip(), 7).unwrap();
    let mut other = server.bind_datagrams(server.ip(), 8).unwrap();
    let mut client = job.bind_datagrams(job.ip(), 0).unwrap();

    assert!(is_denied(client.send("question".into(), other.local_addr())));
    client.send("question".into(), allowed.local_addr()).unwrap();
    let from = allowed.receive().await.unwrap().from;
    other.send("unsolicited".into(), from).unwrap();
    allowed.send("reply".into(), from).unwrap();
    assert_eq!(&client.receive().await.unwrap().bytes[..], b"reply");
}

// Threat model: Runs
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn node_enforces_the_list_for_a_worker() {
    use coracle_util::budget::Budget;
    use coracle_util::ipc::Channel;

    let (fabric, server, _) = node();
    let _listener = server.listen(None, 8080).unwrap();
    let job = restricted(attach(&fabric, "job"), "web").for_container();
    let (near, far) = Channel::pair().unwrap();
    let worker = PodNet::remote(far.into(), job.ip(), Budget::default());
    let _served = tokio::spawn(job.serve(near));

    assert!(matches!(worker.lookup(OTHER).await, Err(Error::NameNotFound(_))));
    assert!(is_denied(worker.connect(web_port(80)).await));
    assert!(is_denied(socket(&worker).send("x".into(), web_port(80))));
    assert!(is_denied(worker.listen(None, 80)));
    worker.lookup("web").await.unwrap();
    worker.connect(web_port(80)).await.unwrap();
}
