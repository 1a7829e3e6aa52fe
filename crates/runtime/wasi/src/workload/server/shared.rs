//! Runs WASI 0.3 handlers, whose instances each serve many requests concurrently.
//!
//! A request holds a [`Lease`] on an instance until its response ends. The host cannot cancel a single task, so an
//! abandoned request retires its instance: it gets no further requests, and is dropped after the last one.

use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::time::Duration;

use coracle_telemetry::Scope;
use futures::StreamExt as _;
use futures::channel::oneshot;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use wasmtime::AsContextMut as _;
use wasmtime::component::Accessor;
use wasmtime_wasi_http::handler::{Request, Response};
use wasmtime_wasi_http::p3::bindings::Service;
use wasmtime_wasi_http::p3::bindings::http::types::ErrorCode;
use wasmtime_wasi_http::{WasiHttpView, p3};

use super::bodies::Progress;
use super::failure::{Failure, Kind};
use super::instance::{Call, Factory, Handler, IDLE_TIMEOUT, Instance, classify, metered};
use crate::guest::Guest;
use crate::handler::HandlerFunction;
use crate::store_limits;
use crate::telemetry::TaskScopes;

/// The default of `requests-per-instance`, as in `wasmtime serve`.
const REQUESTS_DEFAULT: u32 = 128;

/// The least time that an instance has to finish its tasks after the last response.
const GRACE_MIN: Duration = Duration::from_secs(1);

type Job = (Request, Option<Scope>, oneshot::Sender<wasmtime::Result<Response>>);

/// The instances of one container that may accept requests.
#[derive(Default)]
pub(super) struct SharedInstances {
    open: Mutex<Vec<Worker>>,
    /// Held while a request looks for an instance, so that a burst does not create one for each.
    turn: tokio::sync::Mutex<()>,
}

/// A handle to the task that runs an instance.
#[derive(Clone)]
struct Worker {
    /// Bounded by the number of leases.
    jobs: mpsc::UnboundedSender<Job>,
    state: watch::Sender<State>,
    /// Separate from `state`, whose changes would wake every request.
    failure: watch::Receiver<Option<Failure>>,
}

#[derive(Debug, Clone, Copy)]
struct State {
    active: u32,
    /// The active requests whose response has started.
    streaming: u32,
    /// How many more requests it accepts; 0 once it is retired.
    remaining: u32,
}

struct Lease {
    worker: Worker,
    is_streaming: bool,
    is_complete: bool,
}

impl Lease {
    fn new(worker: Worker) -> Self {
        Self { worker, is_streaming: false, is_complete: false }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.worker.state.send_modify(|state| {
            *state = State {
                active: state.active - 1,
                streaming: state.streaming - u32::from(self.is_streaming),
                remaining: if self.is_complete { state.remaining } else { 0 },
            };
        });
    }
}

impl SharedInstances {
    /// Handles a request, until its response has ended.
    pub(super) async fn handle(
        &self,
        factory: &Arc<Factory>,
        handler: &Handler,
        mut call: Call,
    ) -> Result<(), Failure> {
        let request = with_absolute_uri(call.request, call.scheme)?;
        let mut lease = self.lease(factory, handler, call.is_urgent, call.scope.as_ref()).await?;
        let (sender, response) = oneshot::channel();
        // If the instance has failed, that is noticed below.
        let _ = lease.worker.jobs.send((request, call.scope, sender));
        let mut failure = lease.worker.failure.clone();
        let exchange = async {
            let Ok(response) = response.await else { return pending().await };
            let response = response.map_err(|error| match error.downcast_ref::<ErrorCode>() {
                Some(code) => Failure::from_error_code(code),
                None => Kind::Trapped.because(crate::exit::describe(&error)),
            });
            lease.is_streaming = true;
            lease.worker.state.send_modify(|state| state.streaming += 1);
            // The client may have disconnected.
            let _ = call.reply.send(response.map_err(|failure| factory.report(failure)));
            call.progress.wait_for(|progress| *progress == Progress::Complete).await.is_ok()
        };
        let failed =
            async { failure.wait_for(Option::is_some).await.ok().and_then(|failure| failure.clone()) };
        let is_complete = tokio::select! {
            biased;
            Some(failure) = failed => return Err(failure),
            is_complete = exchange => is_complete,
        };
        lease.is_complete = is_complete;
        let state = lease.worker.state.clone();
        drop(lease);
        factory.gate.notify();
        if !is_complete && state.borrow().active == 0 {
            // The instance continues for this request alone, which therefore counts as abandoned until it ends.
            let _ = failure.changed().await;
        }
        Ok(())
    }

