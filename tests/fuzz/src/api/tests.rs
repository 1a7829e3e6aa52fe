//! Runs the targets on their seeds, and on mutations that keep JSON valid.

use coracle_test_support::corpus::{self, Random};
use serde_json::{Value, json};

/// The JSON pointers of this value and all nested values.
fn pointers(value: &Value, at: &str, out: &mut Vec<String>) {
    out.push(at.to_owned());
    match value {
        Value::Object(map) => {
            for (name, value) in map {
                pointers(value, &format!("{at}/{}", name.replace('~', "~0").replace('/', "~1")), out);
            }
        }
        Value::Array(items) => {
            items.iter().enumerate().for_each(|(i, value)| pointers(value, &format!("{at}/{i}"), out));
        }
        _ => {}
    }
}

/// A random value of a document, with its JSON pointer.
fn random_value(document: &Value, random: &mut Random) -> (String, Value) {
    let mut all = Vec::new();
    pointers(document, "", &mut all);
    let pointer = all.swap_remove(random.next(all.len()));
    let value = document.pointer(&pointer).unwrap().clone();
    (pointer, value)
}

/// Inserts a value from this or another document, or an unusual one.
fn transplant(document: &mut Value, other: &Value, random: &mut Random) {
    let (from, value) = random_value(other, random);
    let name = from.rsplit('/').next().unwrap_or_default().to_owned();
    let strange = [
        Value::Null,
        json!(""),
        json!(0),
        json!(-1),
        json!(i64::MAX),
        json!(1.5),
        json!(true),
        json!([]),
        json!({}),
        json!([null]),
        json!("1e9999999999"),
        json!({"$patch": "delete"}),
        json!({"$patch": "replace"}),
    ];
    let value = if random.next(3) == 0 { strange[random.next(strange.len())].clone() } else { value };
    let (to, _) = random_value(document, random);
    match document.pointer_mut(&to).unwrap() {
        Value::Object(map) if random.next(4) > 0 => match random.next(3) {
            0 if !map.is_empty() => {
                let gone = map.keys().nth(random.next(map.len())).unwrap().clone();
                map.remove(&gone);
            }
            _ => drop(map.insert(name, value)),
        },
        Value::Array(items) if random.next(4) > 0 => {
            let at = random.next(items.len() + 1);
            match random.next(4) {
                0 if at < items.len() => drop(items.remove(at)),
                1 if at < items.len() => items.swap(0, at),
                _ => items.insert(at, value),
            }
        }
        place => *place = value,
    }
}

/// Mutates an input: structurally if it is JSON, otherwise its bytes.
fn mutate(data: &mut Vec<u8>, corpus: &[Vec<u8>], random: &mut Random) {
    for _ in 0..=random.next(4) {
        let mut lines: Vec<Vec<u8>> = data.split(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect();
        let at = random.next(lines.len());
        let other = &corpus[random.next(corpus.len())];
        let others: Vec<&[u8]> = other.split(|byte| *byte == b'\n').collect();
        let documents = (
            serde_json::from_slice::<Value>(&lines[at]),
            serde_json::from_slice::<Value>(others[random.next(others.len())]),
        );
        match documents {
            (Ok(mut document), Ok(other)) if random.next(8) > 0 => {
                transplant(&mut document, &other, random);
                lines[at] = document.to_string().into_bytes();
                *data = lines.join(&b'\n');
            }
            _ => corpus::corrupt(data, random),
        }
    }
}

#[test]
fn every_expression_seed_reaches_the_cost_meter() {
    for seed in corpus::seeds("expression") {
        let left = super::evaluate(&seed);
        assert!(left.is_some_and(|left| left < super::cel::Budget::default()), "{}", seed.escape_ascii());
    }
}

macro_rules! fuzz {
    ($($name:ident),* $(,)?) => {
        $(
            #[test]
            fn $name() {
                corpus::run(stringify!($name), mutate, super::$name);
            }
        )*
    };
}

fuzz!(
    body,
    json_patch,
    merge_patch,
    strategic_patch,
    difference,
    apply,
    selector,
    quantity,
    token,
    expression,
);
