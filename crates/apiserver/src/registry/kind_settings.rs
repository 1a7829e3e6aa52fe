//! Per-kind settings and strategies of the generic registry, in one table.
//!
//! Rules that depend only on the object are in `coracle_machinery::kinds`. A kind is listed here if it has
//! non-default [`KindSettings`], or if its writes need the user, the clock, server state or other store keys.
//! In that case it has a [`Strategy`] in its own file. Settings are named as in
//! `k8s.io/apiserver/pkg/registry`.

use crate::registry::strategy::Strategy;
use crate::registry::{
    addresses, binding, components, csr, custom, jobs, namespaces, pods, priority_classes, quotas,
    resource_slices, secrets, services,
};
use crate::resources::StoredKind;

/// The default propagation policy of a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GarbageCollection {
    /// They are deleted afterwards.
    DeleteDependents,
    /// They stay, without owner.
    OrphanDependents,
    /// The kind has no dependents.
    Unsupported,
}

/// When and how a namespace reset deletes the objects of a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResetPhase {
    /// First and one by one, so that the strategy releases their allocations.
    OneByOne,
    /// By key range.
    Bulk,
    /// By key range after all others, so that controllers see the owners' deletion first.
    Last,
}

/// The name of the object of a kind that the cluster creates itself, and that a namespace reset preserves.
#[derive(Debug, Clone, Copy)]
pub(crate) enum DefaultObject {
    /// Each namespace has one.
    InEveryNamespace(&'static str),
    /// Only the namespace `default` has one.
    InDefaultNamespace(&'static str),
}

/// How the generic registry treats the objects of a kind.
pub(crate) struct KindSettings {
    pub(crate) group: &'static str,
    pub(crate) plural: &'static str,
    /// Whether a PUT creates an object that is not there.
    pub(crate) allow_create_on_update: bool,
    /// Whether an update may omit the resourceVersion.
    pub(crate) allow_unconditional_update: bool,
    /// Whether an immediate deletion returns the object instead of a Status.
    pub(crate) return_deleted_object: bool,
    pub(crate) garbage_collection: GarbageCollection,
    /// Whether objects expire.
    pub(crate) has_ttl: bool,
    /// Whether back-to-back writes of an object are rare, so that caching its parsed value does not pay.
    pub(crate) is_seldom_rewritten: bool,
    /// Whether admission reads this kind. It reads from the cache without waiting, so writers wait for the
    /// cache instead.
    pub(crate) is_read_by_admission: bool,
    pub(crate) reset_phase: ResetPhase,
    pub(crate) default_object: Option<DefaultObject>,
    pub(crate) strategy: &'static dyn Strategy,
}

/// The strategy of ordinary kinds.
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
        reset_phase: ResetPhase::Bulk,
        default_object: None,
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

    const fn reset(mut self, phase: ResetPhase) -> Self {
        self.reset_phase = phase;
        self
    }

    const fn preserving(mut self, object: DefaultObject) -> Self {
        self.default_object = Some(object);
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
/// The API server's own Service and its endpoints.
const KUBERNETES_SERVICE: DefaultObject = DefaultObject::InDefaultNamespace("kubernetes");

/// Every kind with non-default settings.
///
/// Strategies start in this order. CRDs come first, since they complete the resource index, and Services must
/// precede IPAddresses, which are repaired from them.
pub(super) static KINDS: &[KindSettings] = &[
    kind("apiextensions.k8s.io", "customresourcedefinitions")
        .updated_conditionally()
        .seldom_rewritten()
        .with(&custom::DefinitionStrategy),
    kind("", "bindings").with(&binding::BindingStrategy),
    kind("", "componentstatuses").with(&components::ComponentStatusStrategy),
    kind("", "configmaps").preserving(DefaultObject::InEveryNamespace("kube-root-ca.crt")),
    kind("", "endpoints").preserving(KUBERNETES_SERVICE).created_on_update(),
    kind("", "events").created_on_update().gc_policy(GarbageCollection::Unsupported).with_ttl(),
    kind("", "limitranges").created_on_update().read_by_admission(),
    kind("", "namespaces").read_by_admission().with(&namespaces::NamespaceStrategy),
    kind("", "persistentvolumeclaims").returned_when_deleted(),
    kind("", "persistentvolumes").returned_when_deleted(),
    kind("", "pods").reset(ResetPhase::Last).returned_when_deleted().with(&pods::PodStrategy),
    kind("", "podtemplates").returned_when_deleted(),
    kind("", "replicationcontrollers").gc_policy(GarbageCollection::OrphanDependents),
    kind("", "resourcequotas").returned_when_deleted().read_by_admission().with(&quotas::QuotaStrategy),
    kind("", "secrets").with(&secrets::SecretStrategy),
    kind("", "serviceaccounts")
        .preserving(DefaultObject::InEveryNamespace("default"))
        .returned_when_deleted()
        .read_by_admission(),
    kind("", "services")
        .reset(ResetPhase::OneByOne)
        .preserving(KUBERNETES_SERVICE)
        .created_on_update()
        .returned_when_deleted()
        .with(&services::ServiceStrategy),
    kind("admission.coracle.dev", "wasmadmissionpolicies").read_by_admission(),
    kind(ADMISSION, "mutatingadmissionpolicies").updated_conditionally().read_by_admission(),
    kind(ADMISSION, "mutatingadmissionpolicybindings").updated_conditionally().read_by_admission(),
    kind(ADMISSION, "mutatingwebhookconfigurations").updated_conditionally().read_by_admission(),
    kind(ADMISSION, "validatingadmissionpolicies").updated_conditionally().read_by_admission(),
    kind(ADMISSION, "validatingadmissionpolicybindings").updated_conditionally().read_by_admission(),
    kind(ADMISSION, "validatingwebhookconfigurations").updated_conditionally().read_by_admission(),
    kind("apiregistration.k8s.io", "apiservices").updated_conditionally(),
    kind("batch", "jobs").gc_policy(GarbageCollection::OrphanDependents).with(&jobs::JobStrategy),
    kind("certificates.k8s.io", "certificatesigningrequests").with(&csr::CertificateSigningRequestStrategy),
    kind("coordination.k8s.io", "leases").created_on_update().updated_conditionally().seldom_rewritten(),
    kind("discovery.k8s.io", "endpointslices").preserving(KUBERNETES_SERVICE),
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

/// A kind's settings. The table index is cached, since each write looks it up several times.
pub(crate) fn settings_of(kind: &StoredKind) -> &'static KindSettings {
    settings_at(*kind.settings_index.get_or_init(|| position(&kind.group, &kind.plural)))
}

/// The settings of the kind with this resource.
pub(crate) fn find_settings(group: &str, plural: &str) -> &'static KindSettings {
    settings_at(position(group, plural))
}

fn position(group: &str, plural: &str) -> Option<usize> {
    KINDS.iter().position(|one| one.plural == plural && one.group == group)
}

fn settings_at(position: Option<usize>) -> &'static KindSettings {
    position.and_then(|at| KINDS.get(at)).unwrap_or(&DEFAULT_SETTINGS)
}
