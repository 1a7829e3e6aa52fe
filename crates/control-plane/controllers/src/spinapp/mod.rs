//! SpinKube's SpinApps: watches them, their executors, Deployments and Services. The controller runs only while
//! the SpinApp CRD is installed and spin-operator is not, and until then starts no watch of its own.

pub(crate) mod plan;

use std::collections::HashMap;
use std::sync::Arc;

use coracle_api::names::dns1123_subdomain;
use coracle_client::driver::{Controller, Driver, PlanOutcome, Queue, SnapshotError};
use coracle_client::{Api, Delta, Informer, Informers, Object, ObjectKey};
use coracle_json::FromJson;
use coracle_metrics::Registry;
use coracle_network_client::gateway_informers::changes;
use coracle_objects::action::Plan;
use coracle_objects::object;
use coracle_util::clock::Clock;
use futures::stream::{StreamExt as _, select_all};
use jiff::Timestamp;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Secret, Service};
use kube::api::ApiResource;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use self::plan::{Snapshot, Source, SourceData, SpinApp, SpinAppExecutor};
use crate::scaletozero::Definition;

pub(crate) const NAME: &str = "spinapp-controller";

const APPS: &str = "spinapps.core.spinkube.dev";
const EXECUTORS: &str = "spinappexecutors.core.spinkube.dev";
/// A webhook that spin-operator installs. Unlike its Lease or Deployment, a tenant cannot create it.
const OPERATOR_WEBHOOK: &str = "mspinapp.kb.io";

/// Which parts of SpinKube are installed.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Installation {
    has_apps: bool,
    has_executors: bool,
    has_operator: bool,
}

/// Starts and stops the controller as SpinKube is installed and removed. Runs until it is dropped.
pub(crate) async fn run(client: kube::Client, informers: Informers, metrics: Registry, clock: Clock) {
    let is_spinkube =
        |definition: &Definition| [APPS, EXECUTORS].contains(&object::name(&definition.metadata));
    let definitions = informers.get::<Definition>().filtered(is_spinkube);
    if definitions.subscribe().next().await.is_none() {
        return;
    }
    let is_operators = |configuration: &MutatingWebhookConfiguration| {
        configuration.webhooks.iter().flatten().any(|webhook| webhook.name == OPERATOR_WEBHOOK)
    };
    let webhooks = informers.get::<MutatingWebhookConfiguration>().filtered(is_operators);
    tokio::join!(definitions.synced(), webhooks.synced());
    let mut wakes = select_all([changes(&definitions, |_| true), changes(&webhooks, |_| true)]);
    let installation = || Installation {
        has_apps: definitions.get(None, APPS).is_some(),
        has_executors: definitions.get(None, EXECUTORS).is_some(),
        has_operator: !webhooks.is_empty(),
    };
    loop {
        let current = installation();
        let stop = CancellationToken::new();
        let _stop = stop.clone().drop_guard();
        let controller = async {
            if current.has_apps && !current.has_operator {
                let driver = driver(&client, &informers, current.has_executors, &stop);
                driver.metrics(&metrics).clock(clock.clone()).run(stop.clone()).await;
            }
            std::future::pending::<()>().await;
        };
        let changed = async {
            while installation() == current {
                wakes.next().await?;
            }
            Some(())
        };
        tokio::select! {
            () = controller => {}
            changed = changed => if changed.is_none() { return },
        }
    }
}

struct SpinApps {
    client: kube::Client,
    apps: Informer<SpinApp>,
    executors: Option<Informer<SpinAppExecutor>>,
    deployments: Informer<Deployment>,
    services: Informer<Service>,
    /// Why the last write for an application was rejected.
    failures: Mutex<HashMap<ObjectKey, String>>,
}

