//! Creates and runs the instances of an HTTP component, within the container's limits.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use coracle_telemetry::Scope;
use coracle_util::budget::{Exhausted, Resource};
use futures::future::BoxFuture;
use http::uri::Scheme;
use http::{Request, Response};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use wasmtime::Store;
use wasmtime::component::{self, ComponentExportIndex};
use wasmtime_wasi_http::WasiBody;

use super::bodies::Progress;
use super::failure::{Failure, Kind, truncate};
use super::memory_gate::{Admission, Granted, MemoryGate};
use crate::guest::Guest;
use crate::handler::{HandlerExport, HandlerFunction, Initializer};
use crate::http::LocalService;
use crate::process::{PageMeter, SharedImage};
use crate::program::Program;
use crate::spec::HttpSettings;
use crate::spin::SpinComponent;
use crate::workload::Workload;

/// How long an idle instance is retained.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an urgent request waits for memory. The instances that hold it may be waiting for this request.
const URGENT_WAIT_MAX: Duration = Duration::from_secs(3);
/// How long an initializer can take.
const INITIALIZE_TIMEOUT: Duration = Duration::from_secs(120);
/// The smallest initial memory, in 64 KiB pages, that is worth the cost of counting page faults.
const SHARED_PAGES_MIN: u64 = 32;

/// A request on its way to a handler.
pub(super) struct Call {
    pub(super) request: Request<WasiBody>,
    pub(super) scheme: Scheme,
    /// Probes and requests from the application itself do not wait for memory or for a busy instance.
    pub(super) is_urgent: bool,
    /// Set if the request is traced.
    pub(super) scope: Option<Scope>,
    /// Takes the response. A failure that is sent here has already been reported.
    pub(super) reply: oneshot::Sender<Result<Response<WasiBody>, Kind>>,
    pub(super) progress: watch::Receiver<Progress>,
}

/// An instantiated component.
pub(super) struct Instance {
    pub(super) store: Store<Guest>,
    pub(super) function: HandlerFunction,
    /// Set if it shares its initial memory.
    pub(super) meter: Option<PageMeter>,
    /// Dropped after the store, whose memory is then free.
    admission: Admission,
}

impl Instance {
    /// What it counts toward the memory limit, in bytes.
    pub(super) fn charged_bytes(&self) -> u64 {
        self.store.data().memory_limiter().charged_bytes()
    }

    async fn initialize(
        &mut self,
        exports: component::Instance,
        index: ComponentExportIndex,
    ) -> Result<(), Failure> {
        let Self { store, meter, .. } = self;
        let call = metered(meter.as_ref(), async {
            let initializer: Initializer = exports.get_typed_func(&mut *store, index)?;
            let (result,) = initializer.call_async(&mut *store, ()).await?;
            result.map_err(|message| wasmtime::format_err!("{}", truncate(&message)))
        });
        let Failure { kind, reason } = match tokio::time::timeout(INITIALIZE_TIMEOUT, call).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => classify(store, &error),
            Err(_) => Kind::TimedOut.because(format!("timed out after {}s", INITIALIZE_TIMEOUT.as_secs())),
        };
        Err(kind.because(format!("failed to initialize the application: {reason}")))
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.admission.record(self.charged_bytes());
    }
}

/// A component that handles requests or events.
pub(super) struct Handler {
    pub(super) component: HandlerExport,
    initializer: Option<ComponentExportIndex>,
    program: Arc<Program>,
    /// Set in a Spin application, with the service for its requests to other components.
    pub(super) spin: Option<(Arc<SpinComponent>, Weak<dyn LocalService>)>,
    /// `None` if each instance is charged for its whole memory.
    image: Option<SharedImage>,
}

impl Handler {
    /// Returns `None` if the program exports no HTTP handler.
    pub(super) fn new(program: &Arc<Program>) -> Option<Self> {
        Some(Self::for_export(program, program.http.clone()?))
    }

    pub(super) fn for_export(program: &Arc<Program>, component: HandlerExport) -> Self {
        let required = component.linked().component().resources_required();
        let pages = required.and_then(|required| required.max_initial_memory_size).unwrap_or(0);
        let image = (PageMeter::IS_SUPPORTED && pages >= SHARED_PAGES_MIN).then(SharedImage::default);
        let initializer = component.initializer();
        Self { component, initializer, program: Arc::clone(program), spin: None, image }
    }

    /// Whether new instances run an initializer, which can take seconds.
    pub(super) fn has_initializer(&self) -> bool {
        self.initializer.is_some()
    }
}

/// What the instances and requests of one server share.
pub(super) struct Factory {
    pub(super) workload: Arc<Workload>,
    pub(super) settings: HttpSettings,
    pub(super) gate: Arc<MemoryGate>,
    /// Connections and guests that have not ended.
    pub(super) tasks: TaskTracker,
    /// Tasks that a stop request does not wait for.
    pub(super) background: TaskTracker,
    /// Ends all tasks at once.
    pub(super) kill: CancellationToken,
    /// Canceled if not even one instance fits the memory limit.
    pub(super) out_of_memory: CancellationToken,
}

impl Factory {
    pub(super) fn new(workload: Arc<Workload>) -> Self {
        Self {
            settings: workload.spec().http,
            gate: MemoryGate::new(Arc::clone(workload.process())),
            workload,
            tasks: TaskTracker::new(),
            background: TaskTracker::new(),
            kill: CancellationToken::new(),
            out_of_memory: CancellationToken::new(),
        }
    }

