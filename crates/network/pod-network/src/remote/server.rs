//! Performs a worker's calls in the node.
//!
//! Calls run within the future of [`serve`], so dropping it frees their ports. Each frees its port before it closes its
//! channel. Connections have separate tasks.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};

use coracle_util::budget::{Reservation, Resource};
use coracle_util::ipc::{Channel, violation};
use futures::FutureExt as _;
use serde::Serialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::protocol::{Connection, Request};
use super::{direct, relay};
use crate::datagram::{DATAGRAM_BYTES_MAX, Datagram};
use crate::error::{Error, NO_DESCRIPTOR};
use crate::fabric::LocalDatagramSocket;
use crate::local_net::{LocalListener, LocalNet, LocalPort};
use crate::ports::BACKLOG_MAX;
use crate::socket_pair::SendBuffer;
use crate::stream::Stream;

/// What a call is charged for its state and its send buffer, in bytes.
const CALL_BYTES: u64 = (8 << 10) + SendBuffer::SMALL.charge();
/// Calls that can exceed the budget, so that an overloaded container can still drain. Further ones are rejected.
const SPARE_CALLS: usize = 2;
/// Maximum connections of a backlog that are passed to the worker before its guest accepts them. Others wait.
const OFFERED_MAX: usize = 16;

pub(crate) async fn serve(net: LocalNet, channel: Channel) -> io::Result<()> {
    let server = Server { net, stopped: CancellationToken::new(), spare_calls: Semaphore::new(SPARE_CALLS) };
    let _stop = server.stopped.clone().drop_guard();
    // The budget limits calls. They must not wait for each other, because they can block the worker's threads.
    channel.serve(usize::MAX, &|call| Box::pin(server.admit(call))).await
}

struct Server {
    net: LocalNet,
    stopped: CancellationToken,
    spare_calls: Semaphore,
}

