//! Checks a request for a run, and creates its Job.
//!
//! What a request adds to an application, and the whole of a module's run, passes the admission of an App in a dry run.
//! So does the pod, because a Job whose pods are rejected would wait instead of failing.

use std::time::Duration;

use bytes::Bytes;
use coracle_api::status::Status;
use coracle_apps_types::run::{self, Input, RunKind, RunSpec};
use coracle_apps_types::settings::Change;
use coracle_apps_types::validation::validate;
use coracle_apps_types::{App, AppSpec, AppType, ConditionStatus, Release, RunSummary, Template, names};
use coracle_images::Digest;
use coracle_json::ToJson as _;
use coracle_objects::object;
use http::Request;
use http::header::CONTENT_TYPE;
use k8s_openapi::ByteString;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::Runs;
use crate::application::{self, is_observed};
use crate::caller::{collection_path, named_path};
use crate::deploy::{self, secrets};
use crate::id::AppId;
use crate::invalid::{conflict, invalid_setting};
use crate::reason::{IDEMPOTENCY_KEY_REUSED, INVALID_MODULE};
use crate::uploads::Package;

/// The limits of one application's runs, and of a namespace's module runs. A request that exceeds one gets 429. Commands
/// count separately, so that the run role cannot block them.
const UNFINISHED_MAX: usize = 64;
const STORED_MAX: usize = 1000;
const STORED_INPUT_BYTES_MAX: usize = 64 << 20;
/// The finished runs that remain although their client has waited for the result. Older ones are deleted early.
const DELIVERED_MAX: usize = 100;
/// The defaults for a module. Those for an application are its settings, and [`TIME_LIMIT_MAX`].
const MODULE_TIME_LIMIT: Duration = Duration::from_secs(600);
const MODULE_MEMORY: &str = "256Mi";
pub(crate) const RETENTION_DEFAULT: Duration = Duration::from_secs(3600);
pub(crate) const TIME_LIMIT_MAX: Duration = Duration::from_secs(24 * 3600);

/// Annotation of a Job with an idempotency key: the digest of its request.
const REQUEST_DIGEST: &str = "apps.coracle.dev/request-digest";
/// Annotation of a Job with stored input: its size.
const INPUT_BYTES: &str = "apps.coracle.dev/input-bytes";
/// Annotation of a Job whose client waits for the result and has no idempotency key, with the value `true`.
const AWAITED: &str = "apps.coracle.dev/awaited";

/// A request for a run.
pub(crate) struct Start {
    pub(crate) program: Program,
    /// The arguments, the variables and the limits that differ from the application's, or from the defaults.
    pub(crate) overrides: Change,
    pub(crate) time_limit: Option<Duration>,
    pub(crate) retries: u8,
    pub(crate) retention: Duration,
    pub(crate) stdin: Bytes,
    /// Whether the streams are a terminal, if a client is going to attach.
    pub(crate) attach: Option<bool>,
    pub(crate) idempotency_key: Option<String>,
    /// Whether the client waits for the result.
    pub(crate) is_awaited: bool,
}

/// What to run.
pub(crate) enum Program {
    /// The application's serving release: this command, or its job if there is none.
    Release { command: Vec<String> },
    /// An image outside any application, with its `package` if it was uploaded.
    Module { image: String, package: Option<Box<Package>>, has_network: bool },
}

impl Runs {
    /// Starts a run and returns its name. If an earlier request had the same idempotency key, this returns that run.
    pub(crate) async fn start(&self, request: &Start) -> Result<String, Status> {
        self.authorize(request)?;
        let name = self.run_name(request.idempotency_key.as_deref());
        if request.idempotency_key.is_some() && self.resume(&name, request).await? {
            return Ok(name);
        }

        let job = Box::pin(self.build(name.clone(), request)).await?;
        self.admit_pod(&job).await?;
        if let Program::Module { package: Some(package), .. } = &request.program {
            package.push(&self.caller, &self.id).await?;
        }

        // The task continues if the client disconnects, so that the Job does not wait for its input forever.
        let creation = tokio::spawn(self.clone().create(job, request.stdin.clone()));
        match creation.await.map_err(Status::internal)? {
            Err(status) if status.code == 409 && self.resume(&name, request).await? => Ok(name),
            result => result.map(|()| name),
        }
    }

