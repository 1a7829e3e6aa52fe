//! `spin:mqtt/mqtt@3.0.0`, whose functions are asynchronous.

use rumqttc::QoS;
use wasmtime::component::{Accessor, Linker, Resource};

use super::{Broker, Error, Session};
use crate::context::{HasView, caller, look_up};
use crate::{CapabilitiesView, View};

mod generated {
    wasmtime::component::bindgen!({
        path: "wit/spin-mqtt-3.0.0.wit",
        world: "spin:mqtt/imports",
        imports: { default: trappable },
        with: { "spin:mqtt/mqtt.connection": crate::mqtt::Session },
    });
}

use generated::spin::mqtt::mqtt as wit;

type Outcome<T> = wasmtime::Result<Result<T, wit::Error>>;

pub(super) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    wit::add_to_linker::<T, HasView>(linker, T::capabilities)
}

impl wit::Host for View<'_> {}

impl wit::HostConnection for View<'_> {
    fn drop(&mut self, this: Resource<Session>) -> wasmtime::Result<()> {
        self.table.delete(this)?;
        Ok(())
    }
}

impl<T: Send> wit::HostConnectionWithStore<T> for HasView {
    async fn open(
        store: &Accessor<T, Self>,
        address: String,
        username: String,
        password: String,
        keep_alive_seconds: u64,
    ) -> Outcome<Resource<Session>> {
        let (context, grants) = caller(store);
        let opened = match Broker::new(address, username, password, keep_alive_seconds) {
            Ok(broker) => Session::open(context, &grants, broker).await,
            Err(error) => Err(error),
        };
        match opened {
            Ok(session) => Ok(Ok(store.with(|mut store| store.get().table.push(session))?)),
            Err(error) => Ok(Err(to_error(error))),
        }
    }

    async fn publish(
        store: &Accessor<T, Self>,
        this: Resource<Session>,
        topic: String,
        payload: Vec<u8>,
        qos: wit::Qos,
    ) -> Outcome<()> {
        let session = look_up(store, &this)?;
        let qos = match qos {
            wit::Qos::AtMostOnce => QoS::AtMostOnce,
            wit::Qos::AtLeastOnce => QoS::AtLeastOnce,
            wit::Qos::ExactlyOnce => QoS::ExactlyOnce,
        };
        Ok(session.publish(topic, payload, qos).await.map_err(to_error))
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
