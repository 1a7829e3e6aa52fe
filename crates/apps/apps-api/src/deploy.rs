//! Turns a request into a release, and adds it to the journal. Everything that can be checked is checked before the
//! first write.

use std::sync::Arc;

use coracle_api::quantity::Quantity;
use coracle_api::status::Status;
use coracle_json::FromJson;
use coracle_objects::object;
use futures::FutureExt as _;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Service};
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{Metadata, Resource};
use serde_json::{Value, json};

use crate::app::App;
use crate::caller::{Caller, Client, named_path};
use crate::change::{Change, Draft};
use crate::id::{AppId, is_managed};
use crate::journal::{Journal, Lock, Operation, Phase};
use crate::reason::NAME_CONFLICT;
use crate::release::{History, NO_RELEASE, Record, SourceKind};
use crate::snapshot::{Snapshot, applied_release};
use crate::steps::{self, Verdict};
use crate::{hosts, manage, objects, ownership, restore, retention, staged};

/// The result of an accepted request.
pub(crate) struct Accepted {
    /// The number of the release. It is that of the latest one if the request changes nothing.
    pub(crate) release: u64,
    /// Whether the request created the application.
    pub(crate) is_new: bool,
    pub(crate) warnings: Vec<String>,
}

/// Checks the permissions that every deployment needs, including those for its later steps.
pub(crate) async fn authorize(caller: &Caller<'_>, id: &AppId) -> Result<(), Status> {
    caller.may::<Deployment>("patch", &id.namespace, Some(&id.name)).await?;
    caller.may::<Service>("patch", &id.namespace, Some(&id.name)).await?;
    caller.may::<Ingress>("patch", &id.namespace, Some(&id.name)).await?;
    caller.may::<ReplicaSet>("list", &id.namespace, None).await?;
    for verb in ["list", "create", "delete"] {
        caller.may::<Pod>(verb, &id.namespace, None).await?;
        caller.may::<ConfigMap>(verb, &id.namespace, None).await?;
    }
    caller.may::<ConfigMap>("patch", &id.namespace, None).await
}

/// Creates a release and starts to deploy it.
pub(crate) async fn submit(
    client: &Client,
    journal: &Journal,
    id: &AppId,
    change: Change,
) -> Result<Accepted, Status> {
    let client = client.clone();
    let app = id.clone();
    journal
        .with_lock(id, None, |lock| async move { submit_locked(&client, &app, &lock, change).await }.boxed())
        .await
}

/// Checks a change, and describes the application as it would be afterward.
pub(crate) async fn dry_run(client: &Client, id: &AppId, change: Change) -> Result<App, Status> {
    let live = Live::read(client, id).await?;
    let draft = change.draft(client, id, live.snapshot.as_ref()).await?;
    Ok(App::planned(&check(client, id, &draft, &live).await?, &draft.record))
}

async fn submit_locked(client: &Client, id: &AppId, lock: &Lock, change: Change) -> Result<Accepted, Status> {
    // The records must be complete, but a server may have failed before it wrote the last one or its outcome.
    while let Some(unfinished) =
        lock.operation().await?.filter(|operation| matches!(operation.phase, Phase::Start | Phase::Revert(_)))
    {
        let result = steps::advance(client, id, lock, unfinished, Verdict::Passed).boxed().await;
        result.err().filter(steps::is_transient).map_or(Ok(()), Err)?;
    }
    let mut live = Live::read(client, id).await?;
    live.repair_history(client, id).await?;
    // An interrupted restore can leave the application without a claim, which must not be replaced by an empty one.
    if let Some(claim) = live.snapshot.as_ref().and_then(Snapshot::claim_name) {
        restore::resume(client, &client.privileged(), id, claim).await?;
    }
    let mut draft = change.draft(client, id, live.snapshot.as_ref()).await?;
    if let Some(snapshot) = &live.snapshot {
        ownership::take_over(client, id, snapshot).await?;
    }
    let desired = check(client, id, &draft, &live).await?;
    draft.store_image(client, id).await?;
    ensure_claim(client, id, &draft.record, &desired, false).await?;
    let pending = lock.operation().await?;
    if let Some(release) = live.equivalent_release(&draft, &desired, pending.as_ref()) {
        return Ok(Accepted { release, is_new: false, warnings: Vec::new() });
    }
    let replicas =
        live.snapshot.as_ref().and_then(|snapshot| snapshot.desired_replicas().max(1).try_into().ok());
    let previous_replicas = pending.map_or(replicas, |operation| operation.previous_replicas);
    let current = live.snapshot.as_ref().map(|snapshot| &*snapshot.deployment);
    let owner = current.and_then(|deployment| deployment.metadata.uid.clone());
    for copy in &mut draft.copies {
        copy.1["metadata"]["ownerReferences"] = owner.as_deref().map_or(Value::Null, |uid| id.owners(uid));
        retention::create(client, id, current, &draft.record.spec, copy).await?;
    }
    let warnings =
        live.snapshot.as_ref().map(|snapshot| draft.warnings(id, &snapshot.base_spec())).unwrap_or_default();
    let accepted = Accepted { release: draft.record.number, is_new: owner.is_none(), warnings };
    let Draft { record, needs_digest, .. } = draft;
    let user = client.user().clone();
    let operation =
        Operation { record, user, owner, needs_digest, trials: 0, previous_replicas, phase: Phase::Start };
    lock.save(Some(&operation)).await?;
    steps::advance(client, id, lock, operation, Verdict::Passed).boxed().await?;
    if accepted.release == 1
        && let Err(error) = staged::delete(client, id).await
    {
        tracing::warn!(namespace = id.namespace, name = id.name, %error, "failed to delete staged secrets");
    }
    Ok(accepted)
}

