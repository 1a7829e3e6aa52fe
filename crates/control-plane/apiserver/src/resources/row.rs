//! [`ResourceRow`]: one served resource version. See [`super::forms`] for the forms of its objects.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use coracle_api::history::Missing;
use coracle_api::resource::{Resource, Subresource};
use coracle_api::schema::{self, Schema};
use coracle_api::status::Status;
use coracle_api::{FieldErrors, Gvk, meta, names};
use coracle_api_semantics::convert::{Alias, Conversion};
use coracle_api_semantics::custom;
use coracle_api_semantics::decode;
use coracle_api_semantics::kinds::{self, Kind};
use coracle_api_semantics::managed;
use serde_json::Value;

use crate::metrics::SeriesCache;
use crate::request::Encoding;
use crate::resources::custom::finalizer_warnings;
use crate::resources::forms::{InternalObject, ServedObject, ServedView};
use crate::resources::schema::{CustomSchema, SchemaRef};
use crate::resources::version::VersionConverter;
use crate::resources::{CrdInfo, SelectableFields, StoredKind, failure};
use crate::storage::{Codec as _, Event, EventType, Object, ObjectKey, Stored, frame_of, protobuf_frame_of};

/// One row of the resource index: a served resource version, with its schema, rules and storage.
pub struct ResourceRow {
    /// Its names, verbs and subresources.
    pub resource: Resource,
    pub(crate) schema: SchemaRef,
    pub(crate) rules: &'static dyn Kind,
    pub(crate) stored: Arc<StoredKind>,
    pub(crate) custom: Option<CrdInfo>,
    pub(crate) api_version: String,
    /// What the emulated Kubernetes release lacks; `None` for the current one and for custom resources.
    pub(crate) missing: Option<Arc<Missing>>,
    /// The Kubernetes release whose behavior applies.
    release: coracle_api::Version,
    /// The metric series of its requests.
    pub(crate) series: SeriesCache,
    /// Set if objects may be stored in another version.
    converter: Option<VersionConverter>,
    /// The CEL rules of a custom resource, compiled when they are first needed.
    cel_rules: OnceLock<custom::Rules>,
}

impl ResourceRow {
    /// Creates a built-in row. `alias` is set if its objects are stored under another group or version.
    pub(crate) fn builtin(
        resource: Resource,
        stored: Arc<StoredKind>,
        alias: Option<&'static Alias>,
        missing: Option<Arc<Missing>>,
    ) -> Self {
        Self {
            api_version: resource.api_version(),
            schema: SchemaRef::Builtin(resource.schema.clone()),
            rules: kinds::rules(&resource.group, &resource.kind),
            stored,
            custom: None,
            release: missing.as_deref().map(Missing::version).unwrap_or_default(),
            missing,
            series: SeriesCache::default(),
            converter: alias
                .map(|alias| VersionConverter::new(Box::new(alias.conversion), SelectableFields::default())),
            cel_rules: OnceLock::new(),
            resource,
        }
    }

    /// Creates a custom resource's row. `conversion` is set if objects may be stored in another version.
    pub(crate) fn custom(
        resource: Resource,
        schema: Arc<CustomSchema>,
        stored: Arc<StoredKind>,
        custom: CrdInfo,
        conversion: Option<Box<dyn Conversion>>,
        release: coracle_api::Version,
    ) -> Self {
        Self {
            api_version: resource.api_version(),
            schema: SchemaRef::Custom(schema),
            rules: kinds::rules(&resource.group, &resource.kind),
            stored,
            converter: conversion.map(|conversion| VersionConverter::new(conversion, custom.fields.clone())),
            custom: Some(custom),
            missing: None,
            release,
            series: SeriesCache::default(),
            cel_rules: OnceLock::new(),
            resource,
        }
    }

    /// The Kubernetes release whose behavior applies.
    pub(crate) fn release(&self) -> coracle_api::Version {
        self.release
    }

    /// Whether it comes from a CustomResourceDefinition.
    #[must_use]
    pub fn is_custom(&self) -> bool {
        self.custom.is_some()
    }

