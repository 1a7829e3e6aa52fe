//! The metric sources behind one `/metrics` endpoint.
//!
//! Kubernetes runs each component in a separate process, and dashboards select components by scrape job. A
//! server or node has one endpoint for all of its components, so `?component=NAME` selects one for each job.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use parking_lot::Mutex;

use crate::{Exposition, MetricSet, process};

/// The Kubernetes component whose scrape job includes a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Component {
    /// The API server, and the parts of a server that Kubernetes lacks, such as backups.
    ApiServer,
    /// The embedded store.
    Etcd,
    /// The scheduler.
    Scheduler,
    /// The controllers.
    ControllerManager,
    /// The kubelet, and the parts of a node that Kubernetes lacks, such as the gateway.
    Kubelet,
    /// The service proxy.
    Proxy,
}

impl Component {
    const ALL: [Self; 6] =
        [Self::ApiServer, Self::Etcd, Self::Scheduler, Self::ControllerManager, Self::Kubelet, Self::Proxy];

    /// The value of the `component` query parameter.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::ApiServer => "apiserver",
            Self::Etcd => "etcd",
            Self::Scheduler => "scheduler",
            Self::ControllerManager => "controller-manager",
            Self::Kubelet => "kubelet",
            Self::Proxy => "proxy",
        }
    }

    fn from_query(query: &str) -> Result<Option<Self>, UnknownComponent> {
        let Some((_, name)) = form_urlencoded::parse(query.as_bytes()).find(|(key, _)| key == "component")
        else {
            return Ok(None);
        };
        let component = Self::ALL.into_iter().find(|component| component.name() == name);
        component.map(Some).ok_or_else(|| UnknownComponent(name.into_owned()))
    }
}

/// The `component` query parameter of a scrape is invalid.
#[derive(Debug, thiserror::Error)]
#[error("invalid component {:?}: expected one of {}", .0, Component::ALL.map(Component::name).join(", "))]
pub struct UnknownComponent(String);

/// Provides metrics on each scrape. Every [`MetricSet`] is a source of its current values.
pub trait Source: Send + Sync + 'static {
    /// Adds metrics to a scrape. A value that cannot be determined is omitted rather than reported as zero.
    /// This must return promptly even if the cluster is unhealthy, which is when metrics matter most.
    fn collect<'a>(&'a self, exposition: &'a mut Exposition) -> BoxFuture<'a, ()>;
}

impl<S: MetricSet> Source for S {
    fn collect<'a>(&'a self, exposition: &'a mut Exposition) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            exposition.add(self);
        })
    }
}

/// The metric sources of a server, a node, or a standalone component. Clones share the sources.
#[derive(Clone, Default)]
pub struct Registry(Arc<Mutex<Sources>>);

#[derive(Default)]
struct Sources {
    next_id: u64,
    by_id: BTreeMap<u64, (Option<Component>, Arc<dyn Source>)>,
}

impl Registry {
    /// Includes `source` in the scrapes of `component` until the registration is dropped.
    pub fn register(&self, component: Component, source: impl Source) -> Registration {
        self.insert(Some(component), Arc::new(source))
    }

    /// Includes `source` in the scrapes of every component until the registration is dropped.
    pub fn register_common(&self, source: impl Source) -> Registration {
        self.insert(None, Arc::new(source))
    }

    /// Returns the response body for `/metrics`, given the query string of the request. It has the `process_*`
    /// metrics, and the metrics of the selected component or, by default, of all components.
    ///
    /// # Errors
    /// If the query names an unknown component.
    pub async fn scrape(&self, query: Option<&str>) -> Result<String, UnknownComponent> {
        let selected = Component::from_query(query.unwrap_or_default())?;
        let sources: Vec<_> = self.0.lock().by_id.values().cloned().collect();
        let mut exposition = Exposition::default();
        process::collect(&mut exposition);
        for (component, source) in sources {
            if selected.is_none() || component.is_none() || component == selected {
                source.collect(&mut exposition).await;
            }
        }
        Ok(exposition.encode())
    }

    fn insert(&self, component: Option<Component>, source: Arc<dyn Source>) -> Registration {
        let mut sources = self.0.lock();
        let id = sources.next_id;
        sources.next_id += 1;
        sources.by_id.insert(id, (component, source));
        Registration { sources: Arc::downgrade(&self.0), id }
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Registry").finish_non_exhaustive()
    }
}

/// Removes a source from its registry on drop.
#[derive(Debug)]
#[must_use = "the source is removed when the registration is dropped"]
pub struct Registration {
    sources: Weak<Mutex<Sources>>,
    id: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        // The source is dropped after the lock is released, because it can own other registrations.
        let removed = self.sources.upgrade().and_then(|sources| sources.lock().by_id.remove(&self.id));
        drop(removed);
    }
}
