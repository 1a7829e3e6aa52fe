//! The etcd API of members that are cut off from the quorum.

use coracle_store::etcd::{
    Config, Server,
    pb::etcdserverpb::{WatchRequest, WatchResponse, watch_client::WatchClient},
};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status, Streaming, metadata::MetadataValue, transport::Endpoint};

use super::harness::{Cluster, Disk, TIMEOUT, until};

const NO_LEADER: &str = "etcdserver: no leader";

/// Opens a watch stream that requires a leader, as API servers do.
async fn open_stream(endpoint: &Endpoint) -> Result<Streaming<WatchResponse>, Status> {
    let mut request = Request::new(futures::stream::pending::<WatchRequest>());
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    let mut client = WatchClient::new(endpoint.connect().await.unwrap());
    Ok(client.watch(request).await?.into_inner())
}

#[tokio::test(flavor = "multi_thread")]
async fn partitioned_members_close_watches_that_require_a_leader() {
    let mut cluster = Cluster::start(3, Disk::Memory).await;
    cluster.leader().await;
    let shutdown = CancellationToken::new();
    let mut watches = Vec::new();
    for member in cluster.members.values() {
        let config = Config { listen: "127.0.0.1:0".parse().unwrap(), tls: None, client_urls: vec![] };
        let server = Server::new(member.clone(), config).await.unwrap();
        let endpoint = Endpoint::from_shared(format!("http://{}", server.local_addr())).unwrap();
        tokio::spawn(server.run(shutdown.clone()));
        let mut stream = None;
        until(async || {
            stream = open_stream(&endpoint).await.ok();
            stream.is_some()
        })
        .await;
        watches.push((endpoint, stream.unwrap()));
    }

    let ids: Vec<u64> = cluster.members.keys().copied().collect();
    cluster.fabric.partition(&ids[..1], &ids[1..]);
    cluster.fabric.partition(&ids[1..2], &ids[2..]);
    for (endpoint, mut stream) in watches {
        let closed = tokio::time::timeout(TIMEOUT, stream.message()).await.unwrap();
        assert_eq!(closed.unwrap_err().message(), NO_LEADER);
        until(async || open_stream(&endpoint).await.is_err_and(|status| status.message() == NO_LEADER)).await;
    }
    shutdown.cancel();
    cluster.fabric.heal();
    cluster.stop().await;
}
