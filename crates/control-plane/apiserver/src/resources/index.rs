//! [`ResourceIndex`]: all served resources, built-in and custom.
//!
//! The index is immutable; a CRD change builds a new one. A [`ResourceRow`] is a resource in one version.
//! Rows that serve the same objects in different versions or groups share one [`StoredKind`], which describes
//! their storage.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use coracle_api::resource::{self, Resource};
use coracle_api::status::Status;
use coracle_api::{ServedApis, meta};
use coracle_api_semantics::kinds::Kind;
use coracle_api_semantics::{convert, decode, defaults, kinds};
use coracle_store::KeyValue;
use serde_json::Value;

use crate::resources::recent::RecentAttributes;
use crate::resources::schema::{CustomSchema, SchemaRef};
use crate::resources::{ResourceRow, SelectableFields, outline};
use crate::storage::envelope::{Stored, write_type_meta};
use crate::storage::{Codec, CorruptObject, Encryption, EnvelopeError, Keyring, SelectionAttributes, key};

/// The selectable field that assigns an object to a node, in any kind that has it, custom resources included.
/// The watch cache is indexed by it, since every node lists and watches its own objects.
pub(crate) const NODE_NAME_FIELD: &str = "spec.nodeName";

/// Version of the built-in schemas that is stored with objects. Raise it when a default is added that older
/// objects must get when they are read.
const BUILTIN_SCHEMA_VERSION: u32 = 3;

/// How a kind's objects are stored; shared by all rows that serve them.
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
    /// The JSON prefix of objects in the storage version. Empty for built-in kinds, which are never stored in
    /// another.
    json_prefix: Vec<u8>,
    /// Whether versions convert by rewriting only `apiVersion` (strategy `None`).
    pub(crate) converts_by_rename: bool,
    schema: SchemaRef,
    schema_version: u32,
    rules: &'static dyn Kind,
    /// The selectable fields of a custom resource in the version that is stored.
    custom_fields: SelectableFields,
    /// Those of a built-in kind.
    field_sources: &'static [&'static str],
    keys: Option<Arc<Keyring>>,
    recent: RecentAttributes,
    /// The kind's index in the registry's settings table, if any; set on first lookup.
    pub(crate) settings_index: OnceLock<Option<usize>>,
}

