//! The state that the tasks of this crate share, and the reads and writes that several of them make.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use coracle_api::status::Status;
use coracle_apps_types::{Run, RunOutput};
use coracle_client::{Api, Informer};
use coracle_util::spool::Spool;
use kube::api::{ListParams, PostParams};
use tokio_util::sync::CancellationToken;

use crate::data::{Data, Registry};
use crate::nodes::Runners;
use crate::observer::version;
use crate::plan;
use crate::pools::Pools;
use crate::requests::{is_rejection, namespace, new_backoff, to_status};
use crate::unrecorded::Unrecorded;
use crate::usage::Usages;

/// The most Runs that a list compares with the informer. Others can be as late as the watch in this process.
const COMPARED_MAX: u32 = 500;
/// How long a list waits for the informer. It then gets 503.
const INFORMER_PATIENCE: Duration = Duration::from_secs(2);
/// How often the registry is tried for the output of one run.
const PUSHES_MAX: usize = 5;

/// The runs of one server, once they are used.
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

impl Service {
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

    /// Returns the output with its stored data, or with the reason why that is lost.
    pub(crate) async fn store_output(&self, run: &Run, output: RunOutput, data: Option<Data>) -> RunOutput {
        let Some(data) = data else { return output };
        let mut backoff = new_backoff();
        backoff.saturate();
        let mut pushes = 1;
        loop {
            match self.registry.store(namespace(run), &data).await {
                Ok(data) => return RunOutput { data, ..output },
                Err(status) if is_rejection(&status) || pushes == PUSHES_MAX => {
                    return plan::lost_output(&status.message);
                }
                Err(_) => backoff.sleep().await,
            }
            pushes += 1;
        }
    }

    /// Lists from the informer, once that has caught up with a consistent read. Decoding tens of thousands of Runs for
    /// each page would be far slower.
    pub(crate) async fn catch_up(&self, namespace: &str) -> Result<Vec<Arc<Run>>, Status> {
        let api = Api::<Run>::namespaced(self.client.clone(), namespace);
        let stored =
            api.list_metadata(&ListParams::default().limit(COMPARED_MAX)).await.map_err(to_status)?;
        let newest = stored.items.iter().map(|run| version(&run.metadata)).max();
        let mut observed = self.runs.revision();
        let caught_up = observed.wait_for(|observed| Some(*observed) >= newest);
        if !tokio::time::timeout(INFORMER_PATIENCE, caught_up).await.is_ok_and(|result| result.is_ok()) {
            return Err(Status::service_unavailable("timed out waiting for the list of runs"));
        }
        Ok(self.runs.list_in(namespace))
    }
}
