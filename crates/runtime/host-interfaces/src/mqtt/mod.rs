//! MQTT: Spin's outbound interfaces, the outbox, and the [`Subscriber`] that the MQTT trigger uses.
//!
//! Applications open a handle for every event, and a broker allows one connection per client ID, so a container's
//! handles with the same arguments share a connection. As in Spin, the first publish opens it.
//!
//! Messages for the broker in this table of the runtime configuration go through the outbox:
//!
//! ```toml
//! [mqtt_outbox]
//! path = "/data/outbox"
//! address = "mqtt://broker:1883"
//! # Optional: username, password, keep_alive_interval, max_bytes
//! ```

mod broker;
mod connection;
mod decoder;
mod outbox;
mod publisher;
mod queue;
mod rejections;
mod remote_set_aside;
mod set_aside;
mod spin_v2;
mod spin_v3;
mod subscriber;
#[cfg(test)]
mod tests;
mod tls;
mod usage;
mod v5;

use std::sync::Arc;
use std::time::Duration;

use coracle_util::backoff::Backoff;
use coracle_util::budget::{Exhausted, Reservation};
use rumqttc::{Publish, QoS};
use wasmtime::component::{Component, Linker};

use crate::{CapabilitiesView, Container, Context, Grants};
pub use broker::Broker;
use outbox::Outbox;
pub use outbox::OutboxDelivery;
use publisher::{Publisher, Publishers};
pub use set_aside::SetAside;
pub use subscriber::{Message, Subscriber};
pub use usage::QueueUsage;

/// Maximum size of a topic and payload together. Publishing a larger message fails.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// The memory of a handle, in bytes.
const HANDLE_BYTES: usize = 128;
/// The range of the delay between attempts to reach a broker.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

pub(crate) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    spin_v2::add_to_linker(linker)?;
    if linker.engine().get_concurrency_support() {
        spin_v3::add_to_linker(linker)?;
    }
    Ok(())
}

/// Whether a component can publish messages.
#[must_use]
pub fn is_imported_by(component: &Component) -> bool {
    let is_mqtt = |name: &str| name.starts_with("fermyon:spin/mqtt@") || name.starts_with("spin:mqtt/mqtt@");
    component.component_type().imports(component.engine()).any(|(name, _)| is_mqtt(name))
}

/// An MQTT operation failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The URL is malformed.
    #[error("invalid MQTT address: expected mqtt[s]://HOST[:PORT][?client_id=ID]")]
    InvalidAddress,
    /// The container has reached its limit.
    #[error("too many MQTT connections")]
    TooManyConnections,
    /// The broker may have received the message.
    #[error("{0}")]
    ConnectionFailed(String),
    /// The broker accepted the client, but closed the connection instead of acknowledging a message.
    #[error("{0}")]
    Disconnected(String),
    /// An argument is invalid, a limit was exceeded, or the outbox failed.
    #[error("{0}")]
    Other(String),
}

impl From<Exhausted> for Error {
    fn from(error: Exhausted) -> Self {
        Self::Other(error.to_string())
    }
}

/// A guest's connection handle.
#[derive(Clone)]
pub struct Session {
    context: Arc<Context>,
    destination: Destination,
    _memory: Arc<Reservation>,
}

#[derive(Clone)]
enum Destination {
    Broker(Arc<Publisher>),
    Outbox(Arc<Outbox>),
}

impl Session {
    async fn open(context: Arc<Context>, grants: &Grants, broker: Broker) -> Result<Self, Error> {
        if !grants.allows_host(&broker.scheme, &broker.host, broker.port) {
            // Spin's conformance tests compare this message.
            return Err(Error::ConnectionFailed(format!("address {} is not permitted", broker.url)));
        }
        let _memory = Arc::new(context.reserve(HANDLE_BYTES)?);
        let destination = match Outbox::of(&context).await? {
            Some(outbox) if outbox.serves(&broker)? => {
                outbox::start_delivery(&context);
                Destination::Outbox(outbox)
            }
            _ => Destination::Broker(context.state::<Publishers>().get(&context, broker)?),
        };
        Ok(Self { context, destination, _memory })
    }

    async fn publish(&self, topic: String, payload: Vec<u8>, qos: QoS) -> Result<(), Error> {
        if !is_valid_name(&topic) || !rumqttc::valid_topic(&topic) {
            let expected = "expected 1 to 65535 bytes without wildcards or control characters";
            return Err(Error::Other(format!("invalid MQTT topic: {expected}")));
        }
        let bytes = topic.len() + payload.len();
        if bytes > MESSAGE_BYTES_MAX {
            return Err(Error::Other(format!("the MQTT message exceeds {MESSAGE_BYTES_MAX} bytes")));
        }
        match &self.destination {
            Destination::Broker(publisher) => {
                let _memory = self.context.reserve(bytes)?;
                publisher.publish(vec![Publish::new(topic, qos, payload)]).await.map(drop)
            }
            Destination::Outbox(_) if qos == QoS::ExactlyOnce => {
                Err(Error::Other("the MQTT outbox does not support QoS 2".to_owned()))
            }
            Destination::Outbox(outbox) => outbox.push(topic, payload).await,
        }
    }
}

/// Whether a topic or filter is valid text (MQTT 3.1.1, section 1.5.3). Otherwise, brokers close the connection, so
/// one message would block the outbox.
fn is_valid_name(name: &str) -> bool {
    let is_noncharacter = |code: u32| (0xfdd0..=0xfdef).contains(&code) || code & 0xfffe == 0xfffe;
    (1..=usize::from(u16::MAX)).contains(&name.len())
        && !name.chars().any(|character| character.is_control() || is_noncharacter(character.into()))
}

/// Paces a background operation. Repeated errors are logged once, since an outage can last for weeks.
struct Retry {
    backoff: Backoff,
    logged: Option<Error>,
}

impl Retry {
    fn new() -> Self {
        Self { backoff: Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX), logged: None }
    }

    async fn wait(&mut self, container: &dyn Container, operation: &str, error: Error) {
        if self.logged.as_ref() != Some(&error) {
            container.log(format!("failed to {operation}, retrying: {error}\n"));
            self.logged = Some(error);
        }
        // A fleet must not reconnect all at once.
        tokio::time::sleep(self.backoff.next_delay().mul_f64(rand::random_range(0.5..1.0))).await;
    }
}
