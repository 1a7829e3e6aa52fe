//! Checks a request for a run, and starts it.

use std::sync::Arc;
use std::time::Duration;

use coracle_api::status::Status;
use coracle_apps_types::settings::Change;
use coracle_apps_types::{
    AppType, ConditionStatus, Delivery, Release, Run as RunObject, RunKind, RunSpec, RunStreams, RunTask,
    runner,
};
use coracle_images::Digest;
use coracle_objects::object;
use coracle_runs::Snapshot;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::Runs;
use super::input::Input;
use crate::application::is_observed;
use crate::invalid::conflict;
use crate::reason::IDEMPOTENCY_KEY_REUSED;

/// The default time limit of a module. That of a job is its setting, or else [`TIME_LIMIT_MAX`].
const MODULE_TIME_LIMIT: Duration = Duration::from_secs(600);
pub(crate) const TIME_LIMIT_MAX: Duration = Duration::from_secs(24 * 3600);
const RETENTION_DEFAULT: Duration = Duration::from_secs(3600);
/// The hexadecimal digits at the end of a run's name.
const SUFFIX_DIGITS: usize = 16;

/// A request for a run, apart from its body.
pub(crate) struct Start {
    pub(crate) program: Program,
    /// The arguments, the variables and the limits that differ from the application's, or from the defaults.
    pub(crate) overrides: Change,
    pub(crate) time_limit: Option<Duration>,
    pub(crate) retries: u8,
    pub(crate) retention: Option<Duration>,
    /// Whether the streams are a terminal, if a client is going to attach.
    pub(crate) attach: Option<bool>,
    pub(crate) idempotency_key: Option<String>,
    /// How long the client waits for the result.
    pub(crate) wait: Option<Duration>,
    /// Whether the response streams the output.
    pub(crate) streams: bool,
}

/// What to run.
#[derive(Debug)]
pub(crate) enum Program {
    /// The application's serving release: this command, or its job if there is none.
    Release { command: Vec<String> },
    /// An image outside any application. It is empty until an uploaded module has been validated.
    Module { image: String, has_network: bool },
}

impl Runs {
    /// Checks the parameters that need the deploy role, and returns whether the request may have files.
    ///
    /// The run role supplies only standard input, unless the job allows more. Only a sandbox accepts its files,
    /// because they can replace the code in the image.
    pub(crate) fn authorize(&self, request: &Start, release: Option<&Release>) -> Result<bool, Status> {
        let (Some(app), false) = (&self.app, self.may_deploy) else { return Ok(true) };
        let template = release.map(|release| &release.spec.template);
        let is_sandbox = template.is_some_and(|template| template.sandbox);
        let allowed: &[&str] = match (app.spec.run_overrides, is_sandbox) {
            (true, _) => &["arg", "timeLimit", "env", "retries"],
            (false, true) => &["arg", "timeLimit"],
            (false, false) => &[],
        };

        let overridden = request.overrides.set.iter().map(|(setting, _)| setting.parameter);
        let mut parameters: Vec<&str> = overridden.collect();
        parameters.extend(request.time_limit.map(|_| "timeLimit"));
        parameters.extend((request.retries > 0).then_some("retries"));
        parameters.retain(|parameter| !allowed.contains(parameter));
        if template
            .and_then(|template| template.time_limit())
            .is_some_and(|limit| request.time_limit > Some(limit))
        {
            parameters.push("a timeLimit above that of the job");
        }
        parameters.extend((request.retention > Some(RETENTION_DEFAULT)).then_some("a retention above 1h"));
        if matches!(&request.program, Program::Release { command } if !command.is_empty()) {
            parameters.push("command");
        }

        match parameters.last() {
            Some(parameter) => Err(self.requires_deploy_role(parameter)),
            None => Ok(is_sandbox),
        }
    }

