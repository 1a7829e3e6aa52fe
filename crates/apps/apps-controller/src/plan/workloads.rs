//! The Deployment or DaemonSet of a service or worker, and its autoscaler.

use std::collections::BTreeMap;
use std::time::Duration;

use coracle_apps_types::pod::seconds;
use coracle_apps_types::validation::MAX_REPLICAS_DEFAULT;
use coracle_apps_types::{AppType, Phase, Release, Strategy, names};
use coracle_objects::object;
use coracle_objects::well_known::{ACTIVATION, ACTIVATION_TIMEOUT, IDLE_TIME, MAX_REPLICAS, SCALING_PAUSED};
use k8s_openapi::Resource as _;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, DeploymentStrategy, RollingUpdateDeployment};
use k8s_openapi::api::autoscaling::v2::{
    CrossVersionObjectReference, HorizontalPodAutoscaler, MetricSpec, MetricTarget, ResourceMetricSource,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::changes::{Changes, set_annotation};
use super::context::Context;
use super::trial::WORKER_OBSERVATION;
use super::{pods, runs};

/// Annotation of a Deployment whose pods are stopped for a release or a suspension: the number to return to.
const STOPPED_REPLICAS: &str = "apps.coracle.dev/stopped-replicas";
/// How long a request is held while a pod starts. The time for the previous pod to stop is added.
const HOLD_TIME: Duration = Duration::from_secs(30);
/// The longest time that nodes hold a request.
const HOLD_TIME_MAX: Duration = Duration::from_secs(600);

/// Brings the workloads up to date. While the placement changes, both exist until the new release serves.
pub(super) fn sync(context: &Context<'_>, changes: &mut Changes<'_>) {
    let snapshot = context.snapshot;
    let releases = [context.deployed, context.serving].into_iter().flatten();
    let releases = releases.filter(|release| release.app_type() != AppType::Job);

    let with_replicas = releases.clone().find(|release| !release.spec.template.is_per_node());
    let live = snapshot.deployment.as_deref();
    match with_replicas {
        Some(release) => changes.ensure(live, |live| deployment(context, release, live)),
        None => changes.remove(live),
    }

    // An autoscaler would replace the pods that were stopped on purpose.
    let is_running = with_replicas.is_some_and(|release| stopped_replicas(context, release) == 0);
    let live = snapshot.autoscaler.as_deref();
    match &context.app.spec.target_cpu {
        Some(target) if is_running => changes.ensure(live, |live| autoscaler(context, target, live)),
        _ => changes.remove(live),
    }

    let per_node = releases.clone().find(|release| release.spec.template.is_per_node());
    let live = snapshot.daemon_set.as_deref();
    match per_node {
        Some(release) if !context.must_stop(release, DaemonSet::KIND) => {
            changes.ensure(live, |live| daemon_set(context, release, live));
        }
        _ => changes.remove(live),
    }

    // The name also selects key-value stores, so not even a trial may run under that of another workload.
    if context.pending.is_some() {
        snapshot.deployment.iter().for_each(|deployment| changes.check_name(&**deployment));
        snapshot.daemon_set.iter().for_each(|set| changes.check_name(&**set));
    }
}

/// Whether the previous release has stopped as many pods as the strategy requires, and will start no others.
pub(super) fn has_made_room(context: &Context<'_>, strategy: Strategy) -> bool {
    if strategy == Strategy::Recreate && (context.daemon_set().is_some() || runs::may_run(context)) {
        return false;
    }
    let Some(deployment) = context.deployment() else { return true };

    let allowed = deployment.spec.replicas.unwrap_or(1);
    let observed = deployment.status.as_ref().and_then(|status| status.observed_generation);
    let is_scaled_down = object::annotation(&deployment.metadata, STOPPED_REPLICAS).is_some()
        && observed >= deployment.metadata.generation;
    // A ReplicaSet that has not seen its new size can still create a pod.
    let sets = &context.snapshot.replica_sets;
    let are_sets_settled = sets.iter().all(|set| {
        set.status.as_ref().and_then(|status| status.observed_generation) >= set.metadata.generation
    });
    let requested: i32 = sets.iter().map(|set| set.spec.replicas.unwrap_or(1)).sum();
    let running = context.replicas().filter(|pod| !object::is_finished(pod)).count();
    is_scaled_down
        && are_sets_settled
        && requested <= allowed
        && i32::try_from(running).is_ok_and(|count| count <= allowed)
}

/// The label selector of the App's replicas.
pub(super) fn selector(context: &Context<'_>) -> BTreeMap<String, String> {
    BTreeMap::from([(names::REPLICA_LABEL.to_owned(), context.name.to_owned())])
}

fn deployment(context: &Context<'_>, release: &Release, live: Option<&Deployment>) -> Deployment {
    let spec = &context.app.spec;
    let mut deployment = live.cloned().unwrap_or_else(|| {
        let mut new = Deployment {
            metadata: names::owned_metadata(context.app, context.name.to_owned()),
            ..Deployment::default()
        };
        new.spec.selector = LabelSelector { match_labels: Some(selector(context)), match_expressions: None };
        // The history is in the releases. More ReplicaSets would only retain images.
        new.spec.revision_history_limit = Some(0);
        new
    });
    let strategy = strategy(context, release);
    deployment.spec.template = pods::replica_template(context, release, live.map(|live| &live.spec.template));
    deployment.spec.strategy = Some(deployment_strategy(strategy));
    deployment.spec.paused = None;

    // Nodes hold requests only for a Service with an activation, so the pods stop after it has one.
    let is_held = release.app_type() == AppType::Service && !spec.suspend;
    let service = context.snapshot.service.as_ref();
    let is_activated =
        service.is_some_and(|service| object::annotation(&service.metadata, ACTIVATION).is_some());
    let remembered = live.and_then(|live| object::annotation(&live.metadata, STOPPED_REPLICAS)?.parse().ok());
    let to_stop = stopped_replicas(context, release);
    let is_stopping = to_stop > 0 && (!is_held || is_activated || remembered.is_some() || live.is_none());

    let is_changed = live.is_none_or(|live| live.spec.template != deployment.spec.template);
    let current = live.and_then(|live| live.spec.replicas);
    let full = full_replicas(context, release, remembered.or(current), is_changed || remembered.is_some());
    deployment.spec.replicas = Some(if is_stopping { full.saturating_sub(to_stop).max(0) } else { full });
    set_annotation(&mut deployment, STOPPED_REPLICAS, is_stopping.then(|| full.to_string()));

    let scales_to_zero = context.scales_to_zero(release) && !spec.suspend;
    let has_gaps = is_held && (strategy != Strategy::Surge || to_stop > 0);
    let is_paused = has_gaps && (to_stop > 0 || !scales_to_zero);
    let scaling = scales_to_zero.then_some(spec);
    set_annotation(&mut deployment, IDLE_TIME, scaling.and_then(|spec| spec.scale_to_zero.clone()));
    set_annotation(
        &mut deployment,
        MAX_REPLICAS,
        scaling.and_then(|spec| Some(spec.max_replicas?.to_string())),
    );
    set_annotation(&mut deployment, SCALING_PAUSED, is_paused.then(|| "true".to_owned()));
    if has_gaps {
        set_annotation(
            &mut deployment,
            ACTIVATION_TIMEOUT,
            Some(format!("{}s", hold_time(context, release).as_secs())),
        );
    }
    deployment
}

/// How long a request may wait: for the old pod to stop, for the trial to pass or fail, and for a pod to start.
fn hold_time(context: &Context<'_>, release: &Release) -> Duration {
    let next = &context.pending.unwrap_or(release).spec.template;
    let time =
        release.spec.template.drain_timeout() + next.health_timeout() + next.drain_timeout() + HOLD_TIME;
    time.min(HOLD_TIME_MAX)
}

/// The number of pods when none is stopped. `must_start` wakes an idle application, so that a rollout shows whether its
/// pods become ready.
fn full_replicas(context: &Context<'_>, release: &Release, current: Option<i32>, must_start: bool) -> i32 {
    let spec = &context.app.spec;
    let requested = spec.replicas.map_or(1, i32::from);
    let current = current.unwrap_or(0);
    if context.scales_to_zero(release) {
        current.max(must_start.into())
    } else if spec.target_cpu.is_some() {
        current.max(requested)
    } else {
        requested
    }
}

/// How many of a release's replicas must not run.
fn stopped_replicas(context: &Context<'_>, release: &Release) -> i32 {
    let makes_room = context.pending.is_some_and(|pending| {
        pending.status.strategy == Strategy::ReplaceOne
            && matches!(pending.status.phase, Phase::Stopping | Phase::ReleaseCommand | Phase::Trial)
    });
    if context.must_stop(release, "ReplicaSet") { i32::MAX } else { makes_room.into() }
}

/// How the Deployment replaces its pods with those of `release`: in a rollout, after a failed one, or in a restart.
fn strategy(context: &Context<'_>, release: &Release) -> Strategy {
    // The first release with a volume can overlap with one that has none.
    let has_stateless_pods =
        context.replicas().any(|pod| !object::is_finished(pod) && !pods::mounts_data(pod));
    if (release.has_exclusive_volume() && !has_stateless_pods) || !context.volume_rivals(release).is_empty() {
        return Strategy::Recreate;
    }
    // Requests stay held until the pods of the latest release, or those that replace them, are ready.
    let latest = context.snapshot.history.latest().map_or(Strategy::Surge, |latest| latest.status.strategy);
    if latest == Strategy::Surge { release.status.strategy } else { latest }
}

fn deployment_strategy(strategy: Strategy) -> DeploymentStrategy {
    let (max_surge, max_unavailable) = match strategy {
        Strategy::Recreate => {
            return DeploymentStrategy { type_: Some("Recreate".to_owned()), rolling_update: None };
        }
        // A trial has shown that there is room for one more pod, and a release that does not start takes none away.
        Strategy::Surge => (1, 0),
        Strategy::ReplaceOne => (0, 1),
    };
    let rolling = RollingUpdateDeployment {
        max_surge: Some(IntOrString::Int(max_surge)),
        max_unavailable: Some(IntOrString::Int(max_unavailable)),
    };
    DeploymentStrategy { type_: Some("RollingUpdate".to_owned()), rolling_update: Some(rolling) }
}

fn autoscaler(
    context: &Context<'_>,
    target: &str,
    live: Option<&HorizontalPodAutoscaler>,
) -> HorizontalPodAutoscaler {
    let spec = &context.app.spec;
    let mut autoscaler = live.cloned().unwrap_or_else(|| HorizontalPodAutoscaler {
        metadata: names::owned_metadata(context.app, context.name.to_owned()),
        ..HorizontalPodAutoscaler::default()
    });
    autoscaler.spec.scale_target_ref = CrossVersionObjectReference {
        api_version: Some(Deployment::API_VERSION.to_owned()),
        kind: Deployment::KIND.to_owned(),
        name: context.name.to_owned(),
    };
    autoscaler.spec.min_replicas = Some(spec.replicas.map_or(1, i32::from));
    autoscaler.spec.max_replicas = spec.max_replicas.unwrap_or(MAX_REPLICAS_DEFAULT).into();

    // The API server stores the canonical form, which the next plan compares with.
    let canonical =
        target.parse::<coracle_api::quantity::Quantity>().map_or(target.to_owned(), |one| one.to_string());
    let target = MetricTarget {
        type_: "AverageValue".to_owned(),
        average_value: Some(Quantity(canonical)),
        ..MetricTarget::default()
    };
    let resource = Some(ResourceMetricSource { name: "cpu".to_owned(), target });
    autoscaler.spec.metrics =
        Some(vec![MetricSpec { type_: "Resource".to_owned(), resource, ..MetricSpec::default() }]);
    autoscaler
}

/// The default update strategy exposes one node at a time to a release that is not proven.
fn daemon_set(context: &Context<'_>, release: &Release, live: Option<&DaemonSet>) -> DaemonSet {
    let mut set = live.cloned().unwrap_or_else(|| {
        let mut new = DaemonSet {
            metadata: names::owned_metadata(context.app, context.name.to_owned()),
            ..DaemonSet::default()
        };
        new.spec.selector = LabelSelector { match_labels: Some(selector(context)), match_expressions: None };
        new.spec.revision_history_limit = Some(1);
        new
    });
    set.spec.template = pods::replica_template(context, release, live.map(|live| &live.spec.template));

    let is_worker = release.app_type() == AppType::Worker;
    set.spec.min_ready_seconds = is_worker.then(|| seconds(WORKER_OBSERVATION));
    let deadline = seconds(release.spec.template.health_timeout() + pods::PROBE_PERIOD);
    set_annotation(&mut set, coracle_device_rollout::DEADLINE, Some(deadline.to_string()));
    set
}
