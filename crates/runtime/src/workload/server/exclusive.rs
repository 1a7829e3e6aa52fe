//! Runs WASI 0.2 and older handlers, which need an instance for each concurrent request.
//!
//! By default each request gets a new instance, so requests share nothing and a trap affects only one. A pod can opt in
//! to reuse. Idle instances expire, so a container without traffic uses no memory.

use std::sync::Arc;
use std::time::Instant;

use http::uri::Scheme;
use parking_lot::Mutex;
use wasmtime_wasi_http::WasiHttpView;
use wasmtime_wasi_http::p2::bindings::http::types;

use super::failure::Failure;
use super::instance::{Call, Factory, Handler, IDLE_TIMEOUT, Instance, classify, metered};
use crate::handler::HandlerFunction;
use crate::http::spin1;

/// The idle instances of one container.
#[derive(Default)]
pub(super) struct ExclusiveInstances(Mutex<Pool>);

#[derive(Default)]
struct Pool {
    /// Oldest first.
    idle: Vec<Idle>,
    /// Whether a task is calling [`ExclusiveInstances::expire`] periodically.
    has_reaper: bool,
}

struct Idle {
    instance: Instance,
    requests_served: u32,
    since: Instant,
}

impl ExclusiveInstances {
    /// Handles a request, until the handler returns.
    pub(super) async fn handle(
        self: &Arc<Self>,
        factory: &Arc<Factory>,
        handler: &Handler,
        call: Call,
    ) -> Result<(), Failure> {
        // The most recently used instance, so that the others can expire.
        let reuse = |_| self.0.lock().idle.pop().map(|idle| (idle.instance, idle.requests_served));
        let (mut instance, served) = factory
            .acquire(handler, call.is_urgent, call.scope.as_ref(), reuse, |instance| (instance, 0))
            .await?;
        let Instance { store, function, meter, .. } = &mut instance;
        store.data_mut().mark_call_started();
        store.data().enter_scope(call.scope.as_ref());
        let scheme = if call.scheme == Scheme::HTTPS { types::Scheme::Https } else { types::Scheme::Http };
        let (reporter, reply) = (Arc::clone(factory), call.reply);
        let respond = move |result: Result<_, types::ErrorCode>| {
            // The client may have disconnected.
            let _ = reply.send(result.map_err(|code| reporter.report(Failure::from_error_code(&code))));
        };
        let handled = async {
            let function = match function {
                HandlerFunction::P2(function) => function,
                HandlerFunction::Spin1(function) => {
                    let budget = factory.workload.account().budget();
                    respond(Ok(Box::pin(spin1::call(store, function, call.request, budget)).await?));
                    return Ok(());
                }
                HandlerFunction::P3(_) => unreachable!("WASI 0.3 uses shared instances"),
            };
            let request = store.data_mut().http().new_incoming_request(scheme, call.request)?;
            let out = store.data_mut().http().new_response_outparam_from_callback(respond)?;
            function.call_async(&mut *store, (request, out)).await
        };
        metered(meter.as_ref(), handled).await.map_err(|error| classify(store, &error))?;
        store.data_mut().mark_call_returned();
        // Do not reuse an instance that hit the memory limit: its state may be inconsistent.
        let is_sound = !store.data().memory_limiter().was_denied_memory();
        if is_sound && served + 1 < factory.settings.requests_per_instance.unwrap_or(1) {
            self.put(factory, Idle { instance, requests_served: served + 1, since: Instant::now() });
        }
        Ok(())
    }

    fn put(self: &Arc<Self>, factory: &Factory, idle: Idle) {
        let mut pool = self.0.lock();
        pool.idle.push(idle);
        factory.gate.notify();
        if !std::mem::replace(&mut pool.has_reaper, true) {
            let instances = Arc::clone(self);
            tokio::spawn(factory.kill.clone().run_until_cancelled_owned(async move {
                while instances.expire() {
                    tokio::time::sleep(IDLE_TIMEOUT / 2).await;
                }
            }));
        }
    }

    /// Drops expired instances. Returns `true` if any remain, so it must be called again.
    fn expire(&self) -> bool {
        let mut pool = self.0.lock();
        let count = pool.idle.partition_point(|idle| idle.since.elapsed() >= IDLE_TIMEOUT);
        let expired: Vec<_> = pool.idle.drain(..count).collect();
        pool.has_reaper = !pool.idle.is_empty();
        let has_more = pool.has_reaper;
        drop(pool);
        drop(expired);
        has_more
    }
}
