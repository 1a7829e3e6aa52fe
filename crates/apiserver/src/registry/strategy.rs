//! What the generic registry must know of single kinds, in one table.
//!
//! What follows from an object alone is in `coracle_machinery::kinds`. A kind stands here for one of the settings
//! of [`KindSettings`], or because its writes need more than the object: the requester, the clock, state of this
//! server, or other keys of the store. Then it has a [`Strategy`], in a file of its own. The settings have the names
//! that they have in `k8s.io/apiserver/pkg/registry`.

use std::sync::Arc;

use async_trait::async_trait;
use coracle_api::resource::Subresource;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use futures::future::BoxFuture;
use jiff::Timestamp;
use serde_json::Value;

use crate::registry::change::ObjectPart;
use crate::registry::delete::DeleteAction;
use crate::registry::options::DeleteOptions;
use crate::registry::services::{self, Reservation};
use crate::registry::{
    Registry, Reply, addresses, binding, components, csr, custom, jobs, namespaces, pods, priority_classes,
    quotas, resource_slices, secrets,
};
use crate::request::Call;
use crate::resources::{ResourceRow, StoredKind};
use crate::storage::{ObjectKey, Transaction};

/// What becomes of an object's dependents when a deletion does not say.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GarbageCollection {
    /// They are deleted afterwards.
    DeleteDependents,
    /// They stay, without owner.
    OrphanDependents,
    /// There never are any.
    Unsupported,
}

/// How the generic registry treats the objects of a kind.
pub(crate) struct KindSettings {
    group: &'static str,
    plural: &'static str,
    /// Whether a PUT creates an object that is not there.
    pub(crate) allow_create_on_update: bool,
    /// Whether an update need not say which resourceVersion it replaces.
    pub(crate) allow_unconditional_update: bool,
    /// Whether an immediate deletion answers with the object instead of a Status.
    pub(crate) return_deleted_object: bool,
    pub(crate) garbage_collection: GarbageCollection,
    /// Whether objects go by themselves after a while.
    pub(crate) has_ttl: bool,
    /// Whether a write is seldom followed at once by another of the same object, so that its value is not worth keeping.
    pub(crate) is_seldom_rewritten: bool,
    /// Whether the admission of other objects reads the kind. It does not wait for the newest state: who writes one of
    /// these waits until the cache has it.
    pub(crate) is_read_by_admission: bool,
    pub(crate) strategy: &'static dyn Strategy,
}

/// What the writes of a kind need beside the object. The defaults are those of ordinary kinds.
#[async_trait]
pub(crate) trait Strategy: Send + Sync {
    /// Completes a new object after admission.
    fn prepare_for_create(&self, _object: &mut Value, _user: &UserInfo) {}

    /// Completes an object of which `part` was written.
    fn prepare_for_update(&self, _part: ObjectPart, _new: &mut Value, _old: &Value) {}

