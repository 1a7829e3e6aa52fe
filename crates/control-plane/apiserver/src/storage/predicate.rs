//! Selects the objects of a list, watch or deletecollection.

use coracle_api::selector::{FieldSelector, LabelSelector};

use crate::storage::cache::{KeyScope, Object, OnCorrupt, WatcherScope};

/// A key scope with label and field selectors: `SelectionPredicate` of `k8s.io/apiserver/pkg/storage`.
#[derive(Debug, Clone)]
pub(crate) struct SelectionPredicate {
    pub(crate) labels: LabelSelector,
    pub(crate) fields: FieldSelector,
    pub(crate) scope: KeyScope,
    /// Applies to the whole scope, since selectors cannot be evaluated on a corrupt object.
    pub(crate) on_corrupt: OnCorrupt,
}

impl SelectionPredicate {
    /// Selects everything in `scope`.
    pub(crate) fn everything(scope: KeyScope) -> Self {
        Self {
            labels: LabelSelector::everything(),
            fields: FieldSelector::default(),
            scope,
            on_corrupt: OnCorrupt::Fail,
        }
    }

    /// Whether it selects every object in its scope.
    pub(crate) fn is_everything(&self) -> bool {
        self.labels.is_everything() && self.fields.is_everything()
    }

    /// Whether the selectors match an object. Does not check the scope.
    pub(crate) fn matches(&self, object: &Object) -> bool {
        (self.labels.is_everything() || self.labels.matches_with(|key| object.attributes.label(key)))
            && (self.fields.is_everything()
                || self.fields.matches_with(|field| match field {
                    "metadata.name" => Some(object.name()),
                    "metadata.namespace" => Some(object.namespace()),
                    field => object.attributes.field(field),
                }))
    }

    /// Whether the selectors match a virtual object that has only a name.
    pub(crate) fn matches_name(&self, name: &str) -> bool {
        self.labels.matches_with(|_| None)
            && self.fields.matches_with(|field| (field == "metadata.name").then_some(name))
    }

    /// The value that every match has in `indexed_field`, if the cache's index can find it.
    pub(crate) fn indexed_value(&self, indexed_field: &str) -> Option<&str> {
        self.fields.required_value(indexed_field).filter(|value| !value.is_empty())
    }

    /// The narrowest watcher scope that covers this predicate.
    pub(crate) fn watcher_scope(&self, indexed_field: &str) -> WatcherScope {
        match (&self.scope, self.fields.required_value(indexed_field)) {
            (KeyScope::Object(tail), _) => WatcherScope::Object(tail.as_str().into()),
            (_, Some(value)) => WatcherScope::Field(value.into()),
            (KeyScope::Namespace(namespace), None) => WatcherScope::Namespace(namespace.as_str().into()),
            (KeyScope::All, None) => WatcherScope::All,
        }
    }

    /// Whether an object is in the scope.
    pub(crate) fn is_in_scope(&self, object: &Object) -> bool {
        match &self.scope {
            KeyScope::All => true,
            KeyScope::Namespace(namespace) => object.namespace() == namespace,
            KeyScope::Object(tail) => **object.key_suffix() == **tail,
        }
    }
}
