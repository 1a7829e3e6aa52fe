//! The Gateway API controllers, started lazily in three stages. The CRDs and our class are installed once a
//! node runs a gateway; then classes get their status; everything else is watched once a Gateway is ours.
//!
//! Installation runs once per leadership term, so a user can delete our CRDs and replace them.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use coracle_client::driver::{BACKOFF_MAX, Controller, Driver, Executor, SnapshotError};
use coracle_client::events::Recorder;
use coracle_client::{Api, Delta, Informer, Informers, ObjectKey, api_message};
use coracle_network_client::gateway_informers::{self, GatewayApi, changes};
use coracle_objects::action::{Action, Plan};
use coracle_objects::gateway::nodes::GatewayNode;
use coracle_objects::gateway::{CLASS, NAMESPACE, SKIP_DEFAULTS};
use coracle_objects::object::annotation;
use coracle_pki::{Credential, tls};
use coracle_routing::gateway::api::objects::{GatewayClass, Objects};
use coracle_routing::gateway::api::status::StatusPatch;
use coracle_routing::gateway::api::{Purpose, Translation, definitions, status};
use coracle_routing::gateway::copies;
use coracle_routing::gateway::copies::{AUTHORITIES, CERTIFICATE, PRIVATE_KEY};
use coracle_routing::gateway::table::Reference;
use coracle_util::backoff::Backoff;
use futures::future::BoxFuture;
use futures::stream::{StreamExt as _, select_all};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Secret};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::ingress::has_gateway;

/// Also selects the controllers of Ingresses, GatewayClasses and their certificates, which start each other.
pub(crate) const NAME: &str = "gateway-controller";

/// Initial back-off after a failed installation; doubles up to [`BACKOFF_MAX`].
const INSTALL_RETRY_MIN: Duration = Duration::from_millis(100);

/// What the stages share.
pub(crate) struct Stages {
    pub(crate) client: kube::Client,
    pub(crate) informers: Informers,
    /// The certificates that the objects need; `None` while that is not known.
    pub(crate) desired: watch::Sender<Option<BTreeSet<Reference>>>,
    /// Canceled once a gateway exists and installation has been attempted or skipped. Watching the kinds
    /// earlier would fail.
    pub(crate) installed: CancellationToken,
    pub(crate) metrics: coracle_metrics::Registry,
    pub(crate) stop: CancellationToken,
}

impl Stages {
    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        let watched = async {
            self.installed.cancelled().await;
            tokio::join!(self.run_classes(), self.run_statuses());
        };
        tokio::join!(self.install_with_first_gateway(), watched);
    }

    async fn install_with_first_gateway(&self) {
        let nodes = self.informers.get::<Node>();
        nodes.synced().await;
        let gateways = nodes.filtered(has_gateway);
        if gateways.is_empty() {
            self.desired.send_replace(Some(BTreeSet::new()));
            gateways.subscribe().next().await;
        }
        let installing = gateways.filtered(|node| annotation(&node.metadata, SKIP_DEFAULTS).is_none());
        if installing.is_empty() {
            self.installed.cancel();
            installing.subscribe().next().await;
        }
        let mut backoff = Backoff::new(INSTALL_RETRY_MIN, BACKOFF_MAX);
        loop {
            let outcome = self.install().await;
            self.installed.cancel();
            let Err(error) = outcome else { return };
            let delay = backoff.next_delay();
            // Early attempts may fail because a new CRD is not served yet.
            if delay > Duration::from_secs(1) {
                tracing::warn!(%error, "failed to install the Gateway API, retrying");
            }
            tokio::time::sleep(delay).await;
        }
    }

    async fn install(&self) -> Result<(), String> {
        let api = Api::<CustomResourceDefinition>::all(self.client.clone());
        let mut existing = Vec::new();
        for name in definitions::names() {
            let definition = api.get_metadata_opt(&name).await.map_err(|error| api_message(&error))?;
            existing.extend(definition.map(|definition| definition.metadata));
        }
        let executor = Executor::new(self.client.clone(), Recorder::new(self.client.clone(), NAME, ""));
        let apply = async |actions| {
            executor.apply(actions).await.failure.map_or(Ok(()), |failure| Err(failure.message()))
        };
        for write in definitions::install_or_upgrade(&existing) {
            apply(vec![Action::Write(write)]).await?;
        }
        match Api::<GatewayClass>::all(self.client.clone()).get(CLASS).await {
            Ok(_) => Ok(()),
            Err(_) => apply(vec![Action::Write(definitions::create_class())]).await,
        }
    }

    async fn run_classes(&self) {
        self.drive(class_driver(&self.client, &self.informers)).await;
    }

    async fn run_statuses(&self) {
        let client = &self.client;
        let informers = &self.informers;
        if !gateway_informers::is_used(client, informers).await {
            self.desired.send_replace(Some(BTreeSet::new()));
            gateway_informers::wait_until_used(client, informers).await;
        }
        let (driver, follow) = status_driver(client, informers, self.desired.clone()).await;
        tokio::join!(follow, self.drive(driver));
    }

    async fn drive<C: Controller>(&self, driver: Driver<C>) {
        driver.metrics(&self.metrics).workers(1).run(self.stop.clone()).await;
    }
}

