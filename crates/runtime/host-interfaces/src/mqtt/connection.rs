//! One connection to a broker.
//!
//! rumqttc's event loop opens host sockets, so a task here runs its codec and state machine over the pod's network.
//! The task stops reading while its events are not consumed, but continues to send pings.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use coracle_util::budget::{Budget, Reservation, Resource};
use coracle_util::io::BoxIo;
use rumqttc::{
    Connect, ConnectReturnCode, MqttState, Packet, PubAck, PubComp, Publish, QoS, Request,
    SubscribeReasonCode,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::decoder::{Decoder, Frame, READ_BYTES};
use super::v5::{self, Rejection};
use super::{Broker, MESSAGE_BYTES_MAX};
use crate::{Container, spawn};

/// Maximum messages that are published before waiting for their acknowledgments.
pub(super) const IN_FLIGHT_MAX: u16 = 16;
/// How long connecting may take, and how long a broker may take to respond. The connection is then closed.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// The memory of a connection's TLS buffers and protocol state, in bytes.
const CONNECTION_BYTES: u64 = 128 << 10;
/// How much larger a packet is in MQTT 5: the length of its properties.
pub(super) const V5_OVERHEAD_BYTES: usize = 1;

/// The timeout for sending `bytes`, which allows for links as slow as 8 kbit/s.
pub(super) fn transfer_timeout(bytes: usize) -> Duration {
    RESPONSE_TIMEOUT + Duration::from_millis(bytes as u64)
}

/// The version of the protocol.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    /// MQTT 3.1.1.
    V3,
    /// MQTT 5, only for publishing with QoS 1.
    V5,
}

/// What a broker allows on a connection.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) in_flight: u16,
    pub(super) packet_bytes: usize,
    /// Overrides the client's interval.
    pub(super) keep_alive_seconds: Option<u16>,
}

impl Default for Limits {
    fn default() -> Self {
        Self { in_flight: IN_FLIGHT_MAX, packet_bytes: usize::MAX, keep_alive_seconds: None }
    }
}

pub(super) enum Event {
    /// A request is complete: the broker has acknowledged it, or it needs no response and has been written.
    Completed,
    /// Replaces [`Self::Completed`] for a message that the broker has rejected.
    Rejected(Rejection),
    Received(Publish, Reservation),
    /// See [`Frame::Discarded`].
    Discarded(usize),
    /// See [`Frame::Deferred`]. This repeats as fast as it is consumed.
    Deferred(usize),
}

/// An authenticated connection. Dropping it closes it.
pub(super) struct Connection {
    pub(super) requests: mpsc::Sender<Request>,
    pub(super) limits: Limits,
    events: mpsc::Receiver<io::Result<Event>>,
    _driver: AbortOnDropHandle<()>,
}

impl Connection {
    /// With a `session_id`, the broker retains subscriptions and messages between connections.
    pub(super) async fn open(
        container: &dyn Container,
        broker: &Broker,
        session_id: Option<&str>,
        version: Version,
    ) -> io::Result<Self> {
        let connect = Box::pin(Driver::connect(container, broker, session_id, version));
        let mut driver = timeout(RESPONSE_TIMEOUT, connect).await??;
        let limits = driver.limits;
        let (requests, receiver) = mpsc::channel(IN_FLIGHT_MAX.into());
        let (sender, events) = mpsc::channel(1);
        let task = async move {
            let result = driver.run(receiver, &sender).await;
            drop(driver);
            if let Err(error) = result {
                let _ = sender.send(Err(error)).await;
            }
        };
        Ok(Self { requests, limits, events, _driver: spawn(container, Box::pin(task)) })
    }

    /// Queues a request. If the connection has failed, [`Self::next_event`] returns the cause.
    pub(super) async fn send(&self, request: Request) {
        let _ = self.requests.send(request).await;
    }

    pub(super) async fn next_event(&mut self) -> io::Result<Event> {
        self.events.recv().await.ok_or(io::ErrorKind::NotConnected)?
    }

    pub(super) fn is_open(&self) -> bool {
        !self.requests.is_closed()
    }
}

struct Driver {
    io: BoxIo,
    version: Version,
    limits: Limits,
    decoder: Decoder,
    state: MqttState,
    keep_alive: Duration,
    memory: Reservation,
}

impl Driver {
    async fn connect(
        container: &dyn Container,
        broker: &Broker,
        session_id: Option<&str>,
        version: Version,
    ) -> io::Result<Self> {
        let mut driver = Self {
            version,
            limits: Limits::default(),
            memory: reserve(container.budget(), CONNECTION_BYTES)?,
            io: super::tls::connect(container, broker).await?,
            decoder: Decoder::new(container.budget(), version),
            state: MqttState::new(IN_FLIGHT_MAX, true),
            keep_alive: Duration::from_secs(broker.keep_alive_seconds.into()),
        };
        let random_id = format!("coracle{:016x}", rand::random::<u64>());
        let mut connect = Connect::new(session_id.or(broker.client_id.as_deref()).unwrap_or(&random_id));
        connect.clean_session = session_id.is_none();
        connect.keep_alive = broker.keep_alive_seconds;
        connect.set_login(&broker.username, &broker.password);
        driver.write(Packet::Connect(connect)).await?;
        loop {
            match driver.decoder.pop()? {
                None => driver.read().await.map_err(|error| match version {
                    // Some brokers disconnect if they do not know the version.
                    Version::V5 if is_disconnection(&error) => {
                        io::Error::new(io::ErrorKind::Unsupported, error)
                    }
                    _ => error,
                })?,
                Some(Frame::Accepted(limits)) => {
                    let seconds = limits.keep_alive_seconds.unwrap_or(broker.keep_alive_seconds);
                    driver.keep_alive = Duration::from_secs(seconds.into());
                    driver.limits = limits;
                    return Ok(driver);
                }
                Some(Frame::Response(Packet::ConnAck(response))) => {
                    return match response.code {
                        ConnectReturnCode::Success => Ok(driver),
                        code => Err(io::Error::other(format!("the broker rejected the client: {code:?}"))),
                    };
                }
                Some(_) => return Err(io::Error::other("unexpected packet")),
            }
        }
    }