    /// What a client that writes the object is to be told.
    fn warnings(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// Whether a creation may meet another master's, which is no fault of the client.
    fn may_conflict(&self) -> bool {
        false
    }

    /// Takes from this server's stock what the change from `old` to `new` needs; without `new` the object is
    /// deleted.
    ///
    /// # Errors
    /// When there is nothing left.
    async fn reserve(
        &self,
        _registry: &Registry,
        _old: Option<&Value>,
        _new: Option<&mut Value>,
        _dry_run: bool,
    ) -> Result<Option<Reservation>, Status> {
        Ok(None)
    }

    /// Adds to the transaction that changes the object from `old` to `new` what must be written with it.
    ///
    /// # Errors
    /// When that cannot be made.
    fn extend_transaction(
        &self,
        _registry: &Registry,
        _old: Option<&Value>,
        _new: Option<&Value>,
        _transaction: &mut Transaction,
    ) -> Result<(), Status> {
        Ok(())
    }

    /// Follows up on a write that is done; `new` is `None` after a deletion.
    async fn after_write(&self, _registry: &Registry, _key: &ObjectKey, _new: Option<&Value>) {}

    /// Refuses the deletion of what a cluster cannot do without.
    ///
    /// # Errors
    /// 403.
    fn check_delete(&self, _name: &str) -> Result<(), Status> {
        Ok(())
    }

    /// What a deletion means, where the kind has a say in it; otherwise `None`.
    fn begin_delete(&self, _object: &mut Value, _now: Timestamp) -> Option<DeleteAction> {
        None
    }

    /// How long the object has to end by itself, in seconds; `None` for kinds that are not deleted gracefully.
    fn grace_period_s(&self, _object: &Value, _options: &DeleteOptions) -> Option<i64> {
        None
    }

    /// Whether nothing of the kind's own holds an object that is to go.
    fn is_finalized(&self, _object: &Value) -> bool {
        true
    }

    /// What a client that deletes the object is to be told.
    fn warnings_on_delete(&self, _options: &DeleteOptions) -> Vec<String> {
        Vec::new()
    }

    /// Answers calls on what is not stored: a resource (without `subresource`) or a subresource that only acts.
    fn handle_virtual<'a>(
        &self,
        _registry: &'a Registry,
        _row: &'a Arc<ResourceRow>,
        _subresource: Option<&'a Subresource>,
        _call: &'a Call,
    ) -> Option<BoxFuture<'a, Result<Reply, Status>>> {
        None
    }
}

/// That of ordinary kinds.
struct DefaultStrategy;

impl Strategy for DefaultStrategy {}

static DEFAULT_SETTINGS: KindSettings = kind("", "");

const fn kind(group: &'static str, plural: &'static str) -> KindSettings {
    KindSettings {
        group,
        plural,
        allow_create_on_update: false,
        allow_unconditional_update: true,
        return_deleted_object: false,
        garbage_collection: GarbageCollection::DeleteDependents,
        has_ttl: false,
        is_seldom_rewritten: false,
        is_read_by_admission: false,
        strategy: &DefaultStrategy,
    }
}

impl KindSettings {
    const fn created_on_update(mut self) -> Self {
        self.allow_create_on_update = true;
        self
    }

    const fn updated_conditionally(mut self) -> Self {
        self.allow_unconditional_update = false;
        self
    }

    const fn returned_when_deleted(mut self) -> Self {
        self.return_deleted_object = true;
        self
    }

    const fn gc_policy(mut self, policy: GarbageCollection) -> Self {
        self.garbage_collection = policy;
        self
    }

    const fn with_ttl(mut self) -> Self {
        self.has_ttl = true;
        self.seldom_rewritten()
    }

    const fn seldom_rewritten(mut self) -> Self {
        self.is_seldom_rewritten = true;
        self
    }

    const fn read_by_admission(mut self) -> Self {
        self.is_read_by_admission = true;
        self
    }

    const fn with(mut self, strategy: &'static dyn Strategy) -> Self {
        self.strategy = strategy;
        self
    }
}

const ADMISSION: &str = "admissionregistration.k8s.io";
const RBAC: &str = "rbac.authorization.k8s.io";
const DEVICES: &str = "resource.k8s.io";
const STORAGE: &str = "storage.k8s.io";