pub(crate) fn class_driver(client: &kube::Client, informers: &Informers) -> Driver<Classes> {
    let classes = informers.get::<GatewayClass>();
    Driver::new(client.clone(), Classes(classes.clone()))
        .watch(&classes, |change, queue| queue.add(ObjectKey::of(&**change.object())))
}

/// Waits for the informers to sync. Returns the driver, and the event handler that must run alongside it.
pub(crate) async fn status_driver(
    client: &kube::Client,
    informers: &Informers,
    desired: watch::Sender<Option<BTreeSet<Reference>>>,
) -> (Driver<Statuses>, BoxFuture<'static, ()>) {
    let copies = informers.get_in::<Secret>(NAMESPACE);
    let nodes = informers.get::<Node>();
    copies.synced().await;
    let api = GatewayApi::start(client, informers).await;
    let moves = |change: &Delta<Node>| !matches!(change, Delta::Updated { old, new } if GatewayNode::of(old) == GatewayNode::of(new));
    let mut wakes = select_all([api.changes(), changes(&nodes, moves), changes(&copies, |_| true)]);
    let controller = Statuses { api: api.clone(), nodes, copies, validity: Mutex::default(), desired };
    let driver = api.track_writes(Driver::new(client.clone(), controller));
    let queue = driver.queue();
    let follow = async move {
        while wakes.next().await.is_some() {
            queue.add(ObjectKey::new("", "all"));
        }
    };
    (driver, Box::pin(follow))
}

pub(crate) struct Classes(Informer<GatewayClass>);

impl Controller for Classes {
    type Key = ObjectKey;
    type Snapshot = [StatusPatch; 1];

    fn name(&self) -> &'static str {
        "gatewayclass-controller"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Self::Snapshot>, SnapshotError> {
        Ok(self.0.get_key(key).and_then(|class| status::class_patch(&class)).map(|patch| [patch]))
    }

    fn plan(&self, patches: &Self::Snapshot, now: Timestamp) -> Plan {
        status::plan(patches, now)
    }
}

pub(crate) struct Statuses {
    api: GatewayApi,
    nodes: Informer<Node>,
    copies: Informer<Secret>,
    /// Results from the last translation: validating a key takes longer than all the rest of it.
    validity: Mutex<ValidityCache>,
    desired: watch::Sender<Option<BTreeSet<Reference>>>,
}

/// Validity of certificate copies, by resourceVersion and purpose.
type ValidityCache = HashMap<(Option<String>, Purpose), bool>;

impl Statuses {
    fn translate<'a>(&self, objects: &'a Objects) -> Translation<'a> {
        let earlier = std::mem::take(&mut *self.validity.lock());
        Translation::new(objects, &self.api, &|reference, purpose| {
            let copy = self.copies.get(Some(NAMESPACE), &copies::copy_name(reference))?;
            let key = (copy.metadata.resource_version.clone(), purpose);
            let cached = earlier.get(&key).copied();
            Some(
                *self
                    .validity
                    .lock()
                    .entry(key)
                    .or_insert_with(|| cached.unwrap_or_else(|| is_valid(&copy, purpose))),
            )
        })
    }
}

/// Whether a copy parses the way gateways parse it.
fn is_valid(copy: &Secret, purpose: Purpose) -> bool {
    let material = copies::tls_data_from_secret(copy);
    let pem =
        |key| material.get(key).map(|pem| String::from_utf8_lossy(&pem.0).into_owned()).unwrap_or_default();
    match purpose {
        Purpose::Identity => {
            tls::to_certified_key(&Credential { cert_pem: pem(CERTIFICATE), key_pem: pem(PRIVATE_KEY) })
                .is_ok()
        }
        Purpose::Authority => tls::validity(&pem(AUTHORITIES)).is_ok(),
    }
}

impl Controller for Statuses {
    /// A single key, since any object may affect any other.
    type Key = ObjectKey;
    type Snapshot = Vec<StatusPatch>;

    fn name(&self) -> &'static str {
        NAME
    }

    async fn snapshot(&self, _: &Self::Key) -> Result<Option<Self::Snapshot>, SnapshotError> {
        let objects = self.api.objects();
        let translation = self.translate(&objects);
        if self.desired.borrow().as_ref() != Some(translation.certificates()) {
            self.desired.send_replace(Some(translation.certificates().clone()));
        }
        let nodes: Vec<_> = self.nodes.list().iter().filter_map(|node| GatewayNode::of(node)).collect();
        Ok(Some(status::object_patches(&translation, &nodes)))
    }

    fn plan(&self, patches: &Self::Snapshot, now: Timestamp) -> Plan {
        status::plan(patches, now)
    }
}
