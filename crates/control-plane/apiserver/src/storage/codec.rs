//! Storage's interface to a kind: its key prefix, its indexed field and its decoder.

use std::borrow::Cow;

use coracle_store::KeyValue;
use serde_json::{Map, Value};

use crate::storage::envelope::Stored;
use crate::storage::error::CorruptObject;

/// The objects of one kind, as storage sees them.
pub(crate) trait Codec: Send + Sync + 'static {
    /// `<group>/<plural>`: the kind's name among the caches, see [`crate::storage::key::split`].
    fn path(&self) -> &str;

    /// The kind's key prefix.
    fn prefix(&self) -> &str;

    /// The selectable field that objects and watchers are indexed by. Objects need not have it.
    fn indexed_field(&self) -> &'static str;

    /// Decodes a stored value into the object, upgraded to the current schema, and its selection attributes.
    ///
    /// # Errors
    /// [`CorruptObject`] when it cannot be read.
    fn decode(&self, kv: &KeyValue) -> Result<(Stored, SelectionAttributes), CorruptObject>;
}

/// The labels and fields that selectors match, parsed once per version.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct SelectionAttributes {
    /// `metadata.labels`. A map would take ten times the memory, for a handful of them.
    labels: Box<[(Box<str>, Box<str>)]>,
    /// The kind's selectable fields with their values, without `metadata.*`.
    fields: Box<[(Cow<'static, str>, Box<str>)]>,
}

impl SelectionAttributes {
    /// Collects an object's labels and selectable fields.
    pub(crate) fn new(labels: Option<&Map<String, Value>>, fields: Vec<(Cow<'static, str>, String)>) -> Self {
        let labels = labels.into_iter().flatten();
        Self {
            labels: labels
                .filter_map(|(key, value)| Some((key.as_str().into(), value.as_str()?.into())))
                .collect(),
            fields: fields.into_iter().map(|(name, value)| (name, value.into_boxed_str())).collect(),
        }
    }

    /// The value of a label.
    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        self.labels.iter().find(|(k, _)| **k == *key).map(|(_, v)| &**v)
    }

    /// The value of a selectable field.
    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(n, _)| n == name).map(|(_, v)| &**v)
    }
}
