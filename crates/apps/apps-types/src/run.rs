//! Runs: Jobs that execute one command to completion. The REST API and the controller both create them here.
//!
//! The runtime enforces what a Job cannot express, by the pod annotations below.

use std::time::Duration;

use coracle_objects::object;
use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::{
    Capabilities, PodSecurityContext, PodSpec, PodTemplateSpec, SeccompProfile, SecretVolumeSource,
    SecurityContext, Volume,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::pod::{self, annotate};
pub use crate::run_summary::{final_condition, never_starts};
use crate::{App, Release, names};

/// Label of a run's Job: its [`RunKind`].
pub const KIND_LABEL: &str = "apps.coracle.dev/run";
/// The key of a run's standard input in the Secret with the run's name.
pub const INPUT_KEY: &str = "stdin";
/// The name of the container that runs an uploaded module.
pub const MODULE_CONTAINER: &str = "module";

const STDIN: &str = "runtime.coracle.dev/stdin";
const TIME_LIMIT: &str = "runtime.coracle.dev/time-limit-seconds";
const NETWORK: &str = "runtime.coracle.dev/network";
const INPUT_VOLUME: &str = "run-input";
const INPUT_DIRECTORY: &str = "/.run-input";
/// How long each attempt may take to be scheduled, pulled and compiled, in addition to its time limit.
const START_PATIENCE: Duration = Duration::from_secs(1800);
/// The user of pods that run no application's code.
const NOBODY: i64 = 65534;

/// What a run executes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RunKind {
    /// A job application.
    Job,
    /// A command with an application's code, variables and volume.
    Command,
    /// The release command of an application.
    ReleaseCommand,
    /// A module that belongs to no application.
    Module,
}

/// Where a run's standard input comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    /// There is none.
    Empty,
    /// From the Secret with the run's name.
    Stored,
    /// From a client that attaches to the run. That client also receives the output, which is not logged.
    Attached {
        /// Whether the streams are a terminal.
        tty: bool,
    },
}

/// How to run a pod once.
#[derive(Debug, Clone)]
pub struct RunSpec {
    /// The name of the Job.
    pub name: String,
    /// What it executes.
    pub kind: RunKind,
    /// Its standard input.
    pub input: Input,
    /// How long each attempt may run.
    pub time_limit: Duration,
    /// How often it is repeated after a failure.
    pub retries: u8,
    /// How long the Job remains after it has finished.
    pub retention: Duration,
}

impl RunKind {
    /// The kind of a Job; `None` if it is not a run.
    #[must_use]
    pub fn of(metadata: &ObjectMeta) -> Option<Self> {
        let label = object::label(metadata, KIND_LABEL)?;
        [Self::Job, Self::Command, Self::ReleaseCommand, Self::Module]
            .into_iter()
            .find(|kind| kind.label() == label)
    }

    /// The value of [`KIND_LABEL`].
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Job => "job",
            Self::Command => "command",
            Self::ReleaseCommand => "release-command",
            Self::Module => "module",
        }
    }
}

/// The pod that runs a release once. `command`, unless it is empty, replaces the program and its arguments.
///
/// A command gets no devices, because a replica holds them.
#[must_use]
pub fn release_pod(app: &App, release: &Release, command: &[String]) -> PodTemplateSpec {
    let mut release = release.clone();
    if !command.is_empty() {
        release.spec.template.args.clear();
        release.spec.template.devices.clear();
    }

    let mut container = pod::container(&release, app.status.url.clone());
    container.ports = None;
    if !command.is_empty() {
        container.command = Some(command.iter().map(|word| pod::escape(word)).collect());
    }
    let spec = PodSpec { restart_policy: Some("Never".to_owned()), ..pod::spec(&release, container) };
    PodTemplateSpec { metadata: Some(pod::metadata(app, &release)), spec: Some(spec) }
}

