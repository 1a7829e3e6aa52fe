//! Runs WASI 0.2 and older handlers, which need an instance for each concurrent request.
//!
//! By default each request gets a new instance, so requests share nothing. A component or its pod can opt in to reuse,
//! and the instances then return to a [`pool`]. Either way, a trap affects only one request.

mod activity;
mod policy;
mod pool;

use std::sync::{Arc, OnceLock};

use http::uri::Scheme;
use http::{Request, Response};
use http_body::Body as _;
use wasmtime_wasi_http::p2::bindings::http::types;
use wasmtime_wasi_http::p2::types::HostResponseOutparam;
use wasmtime_wasi_http::{WasiBody, WasiHttpView};

use self::pool::{Pool, Pooled};
use super::failure::Failure;
use super::instance::{Call, Factory, Handler, Instance, classify, metered};
use crate::handler::HandlerFunction;
use crate::http::{spin1, take_unused_outparam};

/// The instances of one component in one container.
pub(super) struct ExclusiveInstances {
    pool: Arc<Pool>,
    requests_max: u32,
    /// Whether an instance can handle a second request, once that is known. Some engines ignore it.
    supports_reuse: OnceLock<bool>,
}

impl ExclusiveInstances {
    pub(super) fn start(factory: &Arc<Factory>, handler: &Arc<Handler>) -> Self {
        let (default, supports_reuse) =
            if handler.component.is_reusable() { (u32::MAX, true.into()) } else { (1, OnceLock::new()) };
        Self {
            pool: Pool::start(Arc::clone(factory), Arc::clone(handler)),
            requests_max: factory.settings.requests_per_instance.unwrap_or(default),
            supports_reuse,
        }
    }

    /// Handles a request, until the handler returns.
    pub(super) async fn handle(&self, factory: &Arc<Factory>, call: Call) -> Result<(), Failure> {
        let Call { mut request, scheme, is_urgent, scope, reply, .. } = call;
        let reporter = Arc::clone(factory);
        let respond = move |result: Result<Response<WasiBody>, types::ErrorCode>| {
            // The client may have disconnected.
            let _ = reply.send(result.map_err(|code| reporter.report(Failure::from_error_code(&code))));
        };
        let mut outparam = HostResponseOutparam { send: Box::new(respond) };
        loop {
            let mut pooled = self.pool.take(is_urgent, scope.as_ref()).await?;
            let is_experiment = pooled.requests_served > 0 && self.supports_reuse.get() != Some(&true);
            let repetition = if is_experiment { repeat(&request) } else { None };
            pooled.instance.store.data().enter_scope(scope.as_ref());
            let activity = pooled.activity();
            let handled = Box::pin(call_handler(factory, &mut pooled.instance, request, &scheme, outparam));
            match activity {
                Some(activity) => activity.observe(handled).await?,
                None => handled.await?,
            }
            let unused = take_unused_outparam(pooled.instance.store.data_mut().http().table);
            if is_experiment && self.supports_reuse.set(unused.is_none()).is_ok() && unused.is_some() {
                factory
                    .workload
                    .log_error("a reused instance did not respond; instances are no longer reused");
                self.pool.clear();
            }
            match (unused, repetition) {
                (None, _) => break self.release(pooled),
                (Some(_), None) => break,
                (Some(unused), Some(repetition)) => (outparam, request) = (unused, repetition),
            }
        }
        Ok(())
    }

    /// Returns an instance to the pool, or drops it.
    fn release(&self, mut pooled: Pooled) {
        pooled.requests_served += 1;
        if pooled.requests_served < self.requests_max
            && self.supports_reuse.get() != Some(&false)
            && pooled.instance.store.data_mut().is_reusable()
        {
            self.pool.put(pooled);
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
        let function = match function {
            HandlerFunction::P2(function) => function,
            HandlerFunction::Spin1(function) => {
                let budget = factory.workload.account().budget();
                (outparam.send)(Ok(Box::pin(spin1::call(store, function, request, budget)).await?));
                return Ok(());
            }
            HandlerFunction::P3(_) => unreachable!("WASI 0.3 uses shared instances"),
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
        (*copy.method_mut(), *copy.uri_mut()) = (request.method().clone(), request.uri().clone());
        copy.headers_mut().clone_from(request.headers());
        copy
    })
}
