//! Publishes messages over a connection that is opened on demand. Messages are never repeated here.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use coracle_util::budget::Reservation;
use rumqttc::{Publish, Request};
use tokio::time::timeout;

use super::broker::BROKER_BYTES_MAX;
use super::connection::{Connection, Event, V5_OVERHEAD_BYTES, Version, is_disconnection, transfer_timeout};
use super::v5::{PACKET_TOO_LARGE, Rejection};
use super::{Broker, Error};
use crate::{Container, Context};

/// Maximum publishers per container. Beyond that, the oldest unused one is closed, or else opening a handle fails.
const PUBLISHERS_MAX: usize = 32;

/// A container's publishers, with the oldest first.
#[derive(Default)]
pub(super) struct Publishers(parking_lot::Mutex<Vec<Arc<Publisher>>>);

impl Publishers {
    pub(super) fn get(&self, context: &Context, broker: Broker) -> Result<Arc<Publisher>, Error> {
        let mut all = self.0.lock();
        if let Some(publisher) = all.iter().find(|publisher| publisher.broker == broker) {
            return Ok(Arc::clone(publisher));
        }
        if all.len() == PUBLISHERS_MAX {
            let unused = all.iter().position(|publisher| Arc::strong_count(publisher) == 1);
            all.remove(unused.ok_or(Error::TooManyConnections)?);
        }
        let publisher = Arc::new(Publisher::new(context, broker, Version::V3)?);
        all.push(Arc::clone(&publisher));
        Ok(publisher)
    }
}

pub(super) struct Publisher {
    pub(super) broker: Broker,
    container: Arc<dyn Container>,
    /// The version to try first.
    version: Version,
    /// Whether the broker has accepted that version. A later disconnection then causes no fallback.
    is_version_confirmed: AtomicBool,
    connection: tokio::sync::Mutex<Option<Connection>>,
    _memory: Reservation,
}

impl Publisher {
    pub(super) fn new(context: &Context, broker: Broker, version: Version) -> Result<Self, Error> {
        Ok(Self {
            broker,
            container: Arc::clone(&context.container),
            version,
            is_version_confirmed: AtomicBool::new(false),
            connection: None.into(),
            _memory: context.reserve(BROKER_BYTES_MAX)?,
        })
    }

    /// Sends up to `IN_FLIGHT_MAX` messages in order, and waits for the acknowledgments that their QoS requires.
    /// Returns the messages that the broker has rejected, which only MQTT 5 can report.
    pub(super) async fn publish(&self, messages: Vec<Publish>) -> Result<Vec<Rejection>, Error> {
        let time_limit = transfer_timeout(messages.iter().map(Publish::size).sum());
        timeout(time_limit, self.exchange(messages)).await.map_err(|_| self.broker.error("timed out"))?
    }

    async fn exchange(&self, messages: Vec<Publish>) -> Result<Vec<Rejection>, Error> {
        let mut idle = self.connection.lock().await;
        // A failure or cancellation closes the connection, so no caller gets another's acknowledgment.
        let mut connection = match idle.take().filter(Connection::is_open) {
            Some(connection) => connection,
            None => self.connect().await.map_err(|error| self.broker.error(error))?,
        };

        let mut waiting = messages.into_iter();
        let mut rejections = Vec::new();
        let mut in_flight = 0;
        loop {
            while in_flight < connection.limits.in_flight
                && let Some(message) = waiting.next()
            {
                if message.size() + V5_OVERHEAD_BYTES > connection.limits.packet_bytes {
                    rejections.push(Rejection { id: message.pkid, reason: PACKET_TOO_LARGE });
                } else {
                    connection.send(Request::Publish(message)).await;
                    in_flight += 1;
                }
            }
            if in_flight == 0 {
                break;
            }

            match connection.next_event().await {
                Ok(Event::Completed) => in_flight -= 1,
                Ok(Event::Rejected(rejection)) => {
                    rejections.push(rejection);
                    in_flight -= 1;
                }
                Ok(Event::Deferred(_)) => return Err(self.broker.error(ErrorKind::OutOfMemory)),
                Ok(Event::Received(..) | Event::Discarded(_)) => {}
                Err(error) if is_disconnection(&error) => {
                    return Err(Error::Disconnected(self.broker.error("closed by the broker").to_string()));
                }
                Err(error) => return Err(self.broker.error(error)),
            }
        }
        *idle = Some(connection);
        Ok(rejections)
    }

    async fn connect(&self) -> io::Result<Connection> {
        let open = |version| Connection::open(&*self.container, &self.broker, None, version);
        match open(self.version).await {
            Ok(connection) => {
                self.is_version_confirmed.store(true, Ordering::Relaxed);
                Ok(connection)
            }
            Err(error)
                if error.kind() == ErrorKind::Unsupported
                    && !self.is_version_confirmed.load(Ordering::Relaxed) =>
            {
                open(Version::V3).await
            }
            Err(error) => Err(error),
        }
    }
}
