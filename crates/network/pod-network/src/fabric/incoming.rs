//! Handles tunneled traffic from other nodes. A peer may not use the addresses of another node's pods as its
//! source, and can reach only this node's pods. Traffic from a device always has a source in the device's pod range.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tracing::debug;

use super::{Fabric, Inner, Originator};
use crate::datagram::Datagram;
use crate::error::Error;
use crate::pod::Pod;
use crate::routes::Routes;
use crate::stream::Stream;
use crate::tunnel::{
    DATAGRAMS, HANDSHAKE_TIMEOUT, Header, Identity, LinkStream, Verdict, read_datagram, splice,
};

/// How long a stream from an unknown node waits for a sync that lists it: the node may just have joined.
const JOIN_GRACE: Duration = Duration::from_secs(8);

/// Serves one stream that a peer opened.
pub(super) async fn serve_peer_stream(fabric: Weak<Inner>, peer: Arc<Identity>, mut stream: LinkStream) {
    if let Some(inner) = fabric.upgrade() {
        Fabric { inner }.record_peer(&peer.name);
    }
    let read_header = async {
        match stream.read_u8().await? {
            DATAGRAMS => Ok(None),
            version => Header::read_after_version(version, &mut stream).await.map(Some),
        }
    };
    let header = match tokio::time::timeout(HANDSHAKE_TIMEOUT, read_header).await {
        Ok(Ok(Some(header))) => header,
        Ok(Ok(None)) => return receive_datagrams(fabric, &peer, stream).await,
        _ => return debug!(peer = peer.name, "failed to read tunnel stream header"),
    };
    let Some(inner) = fabric.upgrade() else { return };
    let outcome = deliver(&Fabric { inner }, &peer, &header).await;
    let verdict = match &outcome {
        Ok(_) => Verdict::Connected,
        Err(Error::ConnectionRefused(_)) => Verdict::Refused,
        Err(Error::DeniedByPolicy(_)) => Verdict::DeniedByPolicy,
        Err(Error::TimedOut(_)) => Verdict::TimedOut,
        Err(Error::AccessDenied { .. }) => Verdict::Denied,
        Err(_) => Verdict::Unreachable,
    };
    if stream.write_all(&[verdict as u8]).await.is_err() {
        return;
    }
    match outcome {
        Ok(local) => splice(local, stream).await,
        Err(error) => {
            debug!(peer = peer.name, %error, "rejected tunnel stream");
            // The verdict must arrive before the stream is reset.
            let mut end = [0];
            let _ = tokio::time::timeout(HANDSHAKE_TIMEOUT, stream.read(&mut end)).await;
        }
    }
}

/// Delivers a peer's datagrams to local pods.
async fn receive_datagrams(fabric: Weak<Inner>, peer: &Identity, mut stream: LinkStream) {
    while let Ok((header, bytes)) = read_datagram(&mut stream).await {
        let Some(inner) = fabric.upgrade() else { return };
        let fabric = Fabric { inner };
        let at = fabric.translate_destination(header.destination, true);
        let delivered = destination_pod(&fabric, peer, &Header { destination: at, ..header }).and_then(
            |(pod, header)| {
                let datagram = Datagram { from: header.source, bytes };
                fabric.deliver_datagram(&pod, Originator::Remote(header.originator()), datagram, at)
            },
        );
        if let Err(error) = delivered {
            debug!(peer = peer.name, %error, "dropped datagram");
        }
    }
}

async fn deliver(fabric: &Fabric, peer: &Identity, header: &Header) -> Result<Stream, Error> {
    let to = header.destination;
    if !peer.is_known_node(&fabric.routes()) {
        let mut syncs = fabric.inner.syncs.subscribe();
        // On timeout, the check below rejects the peer.
        let _ = tokio::time::timeout(JOIN_GRACE, async {
            syncs.wait_for(|_| peer.is_known_node(&fabric.routes())).await.is_ok()
        })
        .await;
    }
    let at = fabric.translate_destination(to, false);
    let (pod, header) = destination_pod(fabric, peer, &Header { destination: at, ..*header })?;
    let source = header.source;
    fabric.authorize_ingress(&pod, Originator::Remote(header.originator()), at).await?;
    let io = fabric.deliver_connection(&pod, at, source).await?;
    Ok(Stream::new(io, source, to, None))
}

