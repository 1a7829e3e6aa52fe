//! Fuzz targets for the DNS messages of pods and the tunnels of devices. Each returns whether it accepted its input.
#![allow(clippy::unwrap_used, reason = "a panic is a finding")]

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use coracle_cri::network::v1::{Node, SyncRequest};
use ipnet::IpNet;
use tokio::io::{AsyncWriteExt as _, copy, sink, split};

use super::incoming::serve_peer_stream;
use crate::datagram::DATAGRAM_BYTES_MAX;
use crate::dns::{Reply, Transport, queried_name, respond};
use crate::fixtures;
use crate::names::Names;
use crate::tunnel::{Identity, Link};

const DEVICE_RANGE: &str = "10.128.64.0/18";
/// Separates a query from the response of the upstream name server.
const UPSTREAM: &[u8] = b"UPSTREAM";

/// Responds to a query over UDP and TCP. A response must have the query's ID and fit its transport.
pub fn dns(data: &[u8]) -> bool {
    static NAMES: LazyLock<Names> = LazyLock::new(fixtures::names);
    let end = data.windows(UPSTREAM.len()).position(|window| window == UPSTREAM);
    let (query, rest) = data.split_at(end.unwrap_or(data.len()));
    let upstream = rest.strip_prefix(UPSTREAM);

    for (transport, bytes_max) in [(Transport::Udp, DATAGRAM_BYTES_MAX), (Transport::Tcp, u16::MAX.into())] {
        match respond(&NAMES, query, transport) {
            Reply::Message(response) => assert!(response.len() <= bytes_max && response[..2] == query[..2]),
            Reply::Forward(forwarded) => drop(forwarded.into_response(upstream.map(<[u8]>::to_vec))),
            Reply::Ignore => {}
        }
    }
    queried_name(query).is_some()
}

/// Serves the tunnel of a device, after the TLS handshake. A pod that listens on port 80 must see only the device's
/// addresses.
pub fn tunnel(data: &[u8]) -> bool {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    runtime.unwrap().block_on(serve_device(data))
}

async fn serve_device(data: &[u8]) -> bool {
    let (fabric, pod) = fixtures::node_and_pod();
    let node = |name: &str, range: &str, is_device| Node {
        name: name.to_owned(),
        pod_cidrs: vec![range.to_owned()],
        is_device,
        ..Node::default()
    };
    let nodes = vec![node("device", DEVICE_RANGE, true), node("other", "10.128.128.0/18", false)];
    fabric.sync(&SyncRequest { generation: 1, nodes, ..SyncRequest::default() }).unwrap();
    let mut listener = pod.listen(None, 80).unwrap();
    let mut socket = pod.bind_datagrams(pod.ip(), 80).unwrap();

    let (device, node) = tokio::io::duplex(1024);
    let peer = Arc::new(Identity { name: "device".to_owned(), uid: None });
    let inner = Arc::downgrade(&fabric.inner);
    let accept =
        move |stream| drop(tokio::spawn(serve_peer_stream(inner.clone(), Arc::clone(&peer), stream)));
    let _link = Link::start(node, yamux::Mode::Server, accept, &fabric.inner.stop);
    let (mut responses, mut requests) = split(device);
    let data = data.to_vec();
    tokio::spawn(async move { copy(&mut responses, &mut sink()).await });
    tokio::spawn(async move { requests.write_all(&data).await });

    let range: IpNet = DEVICE_RANGE.parse().unwrap();
    let mut is_accepted = false;
    loop {
        let source = tokio::select! {
            biased;
            Ok(stream) = listener.accept() => {
                let source = stream.peer_addr();
                let (mut from, mut to) = split(stream);
                tokio::spawn(async move { copy(&mut from, &mut to).await });
                source
            }
            Ok(datagram) = socket.receive() => datagram.from,
            // The clock is simulated, so this waits until all other tasks are idle.
            () = tokio::time::sleep(Duration::from_secs(60)) => return is_accepted,
        };
        assert!(range.contains(&source.ip()), "the device sent traffic from {source}");
        is_accepted = true;
    }
}

#[cfg(test)]
mod tests {
    use coracle_test_support::corpus::replay;

    // Threat model: Hostile DNS queries
    #[test]
    fn dns() {
        replay("dns", super::dns);
    }

    #[test]
    fn tunnel() {
        replay("tunnel", super::tunnel);
    }
}
