//! [`ResourceIndex`]: what is served, built-in kinds and custom ones alike.
//!
//! The index is immutable; a change of the custom resource definitions makes a new one. A
//! [`Row`] is a resource in one version; rows of the same objects in several versions or groups
//! share one [`StoredKind`], which says how they lie in the store.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use coracle_api::meta;
use coracle_api::resource::{self, Resource};
use coracle_api::status::Status;
use coracle_machinery::kinds::Kind;
use coracle_machinery::{convert, decode, defaults, kinds};
use coracle_store::KeyValue;
use serde_json::Value;

use crate::resources::recent::RecentAttributes;
use crate::resources::schema::{CustomSchema, SchemaRef};
use crate::resources::{ResourceRow, SelectableFields, outline};
use crate::storage::envelope::{Stored, write_type};
use crate::storage::{Codec, Encryption, EnvelopeError, Keyring, SelectionAttributes, key};

/// Version of the built-in schemas that is written beside objects. Raise it when a default
/// is added that older objects must get when they are read.
const BUILTIN_SCHEMA_VERSION: u32 = 3;

/// How the objects of a kind are stored: shared by all rows that show them.
pub(crate) struct StoredKind {
    path: String,
    prefix: String,
    /// The group, as in keys.
    pub(crate) group: Cow<'static, str>,
    /// The plural, as in keys.
    pub(crate) plural: Cow<'static, str>,
    /// The kind.
    pub(crate) kind: Cow<'static, str>,
    /// The `apiVersion` that objects are stored with.
    pub(crate) api_version: String,
    /// What the JSON of objects in this version begins with; empty for built-in kinds, which never lie in another.
    json_prefix: Vec<u8>,
    /// Whether objects that still lie in another version only have to be renamed.
    pub(crate) converts_by_rename: bool,
    schema: SchemaRef,
    schema_version: u32,
    rules: &'static dyn Kind,
    /// The selectable fields of a custom resource in the version that is stored.
    custom_fields: SelectableFields,
    /// Those of a built-in kind.
    field_names: &'static [&'static str],
    keys: Option<Arc<Keyring>>,
    recent: RecentAttributes,
    /// Where the registry's table of settings has the kind, if it does, once somebody has looked.
    pub(crate) settings_index: OnceLock<Option<usize>>,
}

impl StoredKind {
    /// How objects of a built-in resource are stored: in the form of that resource.
    fn builtin(row: &Resource) -> Self {
        let rules = kinds::rules(&row.group, &row.kind);
        Self {
            path: key::kind_path(row.storage_group(), &row.plural),
            prefix: key::prefix(row.storage_group(), &row.plural),
            group: Cow::Owned(row.storage_group().to_owned()),
            plural: row.plural.clone(),
            kind: row.kind.clone(),
            api_version: row.api_version(),
            json_prefix: Vec::new(),
            converts_by_rename: false,
            schema: SchemaRef::Builtin(row.schema.clone()),
            schema_version: BUILTIN_SCHEMA_VERSION,
            rules,
            custom_fields: SelectableFields::default(),
            field_names: rules.field_names(),
            keys: None,
            recent: RecentAttributes::default(),
            settings_index: OnceLock::new(),
        }
    }

    /// How custom objects are stored; `is_renamed` says that their versions differ by name only.
    pub(crate) fn custom(
        row: &Resource,
        schema: Arc<CustomSchema>,
        fields: SelectableFields,
        converts_by_rename: bool,
    ) -> Self {
        let [a, b, c, d, ..] = *schema.digest();
        let mut json_prefix = Vec::new();
        write_type(&row.api_version(), &row.kind, &mut json_prefix);
        Self {
            path: key::kind_path(&row.group, &row.plural),
            prefix: key::prefix(&row.group, &row.plural),
            group: row.group.clone(),
            plural: row.plural.clone(),
            kind: row.kind.clone(),
            api_version: row.api_version(),
            json_prefix,
            converts_by_rename,
            schema: SchemaRef::Custom(schema),
            // Differs whenever the schema does, so that objects get new defaults when they are read.
            schema_version: u32::from_be_bytes([a, b, c, d]),
            rules: kinds::rules(&row.group, &row.kind),
            custom_fields: fields,
            field_names: &[],
            keys: None,
            recent: RecentAttributes::default(),
            settings_index: OnceLock::new(),
        }
    }

