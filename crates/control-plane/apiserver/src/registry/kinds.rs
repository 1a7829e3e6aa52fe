//! Per-kind settings and strategies of the generic registry, in one table.
//!
//! Rules that depend only on the object are in `coracle_api_semantics::kinds`. A kind is listed here if it has
//! non-default [`KindSettings`], or if its writes need the user, the clock, server state or other store keys.
//! In that case it has a [`Strategy`] in its own file, which owns that state, and its line here has the
//! constructor. Settings are named as in `k8s.io/apiserver/pkg/registry`.

use crate::registry::kind_settings::{DefaultObject, GarbageCollection, KindSettings, ResetPhase, kind};
use crate::registry::permissions::{devices, grants, parameters, pod_certificates};
use crate::registry::{
    binding, components, csr, custom, device_taints, jobs, limit_ranges, namespaces, persistent_volumes,
    pods, priority_classes, quotas, secrets, services,
};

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
        .with(|_| Box::new(custom::DefinitionStrategy::default())),
    kind("", "bindings").with(|_| Box::new(binding::BindingStrategy)),
    kind("", "componentstatuses").with(|_| Box::new(components::ComponentStatusStrategy)),
    kind("", "configmaps").preserving(DefaultObject::InEveryNamespace("kube-root-ca.crt")),
    kind("", "endpoints").preserving(KUBERNETES_SERVICE).created_on_update(),
    kind("", "events").created_on_update().gc_policy(GarbageCollection::Unsupported).with_ttl(),
    kind("", "limitranges")
        .created_on_update()
        .read_by_admission()
        .with(|_| Box::new(limit_ranges::LimitRangeStrategy)),
    kind("", "namespaces")
        .updated_through(&["finalize"])
        .read_by_admission()
        .with(|_| Box::new(namespaces::NamespaceStrategy)),
    kind("", "persistentvolumeclaims").returned_when_deleted(),
    kind("", "persistentvolumes")
        .returned_when_deleted()
        .with(|_| Box::new(persistent_volumes::PersistentVolumeStrategy)),
    kind("", "pods")
        .updated_through(&["ephemeralcontainers", "resize"])
        .reset(ResetPhase::Last)
        .returned_when_deleted()
        .with(|_| Box::new(pods::PodStrategy)),
    kind("", "podtemplates").returned_when_deleted(),
    kind("", "replicationcontrollers").gc_policy(GarbageCollection::OrphanDependents),
    kind("", "resourcequotas")
        .returned_when_deleted()
        .read_by_admission()
        .with(|_| Box::new(quotas::QuotaStrategy::default())),
    kind("", "secrets").with(|_| Box::new(secrets::SecretStrategy)),
    kind("", "serviceaccounts")
        .preserving(DefaultObject::InEveryNamespace("default"))
        .returned_when_deleted()
        .read_by_admission(),
    kind("", "services")
        .reset(ResetPhase::OneByOne)
        .preserving(KUBERNETES_SERVICE)
        .created_on_update()
        .returned_when_deleted()
        .with(|config| Box::new(services::ServiceStrategy::new(config))),
    kind(ADMISSION, "mutatingadmissionpolicies")
        .updated_conditionally()
        .read_by_admission()
        .with(|_| Box::new(parameters::PolicyStrategy)),
    kind(ADMISSION, "mutatingadmissionpolicybindings")
        .updated_conditionally()
        .read_by_admission()
        .with(|_| Box::new(parameters::PolicyBindingStrategy { policies: "mutatingadmissionpolicies" })),
    kind(ADMISSION, "mutatingwebhookconfigurations").updated_conditionally().read_by_admission(),
    kind(ADMISSION, "validatingadmissionpolicies")
        .updated_conditionally()
        .read_by_admission()
        .with(|_| Box::new(parameters::PolicyStrategy)),
    kind(ADMISSION, "validatingadmissionpolicybindings")
        .updated_conditionally()
        .read_by_admission()
        .with(|_| Box::new(parameters::PolicyBindingStrategy { policies: "validatingadmissionpolicies" })),
    kind(ADMISSION, "validatingwebhookconfigurations").updated_conditionally().read_by_admission(),
    kind("apiregistration.k8s.io", "apiservices").updated_conditionally(),
    kind(coracle_apps_types::GROUP, "runs").without_field_tracking(),
    kind("batch", "jobs")
        .gc_policy(GarbageCollection::OrphanDependents)
        .with(|_| Box::new(jobs::JobStrategy)),
    kind("certificates.k8s.io", "certificatesigningrequests")
        .updated_through(&["approval"])
        .with(|_| Box::new(csr::CertificateSigningRequestStrategy)),
    kind("certificates.k8s.io", "clustertrustbundles").updated_conditionally(),
    kind("certificates.k8s.io", "podcertificaterequests")
        .updated_conditionally()
        .with(|_| Box::new(pod_certificates::PodCertificateRequestStrategy)),
    kind("coordination.k8s.io", "leases").created_on_update().updated_conditionally().seldom_rewritten(),
    kind("discovery.k8s.io", "endpointslices").preserving(KUBERNETES_SERVICE),
    kind("networking.k8s.io", "ingressclasses").read_by_admission(),
    kind("networking.k8s.io", "ipaddresses").with(|_| Box::new(services::IpAddressStrategy)),
    kind("node.k8s.io", "runtimeclasses").updated_conditionally().read_by_admission(),
    kind("policy", "poddisruptionbudgets").updated_conditionally(),
    kind(RBAC, "clusterrolebindings").created_on_update().with(|_| Box::new(grants::RoleBindingStrategy)),
    kind(RBAC, "clusterroles").created_on_update().with(|_| Box::new(grants::RoleStrategy)),
    kind(RBAC, "rolebindings").created_on_update().with(|_| Box::new(grants::RoleBindingStrategy)),
    kind(RBAC, "roles").created_on_update().with(|_| Box::new(grants::RoleStrategy)),
    kind(DEVICES, "deviceclasses").returned_when_deleted(),
    kind(DEVICES, "devicetaintrules")
        .returned_when_deleted()
        .with(|_| Box::new(device_taints::DeviceTaintRuleStrategy)),
    kind(DEVICES, "resourceclaims")
        .returned_when_deleted()
        .with(|_| Box::new(devices::ResourceClaimStrategy)),
    kind(DEVICES, "resourceclaimtemplates")
        .returned_when_deleted()
        .with(|_| Box::new(devices::ResourceClaimTemplateStrategy)),
    kind(DEVICES, "resourceslices")
        .returned_when_deleted()
        .with(|_| Box::new(device_taints::ResourceSliceStrategy)),
    kind("scheduling.k8s.io", "priorityclasses")
        .read_by_admission()
        .with(|_| Box::new(priority_classes::PriorityClassStrategy)),
    kind("storagemigration.k8s.io", "storageversionmigrations").updated_conditionally(),
    kind(STORAGE, "csidrivers").updated_conditionally().returned_when_deleted(),
    kind(STORAGE, "csinodes").updated_conditionally().returned_when_deleted(),
    kind(STORAGE, "csistoragecapacities").updated_conditionally(),
    kind(STORAGE, "storageclasses").returned_when_deleted().read_by_admission(),
    kind(STORAGE, "volumeattachments").updated_conditionally().returned_when_deleted(),
    kind(STORAGE, "volumeattributesclasses").returned_when_deleted(),
];

#[cfg(test)]
mod tests {
    use super::*;

    fn start_position(plural: &str) -> usize {
        KINDS.iter().position(|kind| kind.plural == plural).unwrap()
    }

    #[test]
    fn definitions_complete_the_index_before_other_strategies_start() {
        assert_eq!(start_position("customresourcedefinitions"), 0);
    }

    #[test]
    fn subresources_that_discovery_offers_for_updates_are_listed() {
        for resource in coracle_api::resource::builtin() {
            let settings = crate::registry::kind_settings::find(KINDS, &resource.group, &resource.plural);
            for sub in resource.subresources.iter().filter(|sub| sub.name != "status") {
                let updates_object =
                    sub.kind == resource.kind && sub.verbs.iter().any(|verb| verb == "update");
                let is_listed = settings.update_subresource(&sub.name).is_some();
                assert_eq!(is_listed, updates_object, "{}/{}", resource.plural, sub.name);
            }
        }
    }

    #[test]
    fn services_claim_their_addresses_before_ip_addresses_are_repaired() {
        assert!(start_position("services") < start_position("ipaddresses"));
    }
}
