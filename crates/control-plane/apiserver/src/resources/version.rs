//! [`VersionConverter`]: serves objects that are stored in another version.
//!
//! Watch caches hold only the stored form. The served form is converted on demand and cached, so that lists
//! and watches close in time share one conversion of each object version. A GET calls a conversion webhook again.

use std::sync::Arc;

use coracle_api::status::Status;
use coracle_api_semantics::convert::Conversion;
use coracle_api_semantics::decode;
use coracle_util::lru::{self, LruCache};
use parking_lot::Mutex;

use crate::resources::SelectableFields;
use crate::storage::{Object, Stored};

/// The size of one row's cache of converted objects.
const CACHE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Limits of one conversion batch, which a webhook receives and returns in a single body.
const BATCH_OBJECTS_MAX: usize = 500;
const BATCH_BYTES_MAX: usize = 2 * 1024 * 1024;

/// An object's key suffix and mod revision.
type Key = (Arc<str>, i64);

/// Converts between a served version and the storage version, with a cache.
pub(crate) struct VersionConverter {
    conversion: Box<dyn Conversion>,
    fields: SelectableFields,
    cache: Mutex<ServedObjects>,
}

/// A FIFO cache of converted objects, bounded by size instead of count.
struct ServedObjects {
    by_key: LruCache<Key, Arc<Object>>,
    bytes: usize,
}

impl ServedObjects {
    fn insert(&mut self, key: Key, served: Arc<Object>) {
        if served.size_bytes() > CACHE_BYTES_MAX || self.by_key.contains_key(&key) {
            return;
        }
        self.bytes += served.size_bytes();
        self.by_key.insert(key, served);
        while self.bytes > CACHE_BYTES_MAX {
            let Some((_, evicted)) = self.by_key.remove_lru() else { break };
            self.bytes = self.bytes.saturating_sub(evicted.size_bytes());
        }
    }
}

impl VersionConverter {
    /// Creates a converter. `fields` are the served version's selectable fields.
    pub(crate) fn new(conversion: Box<dyn Conversion>, fields: SelectableFields) -> Self {
        let cache = ServedObjects { by_key: lru::new(usize::MAX), bytes: 0 };
        Self { conversion, fields, cache: Mutex::new(cache) }
    }

    /// The underlying, uncached conversion.
    pub(crate) fn conversion(&self) -> &dyn Conversion {
        &*self.conversion
    }

    /// Converts stored objects to the served version, preserving order.
    ///
    /// # Errors
    /// If parsing or conversion fails.
    pub(crate) fn served_all(&self, objects: &[Arc<Object>]) -> Result<Vec<Arc<Object>>, Status> {
        let cached: Vec<Option<Arc<Object>>> = {
            let cache = self.cache.lock();
            objects.iter().map(|object| cache.by_key.peek(&key_of(object)).cloned()).collect()
        };
        let is_missing = |(_, cached): &(&Arc<Object>, &Option<Arc<Object>>)| cached.is_none();
        let missing: Vec<&Arc<Object>> =
            objects.iter().zip(&cached).filter(is_missing).map(|(object, _)| object).collect();
        let mut converted = self.convert(&missing)?.into_iter();
        Ok(cached.into_iter().filter_map(|cached| cached.or_else(|| converted.next())).collect())
    }

    fn convert(&self, mut objects: &[&Arc<Object>]) -> Result<Vec<Arc<Object>>, Status> {
        let mut converted = Vec::with_capacity(objects.len());
        while !objects.is_empty() {
            let mut bytes = 0;
            let fits = |object: &&&Arc<Object>| {
                bytes += object.json().len();
                bytes <= BATCH_BYTES_MAX
            };
            let count = objects.iter().take(BATCH_OBJECTS_MAX).take_while(fits).count().max(1);
            let (batch, rest) = objects.split_at(count);
            let stored: Result<_, _> = batch.iter().map(|object| decode::stored(object.json())).collect();
            let output = self.conversion.all_to_served(stored.map_err(Status::internal)?)?;
            for (object, output) in batch.iter().zip(&output) {
                let tail = object.key_suffix().clone();
                let change = object.frame_type();
                let json = Stored::from_value(output, 0);
                let attributes = self.fields.attributes(output);
                let served = Arc::new(Object::new(tail, change, &json, object.revision, attributes));
                self.cache.lock().insert(key_of(object), served.clone());
                converted.push(served);
            }
            objects = rest;
        }
        Ok(converted)
    }

    /// Converts one stored object to the served version.
    ///
    /// # Errors
    /// Same as [`VersionConverter::served_all`].
    pub(crate) fn served(&self, object: &Arc<Object>) -> Result<Arc<Object>, Status> {
        let served = self.served_all(std::slice::from_ref(object))?;
        served.into_iter().next().ok_or_else(|| Status::internal("conversion returned no object"))
    }
}

fn key_of(object: &Object) -> Key {
    (object.key_suffix().clone(), object.revision)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{EventType, SelectionAttributes};
    use coracle_api_semantics::convert;
    use serde_json::{Value, json};

    fn event(name: &str, revision: i64, bytes: usize) -> Arc<Object> {
        let event = json!({"kind": "Event", "apiVersion": "v1", "metadata": {"name": name},
            "message": "m".repeat(bytes)});
        let stored = Stored::from_value(&event, 1);
        Arc::new(Object::new(
            name.into(),
            EventType::Added,
            &stored,
            revision,
            SelectionAttributes::default(),
        ))
    }

    #[test]
    fn caches_and_evicts_conversions() {
        let alias = convert::builtin("events.k8s.io", "v1", "events").unwrap();
        let version = VersionConverter::new(Box::new(alias.conversion), SelectableFields::default());
        let first = event("a", 7, 8);
        let served = version.served(&first).unwrap();
        let output: Value = serde_json::from_slice(served.json()).unwrap();
        assert_eq!(output["apiVersion"], "events.k8s.io/v1");
        assert_eq!(
            (&output["note"], &output["metadata"]["resourceVersion"]),
            (&json!("mmmmmmmm"), &json!("7"))
        );
        assert!(Arc::ptr_eq(&served, &version.served(&first).unwrap()));
        for revision in 8..24 {
            version.served(&event("a", revision, CACHE_BYTES_MAX / 8)).unwrap();
        }
        assert!(!Arc::ptr_eq(&served, &version.served(&first).unwrap()));
        assert!(version.cache.lock().bytes <= CACHE_BYTES_MAX);
        version.served(&event("b", 1, CACHE_BYTES_MAX)).unwrap();
        assert!(version.cache.lock().by_key.len() < 16);
    }
}
