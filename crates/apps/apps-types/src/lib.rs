//! The types of the `apps.coracle.dev` API group. This crate does no I/O.
//!
//! An [`App`] describes a module and its settings. The App controller records each version of it in a [`Release`].
//! The API server, the controller, the REST API and the CLI share the field names in [`settings`] and the checks in
//! [`validation`].
//!
//! The doc comments of the types are also the descriptions that `kubectl explain` prints.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod app;
mod definitions;
mod history;
pub mod names;
pub mod pod;
mod release;
pub mod run;
mod run_summary;
pub mod settings;
mod status;
pub mod validation;

pub use app::{App, AppSpec, AppType, Issuer, Schedule, StoreLocation, Template};
pub use definitions::definitions;
pub use history::History;
pub use release::{ImageTraits, Phase, Release, ReleaseSpec, ReleaseStatus, Strategy};
pub use run_summary::{RunResult, RunSummary};
pub use status::{
    AppStatus, Condition, ConditionStatus, Crash, HostStatus, MessagingReport, MessagingStatus, NodeCounts,
    RestorePhase, RestoreStatus, ScheduleStatus, condition, reason,
};

/// The API group.
pub const GROUP: &str = "apps.coracle.dev";
/// The group's only version.
pub const VERSION: &str = "v1alpha1";

/// Makes a type with `metadata`, `spec` and `status` usable wherever a built-in Kubernetes type is.
macro_rules! impl_resource {
    ($type:ident, $plural:literal) => {
        impl k8s_openapi::Resource for $type {
            const API_VERSION: &'static str = "apps.coracle.dev/v1alpha1";
            const GROUP: &'static str = crate::GROUP;
            const KIND: &'static str = stringify!($type);
            const VERSION: &'static str = crate::VERSION;
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = k8s_openapi::NamespaceResourceScope;
        }

        impl k8s_openapi::Metadata for $type {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }

        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeStruct as _;

                let mut object = serializer.serialize_struct(stringify!($type), 5)?;
                object.serialize_field("apiVersion", <Self as k8s_openapi::Resource>::API_VERSION)?;
                object.serialize_field("kind", stringify!($type))?;
                object.serialize_field("metadata", &self.metadata)?;
                object.serialize_field("spec", &self.spec)?;
                if !crate::is_default(&self.status) {
                    object.serialize_field("status", &self.status)?;
                }
                object.end()
            }
        }

        impl coracle_json::ToJson for $type {
            fn to_json(&self) -> coracle_json::Result<String> {
                serde_json::to_string(self)
            }
        }

        coracle_json::impl_from_json!($type);
    };
}
use impl_resource;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