    /// Reads and authorizes everything again, because the application may have changed during an upload.
    pub(crate) async fn refresh(
        &self,
        request: &Start,
        input: &Input,
    ) -> Result<(Self, Option<Arc<Release>>), Status> {
        let name = self.app.as_ref().map(|_| self.id.name.as_str());
        let runs = Self::open(self.caller.clone(), "create", &self.id.namespace, name).await?;
        let release = runs.serving_release().await?;
        if !runs.authorize(request, release.as_deref())? && !input.files.is_empty() {
            return Err(self.requires_deploy_role("files"));
        }
        Ok((runs, release))
    }

    /// Starts an authorized run. If an earlier request had the same idempotency key, this returns that run.
    pub(crate) async fn start(
        &self,
        mut request: Start,
        release: Option<&Release>,
        mut input: Input,
    ) -> Result<Snapshot, Status> {
        if request.attach.is_some() && !input.stdin.is_empty() {
            return Err(Status::bad_request(
                "parameter attach cannot be combined with standard input in the body",
            ));
        }
        let mut upload = None;
        if let (Some(module), Program::Module { image, .. }) = (input.module.take(), &mut request.program) {
            image.clone_from(&upload.insert(self.validate(module).await?).image);
        }

        let name = self.run_name(request.idempotency_key.as_deref());
        let digest = request.idempotency_key.as_ref().map(|_| request.digest(&input));
        if let Some(earlier) = self.resume(&name, digest.as_deref()).await? {
            return Ok(earlier.into());
        }

        self.check_runnable(&request.program, release)?;
        let task = self.admit(&name, &request.program, release, &request.overrides).await?;
        let mut run = self.new_run(name.clone(), &request, release, task, &input);
        run.spec.request_digest.clone_from(&digest);
        if let Some(upload) = upload {
            run.spec.module = Some(upload.image.clone());
            Box::pin(self.push(upload)).await?;
        }

        if let (Some(Delivery::Awaited), Some(patience), 0) =
            (run.spec.delivery, request.wait, request.retries)
        {
            return self.service.execute(run, input.contents.clone(), patience).await;
        }
        match self.service.submit(run, input.contents.clone()).await {
            Err(status) if status.code == 409 => {
                Ok(self.resume(&name, digest.as_deref()).await?.ok_or(status)?.into())
            }
            stored => Ok(stored?.into()),
        }
    }

    pub(super) fn requires_deploy_role(&self, parameter: &str) -> Status {
        let message = format!("setting {parameter} for a run of {} requires the deploy role", self.id.name);
        Status::failure(403, "Forbidden", message)
    }

    /// Whether a request could have started a run with this name.
    pub(super) fn is_request_name(&self, name: &str) -> bool {
        name.strip_prefix(&self.name_prefix()).is_some_and(|suffix| suffix.len() == SUFFIX_DIGITS)
    }

    /// An idempotency key always yields the same name for one user, so that the store rejects a second Run.
    fn run_name(&self, key: Option<&str>) -> String {
        let app_uid = self.app.as_ref().map(|app| object::uid(&app.metadata));
        let suffix = match key {
            Some(key) => {
                Digest::of(format!("{:?}", (app_uid, &self.caller.server.user().name, key)).as_bytes())
                    .to_hex()
            }
            None => format!("{:016x}", rand::random::<u64>()),
        };
        format!("{}{suffix:.SUFFIX_DIGITS$}", self.name_prefix())
    }

    fn name_prefix(&self) -> String {
        match &self.app {
            Some(_) => format!("{}-run-", format!("{:.36}", self.id.name).trim_end_matches('-')),
            None => "run-".to_owned(),
        }
    }

    /// The run of an earlier request, if this one has an idempotency key and so a `digest`.
    async fn resume(&self, name: &str, digest: Option<&str>) -> Result<Option<Arc<RunObject>>, Status> {
        if digest.is_none() {
            return Ok(None);
        }
        let Some(run) = self.service.get(&self.id.namespace, name, false).await? else { return Ok(None) };
        if run.spec.request_digest.as_deref() != digest || !self.is_visible(&run) {
            let message =
                format!("the idempotency key has already started run {name} with a different request");
            return Err(Status::failure(422, IDEMPOTENCY_KEY_REUSED, message));
        }
        Ok(Some(Arc::new(run)))
    }

