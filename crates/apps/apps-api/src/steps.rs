//! The writes that take a deployment from one phase to the next.
//!
//! Each step runs with the application's lock, as the user who requested the deployment. It can be repeated, because a
//! server may fail before it has saved the next phase.

use std::sync::Arc;

use coracle_api::status::Status;
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Service};
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::json;

use crate::caller::{Client, named_path};
use crate::id::{AppId, is_managed};
use crate::journal::{Lock, Operation, Phase};
use crate::release::{History, Outcome, Record, SourceKind, Spec};
use crate::snapshot::applied_release;
use crate::{hosts, manage, objects, retention, sources};

/// A release fails once this many of its trial pods were deleted or evicted.
const TRIALS_MAX: u32 = 3;

/// The result of waiting in a phase.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The deployment can continue.
    Passed,
    /// The trial pod is healthy, and runs this image, which includes the digest if the node reports one.
    Healthy(String),
    /// The trial pod was deleted or evicted.
    Interrupted,
    /// The release failed for this reason.
    Failed(String),
}

/// Takes the step that follows `verdict`, and saves the next phase.
///
/// # Errors
/// If the error [is transient](is_transient), the phase is unchanged. Otherwise, the next phase reverts the release.
pub(crate) async fn advance(
    client: &Client,
    id: &AppId,
    lock: &Lock,
    operation: Operation,
    verdict: Verdict,
) -> Result<(), Status> {
    let mut step = Step { client: client.as_user(operation.user.clone()), id, operation };
    let (next, result) = match step.take(verdict).await {
        Ok(next) => (next, Ok(())),
        Err(status) if is_transient(&status) => return Err(status),
        Err(status) if matches!(step.operation.phase, Phase::Revert(_)) => (None, Err(status)),
        Err(status) => (Some(Phase::Revert(status.message.clone())), Err(status)),
    };
    lock.save(next.map(|phase| Operation { phase, ..step.operation }).as_ref()).await?;
    result
}

/// Whether repeating a request can succeed.
pub(crate) fn is_transient(status: &Status) -> bool {
    status.code >= 500 || status.code == 429 || status.reason == "Conflict"
}

/// Records that a release has started to serve.
pub(crate) async fn mark_served(client: &Client, id: &AppId, record: &Record) -> Result<(), Status> {
    mark(
        client,
        id,
        record.number,
        &Outcome::Served { at: Timestamp::now(), image: record.spec.image.clone() },
    )
    .await
}

async fn mark(client: &Client, id: &AppId, number: u64, outcome: &Outcome) -> Result<(), Status> {
    client.merge(&named_path::<ConfigMap>(id, &id.record_name(number)), &outcome.to_patch()).await
}

struct Step<'a> {
    client: Client,
    id: &'a AppId,
    operation: Operation,
}

