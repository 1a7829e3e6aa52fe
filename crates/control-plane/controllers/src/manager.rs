//! The tasks of the running controllers. If one of them panics, all of them stop.

use coracle_client::Informers;
use coracle_client::driver::{Controller, Driver};
use coracle_metrics::{Component, Registration, Source};
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use k8s_openapi::api::core::v1::Pod;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::{Config, Error};

/// Provides what controllers need to start, and owns their tasks.
pub(crate) struct Manager {
    pub(crate) config: Config,
    pub(crate) client: kube::Client,
    pub(crate) informers: Informers,
    /// Canceled on shutdown, and when a controller panics.
    pub(crate) stop: CancellationToken,
    tasks: JoinSet<()>,
    registrations: Vec<Registration>,
    /// Completes when the cache has the pods that earlier leaders created.
    pods_caught_up: Option<Shared<BoxFuture<'static, ()>>>,
}

impl Manager {
    pub(crate) fn new(
        config: Config,
        client: kube::Client,
        informers: Informers,
        stop: CancellationToken,
    ) -> Self {
        Self {
            config,
            client,
            informers,
            stop,
            tasks: JoinSet::new(),
            registrations: Vec::new(),
            pods_caught_up: None,
        }
    }

    /// Returns a manager for controllers that start later and stop together with these.
    pub(crate) fn sibling(&self) -> Self {
        Self::new(self.config.clone(), self.client.clone(), self.informers.clone(), self.stop.clone())
    }

    pub(crate) fn start<C: Controller>(&mut self, driver: Driver<C>) {
        let driver = driver.metrics(&self.config.metrics).clock(self.config.clock.clone());
        self.tasks.spawn(driver.run(self.stop.clone()));
    }

    /// Starts a controller that creates pods with generated names. It would duplicate those that its cache lacks.
    pub(crate) fn start_pod_creator<C: Controller>(&mut self, driver: Driver<C>) {
        let caught_up = self.pods_caught_up();
        self.start(driver.after(caught_up));
    }

    fn pods_caught_up(&mut self) -> BoxFuture<'static, ()> {
        let Self { client, informers, pods_caught_up, .. } = self;
        let shared = pods_caught_up.get_or_insert_with(|| informers.get::<Pod>().caught_up(client).shared());
        shared.clone().boxed()
    }

    /// Spawns a controller that is not a [`Driver`]. On shutdown it is canceled by dropping it.
    pub(crate) fn spawn(&mut self, controller: impl Future<Output = ()> + Send + 'static) {
        let stopped = self.stop.clone().run_until_cancelled_owned(controller.boxed());
        self.spawn_graceful(stopped.map(drop));
    }

    /// Spawns a controller that returns when [`Self::stop`] is canceled.
    pub(crate) fn spawn_graceful(&mut self, controller: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(controller.boxed());
    }

    /// Reports a controller's specific metrics until the controllers stop.
    pub(crate) fn register(&mut self, source: impl Source) {
        self.registrations.push(self.config.metrics.register(Component::ControllerManager, source));
    }

    /// Waits until all controllers have stopped.
    pub(crate) async fn join(mut self) -> Result<(), Error> {
        if self.tasks.is_empty() {
            self.stop.cancelled().await;
        }
        let mut outcome = Ok(());
        while let Some(ended) = self.tasks.join_next().await {
            if let Err(error) = ended {
                self.stop.cancel();
                outcome = Err(Error::Panicked(error));
            }
        }
        outcome
    }
}
