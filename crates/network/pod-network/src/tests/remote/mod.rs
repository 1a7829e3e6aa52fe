//! Tests a container's network as a worker uses it. The test's thread is the worker, and can block on the node.

mod gateway;
mod hostile;
mod sockets;
mod streams;

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use coracle_util::budget::{Budget, Resource};
use coracle_util::ipc::Channel;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::task::JoinHandle;

use super::fixtures::{attach, fabric};
use crate::{Fabric, PodNet, Stream};

/// A node that serves `pod`, and also has the pod `other`.
struct Node {
    fabric: Fabric,
    pod: PodNet,
    other: PodNet,
    budget: Budget,
    served: JoinHandle<io::Result<()>>,
}

impl Node {
    fn with_channel() -> (Self, Channel) {
        let fabric = fabric();
        let budget = Budget::default();
        let (near, far) = Channel::pair().unwrap();
        let pod = attach(&fabric, "pod");
        let other = attach(&fabric, "other");
        pod.set_budget(budget.clone());
        let served = tokio::spawn(pod.clone().for_container().serve(near));
        (Self { fabric, pod, other, budget, served }, far.into())
    }

    fn with_worker() -> (Self, PodNet) {
        let (node, channel) = Self::with_channel();
        let worker = PodNet::remote(channel, node.pod.ip(), Budget::default());
        (node, worker)
    }

    /// The guest's end of a new connection, and its peer's.
    async fn connect(&self, worker: &PodNet) -> (Stream, Stream) {
        let mut listener = self.other.listen(None, 80).unwrap();
        (worker.connect(at(&self.other, 80)).await.unwrap(), listener.accept().await.unwrap())
    }

    async fn stop_serving(&mut self) {
        self.served.abort();
        assert!((&mut self.served).await.unwrap_err().is_cancelled());
    }

    async fn wait_until_released(&self) {
        until(|| self.budget.used(Resource::Descriptors) + self.budget.used(Resource::NetworkBuffers) == 0)
            .await;
    }
}

fn at(pod: &PodNet, port: u16) -> SocketAddr {
    (pod.ip(), port).into()
}

async fn until(mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out");
        tokio::task::yield_now().await;
    }
}

async fn read_to_end(mut stream: impl AsyncRead + Unpin) -> Vec<u8> {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).await.unwrap();
    bytes
}

async fn read_to_reset(mut stream: Stream) -> Vec<u8> {
    let mut bytes = Vec::new();
    assert_eq!(stream.read_to_end(&mut bytes).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    bytes
}
