//! Watches one Run through the shared informer.

use std::sync::Arc;

use coracle_api::status::Status;
use coracle_apps_types::{GROUP, Run};
use coracle_client::{Delta, Informer, Subscription};
use coracle_objects::object;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The latest known version of a Run, which never goes back to an older one.
pub struct Observer {
    run: Arc<Run>,
    changes: Subscription<Run>,
}

impl Observer {
    pub(crate) fn new(runs: &Informer<Run>, run: Arc<Run>) -> Self {
        Self { changes: subscribe(runs, object::name(&run.metadata)), run }
    }

    /// Waits until a Run exists. `None` if the server stops.
    pub(crate) async fn arrival(runs: &Informer<Run>, namespace: &str, name: &str) -> Option<Arc<Run>> {
        let mut changes = subscribe(runs, name);
        loop {
            if let Delta::Added(run) = changes.next().await?
                && crate::requests::namespace(&run) == namespace
            {
                return Some(run);
            }
        }
    }

    /// The Run.
    #[must_use]
    pub fn run(&self) -> &Arc<Run> {
        &self.run
    }

    /// Waits for a newer version. Cancel safe.
    ///
    /// # Errors
    /// 404 if the Run is deleted, and 503 if the server stops.
    pub async fn changed(&mut self) -> Result<(), Status> {
        loop {
            let change = self.changes.next().await.ok_or_else(|| {
                Status::service_unavailable("the server is shutting down; the run continues")
            })?;
            let latest = change.object();
            if latest.metadata.uid != self.run.metadata.uid {
                continue;
            }
            if matches!(change, Delta::Deleted(_)) {
                return Err(self.not_found());
            }
            if self.advance(Arc::clone(latest)) {
                return Ok(());
            }
        }
    }

    /// Takes a version that was read or written, and returns whether it is newer.
    pub(crate) fn advance(&mut self, run: Arc<Run>) -> bool {
        let is_newer = version(&run.metadata) > version(&self.run.metadata);
        if is_newer {
            self.run = run;
        }
        is_newer
    }

    pub(crate) fn not_found(&self) -> Status {
        Status::not_found(GROUP, "runs", object::name(&self.run.metadata))
    }
}

/// The resource version of a stored object.
pub(crate) fn version(metadata: &ObjectMeta) -> u64 {
    metadata.resource_version.as_deref().and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn subscribe(runs: &Informer<Run>, name: &str) -> Subscription<Run> {
    runs.clone().partition("name", |run| run.metadata.name.as_deref(), name).subscribe()
}
