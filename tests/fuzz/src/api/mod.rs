//! Targets for the input of API clients: request bodies, patches, selectors and CEL expressions.
//!
//! Where a function takes two documents, each is a line of JSON.

#[cfg(test)]
mod tests;

use std::collections::HashSet;

use coracle_api::quantity::Quantity;
use coracle_api::schema::{self, Schema};
use coracle_api::selector::{FieldSelector, LabelSelector};
use coracle_api::{Gvk, Resource, meta, resource};
use coracle_api_semantics::decode::{self, FieldValidation, Format};
use coracle_api_semantics::managed::{self, ResetFields, Writer};
use coracle_api_semantics::paging::Continue;
use coracle_api_semantics::{cel, defaults, kinds, patch, protobuf};
use jiff::Timestamp;
use serde_json::{Map, Value, json};

/// The kinds that request bodies are decoded as.
const KINDS: [(&str, &str, &str); 6] = [
    ("", "v1", "ConfigMap"),
    ("", "v1", "Pod"),
    ("", "v1", "Service"),
    ("apps", "v1", "Deployment"),
    ("autoscaling", "v2", "HorizontalPodAutoscaler"),
    ("apiextensions.k8s.io", "v1", "CustomResourceDefinition"),
];

/// Decodes a request body; the first byte selects the format. An accepted object must round-trip through JSON
/// and protobuf, and go through defaulting and validation without a panic.
pub fn body(data: &[u8]) {
    let Some((form, bytes)) = data.split_first() else { return };
    let format = [Format::Json, Format::Yaml, Format::Protobuf][usize::from(form % 3)];
    for (group, version, kind) in KINDS {
        let kind = Kind::find(&Gvk::new(group, version, kind)).expect("kind should be built in");
        let Ok(decoded) = decode::object(bytes, format, kind.schema, FieldValidation::Ignore) else {
            continue;
        };
        kind.check(decoded.value);
    }
    if let Some((object, kind)) = object(bytes).filter(|_| form % 3 == 0) {
        kind.check(object);
    }
}

/// Compiles a CEL expression, estimates its cost, and evaluates it against an object within the cost limit.
pub fn expression(data: &[u8]) {
    evaluate(data);
}

/// Returns the budget that is left, if the expression compiles.
fn evaluate(data: &[u8]) -> Option<cel::Budget> {
    let (object, source) = lines(data)?;
    let object: Value = serde_json::from_slice(object).ok()?;
    let source = std::str::from_utf8(source).ok()?;
    let known = [("self", cel::Type::Dyn), ("request", cel::request_type())];
    let program = cel::Program::compile_with_bind(source, &known).ok()?;
    let _ = program.estimate(&[]);

    let values = [("self", cel::from_json(&object)), ("request", cel::from_json(&json!({})))];
    let mut budget = cel::Budget::default();
    let _ = program.evaluate(&values, &mut budget);
    Some(budget)
}

/// Applies a JSON patch to an object.
pub fn json_patch(data: &[u8]) {
    let Some((object, _, patch)) = object_and_rest(data) else { return };
    let _ = (patch::check_json(patch), patch::json(&object, patch));
}

/// Checks that a merge patch is idempotent from the second application on. The first may keep `null`s inside
/// a list that replaces an object, as in kube-apiserver.
pub fn merge_patch(data: &[u8]) {
    let Some((object, _, patch)) = object_and_rest(data) else { return };
    let Ok((patch, _)) = patch::parse(patch) else { return };
    let Ok(once) = patch::merge(&object, &patch) else { return };
    let again = |object: &Value| {
        patch::merge(object, &patch).expect("repeating a successful operation should succeed")
    };
    let settled = again(&once);
    assert_eq!(again(&settled), settled);
}