    /// The digest of a custom resource's schema; `None` for built-in kinds, whose schemas change only with
    /// the binary.
    pub(crate) fn schema_digest(&self) -> Option<&[u8; 32]> {
        match &self.schema {
            SchemaRef::Custom(schema) => Some(schema.digest()),
            SchemaRef::Builtin(_) => None,
        }
    }

    /// Whether this is the resource `plural` of `group`.
    pub(crate) fn is(&self, group: &str, plural: &str) -> bool {
        self.resource.plural == plural && self.resource.group == group
    }

    /// The key of an object.
    ///
    /// # Errors
    /// For names that would escape the kind's key prefix: 400 if the name is not a valid path segment,
    /// else 404.
    pub(crate) fn key(&self, namespace: &str, name: &str) -> Result<ObjectKey, Status> {
        let errors = names::path_segment(name);
        if !errors.is_empty() {
            return Err(Status::bad_request(format!(
                "Name parameter invalid: {name:?}: {}",
                errors.join(";")
            )));
        }
        let is_bad_namespace = !names::path_segment(namespace).is_empty();
        if name.is_empty() || is_bad_namespace || name.contains('\0') || namespace.contains('\0') {
            return Err(failure::object_not_found(self, name));
        }
        Ok(ObjectKey::new(self.stored.prefix(), namespace, name))
    }

    /// Whether this is the resource's storage version.
    pub(crate) fn is_storage_version(&self) -> bool {
        self.converter.is_none() || (self.is_custom() && self.stored.api_version == self.api_version)
    }

    /// The fields that field selectors may name, besides `metadata.name` and
    /// `metadata.namespace`.
    pub(crate) fn selectable_field_names(&self) -> Vec<&str> {
        match &self.custom {
            Some(custom) => custom.fields.names().collect(),
            None => self.rules.field_names().to_vec(),
        }
    }

    /// Whether selectors must run on the served form. Selectable fields are per version (`has_own_fields`
    /// means that the selector uses one), and conversion webhooks may change labels.
    pub(crate) fn must_select_on_served(&self, has_own_fields: bool) -> bool {
        self.is_custom() && self.converter.is_some() && (has_own_fields || !self.stored.converts_by_rename)
    }

    /// Schema and kind of what is posted to a subresource; `None` where that is the object itself.
    pub(crate) fn subresource_type(&self, subresource: &Subresource) -> Option<(&'static Schema, Gvk)> {
        let definition = subresource.body_schema?;
        let gvk = if subresource.version.is_empty() {
            Gvk { kind: subresource.kind.clone(), ..self.resource.gvk() }
        } else {
            Gvk {
                group: subresource.group.clone(),
                version: subresource.version.clone(),
                kind: subresource.kind.clone(),
            }
        };
        Some((schema::builtin(definition)?, gvk))
    }

    /// Whether status is written through a separate subresource.
    pub(crate) fn has_status_subresource(&self) -> bool {
        self.resource.subresource("status").is_some()
    }

    /// Validates a custom object against its CRD and appends warnings. `old` is the stored object. A no-op
    /// for built-in kinds.
    ///
    /// # Errors
    /// 500 when there is no schema.
    pub(crate) fn validate_custom(
        &self,
        object: &Value,
        old: Option<&Value>,
        is_status: bool,
        version: coracle_api::Version,
        warnings: &mut Vec<String>,
    ) -> Result<FieldErrors, Status> {
        let Some(own) = &self.custom else { return Ok(FieldErrors::new()) };
        let schema = self.schema.get()?;
        let rules = self.cel_rules.get_or_init(|| custom::Rules::compile(schema));
        let validate = if is_status { custom::validate_status } else { custom::validate };
        let mut errors = validate(object, old, schema, rules, version, warnings);
        if let Some(paths) = &own.scale {
            errors.extend(paths.validate(object, old));
        }
        warnings.extend(finalizer_warnings(object, old));
        Ok(errors)
    }

