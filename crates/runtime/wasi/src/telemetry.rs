//! Finds the request that a host call belongs to, so that its span gets the right parent.

use std::collections::HashMap;

use coracle_telemetry::Scope;
use coracle_util::budget::{Budget, Reservation, Resource};
use wasmtime::component::GuestTaskId;

/// How many calls between composed components are followed back to their request.
pub(crate) const CALL_DEPTH_MAX: usize = 64;

/// The requests of a WASI 0.3 instance, by the task that handles them.
///
/// A task can continue after its response, and wasmtime does not report its exit. An entry therefore remains until
/// the ID is reused.
#[derive(Default)]
pub(crate) struct TaskScopes(HashMap<GuestTaskId, (Scope, Reservation)>);

impl TaskScopes {
    /// Records the request of a new task. If `budget` has no memory for that, its host calls are not traced.
    pub(crate) fn set(&mut self, task: GuestTaskId, scope: Option<Scope>, budget: &Budget) {
        let Some(scope) = scope else { return drop(self.0.remove(&task)) };
        match budget.reserve(Resource::Memory, scope.bytes_max() as u64) {
            Ok(memory) => self.0.insert(task, (scope, memory)),
            Err(_) => self.0.remove(&task),
        };
    }

    pub(crate) fn get(&self, task: GuestTaskId) -> Option<&Scope> {
        self.0.get(&task).map(|(scope, _)| scope)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
