//! The runs of one server. Nothing is watched until the first run.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::Body;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_apps_types::{Run, runner};
use coracle_client::{Api, Informer, Informers, api_message};
use coracle_objects::object;
use coracle_util::backoff::Backoff;
use coracle_util::spool::Spool;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use http::{Request, Response};
use k8s_openapi::api::core::v1::Pod;
use kube::api::{ListParams, PostParams};
use tokio_util::sync::CancellationToken;

use crate::data::{Data, Registry};
use crate::direct::{self, Unrecorded};
use crate::nodes::{Nodes, Runners};
use crate::observer::Observer;
use crate::output::{self, ByteStream, Part, Piece, Snapshot};
use crate::pools::Pools;
use crate::usage::Usages;
use crate::{USER, controller};

/// The pause after a failed request to the API server. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(2);
/// How long a read waits for the record of a run that has just been answered, possibly by another server.
const RECORD_PATIENCE: Duration = Duration::from_secs(2);
/// The most Runs that a list compares with the informer. Others can be as late as the watch in this process.
const COMPARED_MAX: u32 = 500;
/// How long a stopping server tries to store records and to delete its idle pods.
const FINISH_PATIENCE: Duration = Duration::from_secs(5);

/// The API server as a function. A request is authenticated by its [`UserInfo`] extension.
pub type Handler =
    Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Result<Response<Body>, Infallible>> + Send + Sync>;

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

/// What the tasks of this crate share.
pub(crate) struct Service {
    pub(crate) client: kube::Client,
    pub(crate) runs: Informer<Run>,
    pub(crate) pools: Arc<Pools>,
    pub(crate) runners: Runners,
    pub(crate) registry: Registry,
    pub(crate) usages: Arc<Usages>,
    pub(crate) unrecorded: Unrecorded,
    pub(crate) spool_dir: Arc<Path>,
    pub(crate) shutdown: CancellationToken,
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
            Service::start(&self.0.config, self.0.client.clone())
        });
        service.runs.synced().await;
        service.pools.synced().await;
        Arc::clone(service)
    }
}

impl Lazy {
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

impl Service {
    fn start(config: &Config, client: kube::Client) -> Arc<Self> {
        let runs = config.informers.get::<Run>();
        let usages = Arc::new(Usages::default());
        tokio::spawn(Arc::clone(&usages).follow(runs.subscribe()));
        Arc::new(Self {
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

    pub(crate) fn api(&self, run: &Run) -> Api<Run> {
        Api::namespaced(self.client.clone(), namespace(run))
    }

    /// Pushes the contents of a run's input files, and then creates the Run.
    pub(crate) async fn store(&self, mut run: Run, files: Spool) -> Result<Run, Status> {
        let files = Data::from(vec![files]);
        let data = tokio::select! {
            biased;
            data = self.registry.store(namespace(&run), &files) => data?,
            status = self.registry.retain(run.spec.module.as_deref()) => return Err(status),
        };
        if let Some(task) = &mut run.spec.task {
            task.data = data;
        }
        self.api(&run).create(&PostParams::default(), &run).await.map_err(to_status)
    }

    /// Lists from the informer, once that has caught up with a consistent read. Decoding tens of thousands of Runs for
    /// each page would be far slower.
    async fn catch_up(&self, namespace: &str) -> Result<Vec<Arc<Run>>, Status> {
        let api = Api::<Run>::namespaced(self.client.clone(), namespace);
        let stored =
            api.list_metadata(&ListParams::default().limit(COMPARED_MAX)).await.map_err(to_status)?;
        let newest = stored.items.iter().map(|run| crate::observer::version(&run.metadata)).max();
        let mut observed = self.runs.revision();
        let caught_up = observed.wait_for(|observed| Some(*observed) >= newest);
        if !tokio::time::timeout(RECORD_PATIENCE, caught_up).await.is_ok_and(|result| result.is_ok()) {
            return Err(Status::service_unavailable("timed out waiting for the list of runs"));
        }
        Ok(self.runs.list_in(namespace))
    }
}

pub(crate) fn user() -> UserInfo {
    UserInfo::new(USER, [UserInfo::MASTERS])
}

pub(crate) fn namespace(run: &Run) -> &str {
    run.metadata.namespace.as_deref().unwrap_or_default()
}

pub(crate) fn new_backoff() -> Backoff {
    Backoff::new(RETRY_MIN, RETRY_MAX)
}

pub(crate) fn to_status(error: kube::Error) -> Status {
    match error {
        kube::Error::Api(status) => Status::failure(status.code, &status.reason, status.message.clone()),
        other => Status::service_unavailable(api_message(&other)),
    }
}

/// Whether repeating a request cannot help. After any other error, a write may have happened.
pub(crate) fn is_rejection(status: &Status) -> bool {
    (400..500).contains(&status.code) && ![408, 429].contains(&status.code)
}
