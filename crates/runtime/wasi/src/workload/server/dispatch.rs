//! The lifecycle of a request: admission, the timeout, and cancellation after a disconnect.
//!
//! The handler runs in its own task, so that a client's disconnect does not interrupt it halfway.

use std::future::pending;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use coracle_pod_network::Peer;
use coracle_spin::routes::CHAINED_CLIENT_ADDR;
use coracle_telemetry::{Scope, Span};
use futures::future::{BoxFuture, Either};
use http::uri::Scheme;
use http::{HeaderMap, Method, Request, Response, header};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};
use wasmtime_wasi_http::WasiBody;

use super::bodies::{self, Progress};
use super::exclusive::{ExclusiveInstances, Reserved};
use super::failure::{Failure, Kind};
use super::instance::{Call, Factory, Handler};
use super::shared::SharedInstances;
use super::spin::{self, Routed};
use crate::handler::HandlerExport;
use crate::http::{LocalService, traced};
use crate::spin::SpinComponent;
use crate::workload::Main;

/// Probes that run at a time, in addition to other requests. Further ones wait.
const PROBES_MAX: usize = 4;
/// Requests between the components of a Spin application at a time, which also bounds recursion. Further ones get 503.
const LOCAL_REQUESTS_MAX: usize = 1024;

/// Admits the requests of one container.
pub(super) struct Dispatcher {
    factory: Arc<Factory>,
    /// One for each component that exports an HTTP handler, which all routed components do.
    handlers: Vec<Instances>,
    /// Permits for admitted requests, both running and queued.
    admitted: Arc<Semaphore>,
    running: Arc<Semaphore>,
    probes: Arc<Semaphore>,
    local: Arc<Semaphore>,
    /// Permits for handlers whose client has left during the response. Without one, a handler keeps its slot.
    abandoned: Arc<Semaphore>,
}

enum Instances {
    Exclusive(ExclusiveInstances),
    Shared(SharedInstances, Arc<Handler>),
}

/// Where a request comes from.
pub(super) enum Source {
    Network(Peer, SocketAddr),
    /// From a Spin component, for the named one or for its route.
    Local(Option<String>),
}

/// How a request is admitted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Ordinary,
    Probe,
    /// It must not wait for a slot, since its sender holds one.
    Local,
}

/// The permits that a running handler holds.
type Slot = [Option<OwnedSemaphorePermit>; 2];

impl Dispatcher {
    pub(super) fn new(factory: Arc<Factory>) -> Arc<Self> {
        let concurrency = factory.settings.concurrency as usize;
        let backlog = factory.settings.backlog as usize;
        let semaphore = |permits| Arc::new(Semaphore::new(permits));
        Arc::new_cyclic(|service: &Weak<Self>| {
            let spin_handler = |component: &Arc<SpinComponent>| {
                let mut handler = Handler::new(&component.program)?;
                handler.spin = Some((Arc::clone(component), service.clone() as Weak<dyn LocalService>));
                Some(handler)
            };
            let handlers = match &factory.workload.main {
                Main::Program(program) => Vec::from_iter(Handler::new(program)),
                Main::Spin(app) => app.components.iter().filter_map(spin_handler).collect(),
            };
            let handlers = handlers.into_iter().map(|handler| start_instances(&factory, handler)).collect();
            Self {
                factory,
                handlers,
                admitted: semaphore(concurrency + backlog),
                running: semaphore(concurrency),
                probes: semaphore(PROBES_MAX),
                local: semaphore(LOCAL_REQUESTS_MAX),
                abandoned: semaphore(concurrency),
            }
        })
    }

    /// Whether the container has been asked to stop.
    pub(super) fn is_stopping(&self) -> bool {
        self.factory.workload.signals().terminate.is_cancelled()
    }

