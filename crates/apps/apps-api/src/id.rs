//! An application's identity.

use coracle_api::names::dns1123_label;
use coracle_api::status::Status;
use coracle_apps_types::App;
use coracle_apps_types::names::{self, APP_LABEL};
use coracle_images::{CLUSTER_REGISTRY, Digest};

use crate::invalid::invalid;

/// An application's namespace and name, which are valid in paths and selectors without escaping.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct AppId {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl AppId {
    /// Identifies an application.
    ///
    /// # Errors
    /// 400 unless both are DNS labels.
    pub fn new(namespace: &str, name: &str) -> Result<Self, Status> {
        let name = valid_label("application name", name)?.to_owned();
        Ok(Self { namespace: valid_label("namespace", namespace)?.to_owned(), name })
    }

    /// The application's namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// The application's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The application's path in the API.
    #[must_use]
    pub fn path(&self) -> String {
        format!("/coracle/v1/namespaces/{}/apps/{}", self.namespace, self.name)
    }

    /// The reference of an uploaded image, given the digest of its manifest.
    #[must_use]
    pub fn image(&self, manifest: &Digest) -> String {
        format!("{CLUSTER_REGISTRY}/{}/{}@{manifest}", self.namespace, self.repository())
    }

    /// The name of the repository with its uploads. A preview shares that of its original.
    pub(crate) fn repository(&self) -> &str {
        names::original_of(&self.name).unwrap_or(&self.name)
    }

    /// Stands for the modules that a namespace runs outside any application. No App can have this name.
    pub(crate) fn modules(namespace: &str) -> Self {
        Self { namespace: namespace.to_owned(), name: "run.modules".to_owned() }
    }

    /// The identity of a stored App, whose name admission has checked.
    pub(crate) fn of(app: &App) -> Self {
        let namespace = app.metadata.namespace.clone().unwrap_or_default();
        Self { namespace, name: app.metadata.name.clone().unwrap_or_default() }
    }

    /// The label selector of the application's objects and pods.
    pub(crate) fn selector(&self) -> String {
        format!("{APP_LABEL}={}", self.name)
    }
}

/// 400 unless `text` is a DNS label.
pub(crate) fn valid_label<'a>(what: &str, text: &'a str) -> Result<&'a str, Status> {
    match dns1123_label(text).is_empty() {
        true => Ok(text),
        false => {
            let expected = "up to 63 lowercase letters, digits and dashes";
            let field = if what == "namespace" { what } else { "name" };
            Err(invalid(what, text, expected).with_cause(
                "FieldValueInvalid",
                format!("{text:?}: expected {expected}"),
                field,
            ))
        }
    }
}
