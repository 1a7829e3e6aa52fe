//! Caches the compiled form of stored objects until they change.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

use crate::storage::Object;

/// Compiled values by object name, each with the revision it was compiled from.
pub(super) struct CompileCache<T>(Mutex<HashMap<String, (i64, Arc<T>)>>);

impl<T> Default for CompileCache<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> CompileCache<T> {
    /// Returns the compiled form of each object, in order, and evicts entries not in `stored`.
    pub(super) fn get_or_compile(
        &self,
        stored: &[Arc<Object>],
        compile: impl Fn(&Value) -> T,
    ) -> Vec<Arc<T>> {
        let mut cache = self.0.lock();
        cache.retain(|name, _| stored.iter().any(|object| object.name() == name));
        let each = stored.iter().filter_map(|object| {
            match cache.get(object.name()) {
                Some((revision, compiled)) if *revision == object.revision => return Some(compiled.clone()),
                _ => {}
            }
            let compiled = Arc::new(compile(&object.value()?));
            cache.insert(object.name().to_owned(), (object.revision, compiled.clone()));
            Some(compiled)
        });
        each.collect()
    }
}