impl StoredKind {
    /// The storage of a built-in resource, in that resource's own version.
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
            field_sources: rules.field_sources(),
            keys: None,
            recent: RecentAttributes::default(),
            settings_index: OnceLock::new(),
        }
    }

    /// The storage of a custom resource. `converts_by_rename` is true if it has no conversion webhook.
    pub(crate) fn custom(
        row: &Resource,
        schema: Arc<CustomSchema>,
        fields: SelectableFields,
        converts_by_rename: bool,
    ) -> Self {
        let [a, b, c, d, ..] = *schema.digest();
        let mut json_prefix = Vec::new();
        write_type_meta(&row.api_version(), &row.kind, &mut json_prefix);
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
            field_sources: &[],
            keys: None,
            recent: RecentAttributes::default(),
            settings_index: OnceLock::new(),
        }
    }

    /// Attaches the kind's encryption keys, if any are configured.
    pub(crate) fn with_encryption(mut self, encryption: &Encryption) -> Self {
        self.keys = encryption.keyring(&self.group, &self.plural);
        self
    }

    /// The ID of the current write key; 0 for none.
    pub(crate) fn write_key_id(&self) -> u32 {
        let writer = self.keys.as_ref().and_then(|keys| keys.write_key().ok()?);
        writer.map_or(0, |writer| writer.id())
    }

    /// Whether the kind has encryption keys, even if only for reading.
    pub(crate) fn is_encryptable(&self) -> bool {
        self.keys.is_some()
    }

    /// Encodes, and if configured encrypts, the value to store at `key`.
    ///
    /// # Errors
    /// 500 if encryption fails.
    pub(crate) fn seal(&self, key: &[u8], stored: &Stored) -> Result<Bytes, Status> {
        Ok(stored.encode(self.keys.as_deref(), key)?)
    }

    /// The schema of what is stored.
    pub(crate) fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// Whether objects are stored and read in the same way.
    pub(crate) fn has_same_storage(&self, other: &Self) -> bool {
        self.schema_version == other.schema_version
            && self.api_version == other.api_version
            && self.converts_by_rename == other.converts_by_rename
            && self.kind == other.kind
            && self.custom_fields == other.custom_fields
    }

    /// Serializes an object for storage.
    pub(crate) fn encode(&self, value: &Value) -> Stored {
        let stored = Stored::from_value(value, self.schema_version);
        self.recent.put(&stored.json, || self.attributes(value));
        stored
    }

    /// Whether a stored object's JSON is in the current storage version.
    pub(crate) fn is_in_storage_version(&self, json: &[u8]) -> bool {
        json.starts_with(&self.json_prefix)
    }

    /// Whether a stored value is in an old storage version, or under an old encryption key.
    pub(crate) fn is_stale(&self, kv: &KeyValue) -> bool {
        let is_old_version = || {
            let stored = Stored::decode(&kv.value, self.keys.as_deref(), &kv.key);
            stored.is_ok_and(|stored| !self.is_in_storage_version(&stored.json))
        };
        Stored::key_id(&kv.value) != self.write_key_id() || is_old_version()
    }

    /// Decodes a stored value into the defaulted object and its selection attributes. Objects at the current
    /// schema version are only partially parsed. Objects in an old storage version that need a webhook are
    /// left for the rows to convert.
    ///
    /// # Errors
    /// [`EnvelopeError`].
    fn decode_value(&self, kv: &KeyValue) -> Result<(Stored, SelectionAttributes), EnvelopeError> {
        let stored = Stored::decode(&kv.value, self.keys.as_deref(), &kv.key)?;
        let is_current = self.is_in_storage_version(&stored.json);
        if !is_current && !self.converts_by_rename {
            let attributes = self.attributes(&check_name(stored.value()?, kv)?);
            return Ok((stored, attributes));
        }
        if is_current && stored.schema_version == self.schema_version {
            if let Some(attributes) = self.recent.take(&stored.json) {
                return Ok((stored, attributes));
            }
            let partial = outline::parse_selectable(&stored.json, self.field_sources, &self.custom_fields);
            let partial = partial.map_err(|e| EnvelopeError::Json(e.to_string()))?;
            let attributes = self.attributes(&check_name(partial, kv)?);
            return Ok((stored, attributes));
        }
        let mut object = check_name(stored.value()?, kv)?;
        if let Ok(schema) = self.schema.get() {
            if !is_current {
                meta::set_type(&mut object, &self.api_version, &self.kind);
            }
            // A CRD can have lost fields since the object was written.
            if !is_current || schema.from_crd {
                decode::prune(&mut object, schema);
                decode::drop_nulls(&mut object, schema);
            }
            defaults::apply(&mut object, schema);
        }
        self.rules.default(&mut object);
        let attributes = self.attributes(&object);
        Ok((Stored::from_value(&object, self.schema_version), attributes))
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

    fn indexed_field(&self) -> &'static str {
        NODE_NAME_FIELD
    }

    fn decode(&self, kv: &KeyValue) -> Result<(Stored, SelectionAttributes), CorruptObject> {
        self.decode_value(kv).map_err(|cause| CorruptObject::new(kv, cause))
    }
}

/// Rejects an object whose name differs from its key, since lists would show the original as deleted.
fn check_name(object: Value, kv: &KeyValue) -> Result<Value, EnvelopeError> {
    if kv.key.rsplit(|byte| *byte == b'/').next() == Some(meta::name(&object).as_bytes()) {
        Ok(object)
    } else {
        Err(EnvelopeError::Json("metadata.name does not match the storage key".to_owned()))
    }
}

