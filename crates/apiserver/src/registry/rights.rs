//! Field-level authorization: fields that need a permission beyond writing the object. Denials are reported
//! as field errors.

mod devices;
mod grants;
mod parameters;

use coracle_api::field::FieldErrors;
use coracle_api::status::Status;
use coracle_plan::rbac::Target;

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
    grants::confirm_no_escalation(registry, write).await?;
    let mut errors = devices::forbidden_fields(registry, write).await?;
    errors.extend(validation_errors);
    if errors.is_empty() {
        errors = parameters::forbidden_fields(registry, write).await?;
    }
    Ok(errors)
}
