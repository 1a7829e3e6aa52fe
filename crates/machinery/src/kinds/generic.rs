//! Kinds without rules of their own: what can differ among them is whether they have a status
//! and whether their generation counts.

use serde_json::Value;

use super::Kind;

/// A kind known by its traits only.
pub(super) struct Generic {
    status: bool,
    generation: bool,
}

/// Neither.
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
