//! What is made of stored objects once, for as long as they stay the same.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

use crate::storage::Object;

/// By name of the object, with the revision that it was made of.
pub(super) struct CompileCache<T>(Mutex<HashMap<String, (i64, Arc<T>)>>);

impl<T> Default for CompileCache<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> CompileCache<T> {
    /// What `make` makes of each of all objects, in their order; forgets those that are gone.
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
