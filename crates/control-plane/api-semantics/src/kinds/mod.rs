//! Per-kind behavior that a schema cannot express: computed defaults, server-set fields and validation. One
//! file per kind; a kind without a file gets only the generic rules.
//!
//! The API server calls [`prepare_create`], [`prepare_update`] and [`prepare_status`] to prepare an object for storage, and
//! [`validate_create`], [`validate_update`] and [`validate_status`] to validate it.

use crate::{check, metadata};
use std::borrow::Cow;

use coracle_api::{FieldErrors, Version, names};
use serde_json::Value;

mod apiservice;
mod clustertrustbundle;
mod config;
mod controllerrevision;
mod counts;
mod cronjob;
mod csi;
mod csr;
mod customresourcedefinition;
mod daemonset;
mod deployment;
mod dra;
mod endpoints;
mod endpointslice;
mod event;
mod expressions;
mod flow_fixed;
mod flowcontrol;
mod generic;
mod hpa;
mod ingress;
mod ingressclass;
mod ipaddress;
mod job;
mod lease;
mod lifecycle;
mod limitrange;
mod match_rules;
mod namespace;
mod naming;
mod networkpolicy;
mod node;
mod pdb;
mod persistentvolume;
mod persistentvolumeclaim;
mod pod;
mod podcertificaterequest;
mod policies;
mod policy_bindings;
mod priorityclass;
mod prioritylevel;
mod rbac;
mod replicaset;
mod resource;
mod resourcequota;
mod runtimeclass;
mod scale;
mod secret;
mod selector;
mod service;
mod serviceaccount;
mod statefulset;
mod storageclass;
mod storageversionmigration;
mod template;
mod tokenrequest;
mod webhooks;

pub use crate::metadata::clear_system_fields;
pub use customresourcedefinition::api_approval_condition;
pub use flow_fixed::fixed_flow_spec;
pub use lifecycle::{
    prepare_create, prepare_status, prepare_subresource, prepare_update, validate_create, validate_status,
    validate_subresource, validate_update,
};
pub use priorityclass::is_system_class;
pub use scale::{scale_of, set_scale, validate_scale, validate_scale_metadata};
pub use service::init_ip_families;

/// A kind's create and update strategy. The default methods suit a kind without custom rules.
pub trait Kind: Sync {
    /// Applies defaults that depend on other fields. Called on every write, and on reads of objects that an
    /// older version stored; must be idempotent.
    fn default(&self, _object: &mut Value) {}

    /// Sets the server-controlled fields of a new object; its status is already reset.
    fn prepare_create(&self, _object: &mut Value) {}

    /// Sets fields derived from a new object's name and UID, which the API server assigns after [`prepare_create`].
    fn derive_from_identity(&self, _object: &mut Value) {}

    /// Corrects the server-controlled fields of a new object that an older release computes differently.
    fn emulate_create(&self, _object: &mut Value, _release: Version) {}

    /// Returns the object as kube-apiserver sees it when it tracks field ownership, if that is different.
    fn view_for_ownership(&self, _object: &Value, _release: Version) -> Option<Value> {
        None
    }

    /// Fills in the fields that a new object gets only after validation.
    fn finish_create(&self, _object: &mut Value) {}

    /// Restores fields that clients may not change; the status is already the stored one.
    fn prepare_update(&self, _new: &mut Value, _old: &Value) {}

    /// Restores fields that a status update may not change; everything but metadata and status is already the
    /// stored one.
    fn prepare_status_update(&self, _new: &mut Value, _old: &Value) {}

    /// Restores fields that an update of another subresource, such as `resize`, may not change.
    fn prepare_subresource_update(&self, _subresource: &str, _new: &mut Value, _old: &Value) {}

    /// Validates an object's fields.
    fn validate(&self, _object: &Value, _errors: &mut FieldErrors) {}

    /// Validates an updated object's fields. May allow unchanged values that would now be rejected.
    fn validate_changed(&self, new: &Value, _old: &Value, errors: &mut FieldErrors) {
        self.validate(new, errors);
    }

    /// Additional validation on create.
    fn validate_create(&self, _object: &Value, _errors: &mut FieldErrors) {}

    /// Additional validation on update: rejects forbidden changes.
    fn validate_update(&self, _new: &Value, _old: &Value, _errors: &mut FieldErrors) {}

    /// Validates a status update.
    fn validate_status(&self, _new: &Value, _old: &Value, _errors: &mut FieldErrors) {}

    /// Validates an update of a subresource other than the status.
    fn validate_subresource_update(
        &self,
        _subresource: &str,
        _new: &Value,
        _old: &Value,
        _errors: &mut FieldErrors,
    ) {
    }

