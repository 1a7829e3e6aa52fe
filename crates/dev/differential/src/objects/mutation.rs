//! Chooses fields of an object, and changes them.
//!
//! The mutations of one case are usually close to each other, because many rules relate neighboring fields.

use std::sync::Arc;

use anyhow::Result;
use rand::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::schema::{Document, Segment};
use super::values::{Generator, Vocabulary};

/// Sets the value at a JSON pointer. `null` removes it, and the index after a list's last item appends to it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Mutation(String, Value);

pub struct Mutator {
    document: Arc<Document>,
    vocabulary: Arc<Vocabulary>,
    object: Value,
    root: Value,
    paths: Vec<Vec<Segment>>,
    /// Those of `paths` at which the object has a value.
    used_paths: Vec<Vec<Segment>>,
}

impl Mutation {
    /// Does nothing if the value's parent does not exist.
    pub fn apply(&self, object: &mut Value) {
        let Self(pointer, value) = self;
        let Some((parent, name)) = pointer.rsplit_once('/') else { return };
        let name = name.replace("~1", "/").replace("~0", "~");
        match (object.pointer_mut(parent), name.parse::<usize>()) {
            (Some(Value::Object(fields)), _) if value.is_null() => drop(fields.remove(&name)),
            (Some(Value::Object(fields)), _) => drop(fields.insert(name, value.clone())),
            (Some(Value::Array(items)), Ok(index)) if index >= items.len() => items.push(value.clone()),
            (Some(Value::Array(items)), Ok(index)) if value.is_null() => drop(items.remove(index)),
            (Some(Value::Array(items)), Ok(index)) => items[index] = value.clone(),
            _ => {}
        }
    }
}

impl Mutator {
    /// Mutates either the status of `object`, or everything else.
    pub fn new(
        document: &Arc<Document>,
        vocabulary: &Arc<Vocabulary>,
        object: Value,
        is_status: bool,
    ) -> Result<Self> {
        let root = document.root(&object)?.clone();
        let mut paths = document.paths(&root);
        let status = Segment::Field("status".to_owned());
        paths.retain(|path| if path[0] == status { is_status || path.len() == 1 } else { !is_status });

        let used_paths = paths.iter().filter(|path| has_value(&object, path)).cloned().collect();
        let document = Arc::clone(document);
        Ok(Self { document, vocabulary: Arc::clone(vocabulary), object, root, paths, used_paths })
    }

    pub fn field_count(&self) -> usize {
        self.paths.len()
    }

    /// Returns one mutation for each of `choices`. Every argument seeds a random generator.
    pub fn mutations(&self, focus: u64, choices: &[u64]) -> Vec<Mutation> {
        let mut rng = StdRng::seed_from_u64(focus);
        let candidates =
            if rng.random_bool(0.3) && !self.used_paths.is_empty() { &self.used_paths } else { &self.paths };
        let Some(focus) = candidates.choose(&mut rng) else { return Vec::new() };

        // Each kind has its own rule for names.
        let name = ["metadata", "name"].map(|field| Segment::Field(field.to_owned())).to_vec();
        let focus = if self.paths.contains(&name) && rng.random_bool(0.1) { &name } else { focus };

        let mut object = self.object.clone();
        let mut mutations = Vec::new();
        for choice in choices {
            let mut rng = StdRng::seed_from_u64(*choice);
            let distance = *[0, 0, 1, 1, 1, 2, 2, usize::MAX].choose(&mut rng).unwrap_or(&0);
            let ancestor = &focus[..focus.len().saturating_sub(distance)];
            let nearby = self.paths.iter().filter(|path| path.starts_with(ancestor));
            let path = nearby.choose(&mut rng).unwrap_or(focus);

            let generator = Generator { document: &self.document, vocabulary: &self.vocabulary, rng };
            let mutation = self.mutation(&object, path, generator);
            mutation.apply(&mut object);
            mutations.push(mutation);
        }
        mutations
    }

    /// Follows `path` as far as the object has values, and generates the rest.
    fn mutation(&self, object: &Value, path: &[Segment], mut generator: Generator<'_>) -> Mutation {
        let mut pointer = String::new();
        let mut value = object;
        let mut schema = &self.root;
        let mut field = "";
        for (index, segment) in path.iter().enumerate() {
            let name = match (segment, value) {
                (Segment::Field(name), _) => {
                    field = name;
                    name.clone()
                }
                (Segment::Item, Value::Array(items)) => {
                    let rng = &mut generator.rng;
                    // The last item is preferred, because an earlier mutation may have added it.
                    let last = items.len().saturating_sub(1);
                    let any = rng.random_range(0..=last);
                    if let Some(item) = items.get(any)
                        && rng.random_bool(0.1)
                    {
                        return Mutation(format!("{pointer}/{}", items.len()), item.clone());
                    }
                    [any, any, last, items.len()].choose(rng).unwrap_or(&0).to_string()
                }
                (Segment::Entry, Value::Object(entries)) if generator.rng.random_bool(0.4) => {
                    entries.keys().choose(&mut generator.rng).cloned().unwrap_or_default()
                }
                _ => generator.key(field),
            };
            let step = format!("/{}", name.replace('~', "~0").replace('/', "~1"));
            pointer += &step;
            schema = self.document.child(schema, segment);

            match value.pointer(&step) {
                Some(child) => value = child,
                None => return Mutation(pointer, generator.along(schema, field, &path[index + 1..])),
            }
        }
        let is_removed = generator.rng.random_bool(0.2);
        Mutation(pointer, if is_removed { Value::Null } else { generator.any(schema, field) })
    }
}

fn has_value(value: &Value, path: &[Segment]) -> bool {
    match (path.split_first(), value) {
        (None, _) => !value.is_null(),
        (Some((Segment::Field(name), rest)), _) => has_value(&value[name], rest),
        (Some((_, rest)), Value::Array(items)) => items.iter().any(|item| has_value(item, rest)),
        (Some((_, rest)), Value::Object(entries)) => entries.values().any(|entry| has_value(entry, rest)),
        _ => false,
    }
}
