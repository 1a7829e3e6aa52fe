//! Generates `protobuf.txt`: the messages of the stable kinds, and all that they refer to.
//!
//! A field number is never guessed. Every JSON field must have one in `k8s-pb` or in the overlay, unless its
//! feature gate is disabled in every release, so that the API server drops it in any encoding.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_hint::WithHint as _;

use super::openapi::{Definition, Definitions};
use super::prost::{self, Messages};
use super::table::Table;
use super::{is_stable, versions, wire_type};

pub(super) const HEADER: &str = "\
# Protobuf field numbers and types for the JSON fields of Kubernetes objects.
#
# An unindented line names a message by its definition (group.version.Kind); an indented one is
# a field of it: number, JSON name, type. The name `=` marks a message whose fields are inlined
# into the parent in JSON. apiVersion and kind are omitted because they are part of the envelope.
#
# | type | in JSON | on the wire |
# |---|---|---|
# | bool, int32, int64 | boolean, number | varint |
# | double | number | eight bytes |
# | string | text | bytes |
# | bytes | base64 | bytes |
# | time, microtime | RFC 3339 | message: 1 seconds, 2 nanos |
# | quantity | text | message: 1 text |
# | intstr | number or text | message: 1 type (0 number, 1 text), 2 number, 3 text |
# | json | anything | message: 1 JSON as bytes |
# | strings | list of text | message: 1 repeated text |
# | schema-or-list | schema or list of them | message: 1 schema, 2 repeated schema |
# | schema-or-bool | schema or boolean | message: 1 boolean, 2 schema |
# | schema-or-strings | schema or list of text | message: 1 schema, 2 repeated text |
# | a message's name | object | message |
# | []T | list | repeated, never packed |
# | {}T | object | repeated message: 1 key, 2 value |
";

/// The JSON name of a message whose fields are inlined into its parent.
const INLINED: &str = "=";

/// The JSON name and type of a message's fields, by number.
type Fields = BTreeMap<u32, (String, String)>;

/// Builds the table from the stable kinds, their lists, and the messages that `overlay` names.
pub(super) fn generate(
    definitions: &Definitions,
    messages: &Messages,
    overlay: &Table,
    gates: &Table,
) -> Result<Table> {
    let spellings = definitions.keys().map(|name| (name.to_ascii_lowercase(), name.as_str())).collect();
    let mut generator = Generator { definitions, spellings, messages, overlay, gates, done: BTreeMap::new() };
    for (name, _) in definitions.iter().filter(|(name, found)| found.is_kind && is_stable(name)) {
        generator.add(name, None)?;
        let list = format!("{name}List");
        if generator.numbered(&list).is_some() {
            generator.add(&list, None)?;
        }
    }
    overlay.0.keys().try_for_each(|name| generator.add(name, None))?;
    let mut table = Table::default();
    for (name, fields) in generator.done {
        let rows =
            fields.into_iter().map(|(number, (name, ty))| (number.to_string(), format!("{name} {ty}")));
        table.section(&name).rows = rows.collect();
    }
    Ok(table)
}

struct Generator<'a> {
    definitions: &'a Definitions,
    /// The names of `definitions`, by their lowercase form.
    spellings: BTreeMap<String, &'a str>,
    messages: &'a Messages,
    overlay: &'a Table,
    gates: &'a Table,
    done: BTreeMap<String, Fields>,
}

impl<'a> Generator<'a> {
    /// Adds a message and those that it refers to. `parent` is set if it is inlined into another definition.
    fn add(&mut self, name: &str, parent: Option<&'a Definition>) -> Result<()> {
        if self.done.contains_key(name) {
            return Ok(());
        }
        let own = self.definitions.get(name);
        let is_known = own.is_some() || self.numbered(name).is_some() || self.overlay.0.contains_key(name);
        ensure!(is_known, "failed to find the message {name}");
        let definition = own.or(parent);
        let mut fields = self.published_fields(name, definition);
        self.add_overlay_fields(name, definition, &mut fields)?;
        self.done.insert(name.to_owned(), fields.clone());
        for (json_name, ty) in fields.values() {
            if let Some(message) = wire_type::message(ty) {
                self.add(message, definition.filter(|_| json_name == INLINED))?;
            }
        }
        own.map_or(Ok(()), |own| self.check_complete(name, own))
    }

