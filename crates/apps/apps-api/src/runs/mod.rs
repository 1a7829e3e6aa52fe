//! Runs a job, a command or a module to completion. A run is a Job, which expires after it has finished.
//!
//! - `start` authorizes a request and creates the Job.
//! - `state` derives a [`Run`] from the Job and its pods.
//! - `output` reads the output from the node's container log, and attaches clients.
//!
//! Jobs, pods and their input are accessed with the server's permissions, after the caller's permission on `apps/run` has
//! been checked. Nothing is held in the server's memory, so any server can report on any run.

pub(crate) mod output;
pub(crate) mod start;
mod state;

use std::sync::Arc;
use std::time::Duration;

use coracle_api::names::dns1123_subdomain;
use coracle_api::status::Status;
use coracle_apps_types::run::{KIND_LABEL, RunKind};
use coracle_apps_types::{App, GROUP, names, pod};
use coracle_client::watch_objects;
use coracle_objects::object;
use futures::StreamExt as _;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::runtime::watcher::{Config, Event};
use serde_json::json;

pub use self::output::Output;
pub(crate) use self::state::Observed;
pub use self::state::{Run, RunReason, RunState};
use crate::application;
use crate::caller::{Caller, Client, named_path};
use crate::deploy::wait::within;
use crate::id::AppId;

/// The label with which the Job controller marks the pods of a Job.
const JOB_NAME_LABEL: &str = "batch.kubernetes.io/job-name";
/// How often a waiting request reads a Job whose pods have not changed.
const POLL_PERIOD: Duration = Duration::from_millis(500);

/// The runs of one application, or those of a namespace's modules, for an authorized caller.
#[derive(Clone)]
pub(crate) struct Runs {
    caller: Caller,
    privileged: Client,
    id: AppId,
    /// `None` for modules.
    app: Option<Arc<App>>,
    /// Whether the caller has the deploy role. Only that can see commands, whose output may contain any secret.
    may_deploy: bool,
}

impl Runs {
    /// Checks that the caller may use `verb` on the runs of an application, or of modules if there is no `name`.
    pub(crate) async fn open(
        caller: Caller,
        verb: &'static str,
        namespace: &str,
        name: Option<&str>,
    ) -> Result<Self, Status> {
        let privileged = caller.privileged();
        let Some(name) = name else {
            caller.server.authorize(verb, (GROUP, "apps/run"), namespace, None).await?;
            if verb != "get" {
                caller.may::<App>("create", namespace, None).await?;
            }
            return Ok(Self {
                caller,
                privileged,
                id: AppId::modules(namespace),
                app: None,
                may_deploy: verb != "get",
            });
        };

        let id = AppId::new(namespace, name)?;
        let may_deploy = caller.may_change(&id).await.is_ok();
        if !may_deploy {
            caller.may_use(verb, "apps/run", &id).await?;
        }
        let app = Some(Arc::new(application::get(&privileged, &id).await?));
        Ok(Self { caller, privileged, id, app, may_deploy })
    }

    /// Lists the runs, without their output.
    pub(crate) async fn list(&self) -> Result<Vec<Run>, Status> {
        let _turn = self.caller.shared.lists.wait(&self.id.namespace).await;
        let without_spec = |pod: Pod| {
            let metadata = ObjectMeta { annotations: None, managed_fields: None, ..pod.metadata };
            Some(Arc::new(Pod { metadata, spec: None, status: pod.status }))
        };
        let pods = self.privileged.find(Some(&self.id.namespace), &self.selector(), without_spec).await?;
        let visible = self.jobs().await?.into_iter().filter(|job| self.is_visible(job));
        Ok(visible.map(|job| Observed::new(job, &pods).run).collect())
    }

    /// Reads a run; 404 if there is none.
    ///
    /// A run that cannot start is stopped, so that it does not start after its failure has been reported.
    pub(crate) async fn observe(&self, name: &str) -> Result<Observed, Status> {
        let observed = self.read(name).await?;
        if let Some(message) = observed.start_failure() {
            self.stop(&observed, RunReason::StartFailed, &message).await?;
            return self.read(name).await;
        }
        Ok(observed)
    }

