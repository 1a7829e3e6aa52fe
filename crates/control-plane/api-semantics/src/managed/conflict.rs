//! Server-side apply conflicts and their error response.

use coracle_api::status::{Cause, Status};

use super::set::FieldSet;

/// The fields that an apply would take from one manager.
#[derive(Clone, Debug)]
pub(super) struct Conflict {
    /// The manager, as messages name it.
    pub(super) manager: String,
    pub(super) fields: FieldSet,
}

impl Conflict {
    /// Returns the conflict without the `allowed` fields; `None` if none remain.
    pub(super) fn without(&self, allowed: &FieldSet) -> Option<Self> {
        let fields = self.fields.difference(allowed);
        (!fields.is_empty()).then(|| Self { manager: self.manager.clone(), fields })
    }
}

/// The 409 that names the managers and fields.
pub(super) fn conflict_status(conflicts: &[Conflict]) -> Status {
    let all: Vec<(&str, String)> = conflicts
        .iter()
        .flat_map(|conflict| {
            conflict.fields.paths().into_iter().map(|path| (conflict.manager.as_str(), path))
        })
        .collect();
    let message = match all.as_slice() {
        [(manager, path)] => format!("Apply failed with 1 conflict: conflict with {manager}: {path}"),
        _ => {
            let describe = |conflict: &Conflict| {
                let paths: String =
                    conflict.fields.paths().iter().map(|path| format!("\n- {path}")).collect();
                format!("conflicts with {}:{paths}", conflict.manager)
            };
            let lines: Vec<String> = conflicts.iter().map(describe).collect();
            let count: usize = conflicts.iter().map(|conflict| conflict.fields.member_count()).sum();
            format!("Apply failed with {count} conflicts: {}", lines.join("\n"))
        }
    };
    let causes = all
        .into_iter()
        .map(|(manager, path)| Cause::new("FieldManagerConflict", format!("conflict with {manager}"), path));
    Status::failure(409, "Conflict", message).with_causes(causes)
}
