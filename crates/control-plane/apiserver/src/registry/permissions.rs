//! Field-level authorization: fields that need a permission beyond writing the object. Denials are reported
//! as field errors.
//!
//! The submodules hold the strategies of the kinds that have such fields. Only a line in `KINDS` puts one in force.

pub(super) mod devices;
pub(super) mod grants;
pub(super) mod parameters;
pub(super) mod pod_certificates;

use coracle_api::field::FieldErrors;
use coracle_api::status::Status;
use coracle_authorization::rbac::Target;

use crate::registry::Registry;
use crate::registry::strategy::WriteRequest;

impl WriteRequest<'_> {
    async fn is_authorized(&self, registry: &Registry, verb: &str, target: Target<'_>) -> bool {
        registry.authorizer().require(self.user, verb, target).await.is_ok()
    }

    /// Whether a field of the spec or the status differs from what is stored.
    fn changes(&self, pointer: &str) -> bool {
        let [new, old] = [Some(self.new), self.old]
            .map(|object| object.and_then(|object| object.pointer(pointer)).filter(|value| !value.is_null()));
        new != old
    }
}

/// Returns `validation_errors` together with errors for fields that the user may not set.
///
/// # Errors
/// If the write would escalate privileges, which takes precedence over validation, or if a lookup fails.
pub(super) async fn authorize_fields(
    registry: &Registry,
    write: &WriteRequest<'_>,
    validation_errors: FieldErrors,
) -> Result<FieldErrors, Status> {
    let is_valid = validation_errors.is_empty();
    let Some(check) = registry.strategy(write.row).authorize_fields(registry, write, is_valid) else {
        return Ok(validation_errors);
    };
    let mut errors = check.await?;
    errors.extend(validation_errors);
    Ok(errors)
}
