//! `coracle:lifecycle/stop`: graceful shutdown for guests. The interface and its guarantees are in
//! `wit/lifecycle.wit`.

use coracle_pod_network::PodNet;
use futures::future::{BoxFuture, MaybeDone};
use wasmtime::StoreContextMut;
use wasmtime::component::{Linker, Resource, ResourceTable};
use wasmtime_wasi::async_trait;
use wasmtime_wasi::p2::{DynPollable, Pollable, subscribe};

use crate::process::Process;

const INTERFACE: &str = "coracle:lifecycle/stop@0.1.0";

/// A pollable that becomes ready when the container receives a stop request.
struct Stop(MaybeDone<BoxFuture<'static, ()>>);

#[async_trait]
impl Pollable for Stop {
    async fn ready(&mut self) {
        (&mut self.0).await;
    }
}

/// Host state for `coracle:lifecycle`.
pub(crate) struct Lifecycle<'a> {
    pub(crate) process: &'a Process,
    pub(crate) net: &'a PodNet,
    pub(crate) table: &'a mut ResourceTable,
}

pub(crate) fn add_to_linker<T: 'static>(
    linker: &mut Linker<T>,
    lifecycle: fn(&mut T) -> Lifecycle<'_>,
) -> wasmtime::Result<()> {
    linker.instance(INTERFACE)?.func_wrap(
        "subscribe",
        move |mut store: StoreContextMut<'_, T>, ()| -> wasmtime::Result<(Resource<DynPollable>,)> {
            let Lifecycle { process, net, table } = lifecycle(store.data_mut());
            let stop = table.push(Stop(process.handle_termination(net)))?;
            Ok((subscribe(table, stop)?,))
        },
    )
}