/// The informers of the custom resources stop on `stop`, since their kinds may be removed.
fn driver(
    client: &kube::Client,
    informers: &Informers,
    has_executors: bool,
    stop: &CancellationToken,
) -> Driver<SpinApps> {
    let apps = Informer::<SpinApp>::for_resource(client, ApiResource::erase::<SpinApp>(&()), stop.clone());
    let executors = has_executors.then(|| {
        Informer::<SpinAppExecutor>::for_resource(
            client,
            ApiResource::erase::<SpinAppExecutor>(&()),
            stop.clone(),
        )
    });
    let deployments = informers.get::<Deployment>();
    let services = informers.get::<Service>();
    let controller = SpinApps {
        client: client.clone(),
        apps: apps.clone(),
        executors: executors.clone(),
        deployments: deployments.clone(),
        services: services.clone(),
        failures: Mutex::default(),
    };
    let driver = Driver::new(client.clone(), controller)
        .watch(&apps, enqueue_same_name)
        .watch(&deployments, enqueue_same_name)
        .watch(&services, enqueue_same_name);
    let Some(executors) = executors else { return driver };
    driver.watch(&executors, move |change, queue| {
        let key = ObjectKey::of(&**change.object());
        for app in apps.list_in(&key.namespace).iter().filter(|app| app.executor() == key.name) {
            queue.add(ObjectKey::of(&**app));
        }
    })
}

fn enqueue_same_name<K: Object>(change: &Delta<K>, queue: &Queue<ObjectKey>) {
    queue.add(ObjectKey::of(&**change.object()));
}

impl SpinApps {
    /// Reads from the API server, since caching all Secrets and ConfigMaps would cost more.
    async fn read<K>(&self, namespace: &str, name: &str) -> Result<Option<K>, SnapshotError>
    where
        K: kube::Resource<DynamicType = (), Scope = NamespaceResourceScope> + FromJson,
    {
        // The name is from a tenant, and must not change the path of the request.
        if !dns1123_subdomain(name).is_empty() {
            return Ok(None);
        }
        let read = Api::<K>::namespaced(self.client.clone(), namespace).get_opt(name).await;
        read.map_err(|error| SnapshotError::read(format!("{} {namespace}/{name}", K::kind(&())), error))
    }

    async fn read_source(
        &self,
        namespace: &str,
        source: &Source,
    ) -> Result<Option<SourceData>, SnapshotError> {
        let found = match source {
            Source::Secret(name) => self.read::<Secret>(namespace, name).await?.map(|secret| {
                let values = secret.data.into_iter().flatten();
                let text = values.filter_map(|(key, value)| Some((key, String::from_utf8(value.0).ok()?)));
                (secret.metadata, text.collect())
            }),
            Source::ConfigMap(name) => self
                .read::<ConfigMap>(namespace, name)
                .await?
                .map(|config_map| (config_map.metadata, config_map.data.unwrap_or_default())),
        };
        Ok(found.map(|(metadata, values)| SourceData {
            version: metadata.resource_version.unwrap_or_default(),
            values,
        }))
    }
}

impl Controller for SpinApps {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let Some(app) = self.apps.get_key(key) else {
            self.failures.lock().remove(key);
            return Ok(None);
        };
        let mut sources = plan::Sources::new();
        for source in plan::sources(&app) {
            sources.extend(self.read_source(&key.namespace, &source).await?.map(|data| (source, data)));
        }
        let secret = self.read::<Secret>(&key.namespace, &plan::runtime_config_secret(&app)).await?;
        Ok(Some(Snapshot {
            executor: self.executors.as_ref().and_then(|all| all.get(key.namespace(), app.executor())),
            deployment: self.deployments.get_key(key),
            service: self.services.get_key(key),
            secret: secret.map(Arc::new),
            sources,
            failure: self.failures.lock().get(key).cloned(),
            app,
        }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }

    fn on_outcome(&self, key: &ObjectKey, outcome: &PlanOutcome) {
        let mut failures = self.failures.lock();
        match outcome.failure.as_ref().filter(|failure| !failure.is_conflict()) {
            Some(failure) => failures.insert(key.clone(), format!("{failure}: {}", failure.message())),
            None => failures.remove(key),
        };
    }
}
