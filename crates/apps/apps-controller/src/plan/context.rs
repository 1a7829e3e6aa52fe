//! What every part of a plan needs to know: which release has which role, and which pods belong to it.

use std::sync::Arc;

use coracle_apps_types::{App, AppType, Phase, Release, Run, Strategy, names, pod};
use coracle_objects::action::TypedObject;
use coracle_objects::autonomy::is_pod_away;
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};

use super::hosts::Hosts;
use super::pods;
use super::snapshot::Snapshot;

/// A snapshot, with the facts that are derived from it.
pub(super) struct Context<'a> {
    pub(super) snapshot: &'a Snapshot,
    pub(super) app: &'a App,
    pub(super) name: &'a str,
    pub(super) now: Timestamp,
    /// The latest release, unless it has an outcome.
    pub(super) pending: Option<&'a Release>,
    /// The latest release that became healthy.
    pub(super) serving: Option<&'a Release>,
    /// The release that workloads should run: the pending one during its rollout, and otherwise the serving one.
    pub(super) deployed: Option<&'a Release>,
    pub(super) hosts: Hosts,
}

impl<'a> Context<'a> {
    pub(super) fn new(snapshot: &'a Snapshot, now: Timestamp) -> Self {
        let serving = snapshot.history.serving();
        let pending = snapshot.history.latest().filter(|release| release.status.phase.is_in_progress());
        let mut context = Self {
            snapshot,
            app: &snapshot.app,
            name: object::name(&snapshot.app.metadata),
            now,
            pending,
            serving,
            deployed: serving,
            hosts: Hosts::default(),
        };
        if let Some(pending) = pending
            && pending.status.phase == Phase::RollingOut
            && !(pending.has_exclusive_volume() && context.has_running_trial())
        {
            context.deployed = Some(pending);
        }

        // A service reserves its hosts before its first release serves.
        let current = serving.or(snapshot.history.latest());
        let mut releases = [current, context.deployed].into_iter().flatten();
        if releases.any(|release| release.app_type() == AppType::Service) {
            context.hosts = Hosts::new(context.app, &snapshot.routing);
        }
        context
    }