    async fn run(
        &mut self,
        mut requests: mpsc::Receiver<Request>,
        events: &mpsc::Sender<io::Result<Event>>,
    ) -> io::Result<()> {
        let mut pending = None;
        let mut ping_at = Instant::now() + self.keep_alive;
        let mut response_due = None;
        loop {
            self.state.events.clear();
            if pending.is_none()
                && let Some(frame) = self.decoder.pop()?
            {
                pending = self.receive(frame).await?;
                continue;
            }
            // A ping's response can be queued behind messages. Publishing has a separate timeout.
            if pending.is_some() || self.state.inflight() > 0 {
                response_due = None;
            }
            tokio::select! {
                request = requests.recv() => {
                    let Some(request) = request else { return Ok(()) };
                    let is_complete = matches!(&request, Request::Publish(publish) if publish.qos == QoS::AtMostOnce);
                    if let Some(packet) = self.state.handle_outgoing_packet(request).map_err(io::Error::other)? {
                        self.write(packet).await?;
                    }
                    if is_complete {
                        let _ = events.send(Ok(Event::Completed)).await;
                    }
                }
                permit = events.reserve(), if pending.is_some() => {
                    let (Ok(permit), Some(event)) = (permit, pending.take()) else { return Ok(()) };
                    permit.send(Ok(event));
                }
                () = sleep_until(ping_at), if !self.keep_alive.is_zero() => {
                    self.write(Packet::PingReq).await?;
                    ping_at = Instant::now() + self.keep_alive;
                    response_due.get_or_insert(Instant::now() + RESPONSE_TIMEOUT);
                }
                () = sleep_until(response_due.unwrap_or(ping_at)), if response_due.is_some() => {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                read = self.read(), if pending.is_none() => {
                    read?;
                    response_due = None;
                }
            }
        }
    }

    async fn receive(&mut self, frame: Frame) -> io::Result<Option<Event>> {
        let packet = match frame {
            Frame::Message(message, memory) => return Ok(Some(Event::Received(message, memory))),
            Frame::Discarded(bytes) => return Ok(Some(Event::Discarded(bytes))),
            Frame::Deferred(bytes) => return Ok(Some(Event::Deferred(bytes))),
            Frame::Accepted(_) => return Err(io::Error::other("unexpected packet")),
            Frame::Rejected(rejection) => {
                let acknowledgment = Packet::PubAck(PubAck::new(rejection.id));
                self.state.handle_incoming_packet(acknowledgment).map_err(io::Error::other)?;
                return Ok(Some(Event::Rejected(rejection)));
            }
            Frame::Response(packet) => packet,
        };
        let is_complete = matches!(packet, Packet::PubAck(_) | Packet::PubComp(_) | Packet::SubAck(_));
        let response = match packet {
            // The state machine would reject this for a message from an earlier connection.
            Packet::PubRel(release) => Some(Packet::PubComp(PubComp::new(release.pkid))),
            Packet::SubAck(response) if response.return_codes.contains(&SubscribeReasonCode::Failure) => {
                return Err(io::Error::other("the broker rejected the subscription"));
            }
            packet => self.state.handle_incoming_packet(packet).map_err(io::Error::other)?,
        };
        if let Some(response) = response {
            self.write(response).await?;
        }
        Ok(is_complete.then_some(Event::Completed))
    }

    /// Cancel safe.
    async fn read(&mut self) -> io::Result<()> {
        let mut bytes = [0; READ_BYTES];
        match self.io.read(&mut bytes).await? {
            0 => return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "closed by the broker")),
            count => self.decoder.push(&bytes[..count]),
        }
        Ok(())
    }

    async fn write(&mut self, packet: Packet) -> io::Result<()> {
        let _memory = reserve(self.memory.budget(), packet.size() as u64)?;
        let mut bytes = BytesMut::with_capacity(packet.size() + V5_OVERHEAD_BYTES);
        match self.version {
            Version::V3 => packet.write(&mut bytes, usize::MAX).map(drop).map_err(io::Error::other)?,
            Version::V5 => v5::encode(packet, &mut bytes)?,
        }
        let writing = async {
            self.io.write_all(&bytes).await?;
            self.io.flush().await
        };
        // Earlier packets may still fill the socket's buffer.
        timeout(transfer_timeout(MESSAGE_BYTES_MAX), writing).await?
    }
}

/// Whether an error means that the broker has closed the connection.
pub(super) fn is_disconnection(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};

    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

fn reserve(budget: &Budget, bytes: u64) -> io::Result<Reservation> {
    budget.reserve(Resource::Memory, bytes).map_err(io::Error::other)
}