    /// 409 if the application cannot run this now.
    fn check_runnable(&self, program: &Program, release: Option<&Release>) -> Result<(), Status> {
        let (Program::Release { command }, Some(app)) = (program, &self.app) else { return Ok(()) };
        let name = &self.id.name;
        if app.spec.suspend && command.is_empty() {
            return Err(conflict(format!("application {name} is stopped")));
        }
        let release = release.ok_or_else(|| conflict(format!("application {name} has no release to run")))?;
        if command.is_empty() && release.app_type() != AppType::Job {
            return Err(conflict(format!("application {name} is not a job")));
        }
        // The next release may be waiting for the pods of this one to leave the volume.
        let is_releasing = !is_observed(app) || app.status.released() == ConditionStatus::Unknown;
        if is_releasing && release.has_data_volume() && !app.spec.suspend {
            return Err(conflict(format!("a release of application {name} is in progress")));
        }
        Ok(())
    }

    fn new_run(
        &self,
        name: String,
        request: &Start,
        release: Option<&Release>,
        task: RunTask,
        input: &Input,
    ) -> RunObject {
        let template = release.map(|release| &release.spec.template);
        let (kind, default_limit) = match &request.program {
            Program::Module { .. } => (RunKind::Module, Some(MODULE_TIME_LIMIT)),
            Program::Release { command } if command.is_empty() => {
                (RunKind::Job, template.and_then(|template| template.time_limit()))
            }
            Program::Release { .. } => (RunKind::Command, None),
        };
        let task = RunTask {
            time_limit_seconds: Some(seconds(request.time_limit.or(default_limit).unwrap_or(TIME_LIMIT_MAX))),
            stdin: ByteString(input.stdin.to_vec()),
            files: input.files.clone(),
            ..task
        };

        let user = self.caller.server.user();
        let app = self.app.as_deref();
        let has_client = request.wait.is_some() || request.streams || request.attach.is_some();
        let is_awaited = has_client && request.retention.is_none() && request.idempotency_key.is_none();
        let spec = RunSpec {
            kind,
            app: app.map(|_| self.id.name.clone()),
            app_uid: app.and_then(|app| app.metadata.uid.clone()),
            release: release.map(|release| release.spec.number),
            requested_at: Timestamp::now(),
            user: Some(user.name.clone()),
            user_uid: Some(user.uid.clone()).filter(|uid| !uid.is_empty()),
            private: template.is_some_and(|template| template.sandbox),
            task: Some(task),
            streams: match request.attach {
                None => RunStreams::Collected,
                Some(false) => RunStreams::Attached,
                Some(true) => RunStreams::Terminal,
            },
            retries: request.retries,
            retention_seconds: Some(seconds(request.retention.unwrap_or(RETENTION_DEFAULT))),
            delivery: is_awaited.then_some(Delivery::Awaited),
            ..RunSpec::default()
        };
        let metadata = ObjectMeta {
            name: Some(name),
            namespace: Some(self.id.namespace.clone()),
            labels: app.map(|_| runner::run_labels(&self.id.name)),
            owner_references: app.map(|app| vec![object::controller_reference(app)]),
            ..ObjectMeta::default()
        };
        RunObject { metadata, spec, status: Default::default() }
    }
}

impl Start {
    /// Identifies everything that determines what the run does. Stored Runs have it, so it must not change.
    fn digest(&self, input: &Input) -> String {
        let program = match &self.program {
            Program::Release { command } => format!("{command:?}"),
            Program::Module { image, has_network } => format!("{image} {has_network}"),
        };
        let stdin = Digest::of(&input.stdin).to_hex();
        let fields =
            (program, self.overrides.parameters(), self.time_limit, self.retries, self.attach, stdin);
        let files = input.files_digest().map(|digest| digest.to_hex()).unwrap_or_default();
        Digest::of(format!("{fields:?}{files}").as_bytes()).to_hex()
    }
}

fn seconds(duration: Duration) -> u32 {
    coracle_apps_types::pod::seconds(duration).unsigned_abs()
}