/// Checks that a strategic merge patch is idempotent. Exempt are patches that both add and delete a scalar
/// list item, repeat a merge key (such as a port for TCP and UDP: kept in a new list, merged in an existing
/// one), or have a null merge key (a new item each time). The second application may fail if the first
/// produced a malformed list; decoding catches that.
pub fn strategic_patch(data: &[u8]) {
    let Some((object, kind, patch)) = object_and_rest(data) else { return };
    let Ok((patch, _)) = patch::parse(patch) else { return };
    let Ok(once) = patch::strategic(&object, patch.clone(), kind.schema) else { return };
    if is_contradictory(&patch, Some(kind.schema)) {
        return;
    }
    let Ok(again) = patch::strategic(&once, patch.clone(), kind.schema) else { return };
    // Values that are copied from the patch keep its directives until the object is decoded.
    let bare = |object: Value| patch::strategic(&json!({}), object, kind.schema).map(without_directives);
    assert_eq!(bare(again), bare(once), "patch {patch} is not idempotent");
}

fn without_directives(value: Value) -> Value {
    match value {
        Value::Object(map) => {
            let fields = map.into_iter().filter(|(name, _)| !name.starts_with('$'));
            fields.map(|(name, value)| (name, without_directives(value))).collect()
        }
        Value::Array(items) => items.into_iter().map(without_directives).collect(),
        scalar => scalar,
    }
}

fn is_contradictory(patch: &Value, schema: Option<&Schema>) -> bool {
    let deleted = |(name, gone): (&String, &Value)| {
        let desired = name.strip_prefix("$deleteFromPrimitiveList/").and_then(|name| patch.get(name));
        let desired = desired.and_then(Value::as_array);
        let gone = gone.as_array();
        desired.into_iter().flatten().any(|one| gone.is_some_and(|gone| gone.contains(one)))
    };
    let repeated = |(name, items): (&String, &Value)| {
        let key = schema.and_then(|s| s.field(name)).map(|field| &*field.merge_key).unwrap_or_default();
        let mut keys: HashSet<&Value> = HashSet::new();
        let mut given = items.as_array().into_iter().flatten().filter_map(|item| item.get(key));
        given.any(|key| key.is_null() || !keys.insert(key))
    };
    match patch {
        Value::Object(map) => {
            map.iter().any(|one| deleted(one) || repeated(one))
                || map.iter().any(|(name, value)| is_contradictory(value, schema.and_then(|s| s.child(name))))
        }
        Value::Array(items) => items.iter().any(|item| {
            // An item is added with its directives, which only the second patch applies.
            let mut fields = item.as_object().into_iter().flat_map(|fields| fields.values());
            fields.any(|field| field.to_string().contains("\"$"))
                || is_contradictory(item, schema.and_then(Schema::item))
        }),
        _ => false,
    }
}

/// Checks that applying the strategic merge diff of two objects to the first yields the second.
pub fn difference(data: &[u8]) {
    let Some((old, new, kind)) = pair(data) else { return };
    let (Some(from), Some(to)) = (old.as_object(), new.as_object()) else { return };
    let Some(patch) = diff_objects(from, to, Some(kind.schema)) else { return };
    let patch = Value::Object(patch);
    assert_eq!(patch::strategic(&old, patch.clone(), kind.schema).as_ref(), Ok(&new), "patch: {patch}");
}

/// Checks server-side apply with two appliers and one updater: a first apply yields the applied object, apply
/// is idempotent, and every owned field exists.
pub fn apply(data: &[u8]) {
    let Some((one, two, kind)) = pair(data) else { return };
    let apply = |live: Option<&Value>, applied: &Value, manager: &str| {
        let writer = kind.writer(manager);
        let mut object = managed::apply(live, applied, kind.schema, &kind.gvk, &writer, true).ok()?;
        kind.normalize(&mut object)?;
        Some(object)
    };
    let Some(first) = apply(None, &one, "one") else { return };
    assert_eq!(without_managers(&first), one, "the first apply should produce the applied object");
    assert_owned_fields_exist(&first, &kind);
    assert_eq!(apply(Some(&first), &one, "one").as_ref(), Some(&first), "apply is not idempotent");
    let Some(second) = apply(Some(&first), &two, "two") else { return };
    assert_owned_fields_exist(&second, &kind);
    if let Some(again) = apply(Some(&second), &two, "two") {
        assert_eq!(again, second, "apply is not idempotent with other managers");
    }
    let Some(third) = apply(Some(&second), &one, "one") else { return };
    assert_owned_fields_exist(&third, &kind);
    let mut written = two;
    managed::update(Some(&third), &mut written, kind.schema, &kind.writer("three"));
    assert_owned_fields_exist(&written, &kind);
}

