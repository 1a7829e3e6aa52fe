//! What a schema cannot say about a kind: computed defaults, what clients may not set, and the
//! rules of its fields. One file per kind; a kind without a file has only the general rules.
//!
//! The API server calls [`create`], [`update`] and [`update_status`] to bring an object into
//! the form that is stored, and [`validate_create`], [`validate_update`] and
//! [`validate_status`] to learn all that is wrong with it.

use crate::{check, metadata};
use std::borrow::Cow;

use coracle_api::FieldErrors;
use coracle_api::names;
use serde_json::Value;

mod apiservice;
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
mod template;
mod tokenrequest;
mod webhooks;

pub use csr::validate_approval;
pub use customresourcedefinition::api_approval;
pub use flow_fixed::fixed_flow_spec;
pub use lifecycle::{
    create, update, update_status, update_subresource, validate_create, validate_status,
    validate_subresource, validate_update,
};
pub use priorityclass::is_system_class;
pub use scale::{scale_of, set_scale, validate_scale};
pub use service::init_ip_families;

/// The rules of a kind. Every method has the answer of a kind without rules of its own.
pub trait Kind: Sync {
    /// Fills in what follows from other fields. Called on every write, and on reads of objects
    /// that an older version stored; doing it twice changes nothing.
    fn default(&self, _object: &mut Value) {}

    /// Sets what clients may not choose in a new object; its status is gone already.
    fn prepare_create(&self, _object: &mut Value) {}

    /// Sets what follows from the name and uid of a new object, which the API server gives after
    /// [`create`].
    fn derive_from_identity(&self, _object: &mut Value) {}

    /// Fills in what a new object gets only after it was found valid.
    fn finish_create(&self, _object: &mut Value) {}

    /// Restores what clients may not change; the status is the stored one already.
    fn prepare_update(&self, _new: &mut Value, _old: &Value) {}

    /// Restores what a write of the status may not change; everything but metadata and status
    /// is the stored one already.
    fn prepare_status_update(&self, _new: &mut Value, _old: &Value) {}

    /// Restores what a write of another part, such as `resize`, may not change.
    fn prepare_subresource_update(&self, _subresource: &str, _new: &mut Value, _old: &Value) {}

    /// Finds what is wrong with an object.
    fn validate(&self, _object: &Value, _errors: &mut FieldErrors) {}

    /// Finds what is wrong with a changed object. A value that was there before may stay, even where
    /// a new one of its sort would be refused by now.
    fn validate_changed(&self, new: &Value, _old: &Value, errors: &mut FieldErrors) {
        self.validate(new, errors);
    }

    /// Finds what is wrong with a new object only; it is validated besides.
    fn validate_create(&self, _object: &Value, _errors: &mut FieldErrors) {}

    /// Finds changes that may not be made; the new object is validated besides.
    fn validate_update(&self, _new: &Value, _old: &Value, _errors: &mut FieldErrors) {}

    /// Finds what is wrong with a new status.
    fn validate_status(&self, _new: &Value, _old: &Value, _errors: &mut FieldErrors) {}

    /// Finds what is wrong with a write of another part.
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

    /// What is wrong with a name; for a prefix (generateName) a trailing dash is gone already.
    fn name_errors(&self, name: &str) -> Vec<String> {
        names::dns1123_subdomain(name)
    }

    /// The fields besides `metadata.name` and `metadata.namespace` that field selectors know.
    fn field_names(&self) -> &'static [&'static str] {
        &[]
    }

    /// The values of those fields, in order.
    fn selectable_fields(&self, _object: &Value) -> Vec<(&'static str, String)> {
        Vec::new()
    }

    /// The name among [`Kind::field_names`] of the stored version, of a field that field selectors
    /// know under another name in this version.
    fn stored_field<'a>(&self, name: &'a str) -> Cow<'a, str> {
        Cow::Borrowed(name)
    }

    /// What a client that makes the object should be warned of.
    fn warnings(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// What a client that changes the object should be warned of.
    fn warnings_on_update(&self, new: &Value, _old: &Value) -> Vec<String> {
        self.warnings(new)
    }

    /// What a client that writes the status should be warned of.
    fn warnings_on_status(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }
}

/// One pass of an object's validation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValidationStep {
    /// The new metadata, as if the object were new.
    Metadata,
    /// What changed in the metadata, and the rest of it.
    MetadataChanges,
    /// The rules of the fields.
    Fields,
    /// What may not change.
    Changes,
}

impl ValidationStep {
    /// As if the object were new.
    const AS_CREATE: &'static [Self] = &[Self::Metadata, Self::Fields];
    /// As if the object were new, and what changed in it.
    const AS_CREATE_THEN_CHANGES: &'static [Self] =
        &[Self::Metadata, Self::Fields, Self::MetadataChanges, Self::Changes];
    /// The same; what changed is looked for together with the rules of the fields.
    const FIELDS_TWICE: &'static [Self] =
        &[Self::Metadata, Self::Fields, Self::MetadataChanges, Self::Fields, Self::Changes];
    /// Twice as if the object were new, and then what may not change.
    const AS_CREATE_TWICE: &'static [Self] =
        &[Self::Metadata, Self::Fields, Self::Metadata, Self::Fields, Self::Changes];
}

/// The rules of a kind.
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
