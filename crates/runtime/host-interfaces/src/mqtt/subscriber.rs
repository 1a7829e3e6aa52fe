//! A subscription in a persistent session, whose messages the caller acknowledges.

use std::io;
use std::sync::Arc;

use coracle_util::budget::Reservation;
use rumqttc::{PubAck, PubRec, Publish, QoS, Request, Subscribe};
use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::connection::{Connection, Event, Version};
use super::{Broker, Error, RETRY_DELAY_MAX, Retry, is_valid_name};
use crate::{Container, Context};

/// Receives the messages that match a topic filter. The connection stays alive while a message is being handled.
pub struct Subscriber {
    container: Arc<dyn Container>,
    broker: Broker,
    client_id: String,
    filter: String,
    qos: QoS,
    connection: Option<(Connection, Instant)>,
    retry: Retry,
}

/// A received message. Brokers resend an unacknowledged one only on the next connection, and expect acknowledgments
/// in order, so retry a failed handler before receiving the next message.
pub struct Message {
    /// The topic that it was published to.
    pub topic: String,
    /// The content.
    pub payload: Vec<u8>,
    acknowledgment: Option<Request>,
    connection: mpsc::Sender<Request>,
    _memory: Reservation,
}

impl Message {
    /// Whether the message was delivered with QoS 1 or 2.
    #[must_use]
    pub fn needs_acknowledgment(&self) -> bool {
        self.acknowledgment.is_some()
    }

    /// Acknowledges the message. If its connection is lost first, the broker sends it again.
    pub async fn acknowledge(self) {
        if let Some(request) = self.acknowledgment {
            let _ = self.connection.send(request).await;
            // Wait until the queue is empty, since a stopping container closes the connection next.
            let _ = self.connection.reserve_many(self.connection.max_capacity()).await;
        }
    }
}

impl Subscriber {
    /// Creates a subscriber without connecting. A subscriber with the same `session` and `filter` resumes this one's
    /// session, so `session` must be stable across restarts, and differ between subscribers that run concurrently.
    ///
    /// # Errors
    /// If `filter` or `qos` is invalid.
    pub fn new(
        context: &Context,
        broker: Broker,
        session: &str,
        filter: &str,
        qos: u8,
    ) -> Result<Self, Error> {
        if !is_valid_name(filter) || !rumqttc::valid_filter(filter) {
            return Err(Error::Other(format!("invalid MQTT topic filter {filter:?}")));
        }
        let qos =
            rumqttc::qos(qos).map_err(|_| Error::Other(format!("invalid QoS {qos}: expected 0, 1 or 2")))?;
        // A session retains its subscriptions, so a new filter needs a new one. Every broker accepts 23 characters.
        let digest = Sha256::digest(format!("{session}\0{filter}"));
        let suffix = digest.iter().take(8).fold(0, |number, byte| (number << 8) | u64::from(*byte));
        Ok(Self {
            container: Arc::clone(&context.container),
            client_id: format!("{}{suffix:016x}", broker.client_id.as_deref().unwrap_or("coracle")),
            broker,
            filter: filter.to_owned(),
            qos,
            connection: None,
            retry: Retry::new(),
        })
    }

    /// Waits for the next message. Failures are written to the container's log and retried indefinitely.
    pub async fn receive(&mut self) -> Message {
        loop {
            let error = match self.try_receive().await {
                Ok(message) => return message,
                Err(error) => self.broker.error(error),
            };
            if self.connection.take().is_some_and(|(_, opened_at)| opened_at.elapsed() > RETRY_DELAY_MAX) {
                self.retry = Retry::new();
            }
            self.retry.wait(&*self.container, "receive MQTT messages", error).await;
        }
    }

    async fn try_receive(&mut self) -> io::Result<Message> {
        let (connection, _) = match &mut self.connection {
            Some(open) => open,
            closed => {
                let connection =
                    Connection::open(&*self.container, &self.broker, Some(&self.client_id), Version::V3)
                        .await?;
                connection.send(Request::Subscribe(Subscribe::new(&self.filter, self.qos))).await;
                closed.insert((connection, Instant::now()))
            }
        };
        let mut memory_retry = Retry::new();
        loop {
            match connection.next_event().await? {
                Event::Completed => self.container.log(format!("subscribed to MQTT topic {}\n", self.filter)),
                Event::Received(Publish { topic, payload, qos, pkid, .. }, memory) => {
                    let acknowledgment = match qos {
                        QoS::AtMostOnce => None,
                        QoS::AtLeastOnce => Some(Request::PubAck(PubAck::new(pkid))),
                        QoS::ExactlyOnce => Some(Request::PubRec(PubRec::new(pkid))),
                    };
                    let payload = payload.to_vec();
                    let connection = connection.requests.clone();
                    return Ok(Message { topic, payload, acknowledgment, connection, _memory: memory });
                }
                Event::Rejected(_) => return Err(io::Error::other("unexpected packet")),
                Event::Discarded(bytes) => {
                    self.container
                        .log(format!("discarded an MQTT message with QoS 0: {}\n", too_large(bytes)));
                }
                Event::Deferred(bytes) => {
                    memory_retry.wait(&*self.container, "receive an MQTT message", too_large(bytes)).await
                }
            }
        }
    }
}

fn too_large(bytes: usize) -> Error {
    Error::Other(format!("{bytes} bytes do not fit within the container's memory limit"))
}