/// Parses label and field selectors, and checks that a label selector round-trips through text.
pub fn selector(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let labels = Map::from_iter([("a".to_owned(), json!("1")), ("b".to_owned(), json!("x"))]);
    if let Ok(selector) = LabelSelector::parse(text) {
        let shown = selector.to_string();
        let again = LabelSelector::parse(&shown).expect("serialized output should parse");
        assert_eq!(again.matches(&labels), selector.matches(&labels), "{shown}");
        assert_eq!(again.to_string(), shown);
    }
    if let Ok(selector) = FieldSelector::parse(text) {
        selector.matches_with(|name| labels.get(name).and_then(Value::as_str));
    }
}

/// Checks that space-separated quantities round-trip through text and add up consistently.
pub fn quantity(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let mut sum = Quantity::ZERO;
    for quantity in text.split(' ').filter_map(|word| word.parse::<Quantity>().ok()) {
        let shown = quantity.to_string();
        let again: Quantity = shown.parse().expect("serialized output should parse");
        assert_eq!((again.nano(), again.to_string()), (quantity.nano(), shown));
        sum = sum.plus(quantity);
        assert_eq!(sum.minus(quantity).plus(quantity).nano(), sum.nano());
    }
}

/// Checks that an accepted continue token round-trips.
pub fn token(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let Ok(page) = Continue::decode(text) else { return };
    assert_eq!(Continue::decode(&page.encode()).as_ref(), Ok(&page));
}

/// A built-in kind.
struct Kind {
    api_version: String,
    gvk: Gvk,
    resource: &'static Resource,
    schema: &'static Schema,
}

impl Kind {
    fn find(gvk: &Gvk) -> Option<Self> {
        let schema = schema::builtin(&Resource::definition_name(&gvk.group, &gvk.version, &gvk.kind))?;
        Some(Self {
            api_version: gvk.api_version(),
            gvk: gvk.clone(),
            resource: resource::by_kind(gvk)?,
            schema,
        })
    }

    fn writer<'a>(&'a self, manager: &'a str) -> Writer<'a> {
        let group = &*self.resource.group;
        let plural = &*self.resource.plural;
        let has_status = kinds::rules(group, &self.gvk.kind).has_status();
        Writer {
            manager,
            api_version: &self.api_version,
            subresource: "",
            reset: ResetFields::for_resource(group, plural, "", has_status),
            now: Timestamp::UNIX_EPOCH,
            release: coracle_api::Version::CURRENT,
        }
    }

    /// Normalizes an object to its stored form, as the server does after a patch.
    fn normalize(&self, object: &mut Value) -> Option<()> {
        let managers = object.get_mut("metadata")?.as_object_mut()?.remove("managedFields");
        decode::check_merged(object, self.schema).ok()?;
        if let Some(managers) = managers {
            meta::set(object, "managedFields", managers);
        }
        Some(())
    }

    fn check(&self, value: Value) {
        let text = value.to_string();
        let again = decode::object(text.as_bytes(), Format::Json, self.schema, FieldValidation::Strict);
        assert_eq!(
            again.map(|again| again.value).as_ref(),
            Ok(&value),
            "a previously accepted object was rejected"
        );
        let mut object = value;
        meta::set_type(&mut object, &self.api_version, &self.gvk.kind);
        if let Ok(sealed) = protobuf::encode_object(&object) {
            let again = decode::object(&sealed, Format::Protobuf, self.schema, FieldValidation::Ignore);
            assert_eq!(again.map(|again| again.value).as_ref(), Ok(&object), "protobuf round trip lost data");
        }
        let rules = kinds::rules(&self.gvk.group, &self.gvk.kind);
        let before = object.clone();
        defaults::apply(&mut object, self.schema);
        kinds::prepare_create(rules, self.schema, &mut object);
        let _ = kinds::validate_create(rules, self.resource, coracle_api::Version::CURRENT, &object);
        let mut new = object.clone();
        kinds::prepare_update(rules, self.schema, &mut new, &object);
        assert_eq!(new, object, "a no-op update changed the object");
        let _ = kinds::validate_update(rules, self.resource, coracle_api::Version::CURRENT, &before, &object);
    }
}

