//! Compares cross-node pod traffic, direct and relayed by a server, with plain TLS: single-connection
//! throughput and round-trip time. Everything runs in this process; the three variants are interleaved over
//! five runs.
#![allow(clippy::unwrap_used, reason = "benchmarks panic on errors")]

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_cri::network::v1::{Node, SyncRequest};
use coracle_pki::{CertRequest, Pki, Usage, tls};
use coracle_pod_network::{AttachSpec, Config, Fabric, PodNet, TunnelConfig};
use coracle_uplink::{Caller, Hub, Port, Uplink};
use coracle_util::io::{BoxIo, ReadAhead};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::sync::CancellationToken;

/// The same allocator as in the main binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const RUNS: usize = 5;
const TRANSFER_BYTES: usize = 256 << 20;
const WRITE_BYTES: usize = 64 << 10;
const ROUND_TRIPS: usize = 2000;

#[tokio::main]
async fn main() {
    let pki = Pki::load_or_create(None).unwrap();
    let server = server(&pki).await;
    let direct = pods(&pki, None).await;
    let relayed = pods(&pki, Some(server)).await;
    let mut figures = [const { Vec::new() }; 3];
    for _ in 0..RUNS {
        let ways = [plain(&pki).await, between(&direct).await, between(&relayed).await];
        for (way, figures) in ways.into_iter().zip(&mut figures) {
            figures.push(tokio::spawn(measure(way)).await.unwrap());
        }
    }
    let [plain, direct, relayed] = figures.map(|runs| {
        let (speeds, times): (Vec<_>, Vec<_>) = runs.into_iter().unzip();
        (median(speeds), median(times))
    });
    for (name, (speed, time)) in [("plain TLS", plain), ("direct", direct), ("relayed", relayed)] {
        let share = 100.0 * speed / plain.0;
        let more = time - plain.1;
        println!("{name:<10} {speed:>6.0} MB/s ({share:>3.0} %)   round trip {time:.3} ms ({more:+.3})");
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Returns the throughput in MB/s and the round-trip time in ms.
async fn measure((mut near, mut far): (BoxIo, BoxIo)) -> (f64, f64) {
    let receiving = tokio::spawn(async move {
        for _ in 0..ROUND_TRIPS {
            let byte = far.read_u8().await.unwrap();
            far.write_u8(byte).await.unwrap();
        }
        let mut buffer = vec![0; WRITE_BYTES];
        let mut left = TRANSFER_BYTES;
        while left > 0 {
            left -= far.read(&mut buffer).await.unwrap();
        }
    });
    let mut times = Vec::new();
    for _ in 0..ROUND_TRIPS {
        let started_at = Instant::now();
        near.write_u8(1).await.unwrap();
        near.read_u8().await.unwrap();
        times.push(started_at.elapsed().as_secs_f64() * 1e3);
    }
    let started_at = Instant::now();
    let block = vec![7; WRITE_BYTES];
    for _ in 0..TRANSFER_BYTES / WRITE_BYTES {
        near.write_all(&block).await.unwrap();
    }
    near.flush().await.unwrap();
    receiving.await.unwrap();
    (TRANSFER_BYTES as f64 / 1e6 / started_at.elapsed().as_secs_f64(), median(times))
}

fn settings(pki: &Pki, name: &str) -> (rustls::ServerConfig, rustls::ClientConfig) {
    let sans = vec![coracle_pki::nodes::serving_name(name), "127.0.0.1".to_owned()];
    let request = CertRequest { cn: format!("system:node:{name}"), org: None, sans, usage: Usage::Both };
    let identity = tls::Identity::new(&pki.issue(&request).unwrap()).unwrap();
    let server = tls::rotating_mutual_server(&identity, pki.ca_pem()).unwrap();
    (server, tls::rotating_client(Some(&identity), pki.ca_pem()).unwrap())
}

async fn plain(pki: &Pki) -> (BoxIo, BoxIo) {
    let (server, client) = settings(pki, "plain");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let far = listener.accept().await.unwrap().0;
    [&near, &far].iter().for_each(|socket| socket.set_nodelay(true).unwrap());
    let (near, far) = tokio::join!(
        TlsConnector::from(Arc::new(client)).connect("plain".try_into().unwrap(), near),
        TlsAcceptor::from(Arc::new(server)).accept(far),
    );
    (Box::new(near.unwrap()), Box::new(far.unwrap()))
}

async fn server(pki: &Pki) -> SocketAddr {
    let (mut server, client) = settings(pki, "server");
    server.alpn_protocols = vec![coracle_uplink::ALPN.to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(server));
    let hub = Hub::new(client);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            socket.set_nodelay(true).unwrap();
            let socket = acceptor.accept(ReadAhead::new(socket)).await.unwrap();
            let name =
                coracle_pki::Subject::from_certificate(&socket.get_ref().1.peer_certificates().unwrap()[0])
                    .unwrap()
                    .user;
            let caller = Caller::Node(name.trim_start_matches("system:node:").to_owned());
            tokio::spawn(hub.serve(Box::new(socket), caller, Box::new(drop)));
        }
    });
    address
}

/// Creates two nodes with one pod each, connected through `server` or else directly.
async fn pods(pki: &Pki, server: Option<SocketAddr>) -> Vec<PodNet> {
    let mut fabrics = Vec::new();
    let mut nodes = Vec::new();
    for (name, cidr) in [("a", "10.128.0.0/18"), ("b", "10.128.64.0/18")] {
        let (server_tls, client) = settings(pki, name);
        let uplink = server.map(|server| {
            let config = coracle_uplink::Config {
                name: name.to_owned(),
                servers: Arc::new(move || vec![format!("https://{server}")]),
                tls: client.clone(),
                ports: vec![Port::Network],
                heartbeat: Duration::from_secs(8),
            };
            Uplink::start(config, CancellationToken::new())
        });
        if let Some(uplink) = &uplink {
            uplink.wait_for_connection_state(true).await;
        }
        let listen = server.is_none().then(|| ([127, 0, 0, 1], 0).into());
        let tunnel = Some(TunnelConfig {
            listen,
            uplink: uplink.as_ref().map(Uplink::relay),
            server: Arc::new(server_tls),
            client: Arc::new(client),
        });
        let fabric = Fabric::new(Config { tunnel, ..Config::new(name, [127, 0, 0, 1].into()) }).unwrap();
        fabric.set_pod_cidr(cidr.parse().unwrap());
        tokio::spawn(fabric.clone().run(CancellationToken::new()));
        let tunnel_address = fabric.tunnel_address().map(|at| at.to_string()).unwrap_or_default();
        nodes.push(Node {
            name: name.to_owned(),
            pod_cidrs: vec![cidr.to_owned()],
            tunnel_address,
            ..Node::default()
        });
        fabrics.push(fabric);
    }
    let request = SyncRequest { generation: 1, nodes, ..SyncRequest::default() };
    let attach = |fabric: Fabric| {
        fabric.sync(&request).unwrap();
        fabric.attach(AttachSpec::default()).unwrap()
    };
    fabrics.into_iter().map(attach).collect()
}

async fn between(pods: &[PodNet]) -> (BoxIo, BoxIo) {
    let mut listener = pods[1].listen(None, 0).unwrap();
    let near = pods[0].connect((pods[1].ip(), listener.local_addr().port()).into()).await.unwrap();
    (Box::new(near), Box::new(listener.accept().await.unwrap()))
}
