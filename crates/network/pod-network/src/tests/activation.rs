//! Services that scale to zero: connections wait for an endpoint, and count as load.

use std::time::Duration;

use coracle_cri::network::v1::{Protocol, Service, SyncRequest, SyncServiceRequest};
use futures::future::{join_all, select_all};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::fixtures::{self, attach, endpoint, fabric, free_port};
use crate::{Error, Fabric, LoadWatch, PodNet};

const TIMEOUT: Duration = Duration::from_secs(30);
const WEB: &str = "10.0.0.9:80";

fn web(pods: &[&PodNet]) -> Service {
    let endpoints = pods.iter().map(|pod| endpoint((pod.ip(), 8080).into())).collect();
    Service { activation_timeout_ms: 30_000, ..fixtures::web(Protocol::Tcp, 80, endpoints) }
}

fn sync(fabric: &Fabric, services: Vec<Service>) {
    fabric.sync(&SyncRequest { generation: 1, services, ..SyncRequest::default() }).unwrap();
}

/// Changes the state that [`sync`] has applied.
fn sync_service(fabric: &Fabric, service: Service) -> Result<(), Error> {
    fabric.sync_service(&SyncServiceRequest {
        base_generation: 1,
        generation: 1,
        namespace: service.namespace.clone(),
        name: service.name.clone(),
        service: Some(service),
    })
}

async fn connections(watch: &mut LoadWatch) -> u32 {
    watch.next().await.unwrap().services.iter().map(|service| service.connections).sum()
}

#[tokio::test(start_paused = true)]
async fn a_connection_waits_for_an_endpoint_and_counts_until_it_is_closed() {
    let fabric = fabric();
    let client = attach(&fabric, "client");
    let server = attach(&fabric, "server");
    let _listener = server.listen(None, 8080).unwrap();
    assert!(matches!(sync_service(&fabric, web(&[])), Err(Error::StaleGeneration { .. })));
    sync(&fabric, vec![web(&[])]);
    let mut watch = fabric.watch_load();
    let started_at = Instant::now();
    let (stream, ()) = tokio::join!(client.connect(WEB.parse().unwrap()), async {
        assert_eq!(connections(&mut watch).await, 1);
        sync_service(&fabric, web(&[&server])).unwrap();
    });
    let stream = stream.unwrap();
    assert_eq!(started_at.elapsed(), Duration::ZERO, "activation should not wait for a timer");

    sync(&fabric, vec![web(&[&server])]);
    let _probe = fabric.dial(server.ip(), 8080).await.unwrap();
    assert!(tokio::time::timeout(TIMEOUT, watch.next()).await.is_err(), "the load should still be one");
    drop(stream);
    assert_eq!(connections(&mut watch).await, 0);
    let _next = fabric.watch_load();
    assert!(watch.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn retries_pod_that_is_not_listening_yet() {
    let fabric = fabric();
    let client = attach(&fabric, "client");
    let server = attach(&fabric, "server");
    sync(&fabric, vec![web(&[&server])]);
    let mut connecting = Box::pin(client.connect(WEB.parse().unwrap()));
    assert!(tokio::time::timeout(Duration::from_secs(1), &mut connecting).await.is_err());
    let listener = server.listen(None, 8080).unwrap();
    connecting.await.unwrap();

    drop(listener);
    let started_at = Instant::now();
    assert!(client.connect(WEB.parse().unwrap()).await.is_err());
    assert!(started_at.elapsed() < TIMEOUT / 2);
}

// Threat model: Connections waiting for scale from zero
#[tokio::test(start_paused = true)]
async fn pending_connections_are_limited_and_time_out() {
    let fabric = fabric();
    let client = attach(&fabric, "client");
    sync(&fabric, vec![web(&[])]);
    let started_at = Instant::now();
    let attempts = (0..1025).map(|_| Box::pin(client.connect(WEB.parse().unwrap())));
    let (refused, index, held) = select_all(attempts).await;
    assert!(matches!(refused, Err(Error::ConnectionRefused(_))));
    assert_eq!((index, started_at.elapsed()), (1024, Duration::ZERO));
    assert!(join_all(held).await.iter().all(Result::is_err));
    assert_eq!(started_at.elapsed().as_secs(), TIMEOUT.as_secs());
}

#[tokio::test(start_paused = true)]
async fn service_deletion_fails_pending_connections() {
    let fabric = fabric();
    let client = attach(&fabric, "client");
    sync(&fabric, vec![web(&[])]);
    let mut watch = fabric.watch_load();
    let started_at = Instant::now();
    let (refused, ()) = tokio::join!(client.connect(WEB.parse().unwrap()), async {
        connections(&mut watch).await;
        sync(&fabric, Vec::new());
    });
    assert!(refused.is_err() && started_at.elapsed().is_zero());
}

#[tokio::test]
async fn a_node_port_holds_connections_too() {
    let fabric = fabric();
    let port = free_port();
    let server = attach(&fabric, "server");
    let mut listener = server.listen(None, 8080).unwrap();
    let with_port = |mut service: Service| {
        service.ports[0].node_port = port.into();
        vec![service]
    };
    sync(&fabric, with_port(web(&[])));
    let mut watch = fabric.watch_load();
    let mut client = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    client.write_u8(7).await.unwrap();
    assert_eq!(connections(&mut watch).await, 1);
    sync(&fabric, with_port(web(&[&server])));
    assert_eq!(listener.accept().await.unwrap().read_u8().await.unwrap(), 7);
    assert_eq!(connections(&mut watch).await, 0);
}
