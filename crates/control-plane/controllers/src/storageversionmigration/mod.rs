//! StorageVersionMigrations: one task per resource pages through its objects and sends each an empty patch, which
//! makes the API server store it in the current version. It is not a driver, because a migration is one long
//! operation and not a reconciliation.

pub(crate) mod plan;

use std::collections::HashSet;
use std::time::Duration;

use coracle_client::driver::BACKOFF_MIN;
use coracle_client::{Api, Informers, api_message};
use coracle_json::ToJson as _;
use coracle_objects::object;
use coracle_util::backoff::Backoff;
use coracle_util::clock::Clock;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use k8s_openapi::api::storagemigration::v1::StorageVersionMigration;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use crate::discovery;

pub(crate) const NAME: &str = "storage-version-migrator-controller";

/// Objects per list request. Their patches are sent one at a time, to leave capacity for other clients.
const PAGE_OBJECTS: u32 = 200;
/// How long a new migration waits for its resource to be served, as in kube-controller-manager.
const DISCOVERY_GRACE_S: i64 = 60;
/// Maximum delay between attempts after a transient error.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Why an attempt ended early.
#[derive(Debug, thiserror::Error)]
enum Interruption {
    /// The migration is retried.
    #[error("{0}")]
    Transient(String),
    /// The migration fails.
    #[error("{0}")]
    Permanent(String),
    /// The migration was deleted, or another client finished it.
    #[error("the migration was canceled")]
    Canceled,
}

impl From<kube::Error> for Interruption {
    fn from(error: kube::Error) -> Self {
        match &error {
            kube::Error::Api(status) if matches!(status.code, 400 | 403 | 405 | 413 | 415 | 422) => {
                Self::Permanent(api_message(&error))
            }
            _ => Self::Transient(api_message(&error)),
        }
    }
}

/// Runs migrations until it is dropped.
pub(crate) async fn run(client: kube::Client, informers: Informers, clock: Clock) {
    let migrations = informers.get::<StorageVersionMigration>();
    let mut changes = migrations.subscribe();
    migrations.synced().await;
    let mut running = FuturesUnordered::new();
    let mut busy = HashSet::new();
    // The UIDs of migrations that have had their task, and that the informer may still show as pending.
    let mut started: HashSet<String> = HashSet::new();
    loop {
        let all = migrations.list();
        started.retain(|uid| {
            all.iter()
                .any(|migration| object::uid(&migration.metadata) == uid && !plan::is_finished(migration))
        });
        for migration in plan::runnable(&all) {
            let resource = plan::resource_of(migration);
            if !busy.contains(&resource) && started.insert(object::uid(&migration.metadata).to_owned()) {
                busy.insert(resource.clone());
                let task =
                    Task { client: &client, clock: &clock, migration: migration.clone(), next_page: None };
                running.push(async move {
                    task.run().await;
                    resource
                });
            }
        }
        tokio::select! {
            Some(resource) = running.next() => { busy.remove(&resource); }
            change = changes.next() => if change.is_none() { return },
        }
    }
}

/// One migration in progress.
struct Task<'a> {
    client: &'a kube::Client,
    clock: &'a Clock,
    migration: StorageVersionMigration,
    /// The continue token of the first page that is not done.
    next_page: Option<String>,
}

