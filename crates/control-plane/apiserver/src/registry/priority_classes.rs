//! PriorityClasses: system classes cannot be deleted.

use coracle_api::status::Status;
use coracle_api_semantics::kinds;

use crate::registry::strategy::Strategy;

pub(super) struct PriorityClassStrategy;

impl Strategy for PriorityClassStrategy {
    fn check_delete(&self, name: &str) -> Result<(), Status> {
        if kinds::is_system_class(name) {
            let message = "this is a system priority class and cannot be deleted";
            return Err(Status::forbidden("scheduling.k8s.io", "priorityclasses", name, message));
        }
        Ok(())
    }
}