    /// Returns the response once it starts. Dropping the future or the response's body is a disconnect.
    pub(super) async fn respond(
        self: &Arc<Self>,
        request: Request<WasiBody>,
        source: Source,
    ) -> Response<WasiBody> {
        let started_at = Instant::now();
        let mut span = None;
        let response = self.dispatch(request, source, &mut span).await.unwrap_or_else(Kind::response);
        self.factory.workload.account().requests().record(started_at.elapsed());
        traced(response, span)
    }

    /// Stores the request's span in `span`, unless it is a probe.
    async fn dispatch(
        self: &Arc<Self>,
        mut request: Request<WasiBody>,
        source: Source,
        span: &mut Option<Span>,
    ) -> Result<Response<WasiBody>, Kind> {
        let factory = &self.factory;
        let headers = request.headers();
        if request.uri().authority().is_none() && !headers.contains_key(header::HOST) {
            return Err(factory.report(Kind::InvalidHost.because("missing Host header")));
        }

        let is_head = request.method() == Method::HEAD;
        let (scheme, class, client, component) = match source {
            Source::Network(peer, address) => {
                let is_probe = peer == Peer::Kubelet && is_probe_agent(headers);
                (scheme(headers, peer), if is_probe { Class::Probe } else { Class::Ordinary }, address, None)
            }
            Source::Local(component) => (Scheme::HTTP, Class::Local, CHAINED_CLIENT_ADDR, component),
        };

        let mut scope = None;
        if let Some(tracer) = &factory.workload.tracer
            && class != Class::Probe
        {
            let (mut head, body) = request.into_parts();
            *span = tracer.start_server(&mut head, scheme.as_str(), client.ip());
            scope = span.as_ref().map(|span| Scope::for_request(tracer, span, &head.headers));
            request = Request::from_parts(head, body);
        }

        let index = match &factory.workload.main {
            Main::Program(_) => 0,
            Main::Spin(app) => match spin::route(app, &mut request, &scheme, client, component.as_deref()) {
                Routed::Component(index) => {
                    if let (Some(span), Some(component)) = (span, app.app.components.get(index)) {
                        span.set_text("coracle.spin.component", &component.id);
                    }

                    // `handlers` omits the components that have no HTTP handler.
                    app.components
                        .iter()
                        .take(index)
                        .filter(|component| component.program.http.is_some())
                        .count()
                }
                Routed::Response(response) => return Ok(response),
            },
        };

        // Until the handler is spawned, a disconnect drops the request without running it.
        let slot = self.admit(class).await.map_err(|failure| factory.report(failure))?;
        let is_urgent = class != Class::Ordinary;
        let reserved = match &self.handlers[index] {
            Instances::Exclusive(instances) => {
                instances.reserve(is_urgent).await.map_err(|failure| factory.report(failure))?
            }
            Instances::Shared(..) => None,
        };

        // Time in the queue does not count toward the timeout.
        let deadline = factory.settings.timeout.map(|timeout| Instant::now() + timeout);
        let (reply, response) = oneshot::channel();
        let progress = watch::Sender::new(Progress::Waiting);
        let call = Call { request, scheme, is_urgent, scope, reply, progress: progress.subscribe() };
        let handler = factory.spawn(Arc::clone(self).supervise(index, call, class, slot, reserved, deadline));

        let kind = match response.await {
            Ok(Ok(response)) => return Ok(bodies::track(response, is_head, progress, deadline)),
            Ok(Err(kind)) => kind,
            Err(_) => match handler.await {
                Ok(Some(Err(kind))) => kind,
                _ => factory.report(Kind::NoResponse.because("the handler returned without a response")),
            },
        };
        progress.send_replace(Progress::Complete);
        Err(kind)
    }