    /// Retains a run for its whole retention, because its client has stopped waiting for the result.
    pub(crate) async fn keep(&self, name: &str) -> Result<(), Status> {
        let patch = serde_json::json!({"metadata": {"annotations": {AWAITED: null}}});
        self.privileged.patch(&named_path::<Job>(&self.id, name), &patch).await
    }

    /// Validates an upload and packages it as an image.
    pub(crate) async fn package(&self, upload: Bytes) -> Result<Package, Status> {
        let package = self.caller.shared.uploads.package(&self.caller, &self.id, upload).await?;
        if !package.is_module() {
            return Err(Status::failure(422, INVALID_MODULE, "invalid module: expected a WASI command"));
        }
        Ok(package)
    }

    /// Reads a request body that contains a module.
    pub(crate) async fn receive(&self, body: &mut axum::body::Body) -> Result<Bytes, Status> {
        self.caller.shared.uploads.receive(&self.caller, &self.id, body).await
    }

    /// The run role supplies only standard input, unless the App allows more.
    fn authorize(&self, request: &Start) -> Result<(), Status> {
        let (Some(app), false) = (&self.app, self.may_deploy) else { return Ok(()) };
        let overridden = request.overrides.set.iter().map(|(setting, _)| setting.parameter);
        let mut parameters: Vec<&str> = overridden.collect();
        parameters.extend(request.time_limit.map(|_| "timeLimit"));
        parameters.extend((request.retries > 0).then_some("retries"));
        if app.spec.run_overrides {
            parameters.retain(|parameter| ["cpu", "memory"].contains(parameter));
        }
        parameters.extend((request.retention > RETENTION_DEFAULT).then_some("a retention above 1h"));
        if matches!(&request.program, Program::Release { command } if !command.is_empty()) {
            parameters.push("command");
        }

        let Some(parameter) = parameters.last() else { return Ok(()) };
        let message = format!("setting {parameter} for a run of {} requires the deploy role", self.id.name);
        Err(Status::failure(403, "Forbidden", message))
    }

    /// An idempotency key always yields the same name for one user, so that the store rejects a second Job.
    fn run_name(&self, key: Option<&str>) -> String {
        let app_uid = self.app.as_ref().map(|app| object::uid(&app.metadata));
        let suffix = match key {
            Some(key) => {
                Digest::of(format!("{:?}", (app_uid, &self.caller.server.user().name, key)).as_bytes())
                    .to_hex()
            }
            None => format!("{:016x}", rand::random::<u64>()),
        };
        match &self.app {
            Some(_) => format!("{}-run-{suffix:.16}", format!("{:.36}", self.id.name).trim_end_matches('-')),
            None => format!("run-{suffix:.16}"),
        }
    }

    /// Whether an earlier request has created this run. That request may have failed before it stored the input.
    async fn resume(&self, name: &str, request: &Start) -> Result<bool, Status> {
        let Some(job) = self.privileged.read::<Job>(&named_path::<Job>(&self.id, name)).await? else {
            return Ok(false);
        };
        if object::annotation(&job.metadata, REQUEST_DIGEST) != Some(&request.digest()) {
            let message =
                format!("the idempotency key has already started run {name} with a different request");
            return Err(Status::failure(422, IDEMPOTENCY_KEY_REUSED, message));
        }
        if !RunSummary::is_finished(&job) {
            self.store_input(&job, &request.stdin).await?;
        }
        Ok(true)
    }

    async fn create(self, job: Job, stdin: Bytes) -> Result<(), Status> {
        let turn = self.caller.shared.run_starts.wait(&self.id.namespace).await;
        self.make_room(&job).await?;
        let job = self.privileged.create(&self.id.namespace, &job).await?;
        drop(turn);
        self.store_input(&job, &stdin).await
    }