/// The pod that runs the image, the arguments, the variables and the limits of `template` outside any application.
///
/// It has no credentials, no key-value stores and, unless `has_network`, no network. It meets the `restricted` Pod
/// Security Standard.
#[must_use]
pub fn module_pod(template: crate::Template, has_network: bool) -> PodTemplateSpec {
    let mut release = Release::default();
    release.spec.app = MODULE_CONTAINER.to_owned();
    release.spec.image.clone_from(&template.image);
    release.spec.template = crate::Template { type_: Some(crate::AppType::Job), ..template };

    let mut container = pod::container(&release, None);
    container.image_pull_policy = None;
    container
        .env
        .get_or_insert_default()
        .retain(|variable| release.spec.template.env.contains_key(&variable.name));
    let mut spec = PodSpec { restart_policy: Some("Never".to_owned()), ..pod::spec(&release, container) };
    restrict(&mut spec);

    let mut metadata = ObjectMeta::default();
    annotate(&mut metadata, pod::KEY_VALUE_STORE, "none");
    if !has_network {
        annotate(&mut metadata, NETWORK, "none");
    }
    PodTemplateSpec { metadata: Some(metadata), spec: Some(spec) }
}

/// Makes a pod meet the `restricted` Pod Security Standard.
pub fn restrict(spec: &mut PodSpec) {
    spec.security_context = Some(PodSecurityContext {
        run_as_non_root: Some(true),
        run_as_user: Some(NOBODY),
        seccomp_profile: Some(SeccompProfile { type_: "RuntimeDefault".to_owned(), localhost_profile: None }),
        ..PodSecurityContext::default()
    });
    for container in &mut spec.containers {
        container.security_context = Some(SecurityContext {
            allow_privilege_escalation: Some(false),
            capabilities: Some(Capabilities { add: None, drop: Some(vec!["ALL".to_owned()]) }),
            ..SecurityContext::default()
        });
    }
}

impl RunSpec {
    /// The Job that runs `template` in a namespace. `app` owns it, unless the run belongs to no application.
    #[must_use]
    pub fn job(&self, namespace: &str, app: Option<&App>, mut template: PodTemplateSpec) -> Job {
        let pod_metadata = template.metadata.get_or_insert_default();
        let labels = pod_metadata.labels.get_or_insert_default();
        labels.insert(KIND_LABEL.to_owned(), self.kind.label().to_owned());
        let labels = Some(labels.clone());
        annotate(pod_metadata, TIME_LIMIT, &pod::seconds(self.time_limit).to_string());
        if let (RunKind::Command, Some(app)) = (self.kind, app) {
            pod::separate_logs(pod_metadata, app);
        }
        self.connect_input(pod_metadata, template.spec.get_or_insert_default());

        let owned = app.map(|app| names::owned_metadata(app, String::new())).unwrap_or_default();
        let metadata = ObjectMeta {
            name: Some(self.name.clone()),
            namespace: Some(namespace.to_owned()),
            labels,
            ..owned
        };
        let deadline = (START_PATIENCE + self.time_limit) * (u32::from(self.retries) + 1);
        let spec = JobSpec {
            backoff_limit: Some(self.retries.into()),
            // The default would start a retry while a deleted pod is still running. This waits for a lost node instead.
            pod_replacement_policy: (self.retries > 0).then(|| "Failed".to_owned()),
            active_deadline_seconds: Some(pod::seconds(deadline).into()),
            ttl_seconds_after_finished: Some(pod::seconds(self.retention)),
            template,
            ..JobSpec::default()
        };
        Job { metadata, spec: Some(spec), status: None }
    }

    fn connect_input(&self, metadata: &mut ObjectMeta, spec: &mut PodSpec) {
        let Some(container) = spec.containers.first_mut() else { return };
        match self.input {
            Input::Empty => {}
            Input::Stored => {
                annotate(metadata, STDIN, &format!("{INPUT_DIRECTORY}/{INPUT_KEY}"));
                container
                    .volume_mounts
                    .get_or_insert_default()
                    .push(pod::mount(INPUT_VOLUME, INPUT_DIRECTORY));
                let secret = SecretVolumeSource {
                    secret_name: Some(self.name.clone()),
                    ..SecretVolumeSource::default()
                };
                let volume =
                    Volume { name: INPUT_VOLUME.to_owned(), secret: Some(secret), ..Volume::default() };
                spec.volumes.get_or_insert_default().push(volume);
            }
            Input::Attached { tty } => {
                annotate(metadata, STDIN, "session");
                container.stdin = Some(true);
                container.stdin_once = Some(true);
                container.tty = Some(tty);
            }
        }
    }
}
