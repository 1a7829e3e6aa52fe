//! Validation of a CRD's versions. kube-apiserver moves fields that are equal in all versions to the top of
//! `spec`, and reports their errors there.

use std::collections::{HashMap, HashSet};

use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use super::super::check;
use super::lists::{self, ValidationOptions};
use super::schema::{self, SchemaOptions};
use super::{fields, label};
use crate::view::{at, flag, has, text};

/// Maximum length of `deprecationWarning`.
const WARNING_BYTES_MAX: usize = 256;
/// The per-version fields that may be common to all versions.
const VERSION_FIELDS: [&str; 4] = ["schema", "subresources", "additionalPrinterColumns", "selectableFields"];

/// The versions of the CRD being validated.
pub(super) struct Versions<'a> {
    all: &'a [Value],
    /// The versions of the stored CRD, by name.
    old: HashMap<&'a str, &'a Value>,
    /// The fields that are equal in all versions.
    common: Vec<&'static str>,
    tolerated: ValidationOptions,
    /// `spec.preserveUnknownFields`.
    preserves_unknown: bool,
}

fn schema_of(version: &Value) -> &Value {
    at(version, "schema.openAPIV3Schema")
}

impl<'a> Versions<'a> {
    /// `old` is the stored CRD on update.
    pub(super) fn new(definition: &'a Value, old: Option<&'a Value>) -> Self {
        let all = super::versions(definition);
        let old = old.map(super::versions).unwrap_or_default();
        let had = |predicate: fn(&Value) -> bool| {
            old.iter().any(|version| schema::any(schema_of(version), predicate))
        };
        let is_common = |name: &&str| all.windows(2).all(|pair| at(&pair[0], name) == at(&pair[1], name));
        Self {
            all,
            old: old.iter().map(|version| (text(version, "name"), version)).collect(),
            common: VERSION_FIELDS.into_iter().filter(is_common).collect(),
            tolerated: ValidationOptions {
                allow_non_atomic_sets: had(lists::is_non_atomic_set),
                allow_optional_keys: had(lists::has_optional_keys),
            },
            preserves_unknown: flag(definition, "spec.preserveUnknownFields"),
        }
    }

    /// Validates each version, and that their names are unique; `path` is the spec's.
    pub(super) fn validate_each(&self, path: &FieldPath<'_>, errors: &mut FieldErrors) {
        let at_versions = path.child("versions");
        for (i, _) in self.all.iter().enumerate().filter(|(_, version)| schema_of(version).is_null()) {
            let item = at_versions.index(i);
            errors.push(FieldError::required(item.child("schema").child("openAPIV3Schema"), ""));
        }
        let has_default: fn(&Value) -> bool = |schema| has(schema, "default");
        if self.preserves_unknown
            && self.all.iter().any(|version| schema::any(schema_of(version), has_default))
        {
            let detail = "must be false in order to use defaults in the schema";
            errors.push(FieldError::invalid(path.child("preserveUnknownFields"), true, detail));
        }
        for (i, version) in self.all.iter().enumerate() {
            let item = at_versions.index(i);
            label(text(version, "name"), &item.child("name"), errors);
            deprecation(version, &item, errors);
            self.validate_fields(version, false, &item, errors);
        }
        let names: HashSet<&str> = self.all.iter().map(|version| text(version, "name")).collect();
        if names.len() != self.all.len() {
            let detail = "must contain unique version names";
            errors.push(FieldError::invalid(at_versions, self.all.to_vec(), detail));
        }
        if self.all.iter().filter(|version| flag(version, "storage")).count() != 1 {
            let detail = "must have exactly one version marked as storage version";
            errors.push(FieldError::invalid(at_versions, self.all.to_vec(), detail));
        }
        // The first version's name is also `spec.version` in kube-apiserver's internal type.
        if let Some(first) = self.all.first().map(|version| text(version, "name")).filter(|n| !n.is_empty()) {
            label(first, &path.child("version"), errors);
        }
    }

    /// Validates what is equal in all versions; `path` is the spec's.
    pub(super) fn validate_common(&self, path: &FieldPath<'_>, errors: &mut FieldErrors) {
        if let Some(first) = self.all.first() {
            self.validate_fields(first, true, path, errors);
        }
    }

    /// The version of that name in the stored definition.
    fn stored(&self, version: &Value) -> Option<&Value> {
        self.old.get(text(version, "name")).copied()
    }

    /// Validates a version's `VERSION_FIELDS`: those `common` to all versions, or the others.
    fn validate_fields(&self, version: &Value, common: bool, path: &FieldPath<'_>, errors: &mut FieldErrors) {
        let own = |name: &str| {
            Some(at(version, name)).filter(|own| !own.is_null() && self.common.contains(&name) == common)
        };
        let schema = own("schema").and_then(|schema| schema.get("openAPIV3Schema"));
        if let Some(schema) = schema {
            let has_status = |version: &Value| has(version, "subresources.status");
            let options = SchemaOptions {
                has_status: if common { self.all.iter().any(has_status) } else { has_status(version) },
                is_stored: self.stored(version).is_some_and(|old| schema_of(old) == schema),
                tolerated: self.tolerated,
            };
            schema::validate(
                schema,
                options,
                &path.child(if common { "validation" } else { "schema" }),
                errors,
            );
        }
        if let Some(subresources) = own("subresources") {
            fields::validate_subresources(subresources, &path.child("subresources"), errors);
        }
        if let Some(columns) = own("additionalPrinterColumns").and_then(Value::as_array) {
            fields::validate_columns(columns, &path.child("additionalPrinterColumns"), errors);
        }
        let at_fields = path.child("selectableFields");
        match (own("selectableFields").and_then(Value::as_array), schema) {
            (Some(selectable), Some(schema)) => {
                let name = "selectableFields";
                let is_stored = self.stored(version).is_some_and(|old| at(old, name) == at(version, name));
                fields::validate_selectable(selectable, schema, is_stored, &at_fields, errors);
            }
            (Some(_), None) => {
                let detail = if common {
                    "may only be set when validations.schema is included"
                } else {
                    "may only be set when `version.schema.openAPIV3Schema` is not included"
                };
                errors.push(FieldError::invalid(at_fields, "", detail));
            }
            (None, _) => {}
        }
    }
}

/// Only a deprecated version may have a warning, which must be one printable line.
fn deprecation(version: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let Some(warning) = at(version, "deprecationWarning").as_str() else { return };
    let mut messages = Vec::new();
    if flag(version, "deprecated") {
        if warning.len() > WARNING_BYTES_MAX {
            messages.push(format!("must be <= {WARNING_BYTES_MAX} characters long"));
        }
        if warning.is_empty() {
            messages.push("must not be an empty string".to_owned());
        }
        let is_odd = |one: char| one != ' ' && (one.is_control() || one.is_whitespace());
        if let Some(at) = warning.find(is_odd) {
            let detail =
                "must only contain printable UTF-8 characters; non-printable character found at index";
            messages.push(format!("{detail} {at}"));
        }
    } else {
        messages.push("can only be set for deprecated versions".to_owned());
    }
    check::report_invalid(warning, messages, &path.child("deprecationWarning"), errors);
}