/// Decodes a line of JSON into the stored form of its kind.
fn object(line: &[u8]) -> Option<(Value, Kind)> {
    let value: Value = serde_json::from_slice(line).ok()?;
    let kind = Kind::find(&Gvk::parse(meta::api_version(&value), meta::kind(&value))?)?;
    let mut object = decode::object(line, Format::Json, kind.schema, FieldValidation::Ignore).ok()?.value;
    // Every stored object has `metadata`, even if it is empty.
    let metadata = object.as_object_mut()?.entry("metadata").or_insert_with(|| json!({})).as_object_mut()?;
    metadata.remove("managedFields");
    metadata.insert("name".to_owned(), json!("n"));
    Some((object, kind))
}

fn lines(data: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = data.iter().position(|byte| *byte == b'\n')?;
    Some((&data[..end], &data[end + 1..]))
}

fn object_and_rest(data: &[u8]) -> Option<(Value, Kind, &[u8])> {
    let (line, rest) = lines(data)?;
    let (object, kind) = object(line)?;
    Some((object, kind, rest))
}

fn pair(data: &[u8]) -> Option<(Value, Value, Kind)> {
    let (first, second) = lines(data)?;
    let (one, kind) = object(first)?;
    let (two, other) = object(second)?;
    (kind.gvk == other.gvk).then_some((one, two, kind))
}

fn without_managers(object: &Value) -> Value {
    let mut object = object.clone();
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
    object
}

/// Asserts that every field in `managedFields` exists in the object.
fn assert_owned_fields_exist(object: &Value, kind: &Kind) {
    let mut object = object.clone();
    managed::parse_fields_v1(&mut object);
    let entries = object.pointer("/metadata/managedFields").and_then(Value::as_array);
    for entry in entries.into_iter().flatten() {
        assert!(
            entry["fieldsV1"].as_object().is_some_and(|fields| !fields.is_empty()),
            "managedFields entry {entry} is empty"
        );
        assert_fields_exist(&entry["fieldsV1"], &object, Some(kind.schema), &mut String::new());
    }
}

fn assert_fields_exist(fields: &Value, value: &Value, schema: Option<&Schema>, path: &mut String) {
    for (element, below) in fields.as_object().into_iter().flatten().filter(|(element, _)| *element != ".") {
        let (form, text) = element.split_once(':').expect("path element should have a prefix");
        let found = match form {
            "f" => value.get(text),
            "v" => {
                let desired: Value = serde_json::from_str(text).expect("path element should be valid JSON");
                value.as_array().and_then(|items| items.iter().find(|item| **item == desired))
            }
            "k" => {
                let keys: Map<String, Value> = serde_json::from_str(text).expect("keys");
                let schema::ListType::Map(names) = &schema.expect("schema should describe a list").list_type
                else {
                    panic!("{path} has no keys");
                };
                let value_of = |item: &Value, name: &str| {
                    let default = || schema?.item()?.field(name)?.node.default.as_deref().cloned();
                    item.get(name).cloned().or_else(default)
                };
                let is = |item: &&Value| {
                    names.iter().all(|name| value_of(item, name).as_ref() == keys.get(&**name))
                };
                value.as_array().and_then(|items| items.iter().find(is))
            }
            other => panic!("unknown path element prefix {other}"),
        };
        // In Go these fields exist even when empty, so they can have owners.
        let field = schema.filter(|_| form == "f").and_then(|schema| schema.field(text));
        let is_value = |field: &schema::Field| {
            field.required || field.zero_is_absent || !field.schema().fields.is_empty()
        };
        let found = found.or(field.filter(|field| is_value(field)).map(|_| &Value::Null));
        let length = path.len();
        path.push('/');
        path.push_str(element);
        let found = found.unwrap_or_else(|| panic!("{path} is owned but missing from {value}"));
        let child =
            if form == "f" { schema.and_then(|s| s.child(text)) } else { schema.and_then(Schema::item) };
        assert_fields_exist(below, found, child, path);
        path.truncate(length);
    }
}

