//! Finds the request that a host call of a WASI 0.3 instance belongs to, so that its span gets the right parent.
//!
//! wasmtime puts the task that handles a request, and the tasks that it starts in composed components, in one group,
//! and reports each switch between groups.

use std::collections::HashMap;
use std::sync::Arc;

use coracle_telemetry::{InstanceTracer, Scope};
use coracle_util::budget::{Budget, Reservation, Resource};
use parking_lot::Mutex;
use wasmtime::component::{TaskGroupHook, TaskGroupId};

/// The traced requests of one instance, by task group. A group can continue after its response. Clones share the
/// requests.
#[derive(Clone)]
pub(crate) struct TaskScopes {
    tracer: InstanceTracer,
    budget: Budget,
    scopes: Arc<Mutex<HashMap<TaskGroupId, (Scope, Reservation)>>>,
}

impl TaskScopes {
    pub(crate) fn new(tracer: InstanceTracer, budget: Budget) -> Self {
        Self { tracer, budget, scopes: Arc::default() }
    }

    /// Records the request of a new group. If the budget has no memory for that, its host calls are not traced.
    pub(crate) fn insert(&self, group: TaskGroupId, scope: Scope) {
        if let Ok(memory) = self.budget.reserve(Resource::Memory, scope.bytes_max() as u64) {
            self.scopes.lock().insert(group, (scope, memory));
        }
    }
}

impl TaskGroupHook for TaskScopes {
    fn handle_start(&mut self, _: TaskGroupId) -> wasmtime::Result<()> {
        Ok(())
    }

    fn handle_enter(&mut self, group: TaskGroupId) -> wasmtime::Result<()> {
        self.tracer.enter(self.scopes.lock().get(&group).map(|(scope, _)| scope));
        Ok(())
    }

    fn handle_exit(&mut self, _: TaskGroupId) -> wasmtime::Result<()> {
        self.tracer.enter(None);
        Ok(())
    }

    fn handle_finish(&mut self, group: TaskGroupId) -> wasmtime::Result<()> {
        self.scopes.lock().remove(&group);
        Ok(())
    }
}
