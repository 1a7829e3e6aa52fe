//! The state that a container's instances share, and what each of them may use.

use std::sync::Arc;

use coracle_spin::AllowedHosts;
use coracle_telemetry::InstanceTracer;
use coracle_util::budget::{Budget, Exhausted, Reservation, Resource};
use http::Extensions;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};
use wasmtime::component::{self, Accessor, HasData, ResourceTable};

use crate::config::{self, ConfigError, RuntimeConfig};
use crate::{Container, Variables};

/// How many jobs that cannot be interrupted, such as password hashes, a container runs at once. Others wait. This
/// bounds how far it can run ahead of its CPU quota, and leaves blocking threads for its files.
pub(crate) const SLOW_JOBS_MAX: usize = 2;

/// The configuration and the open back ends of one container.
pub struct Context {
    pub(crate) container: Arc<dyn Container>,
    /// Set in the context of a traced instance.
    pub(crate) tracer: Option<InstanceTracer>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    config: OnceCell<RuntimeConfig>,
    /// Each capability's connections, by type.
    state: Mutex<Extensions>,
}

impl Context {
    /// Creates the context of a container. This does no I/O.
    pub fn new(container: Arc<dyn Container>) -> Arc<Self> {
        Arc::new(Self { container, tracer: None, shared: Arc::default() })
    }

    /// Returns a context with the same back ends, for an instance whose calls `tracer` records.
    #[must_use]
    pub fn for_instance(self: &Arc<Self>, tracer: Option<InstanceTracer>) -> Arc<Self> {
        if tracer.is_none() {
            return Arc::clone(self);
        }
        Arc::new(Self { container: Arc::clone(&self.container), tracer, shared: Arc::clone(&self.shared) })
    }

    /// The container's value of a capability's state, which is created on first use.
    pub(crate) fn state<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        Arc::clone(self.shared.state.lock().get_or_insert_default())
    }

    /// The runtime configuration, which is read on first use.
    pub(crate) async fn config(&self) -> Result<&RuntimeConfig, ConfigError> {
        self.shared.config.get_or_try_init(|| config::load(&*self.container)).await
    }

    pub(crate) fn budget(&self) -> &Budget {
        self.container.budget()
    }

    /// Charges `bytes` to the container's memory limit.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<Reservation, Exhausted> {
        self.budget().reserve(Resource::Memory, bytes as u64)
    }

    /// Waits until the container may start a job that can take seconds. The job must hold the permit.
    pub(crate) async fn admit_slow_job(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.state::<SlowJobs>().0).acquire_owned().await.ok()
    }
}

pub(crate) struct SlowJobs(pub(crate) Arc<Semaphore>);

impl Default for SlowJobs {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(SLOW_JOBS_MAX)))
    }
}

/// What a component may use. The default has no restrictions; a Spin manifest lists what it allows.
#[derive(Default)]
pub struct Grants {
    /// The names of key-value stores.
    pub key_value_stores: Option<Vec<String>>,
    /// The names of SQLite databases.
    pub databases: Option<Vec<String>>,
    /// The addresses that it may connect to.
    pub outbound_hosts: Option<AllowedHosts>,
    /// Its configuration.
    pub variables: Variables,
}

impl Grants {
    pub(crate) fn allows_store(&self, name: &str) -> bool {
        self.key_value_stores.as_ref().is_none_or(|names| names.iter().any(|allowed| allowed == name))
    }

    pub(crate) fn allows_database(&self, name: &str) -> bool {
        self.databases.as_ref().is_none_or(|names| names.iter().any(|allowed| allowed == name))
    }

    /// Whether the component may connect to an address that it chose. `scheme` is that of the URL, such as `redis`.
    #[must_use]
    pub fn allows_host(&self, scheme: &str, host: &str, port: u16) -> bool {
        self.outbound_hosts.as_ref().is_none_or(|hosts| hosts.allows(scheme, host, Some(port)))
    }
}

/// The host state of one instance, which implements the interfaces.
pub struct View<'a> {
    /// The container's context.
    pub context: &'a Arc<Context>,
    /// What the component may use.
    pub grants: &'a Arc<Grants>,
    /// Whether dropping a blob's `outgoing-value` stores it. See [`crate::never_finishes_blobs`].
    pub stores_dropped_blobs: bool,
    /// The instance's handles.
    pub table: &'a mut ResourceTable,
}

/// The data of a store whose instances use capabilities.
pub trait CapabilitiesView: Send + 'static {
    /// Returns the host state.
    fn capabilities(&mut self) -> View<'_>;
}

/// Selects [`View`] as the host of generated bindings.
pub(crate) struct HasView;

impl HasData for HasView {
    type Data<'a> = View<'a>;
}

/// Returns the context and the grants of the instance that called an `async` function.
pub(crate) fn caller<T>(store: &Accessor<T, HasView>) -> (Arc<Context>, Arc<Grants>) {
    store.with(|mut store| {
        let view = store.get();
        (Arc::clone(view.context), Arc::clone(view.grants))
    })
}

/// Returns the value of a handle that was passed to an `async` function.
pub(crate) fn look_up<T, R: Clone + 'static>(
    store: &Accessor<T, HasView>,
    handle: &component::Resource<R>,
) -> wasmtime::Result<R> {
    Ok(store.with(|mut store| store.get().table.get(handle).cloned())?)
}