/// Validates the peer and the source addresses it claims, and returns the local destination pod with the
/// header to act on.
fn destination_pod(fabric: &Fabric, peer: &Identity, header: &Header) -> Result<(Arc<Pod>, Header), Error> {
    let Header { source, destination: to, client } = *header;
    let routes = fabric.routes();
    if !peer.is_known_node(&routes) {
        return Err(Error::AccessDenied { to, reason: "the peer is not a node in this cluster".into() });
    }
    let is_spoofed = |address: IpAddr| {
        let is_foreign = match routes.node_by_pod_ip(&address) {
            Some(owner) => owner.name != peer.name,
            // A node that tracks its usage does not know all devices.
            None => fabric.inner.usage.get().is_some() && fabric.is_in_cluster_pod_range(address),
        };
        is_foreign || fabric.local_pod(address).is_some()
    };
    // A guest would trust a localhost source as coming from its own pod.
    let is_localhost =
        [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)].contains(&source.ip());
    let forged =
        || Error::AccessDenied { to, reason: "the source address does not belong to the peer".into() };
    if is_localhost || is_spoofed(source.ip()) || client.is_some_and(is_spoofed) {
        return Err(forged());
    }

    let header = masquerade(&routes, peer, *header).ok_or_else(forged)?;
    let pod = fabric.local_pod(to.ip());
    let pod = pod.ok_or_else(|| Error::Unreachable { to, reason: "no pod has this address".to_owned() })?;
    Ok((pod, header))
}

