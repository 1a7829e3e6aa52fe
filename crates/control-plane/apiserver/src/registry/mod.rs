//! The generic registry: one implementation of create, get, list, watch, update, patch and delete for all
//! built-in kinds and established custom resources.
//!
//! A [`Registry`] owns the watch caches, the admission plugins and the strategies of the kinds, and is the
//! only writer below `/coracle/registry/` in the store. It is independent of HTTP: it takes a [`Call`] and
//! returns a [`Reply`] or a `Status`. The caller must have authenticated and authorized the call.

mod allocate;
mod apply;
mod binding;
mod bodies;
mod components;
mod conditions;
mod create;
mod csr;
pub(crate) mod custom;
mod delete;
mod device_taints;
mod emulation;
mod event_ttl;
mod guaranteed_update;
mod jobs;
mod key_rotation;
mod kind_settings;
mod kinds;
mod limit_ranges;
mod managed_fields;
mod metadata;
mod metrics;
mod namespaces;
mod options;
mod patch;
mod permissions;
mod persistent_volumes;
mod pods;
mod preconditions;
mod priority_classes;
mod quotas;
mod read;
mod recent_writes;
mod reply;
mod reset;
mod scale;
mod scale_conversion;
mod secrets;
mod selection;
mod services;
mod store_shares;
mod strategy;
mod unstored;
mod update;
mod watch;
mod watcher;
mod write;

#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;
use std::sync::Arc;

use arc_swap::ArcSwap;
use coracle_api::ServedApis;
use coracle_api::resource::{Resource, Subresource};
use coracle_api::status::Status;
use coracle_authorization::rbac;
use coracle_pki::tls::Identity;
use coracle_store::Kv;
use futures::future::BoxFuture;
use parking_lot::RwLock;
use tokio_util::sync::CancellationToken;

pub(crate) use self::custom::catch_up_definitions;
pub(crate) use self::reply::{ListMeta, Payload, Reply};
pub(crate) use self::reset::reset_namespace;
pub(crate) use self::services::ip_family;
pub use self::services::{InvalidServiceRanges, ServiceRanges};
pub use self::store_shares::StoreShares;
use self::strategy::{ObjectPart, Strategy};
pub(crate) use self::unstored::{admit_connection, admit_posted};
pub(crate) use self::watcher::{FrameEncoder, Frames};
use crate::admission::{Admission, AdmissionMetrics, Handles, RESOURCE_QUOTA, WriteGuard};
use crate::authorization::{Authorizer, NodeRelations, WebhookAuthorizer};
use crate::faults::Faults;
use crate::metrics::RequestMetrics;
use crate::outbound::{Outbound, ReviewWebhook, ServiceResolver};
use crate::registry::kind_settings::{KindSettings, KindTable};
use crate::request::{Call, Verb};
use crate::resources::{Lister, ResourceIndex, ResourceRow, failure};
use crate::simulated::SimulatedServices;
use crate::storage::{Encryption, Storage, StorageError};

/// The registry's configuration.
#[derive(Clone)]
pub struct Config {
    /// The ranges of cluster IPs.
    pub service_ranges: ServiceRanges,
    /// The range of node ports.
    pub node_ports: RangeInclusive<u16>,
    /// The built-in resources and fields to serve.
    pub served_apis: ServedApis,
    /// The Event TTL, in seconds.
    pub event_ttl_s: i64,
    /// Bytes of past events that one kind's watch cache keeps for watches that resume. A large kind keeps
    /// more: up to an eighth of the size of its objects.
    pub history_bytes_per_kind: usize,
    /// What one tenant may put into the store.
    pub store_shares: StoreShares,
    /// The kubelet client, through which webhooks behind Services are reached.
    pub kubelets: Option<crate::outbound::kubelet::Kubelets>,
    /// The front-proxy client certificate, presented to extension servers.
    pub front_proxy: Option<Arc<Identity>>,
    /// Which kinds are encrypted in the store.
    pub encryption: Encryption,
    /// Fault injection for tests.
    pub faults: Option<Faults>,
    /// Whether to serve `apps.coracle.dev` and `upgrade.coracle.dev`.
    pub has_apps: bool,
    /// Admission plugins that do not run.
    pub disabled_admission_plugins: Vec<String>,
    /// Whether to calculate the status of a new ResourceQuota. A quota without a status is not enforced.
    pub initializes_quotas: bool,
    /// A further check of writes.
    pub write_guard: Option<Arc<dyn WriteGuard>>,
    /// Authorizes every request.
    pub always_allow: bool,
    /// The Services whose webhooks and APIServices are skipped.
    pub simulated_services: SimulatedServices,
    /// The authorization webhook, consulted when no role allows a request.
    pub(crate) authorization_webhook: Option<ReviewWebhook>,
}

impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config").field("service_ranges", &self.service_ranges).finish_non_exhaustive()
    }
}

/// The default Event TTL, in seconds.
pub const EVENT_TTL_S: i64 = 3600;

impl Default for Config {
    fn default() -> Self {
        Self {
            service_ranges: coracle_objects::cluster_defaults::SERVICE_CIDR.into(),
            node_ports: 30_000..=32_767,
            served_apis: ServedApis::default(),
            event_ttl_s: EVENT_TTL_S,
            history_bytes_per_kind: 4 * 1024 * 1024,
            store_shares: StoreShares::default(),
            kubelets: None,
            front_proxy: None,
            encryption: Encryption::default(),
            faults: None,
            disabled_admission_plugins: crate::admission::opt_in_admission_plugins(),
            has_apps: false,
            initializes_quotas: true,
            write_guard: None,
            always_allow: false,
            simulated_services: SimulatedServices::default(),
            authorization_webhook: None,
        }
    }
}

/// Why the registry could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A store request failed.
    #[error("failed to read {what} from the store")]
    Store {
        /// What was read.
        what: &'static str,
        /// The store's error.
        #[source]
        source: StorageError,
    },
    /// Encryption keys could not be obtained from a KMS plugin.
    #[error("failed to load encryption keys: {message}")]
    Keys {
        /// The KMS error.
        message: String,
    },
    /// A stored custom resource definition or Service could not be read.
    #[error("failed to decode stored {what}: {message}")]
    Object {
        /// Its resource.
        what: &'static str,
        /// The error message.
        message: String,
    },
}

/// The registry; clones share everything.
#[derive(Clone)]
pub struct Registry(Arc<Inner>);

/// The state behind every clone of a [`Registry`]. The state of a single kind belongs in its [`Strategy`].
struct Inner {
    kinds: KindTable,
    storage: Storage,
    lister: Lister,
    index: Arc<ArcSwap<ResourceIndex>>,
    /// Signaled whenever the index is replaced.
    index_changes: tokio::sync::watch::Sender<()>,
    admission: Admission,
    authorizer: Authorizer,
    rbac_index: Arc<RwLock<rbac::Index>>,
    outbound: Outbound,
    encryption: Encryption,
    faults: Option<Faults>,
    /// Whether writes are charged to quotas.
    charges_quotas: bool,
    /// See [`Config::initializes_quotas`].
    initializes_quotas: bool,
    recent_writes: recent_writes::RecentWrites,
    event_leases: event_ttl::EventLeases,
    store_usage: store_shares::StoreUsage,
    request_metrics: RequestMetrics,
}

