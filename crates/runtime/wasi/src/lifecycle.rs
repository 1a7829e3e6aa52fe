//! `coracle:lifecycle/stop`: graceful shutdown for guests. The interface and its guarantees are in
//! `wit/lifecycle.wit`.

use tokio_util::sync::CancellationToken;
use wasmtime::StoreContextMut;
use wasmtime::component::{Linker, Resource, ResourceTable};
use wasmtime_wasi::async_trait;
use wasmtime_wasi::p2::{DynPollable, Pollable, subscribe};

use crate::process::Signals;

const INTERFACE: &str = "coracle:lifecycle/stop@0.1.0";

/// A pollable that becomes ready when the container receives a stop request.
struct Stop(CancellationToken);

#[async_trait]
impl Pollable for Stop {
    async fn ready(&mut self) {
        self.0.cancelled().await;
    }
}

/// Host state for `coracle:lifecycle`.
pub(crate) struct Lifecycle<'a> {
    pub(crate) signals: &'a Signals,
    pub(crate) table: &'a mut ResourceTable,
}

pub(crate) fn add_to_linker<T: 'static>(
    linker: &mut Linker<T>,
    lifecycle: fn(&mut T) -> Lifecycle<'_>,
) -> wasmtime::Result<()> {
    linker.instance(INTERFACE)?.func_wrap(
        "subscribe",
        move |mut store: StoreContextMut<'_, T>, ()| -> wasmtime::Result<(Resource<DynPollable>,)> {
            let Lifecycle { signals, table } = lifecycle(store.data_mut());
            let stop = table.push(Stop(signals.register_termination_handler()))?;
            Ok((subscribe(table, stop)?,))
        },
    )
}
