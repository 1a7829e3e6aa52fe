//! Runs a job, a command or a module to completion. `coracle-runs` executes and stores the runs.
//!
//! - `input` reads the body of a request, and `modules` stores an uploaded module.
//! - `start` authorizes a request and turns it into a Run, which `admission` checks.
//! - `description` is the JSON of a run, and `output` reads its streams and files or attaches its client.
//!
//! Runs and their pods are accessed with the server's permissions, after the caller's permission on `apps/run` has been
//! checked.

mod admission;
mod description;
pub(crate) mod input;
mod modules;
mod output;
pub(crate) mod start;

use std::sync::Arc;
use std::time::Duration;

use coracle_api::names::{LABEL_BYTES_MAX, dns1123_subdomain};
use coracle_api::status::Status;
use coracle_apps_types::{App, GROUP, Run as RunObject, RunKind, RunReason, RunStop};
use coracle_objects::object;
use serde_json::json;

pub use self::description::{Output, OutputFile, Run};
use crate::application;
use crate::caller::{Caller, Client};
use crate::deploy::wait::within;
use crate::id::AppId;

/// The runs of one application, or those of a namespace's modules, for an authorized caller.
#[derive(Clone)]
pub(crate) struct Runs {
    caller: Caller,
    privileged: Client,
    service: coracle_runs::Runs,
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
        let service = caller.shared.runs.get().cloned();
        let service = service.ok_or_else(|| Status::service_unavailable("the server is starting"))?;
        let Some(name) = name else {
            caller.server.authorize(verb, (GROUP, "apps/run"), namespace, None).await?;
            if verb != "get" {
                caller.may::<App>("create", namespace, None).await?;
            }
            let id = AppId::modules(namespace);
            return Ok(Self { caller, privileged, service, id, app: None, may_deploy: verb != "get" });
        };

        let id = AppId::new(namespace, name)?;
        let may_deploy = caller.may_change(&id).await.is_ok();
        if !may_deploy {
            caller.may_use(verb, "apps/run", &id).await?;
        }
        let app = Some(Arc::new(application::get(&privileged, &id).await?));
        Ok(Self { caller, privileged, service, id, app, may_deploy })
    }

    /// Lists the runs that the caller may see.
    pub(crate) async fn list(&self) -> Result<Vec<Arc<RunObject>>, Status> {
        let _turn = self.caller.shared.lists.wait(&self.id.namespace).await;
        let mut runs = self.service.list(&self.id.namespace).await?;
        runs.retain(|run| self.is_visible(run));
        Ok(runs)
    }

    /// Reads a run; 404 if there is none that the caller may see.
    pub(crate) async fn get(&self, name: &str) -> Result<Arc<RunObject>, Status> {
        let not_found = || Status::not_found(GROUP, "runs", name);
        if name.len() > LABEL_BYTES_MAX || !dns1123_subdomain(name).is_empty() {
            return Err(not_found());
        }
        let run = self.service.get(&self.id.namespace, name, self.is_request_name(name)).await?;
        run.filter(|run| self.is_visible(run)).map(Arc::new).ok_or_else(not_found)
    }

    /// Returns a run once `is_done` holds for it, or as it is after `limit`.
    pub(crate) async fn wait(
        &self,
        run: Arc<RunObject>,
        limit: Duration,
        is_done: fn(&RunObject) -> bool,
    ) -> Result<Arc<RunObject>, Status> {
        if is_done(&run) {
            return Ok(run);
        }
        let mut observer = self.service.observe(run).await;
        let done = async {
            while !is_done(observer.run()) {
                observer.changed().await?;
            }
            Ok(())
        };
        within(&self.caller, limit, done).await?;
        Ok(Arc::clone(observer.run()))
    }

    /// Stops a run, unless it has finished. Its result and its output remain.
    pub(crate) async fn cancel(&self, run: &RunObject) -> Result<(), Status> {
        if run.is_finished() || run.spec.stop.is_some() {
            return Ok(());
        }
        let message = format!("canceled by {}", self.caller.server.user().name);
        self.service.patch_spec(run, json!({"stop": RunStop { reason: RunReason::Canceled, message }})).await
    }

    /// Retains a run for its whole retention, because its client has stopped waiting for the result.
    pub(crate) async fn keep(&self, run: &RunObject) -> Result<(), Status> {
        if run.spec.delivery.is_none() {
            return Ok(());
        }
        self.service.patch_spec(run, json!({"delivery": null})).await
    }

    /// An earlier application with the same name has other runs, and scheduled requests have no release.
    fn is_visible(&self, run: &RunObject) -> bool {
        let Some(app) = &self.app else { return run.spec.kind == RunKind::Module };
        let is_shared = run.spec.kind == RunKind::Job && (!run.spec.private || self.is_own(run));
        run.spec.app_uid.as_deref() == Some(object::uid(&app.metadata))
            && run.spec.release.is_some()
            && (self.may_deploy || is_shared)
    }

    /// The UID distinguishes a token from a revoked one with the same name.
    fn is_own(&self, run: &RunObject) -> bool {
        let user = self.caller.server.user();
        run.spec.user.as_ref() == Some(&user.name)
            && run.spec.user_uid.as_deref().unwrap_or_default() == user.uid
    }
}