    /// The same kind, encrypted if the settings say so.
    pub(crate) fn with_encryption(mut self, encryption: &Encryption) -> Self {
        self.keys = encryption.keyring(&self.group, &self.plural);
        self
    }

    /// The id of the key that its values are sealed with from now on; 0 for none.
    pub(crate) fn key_id(&self) -> u32 {
        let writer = self.keys.as_ref().and_then(|keys| keys.write_key().ok()?);
        writer.map_or(0, |writer| writer.id())
    }

    /// Whether there are keys for its values, old ones perhaps.
    pub(crate) fn is_encryptable(&self) -> bool {
        self.keys.is_some()
    }

    /// The value to put in the store at `key`.
    ///
    /// # Errors
    /// 500 when it cannot be sealed.
    pub(crate) fn seal(&self, key: &[u8], stored: &Stored) -> Result<Bytes, Status> {
        Ok(stored.encode(self.keys.as_deref(), key)?)
    }

    /// The schema of what is stored.
    pub(crate) fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// Whether objects are stored and read in the same way.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.schema_version == other.schema_version
            && self.api_version == other.api_version
            && self.converts_by_rename == other.converts_by_rename
            && self.kind == other.kind
            && self.custom_fields == other.custom_fields
    }

    /// Writes an object down for the store.
    pub(crate) fn encode(&self, value: &Value) -> Stored {
        let stored = Stored::from_value(value, self.schema_version);
        self.recent.put(&stored.json, || self.attributes(value));
        stored
    }

    /// Whether the JSON of a stored object is in the version that objects are stored with now.
    pub(crate) fn is_current(&self, json: &[u8]) -> bool {
        json.starts_with(&self.json_prefix)
    }

    fn attributes(&self, object: &Value) -> SelectionAttributes {
        let mut fields: Vec<(Cow<'static, str>, String)> = self
            .rules
            .selectable_fields(object)
            .into_iter()
            .map(|(name, value)| (Cow::Borrowed(name), value))
            .collect();
        fields.extend(self.custom_fields.values(object));
        SelectionAttributes::new(meta::labels(object), fields)
    }
}

impl Codec for StoredKind {
    fn path(&self) -> &str {
        &self.path
    }

    fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Reads a value of the store: the object with today's defaults, and what selectors
    /// look at. Objects of the current schema are parsed no further than that needs. Those that were stored
    /// before the storage version changed, and that a webhook converts, stay as they are: rows show them.
    ///
    /// # Errors
    /// [`EnvelopeError`].
    fn decode(&self, kv: &KeyValue) -> Result<(Stored, SelectionAttributes), EnvelopeError> {
        let stored = Stored::decode(&kv.value, self.keys.as_deref(), &kv.key)?;
        let is_current = self.is_current(&stored.json);
        if !is_current && !self.converts_by_rename {
            let attributes = self.attributes(&stored.value()?);
            return Ok((stored, attributes));
        }
        if is_current && stored.schema_version == self.schema_version {
            if let Some(attributes) = self.recent.take(&stored.json) {
                return Ok((stored, attributes));
            }
            let partial = outline::read(&stored.json, self.field_names, &self.custom_fields);
            let attributes = self.attributes(&partial.map_err(|e| EnvelopeError::Json(e.to_string()))?);
            return Ok((stored, attributes));
        }
        let mut object = stored.value()?;
        if let Ok(schema) = self.schema.get() {
            if !is_current {
                meta::set_type(&mut object, &self.api_version, &self.kind);
                decode::prune(&mut object, schema);
            }
            defaults::apply(&mut object, schema);
        }
        self.rules.default(&mut object);
        let attributes = self.attributes(&object);
        Ok((Stored::from_value(&object, self.schema_version), attributes))
    }
}

/// What is served at one moment.
pub struct ResourceIndex {
    rows: Vec<Arc<ResourceRow>>,
    by_plural: HashMap<String, Vec<usize>>,
    generation: u64,
}

