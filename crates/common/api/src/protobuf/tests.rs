//! Checks that the table parses and covers every enabled field of every built-in schema.

use std::collections::BTreeMap;

use super::*;
use crate::schema::{self, Format, Schema};

/// The fields of a message by JSON name, including those of inlined messages.
fn fields(message: &'static Message) -> BTreeMap<&'static str, &'static Field> {
    let mut out = BTreeMap::new();
    for field in &message.fields {
        match field.shape {
            Shape::Inlined => out.extend(fields(field.ty.message().unwrap())),
            _ => {
                out.insert(field.name, field);
            }
        }
    }
    out
}

/// Compares a schema with its message, and records fields that are unnumbered or mistyped.
fn walk(
    schema: &'static Schema,
    message: &'static Message,
    seen: &mut Vec<&'static str>,
    mismatches: &mut Vec<String>,
) {
    if seen.contains(&message.name) {
        return;
    }
    seen.push(message.name);
    let known = fields(message);
    let in_envelope = known.contains_key("metadata") || message.name == "meta.v1.DeleteOptions";
    for field in schema.fields.iter().filter(|field| !field.is_disabled) {
        if in_envelope && matches!(&*field.name, "apiVersion" | "kind") {
            continue;
        }
        let Some(found) = known.get(&*field.name) else {
            mismatches.push(format!("{} {}", message.name, field.name));
            continue;
        };
        let (shape, value) = match field.schema() {
            list if list.ty == schema::Type::Array && found.ty != Type::Strings => {
                (Shape::List, list.item().unwrap())
            }
            map if map.is_map() => (Shape::Map, map.additional.as_ref().unwrap().schema()),
            one => (Shape::One, one),
        };
        if shape != found.shape || !agrees(value, found.ty) {
            mismatches.push(format!("{} {}: {:?} {:?}", message.name, field.name, found.shape, found.ty));
        }
        if let Type::Message(_) = found.ty {
            walk(value, found.ty.message().unwrap(), seen, mismatches);
        }
    }
}

fn agrees(schema: &Schema, ty: Type) -> bool {
    use schema::Type as Json;
    match ty {
        Type::Bool => schema.ty == Json::Boolean,
        Type::Int32 => schema.ty == Json::Integer && schema.format == Format::Int32,
        Type::Int64 => schema.ty == Json::Integer && schema.format != Format::Int32,
        Type::Double => schema.ty == Json::Number,
        Type::String => schema.ty == Json::String && schema.format == Format::None,
        Type::Bytes => schema.ty == Json::String && schema.format == Format::Byte,
        Type::Time => schema.ty == Json::String && schema.format == Format::Time,
        Type::MicroTime => schema.ty == Json::String && schema.format == Format::MicroTime,
        Type::Quantity => schema.ty == Json::Quantity,
        Type::IntOrString => schema.ty == Json::IntOrString,
        Type::Strings => schema.ty == Json::Array,
        Type::Json | Type::SchemaOrList | Type::SchemaOrBool | Type::SchemaOrStrings => {
            schema.ty == Json::Any
        }
        Type::Message(_) => schema.ty == Json::Object && !schema.definition.is_empty(),
    }
}

#[test]
fn every_field_of_every_kind_has_a_number_and_its_type() {
    let mut seen = Vec::new();
    let mut mismatches = Vec::new();
    for row in resource::builtin() {
        let parts = row.subresources.iter().filter(|part| !part.version.is_empty());
        let parts =
            parts.map(|part| resource::Resource::definition_name(&part.group, &part.version, &part.kind));
        for definition in parts.chain([row.schema.to_string()]) {
            let Some(schema) = schema::builtin(&definition) else { continue };
            let message = message(&definition).unwrap_or_else(|| panic!("{definition} has no message"));
            walk(schema, message, &mut seen, &mut mismatches);
        }
    }
    for meta in ["DeleteOptions", "ListMeta", "Status"] {
        let definition = format!("io.k8s.apimachinery.pkg.apis.meta.v1.{meta}");
        walk(
            schema::builtin(&definition).unwrap(),
            message(&definition).unwrap(),
            &mut seen,
            &mut mismatches,
        );
    }
    mismatches.sort();
    mismatches.dedup();
    assert_eq!(mismatches, [""; 0]);
    assert!(seen.len() > 400, "{}", seen.len());
}

#[test]
fn entire_table_parses() {
    let lines = TEXT.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let (fields, messages): (Vec<&str>, Vec<&str>) = lines.partition(|line| line.starts_with(' '));
    assert_eq!(all().len(), messages.len());
    assert_eq!(all().iter().map(|message| message.fields.len()).sum::<usize>(), fields.len());
    for message in all() {
        assert!(message.fields.windows(2).all(|w| w[0].number < w[1].number), "{}", message.name);
        for inlined in message.fields.iter().filter(|field| field.shape == Shape::Inlined) {
            assert!(inlined.ty.message().is_some(), "{}", message.name);
        }
    }
}

#[test]
fn stored_kinds_have_lists() {
    for row in resource::builtin().iter().filter(|row| row.is_stored()) {
        let version = row.api_version();
        let list = for_kind(&version, &row.list_kind).unwrap_or_else(|| panic!("{}", row.list_kind));
        let items = list.field(2).unwrap();
        assert_eq!((items.name, items.shape), ("items", Shape::List), "{}", list.name);
        assert_eq!(items.ty.message().unwrap().name, for_kind(&version, &row.kind).unwrap().name);
    }
}

#[test]
fn kinds_are_found_by_their_version() {
    let rows = [
        ("v1", "Pod", Some("core.v1.Pod")),
        ("v1", "Status", Some("meta.v1.Status")),
        ("", "APIVersions", Some("meta.v1.APIVersions")),
        ("meta.k8s.io/v1", "PartialObjectMetadata", Some("meta.v1.PartialObjectMetadata")),
        ("meta.k8s.io/v1beta1", "PartialObjectMetadataList", Some("meta.v1beta1.PartialObjectMetadataList")),
        ("rbac.authorization.k8s.io/v1", "Role", Some("rbac.v1.Role")),
        (
            "apiextensions.k8s.io/v1",
            "CustomResourceDefinition",
            Some("apiextensions.v1.CustomResourceDefinition"),
        ),
        ("apiregistration.k8s.io/v1", "APIService", Some("apiregistration.v1.APIService")),
        ("apidiscovery.k8s.io/v2", "APIGroupDiscoveryList", Some("apidiscovery.v2.APIGroupDiscoveryList")),
        ("apps.example.com/v1", "Deployment", None),
        ("apps/v1", "Lamp", None),
    ];
    for (version, kind, want) in rows {
        assert_eq!(for_kind(version, kind).map(|message| message.name), want, "{version} {kind}");
    }
}
