//! Runs a release in one pod before it receives traffic, and has its image compiled before any pod is stopped for it.

use std::time::Duration;

use coracle_apps_types::{AppType, Phase, Release, ReleaseStatus, Strategy, names, reason};
use coracle_device_rollout::prefetch;
use coracle_images::{Digest, Reference};
use coracle_objects::action::{Plan, Write};
use coracle_objects::object;
use coracle_objects::pod::health::{self, FailureReason};
use k8s_openapi::api::core::v1::Pod;

use super::changes::{Changes, delete_now};
use super::context::Context;
use super::progress::{self, Verdict, Wait, entering, failed};
use super::snapshot::Problem;
use super::{capacity, pods};

/// How long a worker must run to count as healthy. It is ready even if it is about to crash.
pub(super) const WORKER_OBSERVATION: Duration = Duration::from_secs(5);
/// A release fails once this many of its trial pods were evicted or lost.
const INTERRUPTIONS_MAX: u32 = 3;

/// Creates the trial pod, deletes those that are no longer needed, and returns the progress of the compilation.
pub(super) fn sync(context: &Context<'_>, changes: &mut Changes<'_>) -> prefetch::Progress {
    let tried =
        context.pending.filter(|release| release.status.phase == Phase::Trial && !context.app.spec.suspend);
    let mut exists = false;
    for pod in context.pods().filter(|pod| pods::is_trial(pod) && context.owns(*pod)) {
        let number = names::release_of(&pod.metadata);
        if tried.is_some_and(|release| Some(release.spec.number) == number) {
            exists = true;
        } else if !object::is_deleting(&pod.metadata) {
            // A service without data has nothing to finish, and its resources are needed for the rollout.
            let release = number.and_then(|number| context.snapshot.history.get(number));
            let is_worker = release.is_some_and(|release| release.app_type() == AppType::Worker);
            changes.write(if is_worker || pods::mounts_data(pod) {
                Write::delete(pod)
            } else {
                delete_now(pod)
            });
        }
    }
    if let Some(release) = tried
        && !exists
        && context.volume_rivals(release).is_empty()
    {
        changes.write(Write::create(&pods::trial_pod(context, release)));
    }
    compile_ahead(context, changes)
}

/// Asks the node of a ready replica to compile the pending release, if that release is going to stop replicas.
fn compile_ahead(context: &Context<'_>, changes: &mut Changes<'_>) -> prefetch::Progress {
    let waiting = context.pending.filter(|release| {
        release.status.phase == Phase::Pending && progress::strategy(context, release) != Strategy::Surge
    });
    let mut next = waiting.and_then(|release| pods::trial_pod(context, release).spec);

    let mut progress = prefetch::Progress::Done;
    let mut plan = Plan::default();
    for pod in context.replicas().filter(|pod| object::is_active(pod)) {
        match next.take_if(|_| object::is_ready(pod)) {
            Some(next) => progress = prefetch::sync(pod, Some(&next), &mut plan),
            None => drop(prefetch::sync(pod, None, &mut plan)),
        }
    }
    plan.writes().for_each(|write| changes.write(write.clone()));
    progress
}

/// Decides whether the trial pod is healthy.
pub(super) fn judge(context: &Context<'_>, release: &Release) -> Verdict {
    let Some(pod) = find(context, release).filter(|pod| !object::is_deleting(&pod.metadata)) else {
        return match context.volume_rivals(release).first() {
            Some(rival) => Wait::new(
                reason::STOPPING,
                format!("waiting for pod {} to stop", object::name(&rival.metadata)),
            ),
            None => Wait::new(reason::STARTING, "waiting for the pod to start"),
        }
        .into();
    };
    if let Some(verdict) = progress::judge_failures(release, &[pod]) {
        return verdict;
    }
    if object::is_finished(pod)
        || health::failure(pod).is_some_and(|one| one.reason == FailureReason::Interrupted)
    {
        return retry(release, pod);
    }

    let health_timeout = release.spec.template.health_timeout();
    if !object::is_ready(pod) {
        return make_room(context, release)
            .unwrap_or_else(|| progress::wait_for_pod(context, release, pod, health_timeout).into());
    }
    let passed =
        ReleaseStatus { image: resolved_image(release, pod), ..entering(release, Phase::RollingOut) };
    if release.app_type() == AppType::Service {
        return Verdict::Next(passed);
    }
    let message = format!("waiting to see whether pod {} keeps running", object::name(&pod.metadata));
    Wait::new(reason::OBSERVING, message).at_most(WORKER_OBSERVATION.min(health_timeout)).then(passed).into()
}

/// Changes the strategy if the trial pod or the release command does not fit, but would once a replica has stopped.
pub(super) fn make_room(context: &Context<'_>, release: &Release) -> Option<Verdict> {
    let capacity = context.snapshot.capacity.as_ref()?;
    let is_starting = matches!(release.status.phase, Phase::ReleaseCommand | Phase::Trial);
    if !is_starting || release.status.strategy != Strategy::Surge {
        return None;
    }
    let serving = context.serving.filter(|serving| !serving.spec.template.is_per_node())?;
    let replicas = context.active_replicas(serving);
    // Admission may have added resources to an existing pod.
    let trial = find(context, release).cloned().unwrap_or_else(|| pods::trial_pod(context, release));
    let status = ReleaseStatus { strategy: Strategy::ReplaceOne, ..entering(release, Phase::Pending) };
    capacity::fits_only_in_place(capacity, &trial, &replicas).then_some(Verdict::Next(status))
}

fn find<'a>(context: &Context<'a>, release: &Release) -> Option<&'a Pod> {
    let name = names::trial_pod(context.name, release.spec.number);
    context.pods().find(|pod| object::name(&pod.metadata) == name && context.owns(*pod))
}

fn retry(release: &Release, pod: &Pod) -> Verdict {
    let interruptions = release.status.interruptions + 1;
    if interruptions >= INTERRUPTIONS_MAX {
        let cause = health::failure(pod).map(|failure| format!(": {}", failure.message)).unwrap_or_default();
        let message = format!("the trial pod was interrupted {interruptions} times{cause}");
        return Verdict::Next(failed(release, Problem::new(FailureReason::Interrupted.as_str(), message)));
    }
    Verdict::NextAndWrite(
        ReleaseStatus { interruptions, ..release.status.clone() },
        Box::new(delete_now(pod)),
    )
}

/// Adds the digest that the pod's node reports to an image without one. The tag remains, because image rules can
/// match it.
fn resolved_image(release: &Release, pod: &Pod) -> Option<String> {
    let image = &release.spec.image;
    if pods::is_pinned(image) {
        return None;
    }
    let digest: Digest = progress::container(pod)?.image_id.rsplit('@').next()?.parse().ok()?;
    // The spelling also remains, because nodes record the access to an image under it.
    let tag = format!(":{}", image.parse::<Reference>().ok()?.tag()?);
    Some(format!("{}{tag}@{digest}", image.strip_suffix(tag.as_str()).unwrap_or(image)))
}