impl ResourceIndex {
    /// The built-in kinds.
    #[cfg(test)]
    pub(crate) fn builtin() -> Self {
        Self::with_builtins(&Encryption::default())
    }

    /// The built-in kinds, of which some are encrypted.
    pub(crate) fn with_builtins(encryption: &Encryption) -> Self {
        let mut kinds: HashMap<String, Arc<StoredKind>> = HashMap::new();
        let alias = |row: &Resource| convert::builtin(&row.group, &row.version, &row.plural);
        for row in resource::builtin() {
            if alias(row).is_none() {
                let stored = StoredKind::builtin(row).with_encryption(encryption);
                kinds.insert(stored.path().to_owned(), Arc::new(stored));
            }
        }
        let build_row = |row: &Resource| {
            let stored = kinds.get(&key::kind_path(row.storage_group(), &row.plural))?;
            Some(Arc::new(ResourceRow::builtin(row, stored.clone(), alias(row))))
        };
        let rows = resource::builtin().iter().filter_map(build_row).collect();
        Self::from_rows(rows, 1)
    }

    fn from_rows(rows: Vec<Arc<ResourceRow>>, generation: u64) -> Self {
        let mut by_plural: HashMap<String, Vec<usize>> = HashMap::new();
        for (at, row) in rows.iter().enumerate() {
            by_plural.entry(row.resource.plural.to_string()).or_default().push(at);
        }
        Self { rows, by_plural, generation }
    }

    /// This index with the rows of one definition put in the place of those it had.
    pub(crate) fn with_definition(&self, definition: &str, rows: Vec<Arc<ResourceRow>>) -> Self {
        let belongs =
            |row: &ResourceRow| row.custom.as_ref().is_some_and(|custom| custom.definition == definition);
        let mut all: Vec<Arc<ResourceRow>> = self.rows.iter().filter(|row| !belongs(row)).cloned().collect();
        all.extend(rows);
        Self::from_rows(all, self.generation + 1)
    }

    /// This index with the rows of definitions that it did not have.
    pub(crate) fn with_rows(&self, rows: Vec<Arc<ResourceRow>>) -> Self {
        Self::from_rows(self.rows.iter().cloned().chain(rows).collect(), self.generation + 1)
    }

    /// The rows of one definition.
    pub(crate) fn crd_rows<'a>(&'a self, definition: &'a str) -> impl Iterator<Item = &'a Arc<ResourceRow>> {
        self.rows
            .iter()
            .filter(move |row| row.custom.as_ref().is_some_and(|custom| custom.definition == definition))
    }

    /// Rises with every change of what is served; equal generations are equal indexes.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Every row: the built-in ones in discovery's order, then custom ones in the order in
    /// which they were established.
    pub fn rows(&self) -> impl Iterator<Item = &Arc<ResourceRow>> {
        self.rows.iter()
    }

    /// The row of a resource.
    #[must_use]
    pub fn find(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<ResourceRow>> {
        self.by_plural
            .get(plural)?
            .iter()
            .filter_map(|at| self.rows.get(*at))
            .find(|row| row.resource.group == group && row.resource.version == version)
    }

    /// The row that shows a resource of `group` as it is stored.
    pub(crate) fn find_stored(&self, group: &str, plural: &str) -> Option<&Arc<ResourceRow>> {
        self.by_plural
            .get(plural)?
            .iter()
            .filter_map(|at| self.rows.get(*at))
            .find(|row| row.resource.group == group && row.is_storage_version())
    }

    /// The row of a kind.
    #[must_use]
    pub fn by_kind(&self, group: &str, version: &str, kind: &str) -> Option<&Arc<ResourceRow>> {
        self.rows.iter().find(|row| {
            row.resource.kind == kind && row.resource.group == group && row.resource.version == version
        })
    }

    /// Whether any resource of the group and version is served.
    #[must_use]
    pub fn serves(&self, group: &str, version: &str) -> bool {
        self.rows.iter().any(|row| row.resource.group == group && row.resource.version == version)
    }
}
