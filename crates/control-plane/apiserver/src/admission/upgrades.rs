//! Upgrades: validates the spec of an Upgrade, and that an update changes only its pace.

use coracle_api::field::FieldError;
use coracle_api::meta;
use coracle_api::status::Status;
use coracle_upgrade_types::{GROUP, UPGRADES, UpgradeSpec};
use futures::future::BoxFuture;
use serde::Deserialize as _;
use serde_json::Value;

use crate::admission::{Attributes, Handles, Operation, Plugin};

/// The plugin.
pub(super) struct Upgrades;

impl Plugin for Upgrades {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        let is_write = matches!(attributes.operation, Operation::Create | Operation::Update);
        attributes.row.is(GROUP, UPGRADES) && is_write && attributes.subresource.is_empty()
    }

    fn validate<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a Value,
        _: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        let old = attributes.old.and_then(|old| UpgradeSpec::deserialize(&old["spec"]).ok());
        let errors = match UpgradeSpec::deserialize(&object["spec"]) {
            Ok(spec) => spec.validate(old.as_ref()),
            Err(error) => vec![FieldError::invalid_without_value("spec", error.to_string())],
        };
        let result = match errors.is_empty() {
            true => Ok(()),
            false => Err(Status::invalid(GROUP, "Upgrade", meta::name(object), errors)),
        };
        Box::pin(std::future::ready(result))
    }
}
