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
const VIEWS_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Objects that are converted in one go, and their bytes as JSON: a webhook takes and answers them in
/// one body each.
const BATCH_OBJECTS_MAX: usize = 500;
const BATCH_BYTES_MAX: usize = 2 * 1024 * 1024;

/// A version of an object: its place and the revision that made it.
type Key = (Arc<str>, i64);

/// The way between what a row shows and what is stored.
pub(crate) struct Version {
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
    fn keep(&mut self, key: Key, served: Arc<Object>) {
        if served.cost() > VIEWS_BYTES_MAX || self.by_key.contains_key(&key) {
            return;
        }
        self.bytes += served.cost();
        self.by_key.insert(key.clone(), served);
        self.order.push_back(key);
        while self.bytes > VIEWS_BYTES_MAX {
            let Some(oldest) = self.order.pop_front() else { break };
            if let Some(gone) = self.by_key.remove(&oldest) {
                self.bytes = self.bytes.saturating_sub(gone.cost());
            }
        }
    }
}

impl Version {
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
        let known: Vec<Option<Arc<Object>>> = {
            let cache = self.cache.lock();
            objects.iter().map(|object| cache.by_key.get(&key_of(object)).cloned()).collect()
        };
        let is_missing = |(_, known): &(&Arc<Object>, &Option<Arc<Object>>)| known.is_none();
        let missing: Vec<&Arc<Object>> =
            objects.iter().zip(&known).filter(is_missing).map(|(object, _)| object).collect();
        let mut made = self.convert(&missing)?.into_iter();
        Ok(known.into_iter().filter_map(|known| known.or_else(|| made.next())).collect())
    }

    fn convert(&self, mut objects: &[&Arc<Object>]) -> Result<Vec<Arc<Object>>, Status> {
        let mut made = Vec::with_capacity(objects.len());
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
            let shown = self.conversion.all_to_served(stored.map_err(Status::internal)?)?;
            for (object, shown) in batch.iter().zip(&shown) {
                let (tail, change) = (object.tail().clone(), object.announced_as());
                let (json, attributes) = (Stored::from_value(shown, 0), self.fields.attributes(shown));
                let served = Arc::new(Object::new(tail, change, &json, object.revision, attributes));
                self.cache.lock().keep(key_of(object), served.clone());
                made.push(served);
            }
            objects = rest;
        }
        Ok(made)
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
        let version = Version::new(Box::new(alias.conversion), SelectableFields::default());
        let first = event("a", 7, 8);
        let served = version.served(&first).unwrap();
        let shown: Value = serde_json::from_slice(served.json()).unwrap();
        assert_eq!(shown["apiVersion"], "events.k8s.io/v1");
        assert_eq!(
            (&shown["note"], &shown["metadata"]["resourceVersion"]),
            (&json!("mmmmmmmm"), &json!("7"))
        );
        assert!(Arc::ptr_eq(&served, &version.served(&first).unwrap()));
        for revision in 8..24 {
            version.served(&event("a", revision, VIEWS_BYTES_MAX / 8)).unwrap();
        }
        assert!(!Arc::ptr_eq(&served, &version.served(&first).unwrap()));
        assert!(version.cache.lock().bytes <= VIEWS_BYTES_MAX);
        version.served(&event("b", 1, VIEWS_BYTES_MAX)).unwrap();
        assert!(version.cache.lock().by_key.len() < 16);
    }
}
