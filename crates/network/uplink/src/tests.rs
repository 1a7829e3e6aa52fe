//! Hubs and uplinks over loopback.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use coracle_pki::{CertRequest, Pki, Usage, tls};
use coracle_util::io::BoxIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::wire::{SEND_BUFFER_BYTES, STREAM_WINDOW_BYTES};
use crate::{ALPN, Caller, Config, Error, Hub, Port, Uplink};

struct Cluster(Pki);

struct TestServer {
    hub: Hub,
    address: SocketAddr,
    stop: CancellationToken,
}

impl TestServer {
    fn url(&self) -> String {
        format!("https://{}", self.address)
    }
}

impl Cluster {
    fn new() -> Self {
        Self(Pki::load_or_create(None).unwrap())
    }

    fn client(&self, name: &str) -> rustls::ClientConfig {
        tls::client(Some(&self.0.issue(&CertRequest::client(name, None)).unwrap()), self.0.ca_pem()).unwrap()
    }

    /// Starts a server whose API replies with its address. It supports uplinks if `protocol` is their ALPN
    /// name.
    async fn server_with_alpn(&self, protocol: &[u8]) -> TestServer {
        let request =
            CertRequest { cn: "m".into(), org: None, sans: vec!["127.0.0.1".into()], usage: Usage::Server };
        let identity = tls::Identity::new(&self.0.issue(&request).unwrap()).unwrap();
        let mut server = tls::rotating_mutual_server(&identity, self.0.ca_pem()).unwrap();
        server.alpn_protocols = vec![protocol.to_vec()];
        let acceptor = TlsAcceptor::from(Arc::new(server));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let hub = Hub::new(self.client("server"));
        let server = TestServer { hub: hub.clone(), address, stop: CancellationToken::new() };
        let stop = server.stop.clone();
        tokio::spawn(server.stop.clone().run_until_cancelled_owned(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let Ok(socket) = acceptor.accept(socket).await else { continue };
                let name = coracle_pki::Subject::from_certificate(
                    &socket.get_ref().1.peer_certificates().unwrap()[0],
                )
                .unwrap()
                .user;
                let caller = match name.as_str() {
                    "server" => Caller::Server,
                    "thief" => Caller::Refused("revoked".into()),
                    _ => Caller::Node(name),
                };
                let api = move |mut stream: BoxIo| {
                    tokio::spawn(async move { stream.write_all(address.to_string().as_bytes()).await });
                };
                let serving = hub.serve(Box::new(socket), caller, Box::new(api));
                tokio::spawn(stop.clone().run_until_cancelled_owned(serving));
            }
        }));
        server
    }

    async fn server(&self) -> TestServer {
        self.server_with_alpn(ALPN).await
    }

    fn dial(&self, name: &str, servers: &[&TestServer]) -> Uplink {
        let urls: Vec<String> = servers.iter().map(|server| server.url()).collect();
        let config = Config {
            name: name.to_owned(),
            servers: Arc::new(move || urls.clone()),
            tls: self.client(name),
            ports: vec![Port::Kubelet, Port::Network],
            heartbeat: Duration::from_secs(1),
        };
        Uplink::start(config, CancellationToken::new())
    }

    async fn node(&self, name: &str, servers: &[&TestServer]) -> Uplink {
        let uplink = self.dial(name, servers);
        uplink.wait_for_connection_state(true).await;
        uplink
    }
}

async fn read_all(mut stream: BoxIo) -> Vec<u8> {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).await.unwrap();
    bytes
}

/// Waits until the uplink reaches this server's API.
async fn wait_for_server(uplink: &Uplink, server: &TestServer) {
    let arrived = async {
        while uplink.server() != Some(server.url()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), arrived).await.unwrap();
    assert_eq!(read_all(uplink.open_api().await.unwrap()).await, server.address.to_string().as_bytes());
}

#[tokio::test]
async fn nodes_on_different_servers_reach_each_other() {
    let cluster = Cluster::new();
    let first = cluster.server().await;
    let second = cluster.server().await;
    let third = cluster.server().await;
    first.hub.set_peers(&[second.address, third.address]);
    third.stop.cancel();
    let a = cluster.node("a", &[&first]).await;
    let b = cluster.node("b", &[&second]).await;
    let mut incoming = b.listen(Port::Network);

    let mut near = a.open("b", Port::Network).await.unwrap();
    near.write_all(b"question").await.unwrap();
    near.shutdown().await.unwrap();
    let mut far = incoming.recv().await.unwrap();
    let mut question = Vec::new();
    far.read_to_end(&mut question).await.unwrap();
    far.write_all(b"answer").await.unwrap();
    drop(far);
    assert_eq!((question, read_all(near).await), (b"question".to_vec(), b"answer".to_vec()));
    assert_eq!(a.open("c", Port::Network).await.err(), Some(Error::NotConnected { node: "c".into() }));
}