impl Registry {
    /// A registry over `kv` that serves the built-in kinds. Nothing is read yet: call
    /// [`Registry::start`].
    #[must_use]
    pub fn new(kv: Arc<dyn Kv>, config: Config) -> Self {
        let kinds = KindTable::new(kinds::KINDS, &config);
        let index = ResourceIndex::with_builtins(config.served_apis, &config.encryption);
        let index = Arc::new(ArcSwap::from_pointee(index));
        let storage = Storage::new(kv, config.history_bytes_per_kind);
        let lister = Lister::new(storage.clone(), index.clone());
        let event_leases = event_ttl::EventLeases::new(config.event_ttl_s);
        let resolver = ServiceResolver::new(lister.clone(), config.kubelets, config.front_proxy);
        let outbound = Outbound::new(resolver, config.simulated_services);
        let webhook =
            config.authorization_webhook.map(|remote| WebhookAuthorizer::new(remote, outbound.clone()));
        let rbac_index = Arc::new(RwLock::new(rbac::Index::default()));
        let relations = NodeRelations::new(storage.caches.clone());
        let authorizer = Authorizer::new(rbac_index.clone(), relations, webhook, config.always_allow);
        let handles = Handles {
            lister: lister.clone(),
            authorizer: authorizer.clone(),
            outbound: outbound.clone(),
            faults: config.faults.as_ref().map(Faults::webhook_faults),
            write_guard: config.write_guard,
            metrics: AdmissionMetrics::default(),
        };
        if config.has_apps {
            let rows = custom::embedded_rows(&config.encryption, &outbound);
            index.store(Arc::new(index.load().with_rows(rows)));
        }
        let admission = Admission::standard(handles, &config.disabled_admission_plugins);
        Self(Arc::new(Inner {
            kinds,
            storage,
            lister,
            index,
            index_changes: tokio::sync::watch::Sender::default(),
            outbound,
            encryption: config.encryption,
            faults: config.faults,
            admission,
            authorizer,
            rbac_index,
            initializes_quotas: config.initializes_quotas,
            charges_quotas: !config.disabled_admission_plugins.iter().any(|name| name == RESOURCE_QUOTA),
            recent_writes: recent_writes::RecentWrites::default(),
            event_leases,
            store_usage: store_shares::StoreUsage::new(config.store_shares),
            request_metrics: RequestMetrics::default(),
        }))
    }

    /// Starts the feed of the watch caches, then the strategy of each kind. When it returns the registry
    /// serves; its tasks end with `shutdown`.
    ///
    /// # Errors
    /// [`StartError`] if the store fails.
    pub async fn start(&self, shutdown: CancellationToken) -> Result<(), StartError> {
        key_rotation::start_key_refresh(self, shutdown.clone()).await?;
        let started = self.0.storage.caches.start(shutdown.clone()).await;
        started.map_err(|source| StartError::Store {
            what: "the initial watch revision",
            source: source.into(),
        })?;
        for strategy in self.0.kinds.all_strategies() {
            strategy.start(self, shutdown.clone()).await?;
        }
        let registry = self.clone();
        tokio::spawn(async move {
            for strategy in registry.0.kinds.all_strategies() {
                strategy.post_start(&registry).await;
            }
            key_rotation::reencrypt_all(&registry).await;
        });
        Ok(())
    }