impl Task<'_> {
    async fn run(mut self) {
        let mut backoff = Backoff::new(BACKOFF_MIN, RETRY_DELAY_MAX);
        loop {
            let recorded = match self.migrate().await {
                Ok(()) => self.finish(None).await,
                Err(Interruption::Permanent(cause)) => self.finish(Some(&cause)).await,
                Err(other) => Err(other),
            };
            let error = match recorded {
                Ok(()) => return,
                Err(Interruption::Canceled) => match self.release_definition(false).await {
                    Err(error @ Interruption::Transient(_)) => error,
                    _ => return,
                },
                Err(error) => error,
            };
            tracing::warn!(migration = self.name(), %error, "failed to migrate stored objects, retrying");
            backoff.sleep().await;
        }
    }

    async fn migrate(&mut self) -> Result<(), Interruption> {
        self.reload().await?;
        let resource = self.discover().await?;
        let objects = Api::<DynamicObject>::all_with(self.client.clone(), &resource);
        if plan::start_version(&self.migration).is_none() {
            self.start(&objects).await?;
        }
        loop {
            let params = ListParams { continue_token: self.next_page.clone(), ..ListParams::default() };
            let page = match objects.list_metadata(&params.limit(PAGE_OBJECTS)).await {
                // The token has expired. Its replacement continues in the current state, which is sufficient.
                Err(kube::Error::Api(status)) if status.code == 410 => {
                    self.next_page = status.metadata.and_then(|metadata| metadata.continue_);
                    return Err(Interruption::Transient(status.message));
                }
                page => page?,
            };
            for item in &page.items {
                let version = item.metadata.resource_version.as_deref().unwrap_or_default();
                if plan::needs_rewrite(&self.migration, version) {
                    self.rewrite(&resource, item.metadata.namespace.as_deref(), object::name(&item.metadata))
                        .await?;
                }
            }
            self.next_page = page.metadata.continue_.filter(|token| !token.is_empty());
            if self.next_page.is_none() {
                return Ok(());
            }
            self.reload().await?;
        }
    }

    async fn reload(&mut self) -> Result<(), Interruption> {
        let current = self.migrations().get_opt(self.name()).await?;
        let current = current.filter(|migration| {
            migration.metadata.uid == self.migration.metadata.uid && !plan::is_finished(migration)
        });
        self.migration = current.ok_or(Interruption::Canceled)?;
        Ok(())
    }

    async fn discover(&self) -> Result<ApiResource, Interruption> {
        let (group, plural) = plan::resource_of(&self.migration);
        let discovered = discovery::deletable_resources(self.client).await?;
        let mut served = discovered.served.into_values().map(|served| served.resource);
        served.find(|resource| resource.group == group && resource.plural == plural).ok_or_else(|| {
            let cause = "resource does not exist in discovery, or has no stored objects".to_owned();
            let created = self.migration.metadata.creation_timestamp.as_ref();
            let is_new =
                created.is_some_and(|created| object::after(created.0, DISCOVERY_GRACE_S) > self.clock.now());
            let is_unavailable = discovered
                .failures
                .keys()
                .any(|group_version| group_version.split('/').next() == Some(&group));
            if is_new || is_unavailable {
                Interruption::Transient(cause)
            } else {
                Interruption::Permanent(cause)
            }
        })
    }

    /// Marks the CRD first, so that objects newer than the recorded version are in that generation's storage version.
    async fn start(&mut self, objects: &Api<DynamicObject>) -> Result<(), Interruption> {
        let now = self.clock.now();
        self.patch_definition(|definition| Some(plan::definition_started(definition, self.name(), now)))
            .await?;
        let list = objects.list_metadata(&ListParams::default().limit(1)).await?;
        plan::mark_running(&mut self.migration, list.metadata.resource_version.unwrap_or_default(), now);
        self.write_status().await
    }

    async fn rewrite(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        name: &str,
    ) -> Result<(), Interruption> {
        let api: Api<DynamicObject> = match namespace {
            Some(namespace) => Api::namespaced_with(self.client.clone(), namespace, resource),
            None => Api::all_with(self.client.clone(), resource),
        };
        let params = PatchParams { field_manager: Some(NAME.to_owned()), ..PatchParams::default() };
        match api.patch_metadata(name, &params, &Patch::Merge(json!({}))).await {
            // Deleted since it was listed. A 404 without a name means that the resource is no longer served.
            Err(kube::Error::Api(status))
                if status.code == 404
                    && status.details.as_ref().is_some_and(|details| details.name == name) =>
            {
                Ok(())
            }
            patched => Ok(patched.map(drop)?),
        }
    }

    async fn finish(&mut self, failure: Option<&str>) -> Result<(), Interruption> {
        self.reload().await?;
        let released = match self.release_definition(failure.is_none()).await {
            Err(Interruption::Permanent(cause)) => Some(cause),
            released => released.map(|()| None)?,
        };
        plan::mark_finished(&mut self.migration, failure.or(released.as_deref()), self.clock.now());
        self.write_status().await
    }

    async fn release_definition(&self, has_succeeded: bool) -> Result<(), Interruption> {
        self.patch_definition(|definition| {
            plan::definition_finished(definition, has_succeeded, self.clock.now())
        })
        .await
    }

    /// Patches the status of the resource's CRD, if it has one.
    async fn patch_definition(
        &self,
        patch: impl FnOnce(&Value) -> Option<Value>,
    ) -> Result<(), Interruption> {
        let kind = GroupVersionKind::gvk("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
        let definitions = Api::<DynamicObject>::all_with(self.client.clone(), &ApiResource::from_gvk(&kind));
        let (group, plural) = plan::resource_of(&self.migration);
        let name = format!("{plural}.{group}");
        let Some(definition) = definitions.get_opt(&name).await? else { return Ok(()) };
        if let Some(patch) = patch(&definition.to_value().map_err(kube::Error::SerdeError)?) {
            definitions.patch_status(&name, &PatchParams::default(), &Patch::Merge(patch)).await?;
        }
        Ok(())
    }

    async fn write_status(&mut self) -> Result<(), Interruption> {
        self.migration =
            self.migrations().replace_status(self.name(), &PostParams::default(), &self.migration).await?;
        Ok(())
    }

    fn migrations(&self) -> Api<StorageVersionMigration> {
        Api::all(self.client.clone())
    }

    fn name(&self) -> &str {
        object::name(&self.migration.metadata)
    }
}
