//! Builds runner pods, in which runs execute. The REST API and the App controller put one in each Run.

use coracle_objects::object;
use k8s_openapi::api::core::v1::{
    Capabilities, Pod, PodSecurityContext, PodSpec, SeccompProfile, SecurityContext,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::pod::{self, annotate};
use crate::{App, AppType, Release, RunKind, Template, names};

/// Label of a runner pod: the [`RunKind`] of its runs.
pub const KIND_LABEL: &str = "apps.coracle.dev/run";
/// Label of a runner pod that exists: the pool that it was created for.
pub const POOL_LABEL: &str = "apps.coracle.dev/runner";
/// The repository of each namespace that has the files and the long output of its runs. No App can have this name.
pub const DATA_REPOSITORY: &str = "run.data";
/// The name of the container that runs modules.
pub const MODULE_CONTAINER: &str = "module";
/// The user of pods that run no application's code.
const NOBODY: i64 = 65534;

/// The pod for the runs of a release. `command`, unless it is empty, replaces the program and its arguments.
///
/// A command gets no devices, because a replica holds them.
#[must_use]
pub fn release_pod(app: &App, release: &Release, kind: RunKind, command: &[String]) -> Pod {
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
    let mut metadata = pod::metadata(app, &release);
    metadata.owner_references = Some(vec![object::controller_reference(app)]);
    new_pod(metadata, pod::spec(&release, container), kind)
}

/// The pod that runs the image, the arguments, the variables and the limits of `template` outside any application.
///
/// It has no credentials, no key-value stores and, unless `has_network`, no network. It meets the `restricted` Pod
/// Security Standard.
#[must_use]
pub fn module_pod(template: Template, has_network: bool) -> Pod {
    let mut release = Release::default();
    release.spec.app = MODULE_CONTAINER.to_owned();
    release.spec.image.clone_from(&template.image);
    release.spec.template = Template { type_: Some(AppType::Job), ..template };

    let mut container = pod::container(&release, None);
    container.image_pull_policy = None;
    container
        .env
        .get_or_insert_default()
        .retain(|variable| release.spec.template.env.contains_key(&variable.name));
    let mut spec = pod::spec(&release, container);
    restrict(&mut spec);

    let mut metadata = ObjectMeta::default();
    annotate(&mut metadata, pod::KEY_VALUE_STORE, "none");
    if !has_network {
        annotate(&mut metadata, pod::NETWORK, "none");
    }
    new_pod(metadata, spec, RunKind::Module)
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

/// The pod for runs of the first container of `spec`.
#[must_use]
pub fn new_pod(mut metadata: ObjectMeta, spec: PodSpec, kind: RunKind) -> Pod {
    let label = match kind {
        RunKind::Job => "job",
        RunKind::Command => "command",
        RunKind::ReleaseCommand => "release-command",
        RunKind::Module => "module",
    };
    metadata.labels.get_or_insert_default().insert(KIND_LABEL.to_owned(), label.to_owned());
    let spec = PodSpec { restart_policy: Some("Never".to_owned()), ..spec };
    Pod { metadata, spec: Some(spec), status: None }
}

/// Whether a pod is a runner.
#[must_use]
pub fn is_runner(pod: &ObjectMeta) -> bool {
    object::label(pod, POOL_LABEL).is_some()
}

/// The labels of a Run of an application. They let the App controller and kubectl select it.
#[must_use]
pub fn run_labels(app: &str) -> object::Labels {
    [(names::APP_LABEL.to_owned(), app.to_owned())].into()
}