type Object = Map<String, Value>;

/// Computes the strategic merge patch from `old` to `new`. `None` if there is none, for example because merge
/// keys are missing or duplicated.
fn diff_objects(old: &Object, new: &Object, schema: Option<&Schema>) -> Option<Object> {
    let mut patch = Object::new();
    if old.keys().chain(new.keys()).any(|name| name.starts_with('$')) {
        return None;
    }
    for name in old.keys().filter(|name| !new.contains_key(*name)) {
        patch.insert(name.clone(), Value::Null);
    }
    for (name, after) in new {
        let field = schema.and_then(|s| s.field(name));
        let child = schema.and_then(|s| s.child(name));
        let strategy = field.map(|field| field.patch).unwrap_or_default();
        let key = field.map(|field| &*field.merge_key).unwrap_or_default();
        match (old.get(name), after) {
            (Some(before), after) if before == after => {}
            (before, Value::Object(after)) if !strategy.replace => {
                let nothing = Object::new();
                let before = before.and_then(Value::as_object).unwrap_or(&nothing);
                patch.insert(name.clone(), Value::Object(diff_objects(before, after, child)?));
            }
            // A new list goes into the patch whole, even if it is empty.
            (Some(before), Value::Array(after)) if strategy.merge => {
                let before = before.as_array().map(Vec::as_slice).unwrap_or_default();
                diff_lists(name, key, before, after, child.and_then(Schema::item), &mut patch)?;
            }
            (_, after) => {
                patch.insert(name.clone(), plain(after)?);
            }
        }
    }
    Some(patch)
}

/// Clones a value, unless it contains something that a patch would treat as a directive.
fn plain(value: &Value) -> Option<Value> {
    let fine = match value {
        Value::Object(map) => map
            .iter()
            .all(|(name, value)| !name.starts_with('$') && !value.is_null() && plain(value).is_some()),
        Value::Array(items) => items.iter().all(|item| plain(item).is_some()),
        _ => true,
    };
    fine.then(|| value.clone())
}

fn diff_lists(
    name: &str,
    key: &str,
    old: &[Value],
    new: &[Value],
    item: Option<&Schema>,
    patch: &mut Object,
) -> Option<()> {
    let identity = |item: &Value| if key.is_empty() { Some(item.clone()) } else { item.get(key).cloned() };
    let identities = |items: &[Value]| {
        let all: Vec<Value> = items.iter().map(identity).collect::<Option<_>>()?;
        let unique = all.iter().enumerate().all(|(i, one)| !all[..i].contains(one));
        unique.then_some(all)
    };
    let before = identities(old)?;
    let after = identities(new)?;
    let mut items = Vec::new();
    for (item_after, id) in new.iter().zip(&after) {
        match before.iter().position(|other| other == id).map(|at| &old[at]) {
            Some(item_before) if item_before == item_after => {}
            _ if key.is_empty() => items.push(plain(item_after)?),
            item_before => {
                let nothing = Object::new();
                let item_before = item_before.and_then(Value::as_object).unwrap_or(&nothing);
                let mut changed = diff_objects(item_before, item_after.as_object()?, item)?;
                changed.insert(key.to_owned(), id.clone());
                items.push(Value::Object(changed));
            }
        }
    }
    let gone: Vec<Value> = before.into_iter().filter(|id| !after.contains(id)).collect();
    let order = if key.is_empty() {
        patch.insert(format!("$deleteFromPrimitiveList/{name}"), Value::Array(gone));
        after
    } else {
        items.extend(gone.into_iter().map(|id| json!({"$patch": "delete", key: id})));
        after.into_iter().map(|id| json!({key: id})).collect()
    };
    patch.insert(format!("$setElementOrder/{name}"), Value::Array(order));
    if !items.is_empty() {
        patch.insert(name.to_owned(), Value::Array(items));
    }
    Some(())
}