    async fn admit(&self, class: Class) -> Result<Slot, Failure> {
        let try_enter = |queue: &Arc<Semaphore>| {
            Arc::clone(queue)
                .try_acquire_owned()
                .map_err(|_| Kind::Overloaded.because("the request queue is full"))
        };
        // Waiting fails only if a semaphore is closed, and these never are.
        match class {
            Class::Probe => Ok([Arc::clone(&self.probes).acquire_owned().await.ok(), None]),
            Class::Local => Ok([None, Some(try_enter(&self.local)?)]),
            Class::Ordinary => {
                let admission = try_enter(&self.admitted)?;
                let running = Arc::clone(&self.running).acquire_owned().await.ok();
                Ok([running, Some(admission)])
            }
        }
    }

    /// Runs the handler, and reports its failure.
    async fn supervise(
        self: Arc<Self>,
        index: usize,
        call: Call,
        class: Class,
        mut slot: Slot,
        reserved: Option<Reserved>,
        deadline: Option<Instant>,
    ) -> Result<(), Kind> {
        let factory = &self.factory;
        let progress = call.progress.clone();
        // An initialized instance outlasts a late probe. Otherwise, its replacement would be just as late.
        let is_probe = class == Class::Probe && reserved.is_none();
        let handled = match &self.handlers[index] {
            Instances::Exclusive(instances) => {
                Either::Left(factory.run(Box::pin(instances.handle(factory, call, reserved))))
            }
            Instances::Shared(instances, handler) => {
                Either::Right(Box::pin(instances.handle(factory, handler, call)))
            }
        };
        let timed_out = async {
            let (Some(deadline), Some(timeout)) = (deadline, factory.settings.timeout) else {
                return pending().await;
            };
            sleep_until(deadline).await;
            format!("timed out after {}s", timeout.as_secs())
        };

        let result = tokio::select! {
            biased;
            reason = timed_out => Err(Kind::TimedOut.because(reason)),
            result = handled => result,
            reason = self.outlived_client(progress, &mut slot, is_probe) => Err(Kind::TimedOut.because(reason)),
        };
        result.map_err(|failure| factory.report(failure))
    }

    /// Returns the reason to cancel a handler, once the grace period after a disconnect has passed.
    async fn outlived_client(
        &self,
        mut progress: watch::Receiver<Progress>,
        slot: &mut Slot,
        is_probe: bool,
    ) -> String {
        // A disconnect drops the sender before the response is complete.
        if progress.wait_for(|progress| *progress == Progress::Complete).await.is_ok() {
            return pending().await;
        }
        if is_probe {
            return "the probe timed out".to_owned();
        }

        if *progress.borrow() == Progress::Streaming
            && let Ok(permit) = Arc::clone(&self.abandoned).try_acquire_owned()
        {
            *slot = [Some(permit), None];
        }
        let grace = self.factory.settings.disconnect_grace;
        sleep(grace).await;
        format!("the client disconnected, and the handler did not finish within {}s", grace.as_secs())
    }
}

impl LocalService for Dispatcher {
    fn call(
        self: Arc<Self>,
        request: Request<WasiBody>,
        component: Option<String>,
    ) -> BoxFuture<'static, Response<WasiBody>> {
        Box::pin(async move { self.respond(request, Source::Local(component)).await })
    }

    fn log_error(&self, message: &str) {
        self.factory.workload.log_error(message);
    }
}

fn start_instances(factory: &Arc<Factory>, handler: Handler) -> Instances {
    let handler = Arc::new(handler);
    match handler.component {
        HandlerExport::P3(_) => Instances::Shared(SharedInstances::default(), handler),
        _ => Instances::Exclusive(ExclusiveInstances::start(factory, &handler)),
    }
}

/// The scheme that the client used. Only a gateway can vouch for it.
fn scheme(headers: &HeaderMap, peer: Peer) -> Scheme {
    let is_secure =
        peer == Peer::Gateway && headers.get("x-forwarded-proto").is_some_and(|scheme| scheme == "https");
    if is_secure { Scheme::HTTPS } else { Scheme::HTTP }
}

fn is_probe_agent(headers: &HeaderMap) -> bool {
    headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"kube-probe/"))
}
