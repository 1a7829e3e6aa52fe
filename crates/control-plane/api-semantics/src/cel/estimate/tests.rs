//! Compares estimates with those of Kubernetes, which `tests/cel-costs/main.go` records.

use std::rc::Rc;

use coracle_api::schema::from_crd;
use serde_json::{Value, json};

use super::super::{Program, Size, Type};

/// Expressions and their recorded costs. The file's header describes the format.
const CASES: &str = include_str!("../../../tests/cel-costs/cases.txt");
/// The per-rule cost limit.
const LIMIT: u64 = 10_000_000;

#[test]
fn estimates_match_recorded_costs() {
    // `None` while the cases are device selectors.
    let mut schema: Option<Value> = None;
    let mut mismatches = Vec::new();
    for (index, line) in CASES.lines().enumerate() {
        let line = line.trim();
        let (keyword, rest) = line.split_once(' ').unwrap_or((line, ""));
        match keyword {
            "" | "#" => {}
            "device" => schema = None,
            "schema" => schema = Some(serde_json::from_str(rest).unwrap()),
            "field" => {
                let (name, definition) = rest.split_once(' ').unwrap();
                schema.as_mut().unwrap()["properties"][name] = serde_json::from_str(definition).unwrap();
            }
            _ => {
                let recorded: u64 = keyword.parse().unwrap();
                let estimated = match &schema {
                    Some(schema) => rule_cost(rest, schema),
                    None => selector_cost(rest),
                };
                if estimated != Ok(recorded) {
                    let number = index + 1;
                    mismatches
                        .push(format!("cases.txt:{number}: {rest}: expected {recorded}, got {estimated:?}"));
                }
            }
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

#[test]
fn unbounded_values_increase_rule_cost() {
    let texts = json!({"type": "array", "items": {"type": "string"}});
    let few = json!({"type": "array", "maxItems": 10, "items": {"type": "string", "maxLength": 20}});
    let schema = json!({"type": "object", "properties": {
        "texts": texts, "few": few, "text": {"type": "string"}, "short": {"type": "string", "maxLength": 32},
        "n": {"type": "integer"}, "map": {"type": "object", "additionalProperties": {"type": "string"}}}});
    let cost = |source: &str| rule_cost(source, &schema).unwrap();
    let cheap = [
        "self.n > 3 && self.n < 9",
        "self.text == 'a'",
        "self.text.startsWith('a')",
        "self.texts.all(t, t != '')",
        "self.few.all(a, self.few.exists_one(b, a == b))",
        "self.short.matches('^[a-z]+$')",
        "!has(self.map) || self.map.all(k, k != '')",
        "'got %d'.format([self.n]) != ''",
        "self.few.map(x, x + 'a').size() < 3",
        "self.?short.orValue('') != '' && !self.?n.hasValue()",
    ];
    for source in cheap {
        assert!(cost(source) < LIMIT, "{source}: {}", cost(source));
    }
    let dear = [
        "'at most ' + string(self.n) != ''",
        "'not ' + self.?short.orValue('none') != ''",
        "self.texts.all(a, self.texts.exists(b, a == b))",
        "self.texts.all(t, t.matches('^[a-z]+$'))",
        "self.texts.all(t, t in self.texts.map(n, n))",
        "self.text.contains(self.text)",
    ];
    for source in dear {
        assert!(cost(source) > 100 * LIMIT, "{source}: {}", cost(source));
    }
}

/// Estimates a validation rule on a property with this schema.
fn rule_cost(source: &str, schema: &Value) -> Result<u64, String> {
    let root = from_crd(&json!({"type": "object", "properties": {"spec": schema}})).unwrap();
    let size = Size::Schema(root.child("spec").unwrap());

    let types = [("self", size.ty()), ("oldSelf", size.ty()), ("authorizer", Type::Named("authorizer"))];
    let program = Program::compile(source, &types).map_err(|error| error.to_string())?;

    let sizes = [("self", size.clone()), ("oldSelf", size), ("authorizer", Size::Undeclared)];
    Ok(program.estimate(&sizes))
}

/// Estimates a selector on the largest device that a ResourceSlice allows.
fn selector_cost(source: &str) -> Result<u64, String> {
    let by_domain = |value: Size<'static>| {
        let by_name = Size::Map(32, Rc::new(Size::Text(32)), Rc::new(value));
        Size::Map(32, Rc::new(Size::Text(63)), Rc::new(by_name))
    };
    let device = Size::Record(Rc::new([
        ("driver", Size::Text(63)),
        ("attributes", by_domain(Size::Text(64))),
        ("capacity", by_domain(Size::Scalar)),
        ("allowMultipleAllocations", Size::Scalar),
    ]));

    let types = [("device", device.ty())];
    let program = Program::compile_with_bind(source, &types).map_err(|error| error.to_string())?;
    Ok(program.estimate(&[("device", device)]))
}
