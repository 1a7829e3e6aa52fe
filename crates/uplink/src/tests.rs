//! Hubs and uplinks over loopback.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use coracle_pki::{CertRequest, Pki, Usage, tls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::wire::{SEND_BUFFER_BYTES, STREAM_WINDOW_BYTES};
use crate::{ALPN, BoxIo, Caller, Config, Error, Hub, Port, Uplink};

struct Cluster(Pki);

struct Master {
    hub: Hub,
    address: SocketAddr,
    stop: CancellationToken,
}

impl Master {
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

    /// Starts a master whose API replies with its address. It supports uplinks if `protocol` is their ALPN
    /// name.
    async fn master_with_alpn(&self, protocol: &[u8]) -> Master {
        let request =
            CertRequest { cn: "m".into(), org: None, sans: vec!["127.0.0.1".into()], usage: Usage::Server };
        let identity = tls::Identity::new(&self.0.issue(&request).unwrap()).unwrap();
        let mut server = tls::rotating_mutual_server(&identity, self.0.ca_pem()).unwrap();
        server.alpn_protocols = vec![protocol.to_vec()];
        let acceptor = TlsAcceptor::from(Arc::new(server));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, hub) = (listener.local_addr().unwrap(), Hub::new(self.client("master")));
        let master = Master { hub: hub.clone(), address, stop: CancellationToken::new() };
        let stop = master.stop.clone();
        tokio::spawn(master.stop.clone().run_until_cancelled_owned(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let Ok(socket) = acceptor.accept(socket).await else { continue };
                let name = coracle_pki::Subject::from_certificate(
                    &socket.get_ref().1.peer_certificates().unwrap()[0],
                )
                .unwrap()
                .user;
                let caller = match name.as_str() {
                    "master" => Caller::Master,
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
        master
    }

    async fn master(&self) -> Master {
        self.master_with_alpn(ALPN).await
    }

    fn dial(&self, name: &str, masters: &[&Master]) -> Uplink {
        let urls: Vec<String> = masters.iter().map(|master| master.url()).collect();
        let config = Config {
            name: name.to_owned(),
            masters: Arc::new(move || urls.clone()),
            tls: self.client(name),
            ports: vec![Port::Kubelet, Port::Network],
            heartbeat: Duration::from_secs(1),
        };
        Uplink::start(config, CancellationToken::new())
    }

    async fn node(&self, name: &str, masters: &[&Master]) -> Uplink {
        let uplink = self.dial(name, masters);
        uplink.wait_for_connection_state(true).await;
        uplink
    }
}

async fn read_all(mut stream: BoxIo) -> Vec<u8> {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).await.unwrap();
    bytes
}

/// Waits until the uplink reaches this master's API.
async fn wait_for_master(uplink: &Uplink, master: &Master) {
    let arrived = async {
        while uplink.master() != Some(master.url()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), arrived).await.unwrap();
    assert_eq!(read_all(uplink.open_api().await.unwrap()).await, master.address.to_string().as_bytes());
}

#[tokio::test]
async fn nodes_of_different_masters_reach_each_other() {
    let cluster = Cluster::new();
    let (first, second, third) = (cluster.master().await, cluster.master().await, cluster.master().await);
    first.hub.set_peers(&[second.address, third.address]);
    third.stop.cancel();
    let (a, b) = (cluster.node("a", &[&first]).await, cluster.node("b", &[&second]).await);
    let mut incoming = b.listen(Port::Network);

    let mut near = a.open("b", Port::Network).await.unwrap();
    near.write_all(b"question").await.unwrap();
    near.shutdown().await.unwrap();
    let (mut far, mut question) = (incoming.recv().await.unwrap(), Vec::new());
    far.read_to_end(&mut question).await.unwrap();
    far.write_all(b"answer").await.unwrap();
    drop(far);
    assert_eq!((question, read_all(near).await), (b"question".to_vec(), b"answer".to_vec()));
    assert_eq!(a.open("c", Port::Network).await.err(), Some(Error::NotConnected { node: "c".into() }));
}

#[tokio::test]
async fn all_that_was_written_arrives_after_a_drop() {
    let cluster = Cluster::new();
    let master = cluster.master().await;
    let mut incoming = cluster.node("a", &[&master]).await.listen(Port::Kubelet);
    let log: Vec<u8> = (0..3_000_000_u32).map(|at| (at % 251) as u8).collect();
    let reader = master.hub.open("a", Port::Kubelet).await.unwrap();
    let writing = async { incoming.recv().await.unwrap().write_all(&log).await.unwrap() };
    assert!(tokio::join!(read_all(reader), writing).0 == log);
}

#[tokio::test]
async fn a_reader_that_is_behind_stops_its_writer_and_nobody_else() {
    let cluster = Cluster::new();
    let master = cluster.master().await;
    let (a, b) = (cluster.node("a", &[&master]).await, cluster.node("b", &[&master]).await);
    let _unread = b.listen(Port::Network);
    let mut stream = a.open("b", Port::Network).await.unwrap();
    // Two windows, and the buffers on the way.
    let held_max = 2 * STREAM_WINDOW_BYTES as usize + 2 * SEND_BUFFER_BYTES;
    let mut written = 0;
    while let Ok(count) = tokio::time::timeout(Duration::from_millis(300), stream.write(&[0; 4096])).await {
        written += count.unwrap();
        assert!(written <= held_max);
    }
    wait_for_master(&a, &master).await;
    wait_for_master(&b, &master).await;
}

#[tokio::test]
async fn a_node_opens_only_networks_and_only_so_many() {
    let cluster = Cluster::new();
    let master = cluster.master().await;
    let (a, b) = (cluster.node("a", &[&master]).await, cluster.node("b", &[&master]).await);
    let _listeners = (b.listen(Port::Kubelet), b.listen(Port::Network));
    let refusal = |why: &str| Some(Error::Refused { reason: why.into() });
    assert_eq!(a.open("b", Port::Kubelet).await.err(), refusal("this caller may not open that stream"));
    let mut open = Vec::new();
    for _ in 0..4 {
        open.push(a.open("b", Port::Network).await.unwrap());
    }
    assert_eq!(a.open("b", Port::Network).await.err(), refusal("this node has too many relays to that one"));

    let thief = cluster.dial("thief", &[&master]);
    assert!(thief.open_api().await.err().unwrap().to_string().ends_with("revoked"));
    let mut kubelets = master.hub.connected_kubelets(Duration::MAX);
    kubelets.sort();
    assert_eq!(kubelets, ["a", "b"]);
}

#[tokio::test]
async fn disconnecting_a_node_ends_its_relays() {
    let cluster = Cluster::new();
    let master = cluster.master().await;
    let (a, local) = (cluster.node("a", &[&master]).await, master.hub.attach_local_node("local"));
    let mut incoming = local.listen(Port::Network);
    let _near = a.open("local", Port::Network).await.unwrap();
    master.hub.disconnect("a");
    assert!(read_all(incoming.recv().await.unwrap()).await.is_empty());
}

#[tokio::test]
async fn a_node_leaves_a_master_that_is_unready_and_one_that_dies() {
    let cluster = Cluster::new();
    let mut masters = [cluster.master().await, cluster.master().await];
    let uplink = cluster.node("a", &[&masters[0], &masters[1]]).await;
    masters.sort_by_key(|master| uplink.master() != Some(master.url()));
    let [first, second] = &masters;
    first.hub.set_ready(false);
    wait_for_master(&uplink, second).await;
    // An unready master still relays.
    second.stop.cancel();
    wait_for_master(&uplink, first).await;
}

#[tokio::test]
async fn an_older_master_gets_plain_connections() {
    let cluster = Cluster::new();
    let uplink = cluster.dial("a", &[&cluster.master_with_alpn(b"http/1.1").await]);
    assert!(uplink.open_api().await.is_ok());
    assert_eq!(uplink.open("b", Port::Network).await.err(), Some(Error::Unsupported));
}
