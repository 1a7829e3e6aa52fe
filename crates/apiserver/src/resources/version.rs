//! [`Version`]: how a row shows objects that are stored in another form.
//!
//! Watch caches hold the stored form only. What a row shows of it is made when it is first
//! asked for, and kept for a while: one version of an object is converted once for all the
//! lists and watches that show it soon after, not once for each.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use coracle_api::status::Status;
use coracle_machinery::convert::Conversion;
use parking_lot::Mutex;

use crate::resources::SelectableFields;
use crate::storage::{Object, Stored};

/// Bytes of converted objects that one row keeps.
const CACHE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Objects that are converted in one go, and their bytes as JSON: a webhook takes and answers them in
/// one body each.
const BATCH_OBJECTS_MAX: usize = 500;
const BATCH_BYTES_MAX: usize = 2 * 1024 * 1024;

/// A version of an object: its place and the revision that made it.
type Key = (Arc<str>, i64);

/// The way between what a row shows and what is stored.
pub(crate) struct VersionConverter {
    conversion: Box<dyn Conversion>,
    fields: SelectableFields,
    cache: Mutex<ServedObjects>,
}

/// What was converted lately, oldest first.
#[derive(Default)]
struct ServedObjects {
    by_key: HashMap<Key, Arc<Object>>,
    order: VecDeque<Key>,
    bytes: usize,
}

impl ServedObjects {
    fn insert(&mut self, key: Key, served: Arc<Object>) {
        if served.cost() > CACHE_BYTES_MAX || self.by_key.contains_key(&key) {
            return;
        }
        self.bytes += served.cost();
        self.by_key.insert(key.clone(), served);
        self.order.push_back(key);
        while self.bytes > CACHE_BYTES_MAX {
            let Some(oldest) = self.order.pop_front() else { break };
            if let Some(evicted) = self.by_key.remove(&oldest) {
                self.bytes = self.bytes.saturating_sub(evicted.cost());
            }
        }
    }
}

impl VersionConverter {
    /// A version that `conversion` leads to, in which `fields` select objects.
    pub(crate) fn new(conversion: Box<dyn Conversion>, fields: SelectableFields) -> Self {
        Self { conversion, fields, cache: Mutex::default() }
    }

    /// The way to and from what is stored.
    pub(crate) fn conversion(&self) -> &dyn Conversion {
        &*self.conversion
    }

    /// Stored objects as the row shows them, in their order.
    ///
    /// # Errors
    /// When one does not parse or there is no way to the form.
    pub(crate) fn served_all(&self, objects: &[Arc<Object>]) -> Result<Vec<Arc<Object>>, Status> {
        let cached: Vec<Option<Arc<Object>>> = {
            let cache = self.cache.lock();
            objects.iter().map(|object| cache.by_key.get(&key_of(object)).cloned()).collect()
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
            let stored: Result<_, _> =
                batch.iter().map(|object| serde_json::from_slice(object.json())).collect();
            let output = self.conversion.all_to_served(stored.map_err(Status::internal)?)?;
            for (object, output) in batch.iter().zip(&output) {
                let (tail, change) = (object.tail().clone(), object.frame_type());
                let (json, attributes) = (Stored::from_value(output, 0), self.fields.attributes(output));
                let served = Arc::new(Object::new(tail, change, &json, object.revision, attributes));
                self.cache.lock().insert(key_of(object), served.clone());
                converted.push(served);
            }
            objects = rest;
        }
        Ok(converted)
    }

    /// A stored object as the row shows it.
    ///
    /// # Errors
    /// As of [`Version::served_all`].
    pub(crate) fn served(&self, object: &Arc<Object>) -> Result<Arc<Object>, Status> {
        let served = self.served_all(std::slice::from_ref(object))?;
        served.into_iter().next().ok_or_else(|| Status::internal("a conversion lost its object"))
    }
}

fn key_of(object: &Object) -> Key {
    (object.tail().clone(), object.revision)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{EventType, SelectionAttributes};
    use coracle_machinery::convert;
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
    fn an_object_is_converted_once_and_not_kept_for_ever() {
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
