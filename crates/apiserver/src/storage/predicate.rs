//! Which objects of a kind a list, watch or deletecollection means.

use coracle_api::selector::{FieldSelector, LabelSelector};

use crate::storage::cache::{INDEXED_FIELD, KeyScope, Object, WatcherScope};

/// A part of a kind's keys, and the two selectors: `SelectionPredicate` of `k8s.io/apiserver/pkg/storage`.
#[derive(Debug, Clone)]
pub(crate) struct SelectionPredicate {
    pub(crate) labels: LabelSelector,
    pub(crate) fields: FieldSelector,
    pub(crate) scope: KeyScope,
}

impl SelectionPredicate {
    /// Selects everything in `scope`.
    pub(crate) fn everything(scope: KeyScope) -> Self {
        Self { labels: LabelSelector::everything(), fields: FieldSelector::default(), scope }
    }

    /// Whether it selects every object of its place.
    pub(crate) fn is_everything(&self) -> bool {
        self.labels.is_everything() && self.fields.is_everything()
    }

    /// Whether the selectors match an object of its place.
    pub(crate) fn matches(&self, object: &Object) -> bool {
        (self.labels.is_everything() || self.labels.matches_with(|key| object.attributes.label(key)))
            && (self.fields.is_everything()
                || self.fields.matches_with(|field| match field {
                    "metadata.name" => Some(object.name()),
                    "metadata.namespace" => Some(object.namespace()),
                    field => object.attributes.field(field),
                }))
    }

    /// Whether the selectors match an object that is not stored, and has a name and nothing else to select by.
    pub(crate) fn matches_name(&self, name: &str) -> bool {
        self.labels.matches_with(|_| None)
            && self.fields.matches_with(|field| (field == "metadata.name").then_some(name))
    }

    /// Which changes a watch must be given.
    pub(crate) fn watcher_scope(&self) -> WatcherScope {
        match (&self.scope, self.fields.exact(INDEXED_FIELD)) {
            (KeyScope::Object(tail), _) => WatcherScope::Object(tail.as_str().into()),
            (_, Some(value)) => WatcherScope::Field(value.into()),
            (KeyScope::Namespace(namespace), None) => WatcherScope::Namespace(namespace.as_str().into()),
            (KeyScope::All, None) => WatcherScope::All,
        }
    }

    /// Whether an object lies in the place.
    pub(crate) fn contains(&self, object: &Object) -> bool {
        match &self.scope {
            KeyScope::All => true,
            KeyScope::Namespace(namespace) => object.namespace() == namespace,
            KeyScope::Object(tail) => **object.tail() == **tail,
        }
    }
}