    /// Writes whole numbers as integers, as storage does. This comes last, because validation tells `2.0` from `2`.
    pub(crate) fn normalize_numbers(&self, object: &mut Value) {
        if self.is_custom() || self.resource.kind == "CustomResourceDefinition" {
            coracle_api_semantics::decode::normalize_numbers(object);
        }
    }

    /// The schema of the internal form.
    ///
    /// # Errors
    /// 500 when a built-in definition is missing.
    pub(crate) fn internal_schema(&self) -> Result<&Schema, Status> {
        if self.is_custom() { self.schema.get() } else { self.stored.schema().get() }
    }

    /// The internal form of an object that a client wrote.
    ///
    /// # Errors
    /// When it cannot be converted.
    pub(crate) fn to_internal(&self, object: ServedObject) -> Result<InternalObject, Status> {
        match &self.converter {
            Some(version) if !self.is_custom() => {
                version.conversion().to_stored(object.0).map(InternalObject)
            }
            _ => Ok(InternalObject(object.0)),
        }
    }

    /// Converts an internal object to the served form.
    ///
    /// # Errors
    /// When the object cannot be converted.
    pub(crate) fn to_served(&self, object: InternalObject) -> Result<ServedObject, Status> {
        match &self.converter {
            Some(version) if !self.is_custom() => version.conversion().to_served(object.0).map(ServedObject),
            _ => Ok(ServedObject(object.0)),
        }
    }