    /// Reads a run once `is_done` holds for it, or as it is after `limit`.
    pub(crate) async fn wait(
        &self,
        name: &str,
        limit: Duration,
        is_done: fn(&Run) -> bool,
    ) -> Result<Observed, Status> {
        let done = within(&self.caller, limit, async {
            let mut observed = self.observe(name).await?;
            let config = Config::default().labels(&format!("{JOB_NAME_LABEL}={name}"));
            let events = watch_objects::<Pod>(self.privileged.client(), &self.id.namespace, config);
            let changes = events
                .filter(|event| std::future::ready(!matches!(event, Ok(Event::Init | Event::InitDone))));
            let mut changes = changes.ready_chunks(16);
            while !is_done(&observed.run) {
                let _ = tokio::time::timeout(POLL_PERIOD, changes.next()).await;
                observed = self.observe(name).await?;
            }
            Ok(observed)
        });
        match done.await? {
            Some(observed) => Ok(observed),
            None => self.observe(name).await,
        }
    }

    /// Stops a run, unless it has finished. Its result and its output remain.
    pub(crate) async fn cancel(&self, name: &str) -> Result<(), Status> {
        let observed = self.observe(name).await?;
        if observed.run.is_finished() {
            return Ok(());
        }
        let message = format!("canceled by {}", self.caller.server.user().name);
        self.stop(&observed, RunReason::Canceled, &message).await
    }

    async fn stop(&self, observed: &Observed, reason: RunReason, message: &str) -> Result<(), Status> {
        let job_path = named_path::<Job>(&self.id, &observed.run.name);
        let annotations = json!({state::STOP_REASON: reason, state::STOP_MESSAGE: message});
        let used_retries = observed.run.attempts.saturating_sub(1);
        let mut patch =
            json!({"metadata": {"annotations": annotations}, "spec": {"backoffLimit": used_retries}});
        // The Job's deadline would delete the pod, and with it the output.
        let running =
            observed.pod.as_ref().filter(|pod| state::has_started(pod) && !object::is_finished(pod));
        let Some(pod) = running else {
            patch["spec"]["activeDeadlineSeconds"] = 0.into();
            return self.privileged.patch(&job_path, &patch).await;
        };

        self.privileged.patch(&job_path, &patch).await?;
        let pod_path = named_path::<Pod>(&self.id, object::name(&pod.metadata));
        match self.privileged.patch(&pod_path, &json!({"spec": {"activeDeadlineSeconds": 1}})).await {
            Err(status) if status.code == 404 => Ok(()),
            result => result,
        }
    }

    async fn read(&self, name: &str) -> Result<Observed, Status> {
        let not_found = || Status::not_found(GROUP, "runs", name);
        if name.len() > coracle_api::names::LABEL_BYTES_MAX || !dns1123_subdomain(name).is_empty() {
            return Err(not_found());
        }
        let job = self.privileged.read::<Job>(&named_path::<Job>(&self.id, name)).await?;
        let job = job.filter(|job| self.contains(job) && self.is_visible(job)).ok_or_else(not_found)?;
        let selector = format!("{JOB_NAME_LABEL}={name}");
        let pods = self.privileged.list::<Pod>(Some(&self.id.namespace), &selector).await?;
        Ok(Observed::new(Arc::new(job), &pods))
    }

    /// Lists the Jobs without their pod templates, which can be large.
    async fn jobs(&self) -> Result<Vec<Arc<Job>>, Status> {
        let without_template = |mut job: Job| {
            if !self.contains(&job) {
                return None;
            }
            job.metadata.managed_fields = None;
            job.spec.as_mut()?.template = Default::default();
            Some(Arc::new(job))
        };
        self.privileged.find(Some(&self.id.namespace), &self.selector(), without_template).await
    }

    /// Selects Jobs and pods. Those of an application include its scheduled runs.
    fn selector(&self) -> String {
        match &self.app {
            Some(_) => format!("{},{},!{}", self.id.selector(), names::RELEASE_LABEL, names::REPLICA_LABEL),
            None => format!("{KIND_LABEL}={}", RunKind::Module.label()),
        }
    }

    /// An earlier application with the same name has other runs.
    fn contains(&self, job: &Job) -> bool {
        let Some(app) = &self.app else { return RunKind::of(&job.metadata) == Some(RunKind::Module) };
        let pod_metadata = job.spec.as_ref().and_then(|spec| spec.template.metadata.as_ref());
        pod_metadata.is_some_and(|metadata| pod::belongs_to(metadata, app))
    }

    fn is_visible(&self, job: &Job) -> bool {
        self.may_deploy
            || !matches!(RunKind::of(&job.metadata), Some(RunKind::Command | RunKind::ReleaseCommand))
    }
}