    /// The fields that `k8s-pb` has, except those that Kubernetes has since removed.
    fn published_fields(&self, name: &str, definition: Option<&Definition>) -> Fields {
        let fields = self.numbered(name).into_iter().flatten().filter_map(|field| {
            let json_name = match definition {
                Some(definition) => self.json_name(field, definition)?.to_owned(),
                None => camel_case(&field.identifier),
            };
            Some((field.number, (json_name, self.respell(&field.ty))))
        });
        fields.collect()
    }

    /// The name that `definition` has for a field; [`INLINED`] if it has the fields of its message instead.
    fn json_name<'d>(&self, field: &prost::Field, definition: &'d Definition) -> Option<&'d str> {
        let letters = |name: &str| name.replace(['_', '-', '$'], "").to_ascii_lowercase();
        let wanted = letters(&field.identifier);
        if let Some(found) = definition.fields.iter().find(|found| letters(&found.name) == wanted) {
            return Some(&found.name);
        }
        let inner = self.numbered(&field.ty)?;
        (!inner.is_empty() && inner.iter().all(|field| self.json_name(field, definition).is_some()))
            .then_some(INLINED)
    }

    fn add_overlay_fields(
        &self,
        name: &str,
        definition: Option<&Definition>,
        fields: &mut Fields,
    ) -> Result<()> {
        for (number, json_name) in self.overlay.0.get(name).into_iter().flat_map(|section| &section.rows) {
            let context = || format!("overlay/protobuf.txt: invalid field {json_name} of {name}");
            let ty = match (definition, name.strip_suffix("List"), json_name.as_str()) {
                (Some(definition), ..) => definition.field(json_name).map(|field| field.ty.clone()),
                // k8s-openapi has one generic type for all lists.
                (None, Some(_), "metadata") => Some("meta.v1.ListMeta".to_owned()),
                (None, Some(item), "items") => Some(format!("[]{item}")),
                (None, ..) => None,
            };
            let number = number.parse().with_context(context)?;
            let ty = ty.with_context(context)?;
            let is_new = !fields.contains_key(&number) && fields.values().all(|field| field.0 != *json_name);
            ensure!(
                is_new,
                anyhow!("{}: its name or number is in use", context()).hint("delete it if k8s-pb has it")
            );
            fields.insert(number, (json_name.clone(), ty));
        }
        Ok(())
    }

    fn check_complete(&self, name: &str, definition: &Definition) -> Result<()> {
        // The only type whose `apiVersion` and `kind` are in the envelope although it is not a kind.
        let in_envelope = |field| name == "meta.v1.DeleteOptions" && matches!(field, "apiVersion" | "kind");
        for field in definition.fields.iter().map(|field| field.name.as_str()) {
            ensure!(
                self.has_number(name, field)
                    || in_envelope(field)
                    || versions::is_disabled(self.gates, name, field),
                anyhow!("{name}.{field} has no protobuf number").hint(
                    "add it to overlay/protobuf.txt, or to overlay/gates.txt if it is disabled by default"
                )
            );
        }
        Ok(())
    }

    fn has_number(&self, message: &str, json_name: &str) -> bool {
        let mut fields = self.done.get(message).into_iter().flat_map(Fields::values);
        fields.any(|(name, ty)| name == json_name || (name == INLINED && self.has_number(ty, json_name)))
    }

    fn numbered(&self, message: &str) -> Option<&'a Vec<prost::Field>> {
        self.messages.get(&message.to_ascii_lowercase())
    }

    /// Restores the acronyms in a type from `k8s-pb`, such as `CsiDriver`.
    fn respell(&self, ty: &str) -> String {
        let Some(message) = wire_type::message(ty) else { return ty.to_owned() };
        match self.spellings.get(&message.to_ascii_lowercase()) {
            Some(name) => ty.replace(message, name),
            // Aggregated discovery is not in k8s-openapi.
            None => ty.replace(".Api", ".API"),
        }
    }
}

fn camel_case(identifier: &str) -> String {
    let mut words = identifier.split('_');
    let mut name = words.next().unwrap_or_default().to_owned();
    for (first, rest) in words.filter_map(|word| word.split_at_checked(1)) {
        name.push_str(&first.to_ascii_uppercase());
        name.push_str(rest);
    }
    name
}
