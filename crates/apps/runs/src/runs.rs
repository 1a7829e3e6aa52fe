//! The runs of one server. Nothing is watched until the first run.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use coracle_api::status::Status;
use coracle_apps_types::{Run, runner};
use coracle_client::{Api, Informers};
use coracle_objects::object;
use coracle_util::spool::Spool;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use tokio_util::sync::CancellationToken;

use crate::data::{ByteStream, Registry};
use crate::nodes::{Nodes, Runners};
use crate::observer::Observer;
use crate::output::{self, Part, Piece, Snapshot};
use crate::pools::Pools;
use crate::requests::{Handler, namespace, new_backoff, to_status, user};
use crate::service::Service;
use crate::unrecorded::Unrecorded;
use crate::usage::Usages;
use crate::{controller, direct};

/// How long a read waits for the record of a run that has just been answered, possibly by another server.
const RECORD_PATIENCE: Duration = Duration::from_secs(2);
/// How long a stopping server tries to store records and to delete its idle pods.
const FINISH_PATIENCE: Duration = Duration::from_secs(5);

/// What runs need from their server.
pub struct Config {
    /// The API server, with the cluster's registry.
    pub handler: Handler,
    /// The server's shared informers.
    pub informers: Informers,
    /// Connects to kubelets.
    pub nodes: Arc<dyn Nodes>,
    /// The directory for files and long output in transit.
    pub spool_dir: PathBuf,
    /// Canceled when the server stops.
    pub shutdown: CancellationToken,
}

/// The runs of one server. Callers must have authorized and admitted what they pass. Cheap to clone.
#[derive(Clone)]
pub struct Runs(Arc<Lazy>);

struct Lazy {
    config: Config,
    client: kube::Client,
    service: OnceLock<Arc<Service>>,
    /// Canceled when `service` is set.
    used: CancellationToken,
}

impl Runs {
    /// Creates the service.
    #[must_use]
    pub fn new(config: Config) -> Self {
        let client = coracle_client::in_process(config.handler.clone(), user(), "coracle-runs");
        Self(Arc::new(Lazy { config, client, service: OnceLock::new(), used: CancellationToken::new() }))
    }