impl Step<'_> {
    /// Returns the next phase, or `None` if the deployment is over.
    async fn take(&mut self, verdict: Verdict) -> Result<Option<Phase>, Status> {
        let is_first = self.operation.owner.is_none() && self.operation.phase == Phase::Start;
        let live = match is_first && verdict == Verdict::Passed {
            true => Some(self.create_application().await?),
            false => self.client.privileged().get::<Deployment>(self.id).await?.map(Arc::new),
        };
        let is_owner = |deployment: &Arc<Deployment>| {
            deployment.metadata.uid == self.operation.owner && !object::is_deleting(&deployment.metadata)
        };
        let Some(live) = live.filter(is_owner) else { return Ok(None) };
        match (self.operation.phase.clone(), verdict) {
            (Phase::Revert(reason), verdict) => {
                self.revert(&live, reason, verdict == Verdict::Passed).await.map(|()| None)
            }
            (_, Verdict::Failed(reason)) => Ok(Some(Phase::Revert(reason))),
            (_, Verdict::Healthy(image)) => self.promote(&live, image).await.map(Some),
            (Phase::Start | Phase::Trial, _) => self.start(&live, is_first).await.map(Some),
            (Phase::Rollout, _) => self.switch_hosts(&live).await,
            (Phase::Certificate, _) => self.finish(&live).await.map(|()| None),
        }
    }

    /// Creates a Deployment without pods, which owns the records and the trial pod.
    async fn create_application(&mut self) -> Result<Arc<Deployment>, Status> {
        let client = &self.client;
        let id = self.id;
        let record = &self.operation.record;
        let live = client.apply::<Deployment>(id, &objects::initial_deployment(id, record), false).await?;
        self.operation.owner.clone_from(&live.metadata.uid);
        self.create_record(&live).await?;
        sources::adopt(client, id, &record.spec, object::uid(&live.metadata)).await?;
        self.apply_routes(&record.spec).await?;
        Ok(live)
    }

    async fn start(&mut self, live: &Deployment, is_first: bool) -> Result<Phase, Status> {
        if !is_first {
            self.create_record(live).await?;
        }
        self.delete_trials(&self.client).await?;
        let client = &self.client;
        let id = self.id;
        let Operation { record, needs_digest, .. } = &self.operation;
        // The result includes the fields that other tools have added to the template.
        let desired =
            client.apply::<Deployment>(id, &objects::deployment(id, record, Some(live)), true).await?;
        let has_served = manage::history(client, id, live).await?.serving().is_some();
        if desired.spec.template == live.spec.template && has_served && !needs_digest {
            return self.apply_deployment(record, live).await.map(|()| Phase::Rollout);
        }
        if self.operation.trials == TRIALS_MAX {
            return Ok(Phase::Revert(format!("the trial pod was deleted or evicted {TRIALS_MAX} times")));
        }
        client.create::<Pod>(id, &objects::trial_pod(id, record, &desired, *needs_digest), false).await?;
        self.operation.trials += 1;
        Ok(Phase::Trial)
    }

    /// Records the release, which supersedes any that is pending.
    async fn create_record(&self, live: &Deployment) -> Result<(), Status> {
        let client = &self.client;
        let id = self.id;
        let record = &self.operation.record;
        let history = manage::history(client, id, live).await?;
        if history.get(record.number).is_none() {
            let object = (SourceKind::ConfigMap, record.encode(id, live.metadata.uid.as_deref()));
            retention::create(client, id, Some(live), &record.spec, &object).await?;
        }
        if self.supersede(client, &history).await? {
            self.prune(live).await;
        }
        Ok(())
    }

    /// Marks other pending releases as superseded, and returns whether there were any.
    async fn supersede(&self, client: &Client, history: &History) -> Result<bool, Status> {
        let others = history
            .pending()
            .map(|record| record.number)
            .filter(|number| *number != self.operation.record.number);
        let others: Vec<_> = others.collect();
        for number in &others {
            mark(client, self.id, *number, &Outcome::Superseded).await?;
        }
        Ok(!others.is_empty())
    }

    async fn promote(&mut self, live: &Deployment, image: String) -> Result<Phase, Status> {
        if std::mem::take(&mut self.operation.needs_digest) {
            self.operation.record.spec.image = image;
        }
        // This comes first, so that a deployment needs the resources of only one additional pod.
        self.delete_trials(&self.client).await?;
        self.apply_deployment(&self.operation.record, live).await.map(|()| Phase::Rollout)
    }

    async fn switch_hosts(&self, live: &Deployment) -> Result<Option<Phase>, Status> {
        let spec = &self.operation.record.spec;
        // Another application may have claimed a host since the request.
        hosts::check_available(&self.client, self.id, &spec.hosts(&self.id.name)).await?;
        if spec.options.issuer.is_none() {
            return self.finish(live).await.map(|()| None);
        }
        let history = manage::history(&self.client, self.id, live).await?;
        let ingress = objects::transitional_ingress(
            self.id,
            spec,
            history.serving().map_or(spec, |record| &record.spec),
        );
        self.client.apply::<Ingress>(self.id, &ingress, false).await.map(|_| Some(Phase::Certificate))
    }

    async fn finish(&self, live: &Deployment) -> Result<(), Status> {
        self.apply_schedules(&self.operation.record.spec, live).await?;
        self.apply_routes(&self.operation.record.spec).await?;
        mark_served(&self.client, self.id, &self.operation.record).await?;
        self.prune(live).await;
        Ok(())
    }

    async fn revert(&self, live: &Deployment, mut message: String, may_retry: bool) -> Result<(), Status> {
        // The failure must be recorded even if its cause is that the user has lost a permission.
        let system = self.client.privileged();
        let number = self.operation.record.number;
        let history = manage::history(&system, self.id, live).await?;
        self.delete_trials(&system).await?;
        if let Some(serving) = history.serving().filter(|record| Some(record.number) != applied_release(live))
        {
            match self.restore(serving, live).await {
                Err(status) if may_retry && is_transient(&status) => return Err(status),
                Err(status) => {
                    message += &format!("; failed to restore release {}: {status}", serving.number)
                }
                Ok(()) => {}
            }
        }
        self.supersede(&system, &history).await?;
        if history.get(number).is_some_and(|record| record.outcome.is_none()) {
            mark(&system, self.id, number, &Outcome::Failed { message }).await?;
        }
        self.prune(live).await;
        Ok(())
    }

    /// Restores as many objects as possible. The Deployment's annotation shows whether all of them are restored.
    async fn restore(&self, serving: &Record, live: &Deployment) -> Result<(), Status> {
        let others =
            self.apply_routes(&serving.spec).await.and(self.apply_schedules(&serving.spec, live).await);
        let mut record = serving.clone();
        if others.is_err() {
            record.number = self.operation.record.number;
        }
        let replicas = &mut record.spec.options.replicas;
        *replicas = replicas.map(|recorded| self.operation.previous_replicas.unwrap_or(recorded));
        self.apply_deployment(&record, live).await.and(others)
    }

    async fn apply_deployment(&self, record: &Record, live: &Deployment) -> Result<(), Status> {
        let object = objects::deployment(self.id, record, Some(live));
        self.client.apply::<Deployment>(self.id, &object, false).await.map(drop)
    }

    async fn apply_routes(&self, spec: &Spec) -> Result<(), Status> {
        self.client.apply::<Service>(self.id, &objects::service(self.id), false).await?;
        self.client.apply::<Ingress>(self.id, &objects::ingress(self.id, spec), false).await.map(drop)
    }

    async fn apply_schedules(&self, spec: &Spec, live: &Deployment) -> Result<(), Status> {
        let client = &self.client;
        let id = self.id;
        let owner = object::uid(&live.metadata);
        let desired = objects::cron_jobs(id, spec, Some(owner));
        for object in &desired {
            client.apply::<CronJob>(id, object, false).await?;
        }
        // An application without schedules needs no permission for CronJobs.
        for existing in client.privileged().list::<CronJob>(Some(&id.namespace), &id.selector()).await? {
            let name = object::name(&existing.metadata);
            let is_desired = desired.iter().any(|object| object["metadata"]["name"] == name);
            // Those from `kubectl apply` have no owner.
            let is_applied = is_managed(&existing.metadata) && existing.metadata.owner_references.is_none();
            if !is_desired && (is_applied || object::is_controlled_by(&existing.metadata, owner)) {
                client.delete(&named_path::<CronJob>(id, name), &json!({})).await?;
            }
        }
        Ok(())
    }

    /// Trial pods serve no requests, so there is nothing to wait for, and their node may be offline.
    async fn delete_trials(&self, client: &Client) -> Result<(), Status> {
        for pod in client.list::<Pod>(Some(&self.id.namespace), &manage::release_selector(self.id)).await? {
            let path = named_path::<Pod>(self.id, object::name(&pod.metadata));
            client.delete(&path, &json!({"gracePeriodSeconds": 0})).await?;
        }
        Ok(())
    }

    /// Deletes old releases and the copies that only they use. After a failure, the next deployment deletes them.
    async fn prune(&self, live: &Deployment) {
        let client = &self.client;
        let id = self.id;
        if let Err(error) = retention::prune(client, id, live).await {
            tracing::warn!(namespace = id.namespace, name = id.name, %error, "failed to delete old releases");
        }
    }
}