/// Every kind that is not ordinary.
static KINDS: &[KindSettings] = &[
    kind("", "bindings").with(&binding::BindingStrategy),
    kind("", "componentstatuses").with(&components::ComponentStatusStrategy),
    kind("", "endpoints").created_on_update(),
    kind("", "events").created_on_update().gc_policy(GarbageCollection::Unsupported).with_ttl(),
    kind("", "limitranges").created_on_update().read_by_admission(),
    kind("", "namespaces").read_by_admission().with(&namespaces::NamespaceStrategy),
    kind("", "persistentvolumeclaims").returned_when_deleted(),
    kind("", "persistentvolumes").returned_when_deleted(),
    kind("", "pods").returned_when_deleted().with(&pods::PodStrategy),
    kind("", "podtemplates").returned_when_deleted(),
    kind("", "replicationcontrollers").gc_policy(GarbageCollection::OrphanDependents),
    kind("", "resourcequotas").returned_when_deleted().read_by_admission().with(&quotas::QuotaStrategy),
    kind("", "secrets").with(&secrets::SecretStrategy),
    kind("", "serviceaccounts").returned_when_deleted().read_by_admission(),
    kind("", "services").created_on_update().returned_when_deleted().with(&services::ServiceStrategy),
    kind("admission.coracle.dev", "wasmadmissionpolicies").read_by_admission(),
    kind(ADMISSION, "mutatingadmissionpolicies").updated_conditionally().read_by_admission(),
    kind(ADMISSION, "mutatingadmissionpolicybindings").updated_conditionally().read_by_admission(),
    kind(ADMISSION, "mutatingwebhookconfigurations").updated_conditionally().read_by_admission(),
    kind(ADMISSION, "validatingadmissionpolicies").updated_conditionally().read_by_admission(),
    kind(ADMISSION, "validatingadmissionpolicybindings").updated_conditionally().read_by_admission(),
    kind(ADMISSION, "validatingwebhookconfigurations").updated_conditionally().read_by_admission(),
    kind("apiextensions.k8s.io", "customresourcedefinitions")
        .updated_conditionally()
        .seldom_rewritten()
        .with(&custom::DefinitionStrategy),
    kind("apiregistration.k8s.io", "apiservices").updated_conditionally(),
    kind("batch", "jobs").gc_policy(GarbageCollection::OrphanDependents).with(&jobs::JobStrategy),
    kind("certificates.k8s.io", "certificatesigningrequests").with(&csr::CertificateSigningRequestStrategy),
    kind("coordination.k8s.io", "leases").created_on_update().updated_conditionally().seldom_rewritten(),
    kind("networking.k8s.io", "ingressclasses").read_by_admission(),
    kind("networking.k8s.io", "ipaddresses").with(&addresses::IpAddressStrategy),
    kind("node.k8s.io", "runtimeclasses").updated_conditionally().read_by_admission(),
    kind("policy", "poddisruptionbudgets").updated_conditionally(),
    kind(RBAC, "clusterrolebindings").created_on_update(),
    kind(RBAC, "clusterroles").created_on_update(),
    kind(RBAC, "rolebindings").created_on_update(),
    kind(RBAC, "roles").created_on_update(),
    kind(DEVICES, "deviceclasses").returned_when_deleted(),
    kind(DEVICES, "resourceclaims").returned_when_deleted(),
    kind(DEVICES, "resourceclaimtemplates").returned_when_deleted(),
    kind(DEVICES, "resourceslices").returned_when_deleted().with(&resource_slices::ResourceSliceStrategy),
    kind("scheduling.k8s.io", "priorityclasses")
        .read_by_admission()
        .with(&priority_classes::PriorityClassStrategy),
    kind(STORAGE, "csidrivers").updated_conditionally().returned_when_deleted(),
    kind(STORAGE, "csinodes").updated_conditionally().returned_when_deleted(),
    kind(STORAGE, "csistoragecapacities").updated_conditionally(),
    kind(STORAGE, "storageclasses").returned_when_deleted().read_by_admission(),
    kind(STORAGE, "volumeattachments").updated_conditionally().returned_when_deleted(),
    kind(STORAGE, "volumeattributesclasses").returned_when_deleted(),
];

/// The settings of a kind, which keeps their place: every write asks several times.
pub(crate) fn of(kind: &StoredKind) -> &'static KindSettings {
    settings_at(*kind.settings_index.get_or_init(|| position(&kind.group, &kind.plural)))
}

/// The settings of the kind with this resource.
pub(crate) fn find(group: &str, plural: &str) -> &'static KindSettings {
    settings_at(position(group, plural))
}

fn position(group: &str, plural: &str) -> Option<usize> {
    KINDS.iter().position(|one| one.plural == plural && one.group == group)
}

fn settings_at(position: Option<usize>) -> &'static KindSettings {
    position.and_then(|at| KINDS.get(at)).unwrap_or(&DEFAULT_SETTINGS)
}