    fn settings(&self, row: &ResourceRow) -> &'static KindSettings {
        self.0.kinds.settings(&row.stored)
    }

    fn strategy(&self, row: &ResourceRow) -> &dyn Strategy {
        self.0.kinds.strategy(&row.stored)
    }

    /// Reads objects of any kind for internal lookups.
    pub(crate) fn lister(&self) -> &Lister {
        &self.0.lister
    }

    /// Calls webhooks and extension servers.
    pub(crate) fn outbound(&self) -> &Outbound {
        &self.0.outbound
    }

    /// The authorizer.
    pub(crate) fn authorizer(&self) -> &Authorizer {
        &self.0.authorizer
    }

    /// The roles and bindings that the authorizer reads, for the informer to update.
    pub(crate) fn rbac_index(&self) -> &Arc<RwLock<rbac::Index>> {
        &self.0.rbac_index
    }

    /// A snapshot of the served resources: built-in kinds and established custom resources.
    #[must_use]
    pub fn resources(&self) -> Arc<ResourceIndex> {
        self.0.index.load_full()
    }

    /// Subscribes to changes of [`Registry::resources`].
    pub(crate) fn index_changes(&self) -> tokio::sync::watch::Receiver<()> {
        self.0.index_changes.subscribe()
    }

    /// Handles one request for a resource or subresource: create, get, list, watch, update, patch, delete or
    /// deletecollection.
    ///
    /// # Errors
    /// A `Status` with kube-apiserver's code, reason and wording.
    pub(crate) async fn handle(&self, call: &Call) -> Result<Reply, Status> {
        let index = self.resources();
        let info = &call.info;
        let row =
            index.find(&info.group, &info.version, &info.plural).ok_or_else(failure::resource_not_found)?;
        // Subresources have no further path. Those that do, such as `proxy`, are routed elsewhere.
        if info.rest.iter().any(|segment| !segment.is_empty()) {
            return Err(failure::resource_not_found());
        }
        match info.subresource.as_deref() {
            None => self.handle_object(row, call).await,
            Some(subresource) => {
                let subresource = row.resource.subresource(subresource);
                let subresource =
                    subresource.ok_or_else(|| failure::no_such_subresource(row, info.name.as_deref()))?;
                if !subresource.verbs.iter().any(|verb| verb == info.verb.as_str()) {
                    return Err(failure::no_such_verb(row, info.verb));
                }
                self.handle_subresource(row, subresource, call).await
            }
        }
    }

    async fn handle_object(&self, row: &Arc<ResourceRow>, call: &Call) -> Result<Reply, Status> {
        let verb = call.info.verb;
        let named = call.info.name.is_some();
        let fits = match verb {
            Verb::Create => !named,
            Verb::Update | Verb::Patch if row.is_custom() && !named => {
                return Err(Status::bad_request("name must be provided"));
            }
            Verb::Update | Verb::Patch => named,
            _ => true,
        };
        if !fits || !row.resource.has_verb(verb.as_str()) {
            return Err(failure::no_such_verb(row, verb));
        }
        // Writes and watches are boxed to keep the future of reads small.
        match verb {
            // Reviews are handled before they get here.
            _ if !row.resource.is_stored() => match self.handle_virtual(row, None, call) {
                Some(reply) => reply.await,
                None => Err(failure::resource_not_found()),
            },
            Verb::List => self.list(row, call).await,
            Verb::Get => self.get(row, call).await,
            Verb::Watch => Box::pin(self.watch(row, call)).await,
            Verb::Create => Box::pin(self.create(row, call)).await,
            Verb::Update => Box::pin(self.update(row, call, ObjectPart::Object)).await,
            Verb::Patch => Box::pin(self.patch(row, call, ObjectPart::Object)).await,
            Verb::Delete => Box::pin(self.delete(row, call)).await,
            Verb::DeleteCollection => Box::pin(self.delete_collection(row, call)).await,
            _ => Err(Status::method_unknown()),
        }
    }

    async fn handle_subresource(
        &self,
        row: &Arc<ResourceRow>,
        subresource: &Subresource,
        call: &Call,
    ) -> Result<Reply, Status> {
        let scope = match &*subresource.name {
            "scale" => return Box::pin(scale::handle(self, row, call)).await,
            "status" => ObjectPart::Status,
            name => match self.settings(row).update_subresource(name) {
                Some(name) => ObjectPart::Subresource(name),
                // Streaming subresources (log, exec, proxy) are handled elsewhere.
                None => match self.handle_virtual(row, Some(subresource), call) {
                    Some(reply) => return reply.await,
                    None => return Err(failure::resource_not_found()),
                },
            },
        };
        match call.info.verb {
            Verb::Get => self.get(row, call).await,
            Verb::Update => Box::pin(self.update(row, call, scope)).await,
            Verb::Patch => Box::pin(self.patch(row, call, scope)).await,
            _ => Err(Status::method_unknown()),
        }
    }

    /// Dispatches to the kind's handler for a resource or subresource without storage, if it has one.
    fn handle_virtual<'a>(
        &'a self,
        row: &'a Arc<ResourceRow>,
        subresource: Option<&'a Subresource>,
        call: &'a Call,
    ) -> Option<BoxFuture<'a, Result<Reply, Status>>> {
        self.strategy(row).handle_virtual(self, row, subresource, call)
    }
}

/// Whether an immediate deletion returns the object instead of a Status.
pub(crate) fn returns_deleted_object(resource: &Resource) -> bool {
    kind_settings::find(kinds::KINDS, &resource.group, &resource.plural).return_deleted_object
}