    async fn build(&self, name: String, request: &Start) -> Result<Job, Status> {
        let (kind, pod, default_limit) = match (&request.program, &self.app) {
            (Program::Release { command }, Some(app)) => {
                let kind = if command.is_empty() { RunKind::Job } else { RunKind::Command };
                (kind, self.release_pod(app, command, &request.overrides).await?, TIME_LIMIT_MAX)
            }
            (Program::Module { image, has_network, .. }, None) => {
                let template = self.admit_module(&name, image, &request.overrides).await?;
                (RunKind::Module, run::module_pod(template, *has_network), MODULE_TIME_LIMIT)
            }
            _ => return Err(Status::internal("the program does not match the path")),
        };
        let input = match request.attach {
            Some(tty) => Input::Attached { tty },
            None if request.stdin.is_empty() => Input::Empty,
            None => Input::Stored,
        };
        let time_limit = request.time_limit.unwrap_or(default_limit);
        let spec =
            RunSpec { name, kind, input, time_limit, retries: request.retries, retention: request.retention };

        let mut job = spec.job(&self.id.namespace, self.app.as_deref(), pod);
        let annotations = job.metadata.annotations.get_or_insert_default();
        annotations.insert(names::AUTHOR.to_owned(), self.caller.server.user().name.clone());
        if input == Input::Stored {
            annotations.insert(INPUT_BYTES.to_owned(), request.stdin.len().to_string());
        }
        if request.idempotency_key.is_some() {
            annotations.insert(REQUEST_DIGEST.to_owned(), request.digest());
        } else if request.is_awaited {
            annotations.insert(AWAITED.to_owned(), "true".to_owned());
        }
        Ok(job)
    }

    async fn release_pod(
        &self,
        app: &App,
        command: &[String],
        overrides: &Change,
    ) -> Result<PodTemplateSpec, Status> {
        let mut release = self.runnable_release(app, command).await?;
        if !command.is_empty() || !overrides.set.is_empty() {
            // The App may have lost a Secret that its serving release still has.
            let template = Template { image: release.image().to_owned(), ..release.spec.template };
            let mut spec = apply(overrides, &AppSpec { template, ..app.spec.clone() })?;
            secrets::check_names(&spec.template, app.status.secret_names.iter())?;
            release.spec.template = spec.template.clone();
            if !command.is_empty() {
                spec.template.release_command = command.to_vec();
            }
            validate(&spec).map_err(|error| invalid_setting(&error))?;
            deploy::save(&self.caller, &self.id, Some(app), spec, true).await?;
        }
        Ok(run::release_pod(app, &release, command))
    }

    /// 409 if the application cannot run this now.
    async fn runnable_release(&self, app: &App, command: &[String]) -> Result<Release, Status> {
        let name = &self.id.name;
        if app.spec.suspend && command.is_empty() {
            return Err(conflict(format!("application {name} is stopped")));
        }
        let release = application::release(&self.privileged, app, app.status.serving_release).await?;
        let release = release.ok_or_else(|| conflict(format!("application {name} has no release to run")))?;
        if command.is_empty() && release.app_type() != AppType::Job {
            return Err(conflict(format!("application {name} is not a job")));
        }
        // The next release may be waiting for the pods of this one to leave the volume.
        let is_releasing = !is_observed(app) || app.status.released() == ConditionStatus::Unknown;
        if is_releasing && release.has_data_volume() && !app.spec.suspend {
            return Err(conflict(format!("a release of application {name} is in progress")));
        }
        Ok(release)
    }

    async fn admit_module(&self, name: &str, image: &str, overrides: &Change) -> Result<Template, Status> {
        let template = Template {
            image: image.to_owned(),
            type_: Some(AppType::Job),
            memory: Some(MODULE_MEMORY.to_owned()),
            ..Template::default()
        };
        let spec = apply(overrides, &AppSpec { template, ..AppSpec::default() })?;
        validate(&spec).map_err(|error| invalid_setting(&error))?;
        let id = AppId::new(&self.id.namespace, name)?;
        deploy::save(&self.caller, &id, None, spec.clone(), true).await?;
        Ok(spec.template)
    }

    async fn admit_pod(&self, job: &Job) -> Result<(), Status> {
        let template = job.spec.clone().unwrap_or_default().template;
        let metadata =
            ObjectMeta { name: job.metadata.name.clone(), ..template.metadata.unwrap_or_default() };
        let pod = Pod { metadata, spec: template.spec, status: None };
        let path = format!("{}?dryRun=All", collection_path::<Pod>(Some(&self.id.namespace)));
        let request = Request::post(path).header(CONTENT_TYPE, "application/json");
        self.privileged.send(request, pod.to_json().map_err(Status::internal)?.into()).await.map(drop)
    }