/// The current objects of an application.
struct Live {
    /// `None` if it has no Deployment. Pods and ReplicaSets are not read.
    snapshot: Option<Snapshot>,
    has_service: bool,
    /// Records of a deleted application with the same name, which the garbage collector has not deleted yet.
    stale_records: Vec<Arc<ConfigMap>>,
}

impl Live {
    /// 409 if unrelated objects have the application's name.
    async fn read(client: &Client, id: &AppId) -> Result<Self, Status> {
        let deployment = check_name::<Deployment>(client, id, &id.name).await?;
        let has_service = check_name::<Service>(client, id, &id.name).await?.is_some();
        let ingress = check_name::<Ingress>(client, id, &id.name).await?;
        let mut records =
            client.list::<ConfigMap>(Some(&id.namespace), &manage::release_selector(id)).await?;
        let snapshot = deployment.map(|deployment| {
            let history = History::new(&records, object::uid(&deployment.metadata));
            records.retain(|record| {
                !object::is_controlled_by(&record.metadata, object::uid(&deployment.metadata))
            });
            Snapshot { deployment, ingress, history, ..Snapshot::default() }
        });
        if snapshot.as_ref().is_some_and(|snapshot| object::is_deleting(&snapshot.deployment.metadata)) {
            return Err(Status::failure(
                409,
                "Conflict",
                format!("application {} is being deleted", id.name),
            ));
        }
        Ok(Self { snapshot, has_service, stale_records: records })
    }

    /// Ensures that what is serving has a record to return to. The objects may have been applied with kubectl, or the
    /// first release may have passed its trial, failed later, and then recovered.
    async fn repair_history(&mut self, client: &Client, id: &AppId) -> Result<(), Status> {
        for stale in self.stale_records.drain(..) {
            client.delete(&named_path::<ConfigMap>(id, object::name(&stale.metadata)), &json!({})).await?;
        }
        let Some(snapshot) = self.snapshot.as_mut().filter(|snapshot| snapshot.history.serving().is_none())
        else {
            return Ok(());
        };
        let applied = applied_release(&snapshot.deployment).and_then(|number| snapshot.history.get(number));
        if snapshot.history.latest().is_none() && applied_release(&snapshot.deployment) != Some(NO_RELEASE) {
            let spec = snapshot.base_spec();
            let description = "Adopt existing objects".to_owned();
            let record =
                Record { number: 1, spec, description, created_at: Timestamp::now(), ..Record::default() };
            let object = record.encode(id, snapshot.deployment.metadata.uid.as_deref());
            client.create::<ConfigMap>(id, &object, false).await?;
            steps::mark_served(client, id, &record).await?;
        } else if let Some(record) =
            applied.filter(|record| record.outcome.is_some() && snapshot.ready_replicas() > 0)
        {
            steps::mark_served(client, id, record).await?;
        }
        snapshot.history = manage::history(client, id, &snapshot.deployment).await?;
        Ok(())
    }