    /// Like [`ResourceRow::to_served`], but borrows where possible.
    ///
    /// # Errors
    /// When the object cannot be converted.
    pub(crate) fn served_view<'a>(&self, object: &'a InternalObject) -> Result<ServedView<'a>, Status> {
        if !self.is_converted() {
            return Ok(ServedView(Cow::Borrowed(&object.0)));
        }
        Ok(ServedView(Cow::Owned(self.to_served(object.clone())?.0)))
    }

    /// Converts an object from the internal form of `from`, another version of the same resource, to this
    /// row's served form.
    ///
    /// # Errors
    /// When the object cannot be converted.
    pub(crate) fn convert_from(&self, from: &Self, object: InternalObject) -> Result<ServedObject, Status> {
        if !self.is_custom() {
            return self.to_served(object);
        }
        let InternalObject(mut object) = object;
        let version = meta::api_version(&object);
        let is_served = version == self.api_version;
        let is_stored = version == self.stored.api_version;
        if is_served {
            return Ok(ServedObject(object));
        }
        if self.stored.converts_by_rename {
            meta::set_type(&mut object, &self.api_version, &self.resource.kind);
            return Ok(ServedObject(object));
        }
        let stored = match &from.converter {
            Some(version) if !is_stored => version.conversion().to_stored(object)?,
            _ => object,
        };
        match &self.converter {
            Some(version) => version.conversion().to_served(stored).map(ServedObject),
            None => Ok(ServedObject(stored)),
        }
    }

    /// Whether reading an object can call a conversion webhook.
    pub(crate) fn has_conversion_webhook(&self) -> bool {
        self.is_custom() && self.converter.is_some() && !self.stored.converts_by_rename
    }

    /// Whether the served form differs from the internal form.
    pub(crate) fn is_converted(&self) -> bool {
        self.converter.is_some() && !self.is_custom()
    }

    /// Decodes a stored object's JSON to the internal form.
    ///
    /// # Errors
    /// When it does not parse or cannot be converted.
    pub(crate) fn decode(&self, json: &[u8]) -> Result<InternalObject, Status> {
        let stored: Value = decode::stored(json).map_err(Status::internal)?;
        match &self.converter {
            Some(version) if self.is_custom() => version.conversion().to_served(stored).map(InternalObject),
            _ => Ok(InternalObject(stored)),
        }
    }

    /// Like [`ResourceRow::decode`], but leaves `fieldsV1` as unparsed text; see [`managed::read`].
    ///
    /// # Errors
    /// Same as [`ResourceRow::decode`].
    pub(crate) fn decode_for_update(&self, json: &[u8]) -> Result<InternalObject, Status> {
        let mut stored = managed::parse_stored(json).map_err(Status::internal)?;
        let Some(version) = self.converter.as_ref().filter(|_| self.is_custom()) else {
            return Ok(InternalObject(stored));
        };
        // Conversion never changes `managedFields`. Keep the text form, so that it compares with the updated
        // object's.
        let managed_fields = stored.pointer("/metadata/managedFields").cloned().unwrap_or_default();
        managed::parse_fields_v1(&mut stored);
        let mut served = version.conversion().to_served(stored)?;
        meta::set(&mut served, "managedFields", managed_fields);
        Ok(InternalObject(served))
    }

    /// Encodes an object for the store.
    ///
    /// # Errors
    /// When it cannot be converted to the stored form.
    pub(crate) fn encode(&self, object: &InternalObject) -> Result<Stored, Status> {
        match &self.converter {
            Some(version) if self.is_custom() => {
                let mut served = object.0.clone();
                managed::parse_fields_v1(&mut served);
                Ok(self.stored.encode(&version.conversion().to_stored(served)?))
            }
            _ => Ok(self.stored.encode(object)),
        }
    }

    /// Converts a stored object's JSON to the served form.
    ///
    /// # Errors
    /// Same as [`ResourceRow::decode`].
    pub(crate) fn served_json(&self, body: Bytes) -> Result<Bytes, Status> {
        let Some(version) = &self.converter else { return Ok(body) };
        let stored: Value = decode::stored(&body).map_err(Status::internal)?;
        let served = version.conversion().to_served(stored)?;
        Ok(serde_json::to_vec(&served).map_err(Status::internal)?.into())
    }

    /// Converts a cached object to the served form.
    ///
    /// # Errors
    /// Same as [`ResourceRow::decode`].
    pub(crate) fn served(&self, object: &Arc<Object>) -> Result<Arc<Object>, Status> {
        match &self.converter {
            Some(version) => version.served(object),
            None => Ok(object.clone()),
        }
    }

    /// Converts cached objects to the served form, preserving order.
    ///
    /// # Errors
    /// Same as [`ResourceRow::decode`].
    pub(crate) fn served_all<'a>(
        &self,
        objects: &'a [Arc<Object>],
    ) -> Result<Cow<'a, [Arc<Object>]>, Status> {
        match &self.converter {
            Some(version) => Ok(Cow::Owned(version.served_all(objects)?)),
            None => Ok(Cow::Borrowed(objects)),
        }
    }

    /// The internal form of cached objects.
    ///
    /// # Errors
    /// Same as [`ResourceRow::decode`].
    pub(crate) fn decode_all(&self, objects: &[Arc<Object>]) -> Result<Vec<InternalObject>, Status> {
        let internal = if self.is_custom() { self.served_all(objects)? } else { Cow::Borrowed(objects) };
        let parsed = internal.iter().map(|object| decode::stored(object.json()).map(InternalObject));
        parsed.collect::<Result<_, _>>().map_err(Status::internal)
    }

    /// Encodes a watch event in the served form; `None` if `encoding` cannot represent it.
    ///
    /// # Errors
    /// Same as [`ResourceRow::decode`].
    pub(crate) fn watch_frame(
        &self,
        event: &Event,
        ty: EventType,
        encoding: Encoding,
    ) -> Result<Option<Bytes>, Status> {
        let is_protobuf = encoding == Encoding::Protobuf;
        let Some(version) = &self.converter else {
            return Ok(if is_protobuf { event.protobuf_frame(ty) } else { Some(event.frame(ty)) });
        };
        let body = match (ty, &event.new, &event.old) {
            (EventType::Added | EventType::Modified, Some(new), _) => {
                let served = version.served(new)?;
                if !is_protobuf {
                    return Ok(Some(served.frame(ty)));
                }
                served.body()
            }
            (_, _, Some(old)) => version.served(old)?.body_with_revision(event.revision),
            _ => return Ok(None),
        };
        Ok(if is_protobuf { protobuf_frame_of(ty, &body) } else { Some(frame_of(ty, &body)) })
    }
}