    async fn lease(
        &self,
        factory: &Arc<Factory>,
        handler: &Handler,
        is_urgent: bool,
        scope: Option<&Scope>,
    ) -> Result<Lease, Failure> {
        // An urgent request gets its own instance, since a shared one may be blocked.
        if is_urgent {
            return factory
                .run(factory.acquire(handler, true, scope, |_| None, |instance| start(factory, instance, 1)))
                .await;
        }
        let adopt = |instance| {
            let lease =
                start(factory, instance, factory.settings.requests_per_instance.unwrap_or(REQUESTS_DEFAULT));
            self.open.lock().push(lease.worker.clone());
            lease
        };
        let _turn = self.turn.lock().await;
        factory.run(factory.acquire(handler, false, scope, |fits| self.reuse(factory, fits), adopt)).await
    }

    /// Leases the least busy instance. An instance uses one thread, so a new one is preferred while threads are idle.
    ///
    /// A long response keeps a retired instance in memory. If no new one fits, that instance therefore serves again,
    /// unless the pod sets `requests-per-instance`.
    fn reuse(&self, factory: &Factory, can_add: bool) -> Option<Lease> {
        let mut open = self.open.lock();
        open.retain(|worker| !matches!(*worker.state.borrow(), State { active: 0, remaining: 0, .. }));
        let may_exceed = !can_add && factory.settings.requests_per_instance.is_none();
        let is_usable = |state: &State| state.remaining > 0 || (may_exceed && state.streaming > 0);
        let usable = || {
            open.iter().map(|worker| (*worker.state.borrow(), worker)).filter(|(state, _)| is_usable(state))
        };
        let (State { active, .. }, worker) =
            usable().min_by_key(|(state, _)| (state.remaining == 0, state.active))?;
        let has_idle_threads =
            usable().count() < factory.workload.host().guest_runtime().metrics().num_workers();
        if active >= factory.settings.instance_concurrency || (active > 0 && can_add && has_idle_threads) {
            return None;
        }
        let is_leased = worker.state.send_if_modified(|state| {
            if !is_usable(state) {
                return false;
            }
            state.active += 1;
            state.remaining = state.remaining.saturating_sub(1);
            true
        });
        is_leased.then(|| Lease::new(worker.clone()))
    }
}

/// Starts the task of an instance that accepts `requests`, and returns the first lease.
fn start(factory: &Arc<Factory>, mut instance: Instance, requests: u32) -> Lease {
    let (jobs, queue) = mpsc::unbounded_channel();
    let state = watch::Sender::new(State { active: 1, streaming: 0, remaining: requests - 1 });
    let (failed, failure) = watch::channel(None);
    let worker = Worker { jobs, state: state.clone(), failure };
    let shared = Arc::clone(factory);
    factory.spawn(async move {
        let factory = shared;
        let closed = CancellationToken::new();
        let result = tokio::select! {
            result = factory.run(Box::pin(run(&mut instance, queue, &closed))) => result,
            () = expire(&factory, &state, &closed) => {
                Err(Kind::TimedOut.because("its tasks continued for too long after the last response"))
            }
        };
        state.send_modify(|state| state.remaining = 0);
        match result {
            Ok(()) => {}
            // Each request reports the failure. The instance is dropped later, so that their bodies do not end first.
            Err(failure) if state.borrow().active > 0 => drop(failed.send_replace(Some(failure))),
            Err(failure) => factory.workload.log_error(&format!("instance stopped: {}", failure.reason)),
        }
    });
    Lease::new(worker)
}