    /// The passes over a new object, in order; [`ValidationStep::Changes`] stands for the rules that only new objects
    /// have.
    fn create_validation_steps(&self) -> &'static [ValidationStep] {
        &[ValidationStep::Metadata, ValidationStep::Fields, ValidationStep::Changes]
    }

    /// The passes over an update, in order. kube-apiserver validates some things twice, and clients see every cause.
    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[ValidationStep::MetadataChanges, ValidationStep::Fields, ValidationStep::Changes]
    }

    /// Whether the status is written through a subresource only.
    fn has_status(&self) -> bool {
        false
    }

    /// Whether `metadata.generation` counts changes of the object.
    fn has_generation(&self) -> bool {
        false
    }

    /// Whether a write counts as a change for `metadata.generation`.
    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        new.get("spec") != old.get("spec")
    }

    /// Whether the generation also counts the changes that [`Kind::prepare_update`] undoes.
    fn counts_undone_changes(&self) -> bool {
        false
    }

    /// Validates a name. For a `generateName` prefix, a trailing dash has already been removed.
    ///
    /// Every name must also be a valid URL path segment, which is checked separately.
    fn name_errors(&self, name: &str) -> Vec<String> {
        names::dns1123_subdomain(name)
    }

    /// The fields besides `metadata.name` and `metadata.namespace` that field selectors know.
    fn field_names(&self) -> &'static [&'static str] {
        &[]
    }

    /// The paths that must be parsed to compute those fields.
    fn field_sources(&self) -> &'static [&'static str] {
        self.field_names()
    }

    /// The values of the selectable fields, in order.
    fn selectable_fields(&self, _object: &Value) -> Vec<(&'static str, String)> {
        Vec::new()
    }

    /// Maps a field selector name of this version to its name in the storage version's [`Kind::field_names`].
    fn stored_field<'a>(&self, name: &'a str) -> Cow<'a, str> {
        Cow::Borrowed(name)
    }

    /// Warnings for the client on create.
    fn warnings(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// Warnings for the client on update.
    fn warnings_on_update(&self, new: &Value, _old: &Value) -> Vec<String> {
        self.warnings(new)
    }

    /// Warnings for the client on a status update.
    fn warnings_on_status(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }
}

/// One pass of an object's validation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValidationStep {
    /// The new metadata, as if the object were new.
    Metadata,
    /// The metadata, compared with the old object's.
    MetadataChanges,
    /// The kind's field validation.
    Fields,
    /// Forbidden changes.
    Changes,
}

impl ValidationStep {
    /// Validates as on create.
    const AS_CREATE: &'static [Self] = &[Self::Metadata, Self::Fields];
    /// Validates as on create, then the changes.
    const AS_CREATE_THEN_CHANGES: &'static [Self] =
        &[Self::Metadata, Self::Fields, Self::MetadataChanges, Self::Changes];
    /// Like `AS_CREATE_THEN_CHANGES`, but validates the fields again along with the changes.
    const FIELDS_TWICE: &'static [Self] =
        &[Self::Metadata, Self::Fields, Self::MetadataChanges, Self::Fields, Self::Changes];
    /// Validates twice as on create, then the changes.
    const AS_CREATE_TWICE: &'static [Self] =
        &[Self::Metadata, Self::Fields, Self::Metadata, Self::Fields, Self::Changes];
}