    /// The release that describes the application: the deployed one, or else the latest.
    pub(super) fn current(&self) -> Option<&'a Release> {
        self.deployed.or(self.snapshot.history.latest())
    }

    /// Whether the App controls an object.
    pub(super) fn owns(&self, object: &impl TypedObject) -> bool {
        object::is_controlled_by(object.metadata(), object::uid(&self.app.metadata))
    }

    pub(super) fn deployment(&self) -> Option<&'a Deployment> {
        self.snapshot.deployment.as_deref().filter(|deployment| self.owns(*deployment))
    }

    pub(super) fn daemon_set(&self) -> Option<&'a DaemonSet> {
        self.snapshot.daemon_set.as_deref().filter(|set| self.owns(*set))
    }

    pub(super) fn claim(&self, name: &str) -> Option<&'a PersistentVolumeClaim> {
        self.snapshot.claims.iter().map(Arc::as_ref).find(|claim| object::name(&claim.metadata) == name)
    }

    /// The App's pods, without those of an earlier App with the same name.
    pub(super) fn pods(&self) -> impl Iterator<Item = &'a Pod> + use<'a> {
        let app = self.app;
        let all = self.snapshot.pods.iter().map(Arc::as_ref);
        all.filter(move |pod| pod::belongs_to(&pod.metadata, app))
    }

    /// Whether a Run is one of this App, rather than of an earlier one with the same name.
    pub(super) fn has_run(&self, run: &Run) -> bool {
        run.spec.app_uid.as_deref() == Some(object::uid(&self.app.metadata))
    }

    /// The App's Runs that have not finished.
    pub(super) fn unfinished_runs(&self) -> impl Iterator<Item = &'a Run> {
        let all = self.snapshot.runs.iter().map(Arc::as_ref);
        all.filter(|run| !run.is_finished() && self.has_run(run))
    }

    /// The Run with this name, regardless of its owner.
    pub(super) fn run(&self, name: &str) -> Option<&'a Run> {
        self.snapshot.runs.iter().map(Arc::as_ref).find(|run| object::name(&run.metadata) == name)
    }

    /// The pods of the App's Deployment or DaemonSet, including those that have finished or are terminating.
    pub(super) fn replicas(&self) -> impl Iterator<Item = &'a Pod> + use<'a> {
        self.pods().filter(|pod| object::label(&pod.metadata, names::REPLICA_LABEL).is_some())
    }

    /// The replicas of a release that are neither finished nor terminating.
    pub(super) fn active_replicas(&self, release: &Release) -> Vec<&'a Pod> {
        let number = Some(release.spec.number);
        self.replicas()
            .filter(|pod| object::is_active(pod) && names::release_of(&pod.metadata) == number)
            .collect()
    }

    /// Whether a trial pod has not finished, although it may be terminating.
    pub(super) fn has_running_trial(&self) -> bool {
        self.pods().any(|pod| pods::is_trial(pod) && !object::is_finished(pod))
    }

    /// The pods of other releases that use the volume, if they and `release` must not use it at the same time.
    /// This includes the pods of an earlier App, whose data this one has reattached.
    pub(super) fn volume_rivals(&self, release: &Release) -> Vec<&'a Pod> {
        if !release.has_data_volume() {
            return Vec::new();
        }
        let is_rival = |pod: &&Pod| {
            let is_own = pod::belongs_to(&pod.metadata, self.app);
            let number = if is_own { names::release_of(&pod.metadata) } else { None };
            let other = number.and_then(|number| self.snapshot.history.get(number));
            let is_exclusive =
                release.has_exclusive_volume() || other.is_some_and(Release::has_exclusive_volume);
            number != Some(release.spec.number) && is_exclusive
        };
        let all = self.snapshot.pods.iter().map(Arc::as_ref);
        all.filter(|pod| !object::is_finished(pod) && pods::mounts_data(pod)).filter(is_rival).collect()
    }

    /// Whether the pods of `release` must all be stopped, because the App is suspended or another release needs the
    /// volume. `kind` is that of the pods' controller, which itself prevents overlaps between its pods.
    pub(super) fn must_stop(&self, release: &Release, kind: &str) -> bool {
        let is_replaced = self.pending.is_some_and(|pending| {
            pending.spec.number != release.spec.number
                && pending.status.strategy == Strategy::Recreate
                && pending.status.phase != Phase::Pending
        });
        let is_independent = |pod: &&Pod| match object::controller_of(&pod.metadata) {
            // A deleted DaemonSet's pod on an offline device must not hold back the other nodes.
            Some(owner) if owner.kind == kind && kind == "DaemonSet" => {
                !is_pod_away(pod)
                    && self.daemon_set().is_none_or(|set| object::uid(&set.metadata) != owner.uid)
            }
            owner => owner.is_none_or(|owner| owner.kind != kind),
        };
        self.app.spec.suspend || is_replaced || self.volume_rivals(release).iter().any(is_independent)
    }

    /// Why admission has rejected a pod of a DaemonSet, unless one was created since.
    pub(super) fn pod_rejection(&self, owner: &impl TypedObject) -> Option<&'a str> {
        let uid = object::uid(owner.metadata());
        let events = self
            .snapshot
            .pod_rejections
            .iter()
            .filter(|event| event.involved_object.uid.as_deref() == Some(uid));
        let latest = events.max_by_key(|event| &event.last_timestamp)?;
        let mut created = self.pods().filter(|pod| object::is_controlled_by(&pod.metadata, uid));
        let is_resolved = created.any(|pod| pod.metadata.creation_timestamp >= latest.last_timestamp);
        if is_resolved { None } else { latest.message.as_deref() }
    }

    /// Whether a release scales to zero. The setting belongs to the App, so it may not suit every release.
    pub(super) fn scales_to_zero(&self, release: &Release) -> bool {
        self.app.spec.scale_to_zero.is_some()
            && release.app_type() == AppType::Service
            && !release.spec.traits.triggers
    }
}