    /// The latest release, if it equals the draft and is being deployed or is in effect. This makes retries safe.
    fn equivalent_release(
        &self,
        draft: &Draft,
        desired: &Snapshot,
        operation: Option<&Operation>,
    ) -> Option<u64> {
        let current = self.snapshot.as_ref()?;
        let latest = current
            .history
            .latest()
            .filter(|record| record.spec == draft.record.spec && !draft.needs_digest)?;
        let ingress = |snapshot: &Snapshot| snapshot.ingress.as_ref().map(|ingress| ingress.spec.clone());
        let is_equivalent = match operation {
            Some(operation) => operation.record.number == latest.number,
            None => {
                latest.has_served()
                    && self.has_service
                    && current.template() == desired.template()
                    && ingress(current) == ingress(desired)
                    && latest
                        .spec
                        .options
                        .replicas
                        .is_none_or(|replicas| current.desired_replicas() == i32::from(replicas))
            }
        };
        is_equivalent.then_some(latest.number)
    }
}

/// Sends the release's objects as dry runs, and returns the result.
async fn check(client: &Client, id: &AppId, draft: &Draft, live: &Live) -> Result<Snapshot, Status> {
    let record = &draft.record;
    let current = live.snapshot.as_ref().map(|snapshot| &*snapshot.deployment);
    let spec = &record.spec;
    if current.is_some_and(|deployment| deployment.spec.paused == Some(true)) {
        return Err(Status::failure(409, "Conflict", format!("Deployment {} is paused", id.name)));
    }
    let deployment = client.apply::<Deployment>(id, &objects::deployment(id, record, current), true).await?;
    client.apply::<Service>(id, &objects::service(id), true).await?;
    let ingress = Some(client.apply::<Ingress>(id, &objects::ingress(id, spec), true).await?);
    hosts::check_available(client, id, &spec.hosts(&id.name)).await?;
    for cron_job in objects::cron_jobs(id, spec, None) {
        check_name::<CronJob>(client, id, cron_job["metadata"]["name"].as_str().unwrap_or_default()).await?;
        client.apply::<CronJob>(id, &cron_job, true).await?;
    }
    for copy in &draft.copies {
        retention::check(client, id, live.snapshot.as_ref(), copy).await?;
    }
    if live.stale_records.is_empty() {
        let object = (SourceKind::ConfigMap, record.encode(id, None));
        retention::check(client, id, live.snapshot.as_ref(), &object).await?;
    }
    let desired = Snapshot { deployment, ingress, ..Snapshot::default() };
    ensure_claim(client, id, record, &desired, true).await.map(|()| desired)
}

/// Creates or expands the application's claim. It never shrinks, so that a rollback can have a smaller size.
async fn ensure_claim(
    client: &Client,
    id: &AppId,
    record: &Record,
    desired: &Snapshot,
    is_dry_run: bool,
) -> Result<(), Status> {
    let name = id.claim_name();
    let Some(size) = record.spec.options.volume_size().filter(|_| desired.claim_name() == Some(&name)) else {
        return Ok(());
    };
    let Some(existing) = check_name::<PersistentVolumeClaim>(client, id, &name).await? else {
        return client.create::<PersistentVolumeClaim>(id, &objects::claim(id, size), is_dry_run).await;
    };
    if object::is_deleting(&existing.metadata) {
        return Err(Status::failure(
            409,
            "Conflict",
            format!("PersistentVolumeClaim {name} is being deleted"),
        ));
    }
    let requested =
        existing.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref()?.get("storage"));
    if requested.and_then(|quantity| quantity.0.parse::<Quantity>().ok()) >= size.parse().ok() {
        return Ok(());
    }
    let path = named_path::<PersistentVolumeClaim>(id, &name) + if is_dry_run { "?dryRun=All" } else { "" };
    let expanded =
        client.merge(&path, &json!({"spec": {"resources": {"requests": {"storage": size}}}})).await;
    expanded.map_err(|status| Status { message: format!("failed to expand the volume: {status}"), ..status })
}

async fn check_name<K>(client: &Client, id: &AppId, name: &str) -> Result<Option<Arc<K>>, Status>
where
    K: Resource + Metadata<Ty = ObjectMeta> + FromJson,
{
    match client.read::<K>(&named_path::<K>(id, name)).await? {
        Some(existing) if !is_managed(existing.metadata()) => {
            let message = format!("{} {name} already exists and is not part of an application", K::KIND);
            Err(Status::failure(409, NAME_CONFLICT, message))
        }
        existing => Ok(existing.map(Arc::new)),
    }
}