/// A snapshot of all served resources.
pub struct ResourceIndex {
    rows: Vec<Arc<ResourceRow>>,
    by_plural: HashMap<String, Vec<usize>>,
    generation: u64,
    builtins: Arc<Builtins>,
}

/// What does not change with CustomResourceDefinitions.
struct Builtins {
    served: ServedApis,
    /// The storage of every built-in kind by path, whether it is served or not.
    kinds: HashMap<String, Arc<StoredKind>>,
}

impl ResourceIndex {
    /// The built-in kinds.
    #[cfg(test)]
    pub(crate) fn builtin() -> Self {
        Self::with_builtins(ServedApis::default(), &Encryption::default())
    }

    /// Builds the index of the served built-in kinds with the given encryption settings.
    pub(crate) fn with_builtins(served: ServedApis, encryption: &Encryption) -> Self {
        let mut kinds: HashMap<String, Arc<StoredKind>> = HashMap::new();
        let alias = |row: &Resource| convert::builtin(&row.group, &row.version, &row.plural);
        for row in resource::builtin() {
            if alias(row).is_none() {
                let stored = StoredKind::builtin(row).with_encryption(encryption);
                kinds.insert(stored.path().to_owned(), Arc::new(stored));
            }
        }
        let build_row = |row: Resource| {
            let stored = kinds.get(&key::kind_path(row.storage_group(), &row.plural))?;
            let alias = alias(&row);
            Some(Arc::new(ResourceRow::builtin(row, stored.clone(), alias, served.missing().cloned())))
        };
        let rows = served.resources().filter_map(build_row).collect();
        Self::from_rows(rows, 1, Arc::new(Builtins { served, kinds }))
    }

    fn from_rows(rows: Vec<Arc<ResourceRow>>, generation: u64, builtins: Arc<Builtins>) -> Self {
        let mut by_plural: HashMap<String, Vec<usize>> = HashMap::new();
        for (at, row) in rows.iter().enumerate() {
            by_plural.entry(row.resource.plural.to_string()).or_default().push(at);
        }
        Self { rows, by_plural, generation, builtins }
    }

    /// Returns a copy with one CRD's rows replaced.
    pub(crate) fn with_definition(&self, definition: &str, rows: Vec<Arc<ResourceRow>>) -> Self {
        let belongs =
            |row: &ResourceRow| row.custom.as_ref().is_some_and(|custom| custom.definition == definition);
        let mut all: Vec<Arc<ResourceRow>> = self.rows.iter().filter(|row| !belongs(row)).cloned().collect();
        all.extend(rows);
        Self::from_rows(all, self.generation + 1, self.builtins.clone())
    }

    /// Returns a copy with the rows of new CRDs appended.
    pub(crate) fn with_rows(&self, rows: Vec<Arc<ResourceRow>>) -> Self {
        Self::from_rows(
            self.rows.iter().cloned().chain(rows).collect(),
            self.generation + 1,
            self.builtins.clone(),
        )
    }

    /// The rows of one CRD.
    pub(crate) fn crd_rows<'a>(&'a self, definition: &'a str) -> impl Iterator<Item = &'a Arc<ResourceRow>> {
        self.rows
            .iter()
            .filter(move |row| row.custom.as_ref().is_some_and(|custom| custom.definition == definition))
    }

    /// The built-in resources and fields that are served.
    pub(crate) fn served_apis(&self) -> &ServedApis {
        &self.builtins.served
    }

    /// The storage of every kind, possibly repeated. It includes built-in kinds that are not served, whose
    /// objects may remain from an earlier start.
    pub(crate) fn stored_kinds(&self) -> impl Iterator<Item = &Arc<StoredKind>> {
        self.builtins.kinds.values().chain(self.rows.iter().map(|row| &row.stored))
    }

    /// Incremented on every change; equal generations mean equal indexes.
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

    /// The row of a resource's storage version.
    pub(crate) fn find_storage_version(&self, group: &str, plural: &str) -> Option<&Arc<ResourceRow>> {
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
