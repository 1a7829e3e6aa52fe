//! Targets for what a compromised worker sends to its node.
//!
//! An input is a list of writes. Each is a byte that the target interprets, a length byte, and the data.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::time::Duration;

use coracle_pod_network::{AttachSpec, Config, Fabric};
use coracle_util::budget::{Budget, Resource};
use coracle_util::ipc::{Channel, DESCRIPTORS_MAX, is_violation};
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags};

use crate::connection::{settle, simulate};

/// So few that the socket buffers never fill up.
const WRITES_MAX: usize = 32;
const MESSAGE_BYTES_MAX: usize = 16 << 10;
/// Concurrent calls to the network.
const CALLS: usize = 4;

/// Has the kinds of fields that the messages of workers have.
type Message = Result<(u64, String, Option<Duration>), (Vec<Vec<u8>>, BTreeMap<String, i32>)>;

/// Receives messages with descriptors. The first byte of a write is the number of descriptors to attach. The node
/// must close all of them.
pub fn ipc(data: &[u8]) -> bool {
    let (node, worker) = Channel::pair().unwrap();
    let (witness, passed) = Channel::pair().unwrap();
    for (count, bytes) in writes(data) {
        send(worker.as_fd(), bytes, &vec![passed.as_fd(); count % (2 * DESCRIPTORS_MAX)]);
    }
    drop((worker, passed));

    let mut is_accepted = false;
    let error = loop {
        match node.receive_blocking::<Message>(MESSAGE_BYTES_MAX) {
            Ok((_, descriptors)) => assert!(descriptors.len() <= DESCRIPTORS_MAX),
            Err(error) => break error,
        }
        is_accepted = true;
    };
    assert!(is_violation(&error) || error.kind() == std::io::ErrorKind::UnexpectedEof, "{error}");

    drop(node);
    let end = rustix::net::recv(&witness, &mut [0], RecvFlags::DONTWAIT);
    assert_eq!(end, Ok((0, 0)), "a descriptor has leaked");
    is_accepted
}

/// Serves a pod's network calls. The first byte of a write selects the call. The node has no egress, and must release
/// the pod's budget when the worker exits. An input is accepted if the pod listens on port 80.
pub fn worker_network(data: &[u8]) -> bool {
    let budget = Budget::default();
    let is_accepted = simulate(async {
        let fabric = Fabric::new(Config::new("node", [127, 0, 0, 1].into())).unwrap();
        fabric.set_pod_cidr("10.128.0.0/18".parse().unwrap());
        let pod = fabric.attach(AttachSpec::default()).unwrap();
        let address = pod.ip();
        pod.set_budget(budget.clone());
        let (worker, node) = Channel::pair().unwrap();
        let served = tokio::spawn(pod.for_container().serve(node.into()));

        let calls = [(); CALLS].map(|()| worker.dial_blocking().unwrap());
        for (call, bytes) in writes(data) {
            send(calls[call % CALLS].as_fd(), bytes, &[]);
            settle().await;
        }
        let is_accepted = fabric.dial(address, 80).await.is_ok();

        drop((calls, worker));
        let _ = served.await.unwrap();
        is_accepted
    });
    for resource in [Resource::Descriptors, Resource::NetworkBuffers] {
        assert_eq!(budget.used(resource), 0, "{resource:?} are still charged");
    }
    is_accepted
}

fn writes(mut data: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let next = move || {
        let ([first, length], rest) = data.split_first_chunk()?;
        let bytes;
        (bytes, data) = rest.split_at(rest.len().min(usize::from(*length)));
        Some((usize::from(*first), bytes))
    };
    std::iter::from_fn(next).take(WRITES_MAX)
}

fn send(socket: BorrowedFd<'_>, bytes: &[u8], descriptors: &[BorrowedFd<'_>]) {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2 * DESCRIPTORS_MAX))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    assert!(descriptors.is_empty() || control.push(SendAncillaryMessage::ScmRights(descriptors)));
    // The node may have closed the channel.
    let _ = rustix::net::sendmsg(socket, &[IoSlice::new(bytes)], &mut control, SendFlags::DONTWAIT);
}