    /// Deletes the oldest runs whose results have been delivered. 429 if there is still no room for `new`.
    async fn make_room(&self, new: &Job) -> Result<(), Status> {
        let is_command = |job: &Job| RunKind::of(&job.metadata) == Some(RunKind::Command);
        let mut jobs = self.jobs().await?;
        jobs.retain(|job| is_command(job) == is_command(new));
        if jobs.iter().filter(|job| !RunSummary::is_finished(job)).count() >= UNFINISHED_MAX {
            return Err(Status::too_many_requests(format!("{UNFINISHED_MAX} runs have not finished yet"), 1));
        }

        let mut stored = jobs.len();
        let mut stored_bytes = input_bytes(new) + jobs.iter().map(|job| input_bytes(job)).sum::<usize>();
        jobs.retain(|job| {
            RunSummary::is_finished(job) && object::annotation(&job.metadata, AWAITED).is_some()
        });
        jobs.sort_by_key(|job| last_transition(job));
        for (older, job) in jobs.iter().enumerate() {
            if jobs.len() - older <= DELIVERED_MAX && stored_bytes <= STORED_INPUT_BYTES_MAX {
                break;
            }
            self.privileged.delete(&named_path::<Job>(&self.id, object::name(&job.metadata)), None).await?;
            stored -= 1;
            stored_bytes -= input_bytes(job);
        }
        if stored >= STORED_MAX || stored_bytes > STORED_INPUT_BYTES_MAX {
            let message =
                "too many runs, or too much of their input, have not expired yet: use a shorter retention";
            return Err(Status::too_many_requests(message, 60));
        }
        Ok(())
    }

    /// Creates the Secret that the pod waits for. The Job is deleted if that is rejected.
    async fn store_input(&self, job: &Job, stdin: &[u8]) -> Result<(), Status> {
        if stdin.is_empty() {
            return Ok(());
        }
        let metadata = ObjectMeta {
            name: job.metadata.name.clone(),
            owner_references: Some(vec![object::controller_reference(job)]),
            ..ObjectMeta::default()
        };
        let data = [(run::INPUT_KEY.to_owned(), ByteString(stdin.to_vec()))];
        let secret = Secret { metadata, immutable: Some(true), data: Some(data.into()), ..Secret::default() };
        let Err(status) = self.privileged.create(&self.id.namespace, &secret).await else { return Ok(()) };

        // The Secret of an expired run with the same key has the same name until it is collected.
        let path = named_path::<Secret>(&self.id, object::name(&job.metadata));
        let existing = self.privileged.read::<Secret>(&path).await?;
        if existing
            .is_some_and(|secret| object::is_controlled_by(&secret.metadata, object::uid(&job.metadata)))
        {
            return Ok(());
        }
        let path = named_path::<Job>(&self.id, object::name(&job.metadata));
        self.privileged.delete(&path, job.metadata.uid.as_deref()).await?;
        Err(status)
    }
}

impl Start {
    /// Identifies everything that determines what the run does.
    fn digest(&self) -> String {
        let program = match &self.program {
            Program::Release { command } => format!("{command:?}"),
            Program::Module { image, has_network, .. } => format!("{image} {has_network}"),
        };
        let stdin = Digest::of(&self.stdin);
        let fields = (
            program,
            self.overrides.parameters(),
            self.time_limit,
            self.retries,
            self.attach,
            stdin.to_hex(),
        );
        Digest::of(format!("{fields:?}").as_bytes()).to_hex()
    }
}

fn apply(overrides: &Change, spec: &AppSpec) -> Result<AppSpec, Status> {
    overrides.apply(spec).map_err(|error| invalid_setting(&error))
}

fn input_bytes(job: &Job) -> usize {
    let bytes = object::annotation(&job.metadata, INPUT_BYTES).and_then(|text| text.parse::<u32>().ok());
    bytes.unwrap_or(0) as usize
}

fn last_transition(job: &Job) -> Option<jiff::Timestamp> {
    let conditions = job.status.as_ref()?.conditions.iter().flatten();
    conditions.filter_map(|condition| Some(condition.last_transition_time.as_ref()?.0)).max()
}