#[tokio::test]
async fn delivers_buffered_data_after_drop() {
    let cluster = Cluster::new();
    let server = cluster.server().await;
    let mut incoming = cluster.node("a", &[&server]).await.listen(Port::Kubelet);
    let log: Vec<u8> = (0..3_000_000_u32).map(|at| (at % 251) as u8).collect();
    let reader = server.hub.open("a", Port::Kubelet).await.unwrap();
    let writing = async { incoming.recv().await.unwrap().write_all(&log).await.unwrap() };
    assert!(tokio::join!(read_all(reader), writing).0 == log);
}

#[tokio::test]
async fn slow_reader_blocks_only_its_own_stream() {
    let cluster = Cluster::new();
    let server = cluster.server().await;
    let a = cluster.node("a", &[&server]).await;
    let b = cluster.node("b", &[&server]).await;
    let _unread = b.listen(Port::Network);
    let mut stream = a.open("b", Port::Network).await.unwrap();
    // Two flow-control windows, plus intermediate buffers.
    let held_max = 2 * STREAM_WINDOW_BYTES as usize + 2 * SEND_BUFFER_BYTES;
    let mut written = 0;
    while let Ok(count) = tokio::time::timeout(Duration::from_millis(300), stream.write(&[0; 4096])).await {
        written += count.unwrap();
        assert!(written <= held_max);
    }
    wait_for_server(&a, &server).await;
    wait_for_server(&b, &server).await;
}

// Threat model: Relays through a server; Node connections
#[tokio::test]
async fn nodes_can_open_only_a_limited_number_of_network_relays() {
    let cluster = Cluster::new();
    let server = cluster.server().await;
    let a = cluster.node("a", &[&server]).await;
    let b = cluster.node("b", &[&server]).await;
    let _listeners = (b.listen(Port::Kubelet), b.listen(Port::Network));
    let refusal = |why: &str| Some(Error::Refused { reason: why.into() });
    assert_eq!(
        a.open("b", Port::Kubelet).await.err(),
        refusal("the caller is not allowed to open this stream")
    );
    let mut open = Vec::new();
    for _ in 0..4 {
        open.push(a.open("b", Port::Network).await.unwrap());
    }
    assert_eq!(a.open("b", Port::Network).await.err(), refusal("too many relays between these nodes"));

    let thief = cluster.dial("thief", &[&server]);
    assert!(thief.open_api().await.err().unwrap().to_string().ends_with("revoked"));
    let mut kubelets = server.hub.connected_kubelets(Duration::MAX);
    kubelets.sort();
    assert_eq!(kubelets, ["a", "b"]);
}

#[tokio::test]
async fn disconnecting_a_node_closes_its_relays() {
    let cluster = Cluster::new();
    let server = cluster.server().await;
    let a = cluster.node("a", &[&server]).await;
    let local = server.hub.attach_local_node("local");
    let mut incoming = local.listen(Port::Network);
    let _near = a.open("local", Port::Network).await.unwrap();
    server.hub.disconnect("a");
    assert!(read_all(incoming.recv().await.unwrap()).await.is_empty());
}

#[tokio::test]
async fn node_fails_over_from_unready_or_dead_server() {
    let cluster = Cluster::new();
    let mut servers = [cluster.server().await, cluster.server().await];
    let uplink = cluster.node("a", &[&servers[0], &servers[1]]).await;
    servers.sort_by_key(|server| uplink.server() != Some(server.url()));
    let [first, second] = &servers;
    first.hub.set_ready(false);
    wait_for_server(&uplink, second).await;
    // An unready server still relays.
    second.stop.cancel();
    wait_for_server(&uplink, first).await;
}

#[tokio::test]
async fn falls_back_to_plain_connections_for_servers_without_uplinks() {
    let cluster = Cluster::new();
    let uplink = cluster.dial("a", &[&cluster.server_with_alpn(b"http/1.1").await]);
    assert!(uplink.open_api().await.is_ok());
    assert_eq!(uplink.open("b", Port::Network).await.err(), Some(Error::Unsupported));
}

#[tokio::test]
async fn rejects_a_second_instance_of_a_node_at_any_server() {
    let cluster = Cluster::new();
    let first = cluster.server().await;
    let second = cluster.server().await;
    second.hub.set_peers(&[first.address]);
    let original = cluster.node("a", &[&first]).await;
    for server in [&first, &second] {
        let mut duplicates = server.hub.duplicates();
        let clone = cluster.dial("a", &[server]);
        assert_eq!(duplicates.recv().await.unwrap(), "a");
        clone.wait_for_connection_state(false).await;
        assert!(second.hub.connected_kubelets(Duration::MAX).is_empty());
        wait_for_server(&original, &first).await;
    }
}
