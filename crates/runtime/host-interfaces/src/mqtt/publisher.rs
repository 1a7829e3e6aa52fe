//! Publishes messages over a connection that is opened on demand. Messages are never repeated here.

use std::io::ErrorKind::{BrokenPipe, ConnectionReset, OutOfMemory, UnexpectedEof};
use std::sync::Arc;

use coracle_util::budget::Reservation;
use rumqttc::{Publish, Request};
use tokio::time::timeout;

use super::broker::BROKER_BYTES_MAX;
use super::connection::{Connection, Event, transfer_timeout};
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
        let publisher = Arc::new(Publisher::new(context, broker)?);
        all.push(Arc::clone(&publisher));
        Ok(publisher)
    }
}

pub(super) struct Publisher {
    pub(super) broker: Broker,
    container: Arc<dyn Container>,
    connection: tokio::sync::Mutex<Option<Connection>>,
    _memory: Reservation,
}

impl Publisher {
    pub(super) fn new(context: &Context, broker: Broker) -> Result<Self, Error> {
        let _memory = context.reserve(BROKER_BYTES_MAX)?;
        Ok(Self { broker, container: Arc::clone(&context.container), connection: None.into(), _memory })
    }

    /// Sends up to `IN_FLIGHT_MAX` messages in order, and waits for the acknowledgments that their QoS requires.
    pub(super) async fn publish(&self, messages: Vec<Publish>) -> Result<(), Error> {
        let time_limit = transfer_timeout(messages.iter().map(Publish::size).sum());
        timeout(time_limit, self.exchange(messages)).await.map_err(|_| self.broker.error("timed out"))?
    }

    async fn exchange(&self, messages: Vec<Publish>) -> Result<(), Error> {
        let mut idle = self.connection.lock().await;
        // A failure or cancellation closes the connection, so no caller gets another's acknowledgment.
        let mut connection = match idle.take().filter(Connection::is_open) {
            Some(connection) => connection,
            None => Connection::open(&*self.container, &self.broker, None)
                .await
                .map_err(|error| self.broker.error(error))?,
        };
        let mut remaining = messages.len();
        for message in messages {
            connection.send(Request::Publish(message)).await;
        }
        while remaining > 0 {
            match connection.next_event().await {
                Ok(Event::Completed) => remaining -= 1,
                Ok(Event::Deferred(_)) => return Err(self.broker.error(OutOfMemory)),
                Ok(Event::Received(..) | Event::Discarded(_)) => {}
                Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) => {
                    return Err(Error::Disconnected(self.broker.error("closed by the broker").to_string()));
                }
                Err(error) => return Err(self.broker.error(error)),
            }
        }
        *idle = Some(connection);
        Ok(())
    }
}