    /// Completes once there is a Run or a runner pod, or this server has received a request for a run.
    pub fn wait_until_used(&self) -> BoxFuture<'static, ()> {
        let lazy = Arc::clone(&self.0);
        Box::pin(async move {
            lazy.used.run_until_cancelled(lazy.wait_for_objects()).await;
        })
    }

    /// Runs the Run controller until `stop` is canceled.
    pub fn control(&self, stop: CancellationToken) -> BoxFuture<'static, ()> {
        let runs = self.clone();
        Box::pin(async move {
            stop.run_until_cancelled(async { controller::run(runs.service().await).await }).await;
        })
    }

    /// Stores the records of answered runs and deletes the idle pods, before the server stops.
    pub fn finish(&self) -> BoxFuture<'static, ()> {
        let service = self.0.service.get().cloned();
        Box::pin(async move {
            let Some(service) = service else { return };
            service.unrecorded.tasks.close();
            let both = async {
                service.unrecorded.tasks.wait().await;
                service.pools.delete_idle().await;
            };
            if tokio::time::timeout(FINISH_PATIENCE, both).await.is_err() {
                tracing::warn!("timed out storing the last runs");
            }
        })
    }

    /// An empty buffer for the contents of a run's input files.
    #[must_use]
    pub fn new_spool(&self) -> Spool {
        Spool::new(self.0.config.spool_dir.as_path().into())
    }

    /// Stores a new Run together with its input. `files` has the contents of its task's files.
    ///
    /// # Errors
    /// 409 if the name is taken, and 429 if too many runs wait or are retained. After a 5xx, the run may exist.
    pub fn submit(&self, run: Run, files: Spool) -> BoxFuture<'_, Result<Run, Status>> {
        Box::pin(async move {
            let service = self.service().await;
            let _reservation = service.usages.reserve(&run)?;
            service.store(run, files).await
        })
    }

    /// Executes a new Run before it is stored. Returns it finished, or else stored, which it is after `patience` or a
    /// few seconds. Dropping the future does not stop the run.
    ///
    /// # Errors
    /// 429 as for [`Self::submit`], and the rejection of the Run.
    pub fn execute(
        &self,
        run: Run,
        files: Spool,
        patience: Duration,
    ) -> BoxFuture<'_, Result<Snapshot, Status>> {
        Box::pin(async move {
            let service = self.service().await;
            if !service.unrecorded.accepts(namespace(&run)) {
                return Ok(self.submit(run, files).await?.into());
            }
            direct::execute(service, run, files, patience).await
        })
    }

    /// Watches a Run from the given version on.
    pub fn observe(&self, run: Arc<Run>) -> BoxFuture<'_, Observer> {
        Box::pin(async move { Observer::new(&self.service().await.runs, run) })
    }

    /// Reads a Run, if it exists. With `may_be_new`, this waits for one that has been answered but not yet stored.
    ///
    /// # Errors
    /// If the API server fails.
    pub fn get<'a>(
        &'a self,
        namespace: &'a str,
        name: &'a str,
        may_be_new: bool,
    ) -> BoxFuture<'a, Result<Option<Run>, Status>> {
        Box::pin(async move {
            let api = Api::<Run>::namespaced(self.0.client.clone(), namespace);
            let found = api.get_opt(name).await.map_err(to_status)?;
            if found.is_some() || !may_be_new {
                return Ok(found);
            }

            let service = self.service().await;
            let arrival = Observer::arrival(&service.runs, namespace, name);
            match tokio::time::timeout(RECORD_PATIENCE, arrival).await {
                Ok(Some(run)) => Ok(Some(Run::clone(&run))),
                Ok(None) | Err(_) => api.get_opt(name).await.map_err(to_status),
            }
        })
    }

    /// Lists the Runs of a namespace, including those that this server has just answered.
    ///
    /// # Errors
    /// If the API server fails.
    pub fn list<'a>(&'a self, namespace: &'a str) -> BoxFuture<'a, Result<Vec<Arc<Run>>, Status>> {
        Box::pin(async move {
            let service = self.service().await;
            let _ = tokio::time::timeout(RECORD_PATIENCE, service.unrecorded.flush(namespace)).await;
            service.catch_up(namespace).await
        })
    }

    /// Applies a JSON merge patch to a Run's spec. One that has been deleted or replaced is left alone.
    ///
    /// # Errors
    /// If the API server fails.
    pub fn patch_spec<'a>(
        &'a self,
        run: &'a Run,
        spec: serde_json::Value,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let patch = serde_json::json!({"metadata": {"uid": run.metadata.uid}, "spec": spec});
            let api = self.service().await.api(run);
            let patch = kube::api::Patch::Merge(patch);
            match api.patch_metadata(object::name(&run.metadata), &Default::default(), &patch).await {
                Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
                result => result.map(drop).map_err(to_status),
            }
        })
    }

    /// Opens up to `bytes_max` bytes of a part of the output. For an unfinished run, that is the output so far.
    ///
    /// # Errors
    /// If the registry or the run's node fails.
    pub fn read<'a>(
        &'a self,
        snapshot: &'a Snapshot,
        part: Part,
        bytes_max: u64,
    ) -> BoxFuture<'a, Result<ByteStream, Status>> {
        Box::pin(async move { output::read(&*self.service().await, snapshot, part, bytes_max).await })
    }

    /// Streams the output of a run as it is written, and then the finished run.
    pub fn follow(&self, run: Arc<Run>) -> BoxFuture<'_, BoxStream<'static, Result<Piece, Status>>> {
        Box::pin(async move { output::follow(self.service().await, run) })
    }

    async fn service(&self) -> Arc<Service> {
        let service = self.0.service.get_or_init(|| {
            self.0.used.cancel();
            self.0.start()
        });
        service.runs.synced().await;
        service.pools.synced().await;
        Arc::clone(service)
    }
}

impl Lazy {
    fn start(&self) -> Arc<Service> {
        let config = &self.config;
        let client = self.client.clone();
        let runs = config.informers.get::<Run>();
        let usages = Arc::new(Usages::default());
        tokio::spawn(Arc::clone(&usages).follow(runs.subscribe()));
        Arc::new(Service {
            pools: Pools::new(client.clone(), &config.informers, config.shutdown.clone()),
            runners: Runners::new(Arc::clone(&config.nodes), config.informers.get()),
            registry: Registry::new(config.handler.clone()),
            client,
            runs,
            usages,
            unrecorded: Unrecorded::default(),
            spool_dir: config.spool_dir.as_path().into(),
            shutdown: config.shutdown.clone(),
        })
    }

    /// Never completes if the API server does not serve Runs.
    async fn wait_for_objects(&self) {
        let first = ListParams::default().limit(1);
        let runners = first.clone().labels(runner::POOL_LABEL);
        let mut backoff = new_backoff();
        loop {
            let listed = match Api::<Run>::all(self.client.clone()).list_metadata(&first).await {
                Err(kube::Error::Api(status)) if status.code == 404 => return std::future::pending().await,
                Err(error) => Err(error),
                Ok(_) => Api::<Pod>::all(self.client.clone()).list_metadata(&runners).await,
            };
            match listed {
                Ok(pods) if pods.items.is_empty() => break,
                Ok(_) => return,
                Err(error) => tracing::debug!(%error, "failed to look for runs, retrying"),
            }
            backoff.sleep().await;
        }

        if self.config.informers.get::<Run>().subscribe().next().await.is_none() {
            std::future::pending().await
        }
    }
}