/// Returns the strategy of a kind.
pub fn rules(group: &str, kind: &str) -> &'static dyn Kind {
    match (group, kind) {
        ("", "ConfigMap") => &config::ConfigMap,
        ("", "Endpoints") => &endpoints::Endpoints,
        ("", "Event") => &event::Event,
        ("", "LimitRange") => &limitrange::LimitRange,
        ("", "Namespace") => &namespace::Namespace,
        ("", "Node") => &node::Node,
        ("", "PersistentVolume") => &persistentvolume::PersistentVolume,
        ("", "PersistentVolumeClaim") => &persistentvolumeclaim::PersistentVolumeClaim,
        ("", "Pod") => &pod::Pod,
        ("", "PodTemplate") => &template::PodTemplate,
        ("", "ReplicationController") => &replicaset::ReplicationController,
        ("", "ResourceQuota") => &resourcequota::ResourceQuota,
        ("", "Secret") => &secret::Secret,
        ("", "Service") => &service::Service,
        ("", "ServiceAccount") => &serviceaccount::ServiceAccount,
        ("events.k8s.io", "Event") => &event::EventsV1Event,
        ("authentication.k8s.io", "TokenRequest") => &tokenrequest::TokenRequest,
        ("apps", "ControllerRevision") => &controllerrevision::ControllerRevision,
        ("apps", "DaemonSet") => &daemonset::DaemonSet,
        ("apps", "Deployment") => &deployment::Deployment,
        ("apps", "ReplicaSet") => &replicaset::ReplicaSet,
        ("apps", "StatefulSet") => &statefulset::StatefulSet,
        ("autoscaling", "HorizontalPodAutoscaler") => &hpa::HorizontalPodAutoscaler,
        ("batch", "CronJob") => &cronjob::CronJob,
        ("batch", "Job") => &job::Job,
        ("certificates.k8s.io", "CertificateSigningRequest") => &csr::CertificateSigningRequest,
        ("certificates.k8s.io", "ClusterTrustBundle") => &clustertrustbundle::ClusterTrustBundle,
        ("certificates.k8s.io", "PodCertificateRequest") => &podcertificaterequest::PodCertificateRequest,
        ("storagemigration.k8s.io", _) => &storageversionmigration::StorageVersionMigration,
        ("coordination.k8s.io", "Lease") => &lease::Lease,
        ("discovery.k8s.io", "EndpointSlice") => &endpointslice::EndpointSlice,
        ("node.k8s.io", "RuntimeClass") => &runtimeclass::RuntimeClass,
        ("policy", "PodDisruptionBudget") => &pdb::PodDisruptionBudget,
        ("rbac.authorization.k8s.io", "Role") => &rbac::ROLE,
        ("rbac.authorization.k8s.io", "ClusterRole") => &rbac::CLUSTER_ROLE,
        ("rbac.authorization.k8s.io", "RoleBinding") => &rbac::ROLE_BINDING,
        ("rbac.authorization.k8s.io", "ClusterRoleBinding") => &rbac::CLUSTER_ROLE_BINDING,
        ("scheduling.k8s.io", "PriorityClass") => &priorityclass::PriorityClass,
        ("apiregistration.k8s.io", "APIService") => &apiservice::ApiService,
        ("apiextensions.k8s.io", "CustomResourceDefinition") => {
            &customresourcedefinition::CustomResourceDefinition
        }
        ("networking.k8s.io", _) => networking_kinds(kind),
        ("storage.k8s.io", _) => storage_kinds(kind),
        ("resource.k8s.io", _) => dra_kinds(kind),
        ("flowcontrol.apiserver.k8s.io", "FlowSchema") => &flowcontrol::FlowSchema,
        ("flowcontrol.apiserver.k8s.io", "PriorityLevelConfiguration") => &prioritylevel::PriorityLevel,
        ("admissionregistration.k8s.io", _) => admission_kinds(kind),
        _ => &generic::PLAIN,
    }
}

fn networking_kinds(kind: &str) -> &'static dyn Kind {
    match kind {
        "Ingress" => &ingress::Ingress,
        "IngressClass" => &ingressclass::IngressClass,
        "IPAddress" => &ipaddress::IpAddress,
        "NetworkPolicy" => &networkpolicy::NetworkPolicy,
        "ServiceCIDR" => &ipaddress::ServiceCidr,
        _ => &generic::PLAIN,
    }
}

fn storage_kinds(kind: &str) -> &'static dyn Kind {
    match kind {
        "CSIDriver" => &csi::CsiDriver,
        "CSINode" => &csi::CsiNode,
        "CSIStorageCapacity" => &csi::CsiStorageCapacity,
        "StorageClass" => &storageclass::StorageClass,
        "VolumeAttachment" => &csi::VolumeAttachment,
        "VolumeAttributesClass" => &storageclass::VolumeAttributesClass,
        _ => &generic::PLAIN,
    }
}

fn dra_kinds(kind: &str) -> &'static dyn Kind {
    match kind {
        "DeviceClass" => &dra::DeviceClass,
        "DeviceTaintRule" => &dra::DeviceTaintRule,
        "ResourceClaim" => &dra::ResourceClaim,
        "ResourceClaimTemplate" => &dra::ResourceClaimTemplate,
        "ResourceSlice" => &dra::ResourceSlice,
        _ => &generic::PLAIN,
    }
}

fn admission_kinds(kind: &str) -> &'static dyn Kind {
    match kind {
        "MutatingWebhookConfiguration" => &webhooks::MUTATING,
        "ValidatingWebhookConfiguration" => &webhooks::VALIDATING,
        "ValidatingAdmissionPolicy" => &policies::VALIDATING,
        "MutatingAdmissionPolicy" => &policies::MUTATING,
        "ValidatingAdmissionPolicyBinding" => &policy_bindings::VALIDATING,
        "MutatingAdmissionPolicyBinding" => &policy_bindings::MUTATING,
        _ => &generic::PLAIN,
    }
}

#[cfg(test)]
mod tests;
