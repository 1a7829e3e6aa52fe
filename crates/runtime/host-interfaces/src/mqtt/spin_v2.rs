//! `fermyon:spin/mqtt@2.0.0`.

use std::sync::Arc;

use rumqttc::QoS;
use wasmtime::component::{Linker, Resource};

use super::{Broker, Error, Session};
use crate::context::HasView;
use crate::{CapabilitiesView, View};

mod generated {
    wasmtime::component::bindgen!({
        path: "wit/fermyon-spin-mqtt.wit",
        world: "fermyon:spin/imports",
        imports: { default: async | trappable },
        with: { "fermyon:spin/mqtt.connection": crate::mqtt::Session },
    });
}

use generated::fermyon::spin::mqtt as wit;

type Outcome<T> = wasmtime::Result<Result<T, wit::Error>>;

pub(super) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    wit::add_to_linker::<T, HasView>(linker, T::capabilities)
}

impl wit::Host for View<'_> {}

impl wit::HostConnection for View<'_> {
    async fn open(
        &mut self,
        address: String,
        username: String,
        password: String,
        keep_alive_seconds: u64,
    ) -> Outcome<Resource<Session>> {
        let opened = match Broker::new(address, username, password, keep_alive_seconds) {
            Ok(broker) => Session::open(Arc::clone(self.context), self.grants, broker).await,
            Err(error) => Err(error),
        };
        match opened {
            Ok(session) => Ok(Ok(self.table.push(session)?)),
            Err(error) => Ok(Err(to_error(error))),
        }
    }

    async fn publish(
        &mut self,
        this: Resource<Session>,
        topic: String,
        payload: Vec<u8>,
        qos: wit::Qos,
    ) -> Outcome<()> {
        let session = self.table.get(&this)?.clone();
        let qos = match qos {
            wit::Qos::AtMostOnce => QoS::AtMostOnce,
            wit::Qos::AtLeastOnce => QoS::AtLeastOnce,
            wit::Qos::ExactlyOnce => QoS::ExactlyOnce,
        };
        Ok(session.publish(topic, payload, qos).await.map_err(to_error))
    }

    async fn drop(&mut self, this: Resource<Session>) -> wasmtime::Result<()> {
        self.table.delete(this)?;
        Ok(())
    }
}

fn to_error(error: Error) -> wit::Error {
    match error {
        Error::InvalidAddress => wit::Error::InvalidAddress,
        Error::TooManyConnections => wit::Error::TooManyConnections,
        Error::ConnectionFailed(message) | Error::Disconnected(message) => {
            wit::Error::ConnectionFailed(message)
        }
        Error::Other(message) => wit::Error::Other(message),
    }
}