    /// Starts a task that a stop request waits for.
    pub(super) fn spawn<F: Future<Output: Send> + Send + 'static>(
        &self,
        task: F,
    ) -> JoinHandle<Option<F::Output>> {
        self.tasks.spawn(self.kill.clone().run_until_cancelled_owned(task))
    }

    /// Starts a task that is dropped when the server ends.
    pub(super) fn spawn_background(&self, task: BoxFuture<'static, ()>) {
        self.background.spawn(self.kill.clone().run_until_cancelled_owned(task));
    }

    /// Runs guest code within the container's CPU limit.
    pub(super) async fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let workload = &self.workload;
        let account = self.workload.account();
        let work = workload.process().account.scope(work);
        account.cpu().run(workload.host().scheduler(), &workload.process().cpu, work).await
    }

    /// Counts a failure and writes its reason to the container's log.
    pub(super) fn report(&self, failure: Failure) -> Kind {
        self.workload.account().requests().count_failure();
        self.workload.log_error(&format!("request failed: {}", failure.reason));
        failure.kind
    }

    /// Returns the instance that `reuse` finds, or a new one, waiting for memory if necessary. The argument of `reuse` is
    /// whether a new one would fit. Must be called within [`Self::run`].
    pub(super) async fn acquire<T>(
        &self,
        handler: &Handler,
        is_urgent: bool,
        scope: Option<&Scope>,
        mut reuse: impl FnMut(bool) -> Option<T>,
        adopt: impl FnOnce(Instance) -> T,
    ) -> Result<T, Failure> {
        let account = self.workload.account();
        let deadline = is_urgent.then(|| Instant::now() + URGENT_WAIT_MAX);
        loop {
            let granted = if is_urgent || account.memory_limit().is_none() {
                reuse(true).map_or_else(|| Granted::New(self.gate.admit()), Granted::Existing)
            } else {
                self.gate.wait(&mut reuse).await
            };
            let failure = match granted {
                Granted::Existing(existing) => {
                    account.count_warm_start();
                    return Ok(existing);
                }
                Granted::New(admission) => match self.instantiate_traced(handler, admission, scope).await {
                    Ok(instance) => return Ok(adopt(instance)),
                    Err(failure) => failure,
                },
            };
            let is_overdue = deadline.is_some_and(|deadline| Instant::now() > deadline);
            if failure.kind == Kind::Trapped || is_overdue || !self.gate.wait_for_others().await {
                return Err(self.give_up(failure));
            }
        }
    }

    /// Creates an instance without waiting for memory. Must be called within [`Self::run`].
    pub(super) async fn create(&self, handler: &Handler) -> Result<Instance, Failure> {
        self.instantiate(handler, self.gate.admit()).await.map_err(|failure| self.give_up(failure))
    }

    /// Ends the server if `failure` shows that no instance fits.
    fn give_up(&self, failure: Failure) -> Failure {
        if failure.kind == Kind::OutOfMemory && self.workload.account().instances() == 0 {
            self.out_of_memory.cancel();
        }
        failure
    }

    async fn instantiate_traced(
        &self,
        handler: &Handler,
        admission: Admission,
        scope: Option<&Scope>,
    ) -> Result<Instance, Failure> {
        let parent = self.workload.tracer.as_ref().zip(scope.and_then(Scope::request));
        let span = parent.map(|(tracer, request)| tracer.start_step("instantiate", request));
        let result = self.instantiate(handler, admission).await;
        if let (Err(failure), Some(mut span)) = (&result, span) {
            span.set_error(&format!("{:?}", failure.kind), "");
        }
        result
    }

    async fn instantiate(&self, handler: &Handler, admission: Admission) -> Result<Instance, Failure> {
        let mut store = match &handler.spin {
            Some((component, service)) => self.workload.new_spin_store(component, service.clone())?,
            None => self.workload.new_store(&handler.program)?,
        };
        let meter =
            handler.image.as_ref().map(|image| store.data_mut().memory_limiter_mut().share_image(image));
        let created = metered(meter.as_ref(), handler.component.instantiate(&mut store)).await;
        let (exports, function) = created.map_err(|error| classify(&store, &error))?;
        // The meter lets work that has completed exceed the limit.
        if meter.is_some() && store.data().memory_limiter().was_denied_memory() {
            return Err(Exhausted(Resource::Memory).into());
        }
        store.data_mut().memory_limiter_mut().finish_sharing();
        let mut instance = Instance { store, function, meter, admission };
        if let Some(index) = handler.initializer {
            Box::pin(instance.initialize(exports, index)).await?;
        }
        Ok(instance)
    }
}

/// Runs a call, and charges for the pages that it touches if the instance has a meter.
pub(super) async fn metered<T>(
    meter: Option<&PageMeter>,
    call: impl Future<Output = wasmtime::Result<T>>,
) -> wasmtime::Result<T> {
    match meter {
        Some(meter) => meter.run(call).await?,
        None => call.await,
    }
}

pub(super) fn classify(store: &Store<Guest>, error: &wasmtime::Error) -> Failure {
    let kind = if store.data().is_out_of_memory(error) {
        Kind::OutOfMemory
    } else if error.is::<Exhausted>() {
        Kind::Overloaded
    } else {
        Kind::Trapped
    };
    kind.because(crate::exit::describe(error))
}
