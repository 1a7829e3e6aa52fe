//! Runs WASI 0.2 and older handlers, which need an instance for each concurrent request.
//!
//! By default each request gets a new instance, so requests share nothing. A component or its pod can opt in to reuse,
//! and the instances then return to a [`pool`]. Either way, a trap affects only one request.

mod activity;
mod policy;
mod pool;

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use http::uri::Scheme;
use http::{Request, Response};
use http_body::Body as _;
use wasmtime::AsContextMut as _;
use wasmtime_wasi_http::p2::bindings::http::types;
use wasmtime_wasi_http::p2::types::HostResponseOutparam;
use wasmtime_wasi_http::{WasiBody, WasiHttpView};

use self::pool::{Pool, Pooled};
use super::failure::Failure;
use super::instance::{Call, Factory, Handler, Instance, classify, metered};
use crate::handler::HandlerFunction;
use crate::http::{spin1, take_unused_outparam};
use crate::store_limits;

/// Reuse ends if this many reused instances trap before any has responded.
const REUSE_TRAPS_MAX: u32 = 3;

/// The instances of one component in one container.
pub(super) struct ExclusiveInstances {
    pool: Arc<Pool>,
    requests_max: u32,
    /// Whether an instance can handle a second request, once that is known. Some engines ignore it, and some
    /// applications trap when they initialize a global again.
    supports_reuse: OnceLock<bool>,
    reuse_traps: AtomicU32,
}

/// An initialized instance that is set aside for a request.
pub(super) struct Reserved(Box<Pooled>);

impl ExclusiveInstances {
    pub(super) fn start(factory: &Arc<Factory>, handler: &Arc<Handler>) -> Self {
        let default = if handler.component.is_reusable() { u32::MAX } else { 1 };
        Self {
            pool: Pool::start(Arc::clone(factory), Arc::clone(handler)),
            requests_max: factory.settings.requests_per_instance.unwrap_or(default),
            supports_reuse: if handler.has_initializer() { true.into() } else { OnceLock::new() },
            reuse_traps: AtomicU32::new(0),
        }
    }

    /// Waits for an instance, if the component has an initializer. This precedes the request's timeout, because a
    /// handler that is canceled takes its instance with it.
    pub(super) async fn reserve(&self, is_urgent: bool) -> Result<Option<Reserved>, Failure> {
        Ok(self.pool.wait(is_urgent).await?.map(|pooled| Reserved(Box::new(pooled))))
    }

    /// Handles a request, until the handler returns.
    pub(super) async fn handle(
        &self,
        factory: &Arc<Factory>,
        call: Call,
        mut reserved: Option<Reserved>,
    ) -> Result<(), Failure> {
        let Call { mut request, scheme, is_urgent, scope, reply, .. } = call;
        let reporter = Arc::clone(factory);
        let respond = move |result: Result<Response<WasiBody>, types::ErrorCode>| {
            // The client may have disconnected.
            let _ = reply.send(result.map_err(|code| reporter.report(Failure::from_error_code(&code))));
        };
        let mut outparam = HostResponseOutparam { send: Box::new(respond) };
        loop {
            let mut pooled = match reserved.take() {
                Some(Reserved(pooled)) => *pooled,
                None => self.pool.take(is_urgent, scope.as_ref()).await?,
            };
            let is_experiment = pooled.requests_served > 0 && self.supports_reuse.get() != Some(&true);
            let repetition = if is_experiment { repeat(&request) } else { None };
            pooled.instance.store.data().enter_scope(scope.as_ref());
            let activity = pooled.activity();
            let handled = Box::pin(call_handler(factory, &mut pooled.instance, request, &scheme, outparam));
            let result = match activity {
                Some(activity) => activity.observe(handled).await,
                None => handled.await,
            };
            if pooled.instance.store.data().memory_limiter().was_denied_memory() {
                self.pool.drop_surplus();
            } else if is_experiment
                && result.is_err()
                && self.reuse_traps.fetch_add(1, Ordering::Relaxed) + 1 >= REUSE_TRAPS_MAX
            {
                self.conclude(factory, false);
            }
            result?;
            let unused = take_unused_outparam(pooled.instance.store.data_mut().http().table);
            if is_experiment {
                self.conclude(factory, unused.is_none());
            }
            match (unused, repetition) {
                (None, _) => break self.release(factory, pooled),
                (Some(_), None) => break,
                (Some(unused), Some(repetition)) => (outparam, request) = (unused, repetition),
            }
        }
        Ok(())
    }

    fn conclude(&self, factory: &Factory, supports_reuse: bool) {
        if self.supports_reuse.set(supports_reuse).is_ok() && !supports_reuse {
            factory
                .workload
                .log_error("instances are no longer reused, because they fail on their second request");
            self.pool.clear();
        }
    }

    /// Returns an instance to the pool, or drops it.
    fn release(&self, factory: &Factory, mut pooled: Pooled) {
        pooled.requests_served += 1;
        if pooled.requests_served >= self.requests_max || self.supports_reuse.get() == Some(&false) {
            return;
        }
        match pooled.instance.store.data_mut().check_reusable() {
            Ok(()) => self.pool.put(pooled),
            Err(reason) => factory.workload.log_error(&format!("replacing an instance that {reason}")),
        }
    }
}

async fn call_handler(
    factory: &Factory,
    Instance { store, function, meter, .. }: &mut Instance,
    request: Request<WasiBody>,
    scheme: &Scheme,
    outparam: HostResponseOutparam,
) -> Result<(), Failure> {
    store.data_mut().mark_call_started();
    let scheme = if *scheme == Scheme::HTTPS { types::Scheme::Https } else { types::Scheme::Http };
    let handled = async {
        store_limits::renew(store.as_context_mut())?;
        let function = match function {
            HandlerFunction::P2(function) => function,
            HandlerFunction::Spin1(function) => {
                let budget = factory.workload.account().budget();
                (outparam.send)(Ok(Box::pin(spin1::call(store, function, request, budget)).await?));
                return Ok(());
            }
            HandlerFunction::P3(_) => unreachable!("WASI 0.3 uses shared instances"),
            HandlerFunction::Mqtt(_) | HandlerFunction::Cron(_) => unreachable!("not an HTTP handler"),
        };
        let request = store.data_mut().http().new_incoming_request(scheme, request)?;
        let outparam = store.data_mut().http().table.push(outparam)?;
        function.call_async(&mut *store, (request, outparam)).await
    };
    metered(meter.as_ref(), handled).await.map_err(|error| classify(store, &error))?;
    store.data_mut().mark_call_returned();
    Ok(())
}

/// Copies a request that is safe to handle twice (RFC 9110, 9.2.1).
fn repeat(request: &Request<WasiBody>) -> Option<Request<WasiBody>> {
    (request.method().is_safe() && request.body().is_end_stream()).then(|| {
        let mut copy = Request::new(WasiBody::default());
        *copy.method_mut() = request.method().clone();
        *copy.uri_mut() = request.uri().clone();
        copy.headers_mut().clone_from(request.headers());
        copy
    })
}
