//! `coracle:tls`: rustls for the interpreters, through buffers. `wasi:tls` has no options for CAs or client
//! certificates yet.
//!
//! Nothing here does I/O, so a session works with any socket and any event loop of the guest. Each configuration and
//! session is charged to the container for the most that it can hold.

mod certificate;
mod config;
mod session;
#[cfg(test)]
mod tests;

use coracle_util::budget::Reservation;
use wasmtime::component::{Linker, Resource};

use self::config::Config;
use self::session::Session;
use self::wit::{Error, Negotiated, Options, Output};
use crate::context::HasView;
use crate::{CapabilitiesView, Context, View};

mod wit {
    pub(super) use self::coracle::tls::sessions::*;

    wasmtime::component::bindgen!({
        path: "wit/coracle-tls-0.1.0.wit",
        world: "imports",
        imports: { default: trappable },
        with: {
            "coracle:tls/sessions.config": super::config::Config,
            "coracle:tls/sessions.session": super::session::Session,
        },
    });
}

pub(crate) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    wit::add_to_linker::<T, HasView>(linker, T::capabilities)
}

impl wit::Host for View<'_> {}

impl wit::HostConfig for View<'_> {
    fn parse(&mut self, options: Options) -> wasmtime::Result<Result<Resource<Config>, Error>> {
        match Config::parse(self.context, &options) {
            Ok(config) => Ok(Ok(self.table.push(config)?)),
            Err(error) => Ok(Err(error)),
        }
    }

    fn start(
        &mut self,
        config: Resource<Config>,
        server_name: Option<String>,
    ) -> wasmtime::Result<Result<Resource<Session>, Error>> {
        match Session::start(self.context, self.table.get(&config)?, server_name) {
            Ok(session) => Ok(Ok(self.table.push(session)?)),
            Err(error) => Ok(Err(error)),
        }
    }

    fn drop(&mut self, config: Resource<Config>) -> wasmtime::Result<()> {
        self.table.delete(config)?;
        Ok(())
    }
}

impl wit::HostSession for View<'_> {
    fn receive(&mut self, session: Resource<Session>, ciphertext: Vec<u8>) -> wasmtime::Result<()> {
        self.table.get_mut(&session)?.receive(&ciphertext);
        Ok(())
    }

    fn send(&mut self, session: Resource<Session>, plaintext: Vec<u8>) -> wasmtime::Result<()> {
        self.table.get_mut(&session)?.send(&plaintext);
        Ok(())
    }

    fn close(&mut self, session: Resource<Session>) -> wasmtime::Result<()> {
        self.table.get_mut(&session)?.close();
        Ok(())
    }

    fn process(&mut self, session: Resource<Session>) -> wasmtime::Result<Result<Output, Error>> {
        Ok(self.table.get_mut(&session)?.process())
    }

    fn negotiated(&mut self, session: Resource<Session>) -> wasmtime::Result<Option<Negotiated>> {
        Ok(self.table.get(&session)?.negotiated())
    }

    fn drop(&mut self, session: Resource<Session>) -> wasmtime::Result<()> {
        self.table.delete(session)?;
        Ok(())
    }
}

fn reserve(context: &Context, bytes: usize) -> Result<Reservation, Error> {
    let message = || format!("failed to allocate {bytes} bytes for TLS: the memory limit was reached");
    context.reserve(bytes).map_err(|_| Error::Limit(message()))
}

fn invalid(cause: impl std::fmt::Display) -> Error {
    Error::Invalid(cause.to_string())
}
