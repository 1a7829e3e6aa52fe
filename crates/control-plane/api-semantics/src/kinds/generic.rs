//! Kinds without their own validation. They differ only in whether they have a status subresource and track
//! `metadata.generation`.

use serde_json::Value;

use super::Kind;

/// A kind with only the default behavior.
pub(super) struct Generic {
    status: bool,
    generation: bool,
}

/// A kind with neither a status subresource nor a generation.
pub(super) static PLAIN: Generic = Generic { status: false, generation: false };

impl Kind for Generic {
    fn has_status(&self) -> bool {
        self.status
    }

    fn has_generation(&self) -> bool {
        self.generation
    }

    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        super::lifecycle::content_differs(new, old)
    }
}