/// Runs the instance's event loop until it is `closed` and its tasks have finished.
async fn run(
    instance: &mut Instance,
    mut queue: mpsc::UnboundedReceiver<Job>,
    closed: &CancellationToken,
) -> Result<(), Failure> {
    let Instance { store, function: HandlerFunction::P3(service), meter, .. } = instance else {
        unreachable!("the component uses WASI 0.3")
    };
    let scopes = store.data().new_task_scopes();
    if let Some(scopes) = &scopes {
        store.task_group_hook(scopes.clone());
    }

    let serve = store.run_concurrent(async |accessor| {
        let dispatch = async {
            let mut calls = FuturesUnordered::new();
            loop {
                tokio::select! {
                    biased;
                    Some(result) = calls.next() => result?,
                    Some(job) = queue.recv() => calls.push(call(accessor, service, scopes.as_ref(), job)),
                    () = closed.cancelled(), if calls.is_empty() => break,
                }
            }
            poll_fn(|cx| accessor.poll_no_interesting_tasks(cx)).await;
            wasmtime::error::Ok(())
        };
        store_limits::renew_each_turn(accessor, dispatch).await
    });
    let result = metered(meter.as_ref(), async { serve.await? }).await;
    result.map_err(|error| classify(store, &error))
}

/// Calls the handler, and sends its response or error to the request.
///
/// wasmtime's own `handler::Prepared` would replace the scheme with `http`, and fail the whole instance for one invalid
/// `Host` header.
async fn call(
    accessor: &Accessor<Guest>,
    service: &Service,
    scopes: Option<&TaskScopes>,
    (request, scope, reply): Job,
) -> wasmtime::Result<()> {
    let handle = service.wasi_http_handler().func_handle();
    let (call, body_result) = accessor.with(|mut store| {
        // Any number of requests can start within one turn of the event loop.
        store_limits::renew(store.as_context_mut())?;

        let http = store.data_mut().http();
        let (mut request, body_result) = p3::Request::from_http(http.hooks, request);
        // A guest can forward a request or a response, whose extensions apply only to the connection that it came from.
        request.extensions.clear();
        let request = http.table.push(request)?;
        let call = handle.start_call_concurrent(store.as_context_mut(), (request,))?;
        wasmtime::error::Ok((call, body_result))
    })?;
    if let Some((scopes, scope)) = scopes.zip(scope) {
        scopes.insert(call.group(), scope);
    }

    let respond = async {
        let (response,) = handle.finish_call_concurrent(accessor, call).await?;
        let response = response?;
        accessor.with(|mut store| {
            let mut response = store.data_mut().http().table.delete(response)?;
            response.extensions.clear();
            response.into_http(store.as_context_mut(), body_result)
        })
    };
    // The client may have disconnected.
    let _ = reply.send(respond.await);
    Ok(())
}

/// Closes an instance once it is retired and has no requests. Returns when the grace period for its remaining tasks has
/// passed. It runs outside the event loop, which a guest can block.
async fn expire(factory: &Factory, state: &watch::Sender<State>, closed: &CancellationToken) {
    let mut changes = state.subscribe();
    let stop = &factory.workload.signals().terminate;
    loop {
        let State { active, remaining, .. } = *changes.borrow_and_update();
        if (active, remaining) == (0, 0) {
            break;
        }
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            _ = stop.run_until_cancelled(sleep(IDLE_TIMEOUT)), if active == 0 => state.send_modify(|state| state.remaining = 0),
        }
    }
    closed.cancel();
    sleep(factory.settings.disconnect_grace.max(GRACE_MIN)).await;
}

/// WASI 0.3 takes the scheme and authority from the URI.
fn with_absolute_uri(mut request: Request, scheme: http::uri::Scheme) -> Result<Request, Failure> {
    let mut uri = request.uri().clone().into_parts();
    let host = || request.headers().get(http::header::HOST)?.as_bytes().try_into().ok();
    uri.scheme = Some(scheme);
    uri.authority = uri.authority.or_else(host);
    uri.path_and_query.get_or_insert(http::uri::PathAndQuery::from_static("/"));
    *request.uri_mut() =
        http::Uri::from_parts(uri).map_err(|_| Kind::InvalidHost.because("invalid Host header"))?;
    Ok(request)
}
