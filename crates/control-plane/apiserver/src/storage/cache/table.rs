//! One kind's current objects, by key and by the value of its indexed field.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::Arc;

use crate::storage::cache::kind::KeyScope;
use crate::storage::cache::object::Object;

type ByKey = BTreeMap<Arc<str>, Arc<Object>>;

/// The readable objects of one kind.
#[derive(Debug)]
pub(super) struct Table {
    indexed_field: &'static str,
    all: ByKey,
    /// The objects in which the indexed field is not empty, by its value. No entry is empty.
    by_field: HashMap<Box<str>, ByKey>,
    bytes: usize,
    /// The part of `bytes` that belongs to each namespace. No entry is zero.
    namespace_bytes: HashMap<Box<str>, usize>,
}

impl Table {
    /// Creates an empty table that is indexed by `indexed_field`.
    pub(super) fn new(indexed_field: &'static str) -> Self {
        Self {
            indexed_field,
            all: ByKey::new(),
            by_field: HashMap::new(),
            bytes: 0,
            namespace_bytes: HashMap::new(),
        }
    }

    pub(super) fn get(&self, tail: &str) -> Option<&Arc<Object>> {
        self.all.get(tail)
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// The total [`Object::size_bytes`] of the objects.
    pub(super) fn size_bytes(&self) -> usize {
        self.bytes
    }

    /// The same for the objects of one namespace.
    pub(super) fn namespace_bytes(&self, namespace: &str) -> usize {
        self.namespace_bytes.get(namespace).copied().unwrap_or(0)
    }

    /// Adds an object and returns the one that it replaces.
    pub(super) fn insert(&mut self, object: Arc<Object>) -> Option<Arc<Object>> {
        let old = self.all.insert(object.key_suffix().clone(), object.clone());
        if let Some(old) = &old {
            self.release(old);
        }
        self.bytes += object.size_bytes();
        *self.namespace_bytes.entry(object.namespace().into()).or_default() += object.size_bytes();
        if let Some(value) = object.attributes.field(self.indexed_field).filter(|value| !value.is_empty()) {
            let objects = self.by_field.entry(value.into()).or_default();
            objects.insert(object.key_suffix().clone(), object);
        }
        old
    }

    /// Removes and returns an object.
    pub(super) fn remove(&mut self, tail: &str) -> Option<Arc<Object>> {
        let old = self.all.remove(tail)?;
        self.release(&old);
        Some(old)
    }

    /// Removes an object that is no longer in `all` from the index and the total size.
    fn release(&mut self, old: &Object) {
        self.bytes = self.bytes.saturating_sub(old.size_bytes());
        match self.namespace_bytes.get_mut(old.namespace()) {
            Some(bytes) if *bytes > old.size_bytes() => *bytes -= old.size_bytes(),
            _ => _ = self.namespace_bytes.remove(old.namespace()),
        }
        let Some(value) = old.attributes.field(self.indexed_field) else { return };
        let Some(objects) = self.by_field.get_mut(value) else { return };
        objects.remove(old.key_suffix());
        if objects.is_empty() {
            self.by_field.remove(value);
        }
    }

    /// Returns the first `limit` objects of `scope` from the tail `start` on, and how many follow.
    /// `field_value` restricts both to the objects that are indexed under it.
    pub(super) fn page(
        &self,
        scope: &KeyScope,
        field_value: Option<&str>,
        start: Option<&str>,
        limit: usize,
    ) -> (Vec<Arc<Object>>, usize) {
        let Some(map) = field_value.map_or(Some(&self.all), |value| self.by_field.get(value)) else {
            return (Vec::new(), 0);
        };
        let mut rest = values_in(map, scope, start);
        let objects: Vec<Arc<Object>> = rest.by_ref().take(limit).cloned().collect();
        let remaining = match (scope, start) {
            (KeyScope::All, None) => map.len() - objects.len(),
            _ => rest.count(),
        };
        (objects, remaining)
    }
}

/// The values of `scope` from the tail `start` on, in key order.
pub(super) fn values_in<'a, V>(
    map: &'a BTreeMap<Arc<str>, V>,
    scope: &'a KeyScope,
    start: Option<&str>,
) -> impl Iterator<Item = &'a V> {
    let first = match scope {
        // The usual case for kinds that every write lists, such as policies and quotas.
        _ if map.is_empty() => String::new(),
        KeyScope::All => String::new(),
        KeyScope::Namespace(namespace) => format!("{namespace}/"),
        KeyScope::Object(tail) => tail.clone(),
    };
    let from = start.unwrap_or_default().max(first.as_str());
    map.range::<str, _>((Bound::Included(from), Bound::Unbounded))
        .take_while(move |(tail, _)| match scope {
            KeyScope::All => true,
            KeyScope::Namespace(_) => tail.starts_with(&first),
            KeyScope::Object(_) => ***tail == *first,
        })
        .map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::storage::{EventType, SelectionAttributes, Stored};

    fn pod(tail: &str, node: &str) -> Arc<Object> {
        let stored = Stored::from_value(&json!({"kind": "Pod", "apiVersion": "v1", "metadata": {}}), 1);
        let attributes = SelectionAttributes::new(None, vec![("spec.nodeName".into(), node.to_owned())]);
        Arc::new(Object::new(Arc::from(tail), EventType::Added, &stored, 1, attributes))
    }

    fn table() -> Table {
        let mut table = Table::new("spec.nodeName");
        for (tail, node) in [("a/1", "m"), ("a/2", ""), ("a/3", "n"), ("b/1", "n")] {
            assert!(table.insert(pod(tail, node)).is_none());
        }
        table
    }

    fn tails(objects: &[Arc<Object>]) -> String {
        objects.iter().map(|object| &**object.key_suffix()).collect::<Vec<&str>>().join(" ")
    }

    #[test]
    fn pages_copy_only_their_objects_and_count_the_rest() {
        let table = table();
        let all = KeyScope::All;
        let a = KeyScope::Namespace("a".to_owned());
        for (scope, node, start, limit, want) in [
            (&all, None, None, 1, ("a/1", 3)),
            (&all, None, Some("a/2"), 2, ("a/2 a/3", 1)),
            (&a, None, None, 1, ("a/1", 2)),
            (&a, None, Some("a/3"), 9, ("a/3", 0)),
            (&all, Some("n"), None, 1, ("a/3", 1)),
            (&all, Some("n"), Some("a/4"), 9, ("b/1", 0)),
            (&a, Some("n"), None, 9, ("a/3", 0)),
            (&all, Some("unknown"), None, 9, ("", 0)),
        ] {
            let (objects, remaining) = table.page(scope, node, start, limit);
            assert_eq!((tails(&objects).as_str(), remaining), want, "{scope:?} {node:?} {start:?}");
        }
    }

    #[test]
    fn index_and_size_follow_changes() {
        let mut table = table();
        for (tail, node) in [("a/1", "n"), ("a/2", "n"), ("a/3", "n"), ("b/1", "")] {
            assert!(table.insert(pod(tail, node)).is_some());
        }
        assert_eq!(tails(&table.page(&KeyScope::All, Some("n"), None, 9).0), "a/1 a/2 a/3");
        assert_eq!((table.by_field.len(), table.size_bytes()), (1, 4 * pod("a/1", "").size_bytes()));
        for tail in ["a/1", "a/2", "a/3", "b/1"] {
            assert!(table.remove(tail).is_some());
        }
        assert_eq!((table.len(), table.by_field.len(), table.size_bytes()), (0, 0, 0));
    }
}