/// Why a call ends early.
#[derive(Debug, thiserror::Error)]
enum Failure {
    /// Sent to the worker as the response.
    #[error(transparent)]
    Network(#[from] Error),
    #[error(transparent)]
    Channel(#[from] io::Error),
}

type Outcome<T = ()> = Result<T, Failure>;

impl Server {
    async fn admit(&self, mut call: Channel) -> io::Result<()> {
        SendBuffer::SMALL.apply(&call)?;
        match self.dispatch(&mut call).await {
            Ok(()) => Ok(()),
            Err(Failure::Channel(error)) => Err(error),
            Err(Failure::Network(error)) => {
                // The call is no longer charged, so it must not wait. A correct worker has left space.
                let response = Err::<(), _>(error);
                tokio::task::unconstrained(call.send(&response, &[])).now_or_never().unwrap_or(Ok(()))
            }
        }
    }

    async fn dispatch(&self, call: &mut Channel) -> Outcome {
        let net = &self.net;
        let charge = self.reserve_channel();
        let (charge, _spare) = match charge.is_err().then(|| self.spare_calls.try_acquire()) {
            Some(Err(_)) => return Ok(charge.map(drop)?),
            spare => (charge, spare),
        };
        let request = Request::receive(call).await?;
        let _charge = match request {
            Request::Drain { has_accepted } | Request::WaitUntilUnrouted { has_accepted } => {
                net.inbound.iter().filter(|_| has_accepted).for_each(|inbound| inbound.set_serving());
                charge.ok()
            }
            _ => Some(charge?),
        };
        match request {
            Request::Connect(to, intent) => {
                self.pass(call, call.unless_closed(net.connect_from(to, None, &intent)).await??).await
            }
            Request::Bind(at) => self.serve_port(call, net.bind(at.ip(), at.port())?).await,
            Request::BindDatagrams(at) => {
                self.serve_datagrams(call, net.bind_datagrams(at.ip(), at.port())?).await
            }
            Request::Lookup(name) => {
                let addresses = call.unless_closed(net.lookup(&name)).await??;
                self.respond_with_list(call, &addresses).await
            }
            Request::ListSockets { is_udp } => self.respond_with_list(call, &net.pod.listening(is_udp)).await,
            Request::WaitForPolicies => respond_after(call, net.fabric.wait_for_policies(&net.pod)).await,
            Request::WaitUntilUnrouted { .. } => respond_after(call, net.wait_until_unrouted()).await,
            Request::Drain { .. } => respond_after(call, net.drain()).await,
            Request::Listen { .. } | Request::Send { .. } => Err(unexpected()),
        }
    }

    async fn serve_port(&self, call: &mut Channel, port: LocalPort) -> Outcome {
        respond(call, port.local_addr(), None).await?;
        match Request::receive(call).await? {
            Request::Listen { backlog } => {
                let backlog = backlog.clamp(2, BACKLOG_MAX);
                let offered_max = OFFERED_MAX.min(backlog / 2);
                let listener = port.listen(backlog - offered_max)?.for_worker();
                self.serve_listener(call, listener, offered_max).await
            }
            Request::Connect(to, intent) => {
                let mut stream = call.unless_closed(port.connect(to, &intent)).await??;
                let _lease = stream.take_lease();
                self.pass(call, stream).await?;
                call.readable().await;
                Ok(())
            }
            _ => Err(unexpected()),
        }
    }

    async fn serve_listener(
        &self,
        call: &mut Channel,
        mut listener: LocalListener,
        offered_max: usize,
    ) -> Outcome {
        let _buffer = SendBuffer::enlarge(&*call, &self.net.pod.budget());
        respond(call, (), None).await?;
        let mut offered = 0_usize;
        let mut accepted = [0; OFFERED_MAX];
        loop {
            tokio::select! {
                biased;
                count = call.read(&mut accepted) => match count? {
                    0 => return Ok(()),
                    count => offered = offered.checked_sub(count).ok_or_else(unexpected)?,
                },
                stream = poll_fn(|cx| listener.poll_accept(cx)), if offered < offered_max => {
                    let Ok(stream) = stream else { return Ok(()) };
                    // A connection that cannot be passed is closed; its client can retry.
                    offered += usize::from(self.pass(call, stream).await.is_ok());
                }
            }
        }
    }

    /// Connects a stream to a socket pair, and sends the other end to the worker.
    async fn pass(&self, call: &Channel, mut stream: Stream) -> Outcome {
        let local = stream.local_addr();
        let remote = stream.peer_addr();
        let _far_end = self.reserve(Resource::Descriptors, 1)?;
        let peer = self.net.fabric.identify(remote);
        let stopped = self.stopped.child_token();
        let socket = match stream.take_offer() {
            Some(offer) => direct::start(offer, stream, stopped)?,
            None => relay::start(stream, stopped)?,
        };
        respond(call, Connection { local, remote, peer }, Some(socket)).await
    }

    async fn serve_datagrams(&self, call: &mut Channel, socket: LocalDatagramSocket) -> Outcome {
        let _charge = self.reserve_channel()?;
        let far_end = self.reserve(Resource::Descriptors, 1)?;
        let (mut incoming, far) = Channel::pair().or(Err(NO_DESCRIPTOR))?;
        SendBuffer::SMALL.apply(&incoming)?;
        rustix::net::shutdown(&far, rustix::net::Shutdown::Write).map_err(io::Error::from)?;
        respond(call, socket.local_addr(), Some(far)).await?;
        drop(far_end);
        let socket = parking_lot::Mutex::new(socket);
        let sending = async {
            loop {
                let datagram = self.read_datagram(call).await?;
                let sent = datagram.map_or(Ok(()), |(bytes, to)| socket.lock().send(bytes.into(), to));
                call.send(&sent, &[]).await?;
            }
        };
        let receiving = async {
            while let Ok(Datagram { from, bytes }) = poll_fn(|cx| socket.lock().poll_receive(cx)).await {
                incoming.send(&(from, bytes.len()), &[]).await?;
                incoming.write_all(&bytes).await?;
            }
            Ok(())
        };
        // A send can open a host socket, which must be polled afterwards.
        tokio::select! {
            biased;
            outcome = sending => outcome,
            outcome = receiving => outcome,
        }
    }

    /// Reads a datagram and its destination. It is dropped if it exceeds the budget.
    async fn read_datagram(&self, call: &mut Channel) -> Outcome<Option<(Vec<u8>, SocketAddr)>> {
        let Request::Send { to, length: length @ ..=DATAGRAM_BYTES_MAX } = Request::receive(call).await?
        else {
            return Err(unexpected());
        };
        let Ok(_charge) = self.reserve(Resource::NetworkBuffers, length as u64) else {
            let mut payload = call.take(length as u64);
            while payload.read(&mut [0; 512]).await? > 0 {}
            return Ok(None);
        };
        let mut bytes = vec![0; length];
        call.read_exact(&mut bytes).await?;
        Ok(Some((bytes, to)))
    }

    async fn respond_with_list<T: Serialize>(&self, call: &Channel, list: &[T]) -> Outcome {
        // Covers the list and its encoding.
        let _charge = self.reserve(Resource::NetworkBuffers, 3 * size_of_val(list) as u64)?;
        respond(call, list, None).await
    }

    fn reserve_channel(&self) -> Result<[Reservation; 2], Error> {
        Ok([self.reserve(Resource::Descriptors, 1)?, self.reserve(Resource::NetworkBuffers, CALL_BYTES)?])
    }

    fn reserve(&self, resource: Resource, amount: u64) -> Result<Reservation, Error> {
        Ok(self.net.pod.budget().reserve(resource, amount)?)
    }
}

async fn respond(call: &Channel, value: impl Serialize, socket: Option<OwnedFd>) -> Outcome {
    Ok(call.send(&Ok::<_, Error>(value), socket.as_ref().map(OwnedFd::as_fd).as_slice()).await?)
}

async fn respond_after(call: &Channel, operation: impl Future<Output = ()>) -> Outcome {
    call.unless_closed(operation).await?;
    respond(call, (), None).await
}

fn unexpected() -> Failure {
    violation("unexpected network request").into()
}
