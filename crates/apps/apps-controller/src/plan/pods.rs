//! Builds the replicas and the trial pod of a release.

use std::time::Duration;

use coracle_apps_types::pod::{DATA_VOLUME, PORT_NAME, annotate, container, metadata, seconds, spec};
use coracle_apps_types::{AppType, Release, Template, names};
use coracle_images::{Reference, builtin};
use coracle_objects::object;
use coracle_objects::well_known::{ACCEPT_CLIENT_ERRORS, REPORT_TRIGGERS};
use k8s_openapi::api::core::v1::{
    Container, EnvVar, HTTPGetAction, HTTPHeader, Pod, PodSpec, PodTemplateSpec, Probe, TCPSocketAction,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::context::Context;

/// How often the kubelet runs a probe by default.
pub(super) const PROBE_PERIOD: Duration = Duration::from_secs(10);

/// Label of a trial pod, with the value `true`.
const TRIAL_LABEL: &str = "apps.coracle.dev/trial";
/// Variable of a trial pod, with the value `true`.
const TRIAL_VARIABLE: &str = "CORACLE_APP_TRIAL";
/// Annotation of replicas: the App's `restartedAt`.
const RESTARTED_AT: &str = "apps.coracle.dev/restarted-at";

/// The template of a Deployment's or DaemonSet's pods. `live` is retained if it has the same release and restart, so
/// that changing a host does not replace the pods.
pub(super) fn replica_template(
    context: &Context<'_>,
    release: &Release,
    live: Option<&PodTemplateSpec>,
) -> PodTemplateSpec {
    let restarted_at = context.app.spec.restarted_at.as_deref();
    if let Some(live) = live
        && let Some(metadata) = &live.metadata
        && names::release_of(metadata) == Some(release.spec.number)
        && object::annotation(metadata, RESTARTED_AT) == restarted_at
    {
        return live.clone();
    }

    let template = &release.spec.template;
    let mut metadata = metadata(context.app, release);
    metadata.labels.get_or_insert_default().insert(names::REPLICA_LABEL.to_owned(), context.name.to_owned());
    if let Some(text) = restarted_at {
        annotate(&mut metadata, RESTARTED_AT, text);
    }
    if release.spec.traits.triggers {
        annotate(&mut metadata, REPORT_TRIGGERS, "true");
    }

    let mut container = container(release, context.hosts.url());
    if release.app_type() == AppType::Service {
        add_probes(context, template, &mut container);
        // Without a trial, the first response is checked in each pod.
        if template.is_per_node() && template.health_path.is_none() {
            annotate(&mut metadata, ACCEPT_CLIENT_ERRORS, "true");
            container.startup_probe = Some(until_success(health_probe(context, template)));
        }
    }
    PodTemplateSpec { metadata: Some(metadata), spec: Some(spec(release, container)) }
}

/// The pod in which a release is checked. It receives no traffic, handles no events, and is not restarted.
pub(super) fn trial_pod(context: &Context<'_>, release: &Release) -> Pod {
    let template = &release.spec.template;
    let ObjectMeta { labels, annotations, .. } = metadata(context.app, release);
    let owned = names::owned_metadata(context.app, names::trial_pod(context.name, release.spec.number));
    let mut metadata = ObjectMeta { labels, annotations, ..owned };
    metadata.labels.get_or_insert_default().insert(TRIAL_LABEL.to_owned(), "true".to_owned());
    annotate(&mut metadata, names::TRIGGERS, "disabled");

    let mut container = container(release, context.hosts.url());
    let trial = EnvVar { name: TRIAL_VARIABLE.to_owned(), value: Some("true".to_owned()), value_from: None };
    container.env.get_or_insert_default().push(trial);
    if !is_pinned(release.image()) {
        container.image_pull_policy = Some("Always".to_owned());
    }
    if release.app_type() == AppType::Service {
        if template.health_path.is_none() {
            annotate(&mut metadata, ACCEPT_CLIENT_ERRORS, "true");
        }
        // The container's `started` field then shows whether it listens at all.
        container.startup_probe = Some(until_success(port_probe()));
        container.readiness_probe =
            Some(Probe { period_seconds: Some(1), ..health_probe(context, template) });
    }
    let spec = PodSpec { restart_policy: Some("Never".to_owned()), ..spec(release, container) };
    Pod { metadata, spec: Some(spec), status: None }
}

pub(super) fn is_trial(pod: &Pod) -> bool {
    object::label(&pod.metadata, TRIAL_LABEL).is_some()
}

/// Whether a pod mounts a volume at `/data`.
pub(super) fn mounts_data(pod: &Pod) -> bool {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).any(|volume| volume.name == DATA_VOLUME)
}

/// Whether an image always refers to the same content.
pub(super) fn is_pinned(image: &str) -> bool {
    image.parse::<Reference>().is_ok_and(|image| image.digest().is_some() || builtin::is_builtin(&image))
}

/// Adds the checks of a running service. A pod that fails gets no traffic, and is restarted if it keeps failing.
fn add_probes(context: &Context<'_>, template: &Template, container: &mut Container) {
    let probe = if template.health_path.is_some() { health_probe(context, template) } else { port_probe() };
    let patience = seconds(template.unhealthy_timeout()).unsigned_abs();
    let period = patience.min(seconds(PROBE_PERIOD).unsigned_abs());
    container.liveness_probe = Some(Probe {
        initial_delay_seconds: Some(seconds(template.health_timeout())),
        period_seconds: period.try_into().ok(),
        // The first and the last failure are one period less apart than their number suggests.
        failure_threshold: (patience.div_ceil(period) + 1).try_into().ok(),
        ..probe.clone()
    });
    container.readiness_probe = Some(probe);
}

/// Frameworks such as Django reject requests for unknown hosts, so the probe uses one of the application's.
fn health_probe(context: &Context<'_>, template: &Template) -> Probe {
    let host = context.hosts.main().map(|host| HTTPHeader { name: "Host".to_owned(), value: host });
    let request = HTTPGetAction {
        port: IntOrString::String(PORT_NAME.to_owned()),
        path: Some(template.health_path.clone().unwrap_or_else(|| "/".to_owned())),
        http_headers: host.map(|header| vec![header]),
        ..HTTPGetAction::default()
    };
    Probe {
        http_get: Some(request),
        timeout_seconds: Some(seconds(template.health_timeout())),
        ..Probe::default()
    }
}

fn port_probe() -> Probe {
    let action = TCPSocketAction { port: IntOrString::String(PORT_NAME.to_owned()), host: None };
    Probe { tcp_socket: Some(action), ..Probe::default() }
}

/// Makes a startup probe that never restarts its container. The controller or the device decides when to give up.
fn until_success(probe: Probe) -> Probe {
    Probe { period_seconds: Some(1), failure_threshold: Some(24 * 3600), ..probe }
}
