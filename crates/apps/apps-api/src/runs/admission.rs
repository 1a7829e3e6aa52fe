//! Builds the task of a run, and checks it as if the run had a pod of its own.
//!
//! What a request adds to an application, and the whole of a module's run, passes the admission of an App in a dry run.
//! So does a pod with the run's image, arguments and variables, which a warm pod does not show.

use std::sync::Arc;
use std::time::Duration;

use coracle_api::IgnoreQuotaUsage;
use coracle_api::status::Status;
use coracle_apps_types::settings::Change;
use coracle_apps_types::validation::validate;
use coracle_apps_types::{App, AppSpec, AppType, Release, RunKind, RunTask, Template, runner};
use coracle_images::Digest;
use coracle_json::ToJson as _;
use coracle_objects::object;
use http::Request;
use http::header::CONTENT_TYPE;
use k8s_openapi::api::core::v1::Pod;
use tokio::time::Instant;

use super::Runs;
use super::start::Program;
use crate::application;
use crate::caller::collection_path;
use crate::deploy::{self, secrets};
use crate::id::AppId;
use crate::invalid::invalid_setting;

/// How long an admission also holds for identical requests of the same user. Policies take about as long to reach a server.
const ADMISSION_TIME: Duration = Duration::from_millis(100);
/// The default memory limit of a module.
const MODULE_MEMORY: &str = "256Mi";

impl Runs {
    /// The release that the application's runs use.
    pub(crate) async fn serving_release(&self) -> Result<Option<Arc<Release>>, Status> {
        let Some(app) = &self.app else { return Ok(None) };
        let Some(number) = app.status.serving_release else { return Ok(None) };
        let key = (object::uid(&app.metadata).to_owned(), number);
        let releases = &self.caller.shared.run_caches.releases;
        if let Some(release) = releases.lock().get(&key) {
            return Ok(Some(Arc::clone(release)));
        }

        let Some(release) = application::release(&self.privileged, app, Some(number)).await? else {
            return Ok(None);
        };
        let release = Arc::new(release);
        releases.lock().insert(key, Arc::clone(&release));
        Ok(Some(release))
    }

    /// Returns the pod, the arguments and the variables of an admitted run.
    pub(super) async fn admit(
        &self,
        name: &str,
        program: &Program,
        release: Option<&Release>,
        overrides: &Change,
    ) -> Result<RunTask, Status> {
        let user = self.caller.server.user();
        let app = self
            .app
            .as_ref()
            .map(|app| (&app.metadata.uid, app.metadata.generation, app.status.serving_release));
        let request = (&user.name, &user.groups, &self.id, app, program, overrides.parameters());
        let key = Digest::of(format!("{request:?}").as_bytes());
        let tasks = &self.caller.shared.run_caches.tasks;
        let known = tasks.lock().get(&key).cloned();
        if let Some((admitted_at, task)) = known
            && admitted_at.elapsed() < ADMISSION_TIME
        {
            return Ok(RunTask::clone(&task));
        }

        let task = match (program, self.app.as_deref().zip(release)) {
            (Program::Release { command }, Some((app, release))) => {
                Box::pin(self.admit_release(name, app, release, command, overrides)).await?
            }
            (Program::Module { image, has_network }, None) => {
                Box::pin(self.admit_module(name, image, *has_network, overrides)).await?
            }
            _ => return Err(Status::internal("the program does not match the path")),
        };
        tasks.lock().insert(key, (Instant::now(), Arc::new(task.clone())));
        Ok(task)
    }

    async fn admit_release(
        &self,
        name: &str,
        app: &App,
        release: &Release,
        command: &[String],
        overrides: &Change,
    ) -> Result<RunTask, Status> {
        let base = Template { image: release.image().to_owned(), ..release.spec.template.clone() };
        let mut requested = base.clone();
        if !command.is_empty() || !overrides.set.is_empty() {
            let mut spec = apply(overrides, &AppSpec { template: base.clone(), ..app.spec.clone() })?;
            // The App may have lost a Secret that its serving release still has.
            secrets::check_names(&spec.template, app.status.secret_names.iter())?;
            requested = spec.template.clone();
            if !command.is_empty() {
                spec.template.release_command = command.to_vec();
            }
            validate(&spec).map_err(|error| invalid_setting(&error))?;
            deploy::save(&self.caller, &self.id, Some(app), spec, true).await?;
        }

        let kind = if command.is_empty() { RunKind::Job } else { RunKind::Command };
        let pod_of = |template| {
            let mut release = release.clone();
            release.spec.template = template;
            runner::release_pod(app, &release, kind, command)
        };
        self.admit_pod(name, pod_of(requested.clone())).await?;
        new_task(base, requested, &pod_of)
    }

    async fn admit_module(
        &self,
        name: &str,
        image: &str,
        has_network: bool,
        overrides: &Change,
    ) -> Result<RunTask, Status> {
        let base = Template {
            image: image.to_owned(),
            type_: Some(AppType::Job),
            memory: Some(MODULE_MEMORY.to_owned()),
            ..Template::default()
        };
        let spec = apply(overrides, &AppSpec { template: base.clone(), ..AppSpec::default() })?;
        validate(&spec).map_err(|error| invalid_setting(&error))?;
        deploy::save(&self.caller, &AppId::new(&self.id.namespace, name)?, None, spec.clone(), true).await?;

        let pod_of = |template| runner::module_pod(template, has_network);
        self.admit_pod(name, pod_of(spec.template.clone())).await?;
        new_task(base, spec.template, &pod_of)
    }

    /// A run waits for a quota that others are using, so this rejects only a pod that could never fit.
    async fn admit_pod(&self, name: &str, mut pod: Pod) -> Result<(), Status> {
        pod.metadata.name = Some(name.to_owned());
        let path = format!("{}?dryRun=All", collection_path::<Pod>(Some(&self.id.namespace)));
        let request =
            Request::post(path).header(CONTENT_TYPE, "application/json").extension(IgnoreQuotaUsage);
        self.privileged.send(request, pod.to_json().map_err(Status::internal)?.into()).await.map(drop)
    }
}

/// The pod has only the limits of the request, so that runs with other arguments and variables share it.
fn new_task(
    base: Template,
    mut requested: Template,
    pod_of: &dyn Fn(Template) -> Pod,
) -> Result<RunTask, Status> {
    let mut args = std::mem::replace(&mut requested.args, base.args);
    if args == requested.args {
        args.clear();
    }
    let mut env = std::mem::replace(&mut requested.env, base.env);
    env.retain(|name, value| requested.env.get(name) != Some(value));

    let pod = pod_of(requested).to_value().map_err(Status::internal)?;
    Ok(RunTask { pod, args, env, ..RunTask::default() })
}

fn apply(overrides: &Change, spec: &AppSpec) -> Result<AppSpec, Status> {
    overrides.apply(spec).map_err(|error| invalid_setting(&error))
}