/// Replaces a device's claims to addresses outside its pod range with its own address. Otherwise it could pass
/// NetworkPolicies as any host in an `ipBlock`, or as the name server in `kube-system`.
fn masquerade(routes: &Routes, peer: &Identity, mut header: Header) -> Option<Header> {
    let node = routes.node(&peer.name)?;
    if node.is_device {
        header.client = None;
        if routes.node_by_pod_ip(&header.source.ip()).is_none() {
            header.source.set_ip(node.own_address?);
        }
    }
    Some(header)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::SocketAddr;

    use coracle_cri::network::v1::{Node, SyncRequest};

    use super::*;
    use crate::Peer;
    use crate::fixtures::node_and_pod;
    use crate::usage::ServiceUsage;

    // Threat model: Device addresses
    #[tokio::test]
    async fn device_traffic_has_a_source_in_its_pod_range() {
        let (fabric, pod) = node_and_pod();
        let device = Node {
            name: "edge".to_owned(),
            pod_cidrs: vec!["10.128.64.0/24".to_owned()],
            tunnel_address: "127.0.0.9:4000".to_owned(),
            is_device: true,
            ..Node::default()
        };
        fabric.sync(&SyncRequest { generation: 1, nodes: vec![device], ..SyncRequest::default() }).unwrap();
        assert!(fabric.routes().node_by_ip("127.0.0.9".parse().unwrap()).is_none());

        let peer = Identity { name: "edge".to_owned(), uid: None };
        for (source, client, seen) in [
            ("10.128.64.2:1", None, "10.128.64.2"),
            ("10.128.64.1:1", Some("192.0.2.7"), "10.128.64.1"),
            ("10.47.0.10:53", None, "10.128.64.1"),
        ] {
            let header = Header {
                source: source.parse().unwrap(),
                destination: SocketAddr::new(pod.ip(), 80),
                client: client.map(|client| client.parse().unwrap()),
            };
            let (_, header) = destination_pod(&fabric, &peer, &header).unwrap();
            assert_eq!(header.originator().to_string(), seen, "{source} {client:?}");
            assert_eq!(header.source.ip().to_string(), seen);
        }
    }

    #[tokio::test]
    async fn unknown_devices_are_requested_and_cannot_be_impersonated() {
        let (fabric, pod) = node_and_pod();
        let usage =
            Arc::new(ServiceUsage::new(BTreeSet::new(), "10.47.0.0/16".parse().unwrap(), Box::new(|| true)));
        fabric.track_usage(Arc::clone(&usage));
        let node = |name: &str, cidr: &str, is_device: bool| Node {
            name: name.to_owned(),
            pod_cidrs: vec![cidr.to_owned()],
            is_device,
            ..Node::default()
        };
        let nodes = vec![node("worker", "10.128.64.0/24", false), node("known", "10.128.65.0/24", true)];
        fabric.sync(&SyncRequest { generation: 1, nodes, ..SyncRequest::default() }).unwrap();

        for (address, is_loading) in [
            ("10.128.0.9", false),
            ("10.128.64.2", false),
            ("10.128.65.2", false),
            ("10.128.66.2", true),
            ("192.0.2.7", false),
        ] {
            assert_eq!(fabric.request_node(address.parse().unwrap()), is_loading, "{address}");
        }
        fabric.record_peer("worker");
        fabric.record_peer("new");
        let expected = ["10.128.65.0/24", "10.128.66.0/24", "new"].map(str::to_owned);
        assert_eq!(usage.nodes(), Some(BTreeSet::from(expected)));

        let peer = Identity { name: "worker".to_owned(), uid: None };
        for (source, is_believed) in [("10.128.64.2:1", true), ("10.128.66.2:1", false)] {
            let destination = SocketAddr::new(pod.ip(), 80);
            let header = Header { source: source.parse().unwrap(), destination, client: None };
            assert_eq!(destination_pod(&fabric, &peer, &header).is_ok(), is_believed, "{source}");
        }
    }

    // Threat model: Device addresses
    #[tokio::test]
    async fn another_node_cannot_pose_as_the_kubelet() {
        let (fabric, _pod) = node_and_pod();
        let node =
            Node { name: "edge".to_owned(), pod_cidrs: vec!["10.128.64.0/24".to_owned()], ..Node::default() };
        fabric.sync(&SyncRequest { generation: 1, nodes: vec![node], ..SyncRequest::default() }).unwrap();
        for (source, peer) in [
            ("10.128.0.1:61000", Peer::Kubelet),
            ("10.128.64.1:61000", Peer::Other),
            ("10.128.64.1:16384", Peer::Gateway),
            ("10.128.64.2:16384", Peer::Other),
        ] {
            assert_eq!(fabric.identify(source.parse().unwrap()), peer, "{source}");
        }
    }

    // Threat model: Address spoofing
    #[tokio::test]
    async fn peer_source_must_be_its_own_pod_or_an_external_client() {
        let (fabric, pod) = node_and_pod();
        let nodes =
            [("node-a", "10.128.0.0/18"), ("node-b", "10.128.64.0/18"), ("node-c", "10.128.128.0/18")];
        let nodes = nodes.map(|(name, cidr)| Node {
            name: name.to_owned(),
            pod_cidrs: vec![cidr.to_owned()],
            uid_prefix: "b0".to_owned(),
            ..Node::default()
        });
        let peer = |name: &str, uid: &str| Identity { name: name.to_owned(), uid: Some(uid.to_owned()) };
        fabric.sync(&SyncRequest { generation: 1, nodes: nodes.into(), ..SyncRequest::default() }).unwrap();
        for (source, client, is_believed) in [
            ("10.128.64.2:1", None, true),
            ("10.128.64.1:1", Some("192.0.2.7"), true),
            ("10.128.128.2:1", None, false),
            ("10.128.0.9:1", None, false),
            ("127.0.0.1:1", None, false),
            ("10.128.64.1:1", Some("10.128.128.2"), false),
        ] {
            let header = Header {
                source: source.parse().unwrap(),
                destination: SocketAddr::new(pod.ip(), 80),
                client: client.map(|client| client.parse().unwrap()),
            };
            let found = destination_pod(&fabric, &peer("node-b", "b0-1"), &header);
            assert_eq!(found.is_ok(), is_believed, "{source} {client:?}");
            for revoked in [peer("deleted", "b0-1"), peer("node-b", "a7-1")] {
                let header = Header { source: "192.0.2.7:1".parse().unwrap(), ..header };
                assert!(destination_pod(&fabric, &revoked, &header).is_err());
            }
        }
    }
}
