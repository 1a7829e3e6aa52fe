//! The JSONPath dialect of client-go's `util/jsonpath`, as kube-apiserver uses it for printer columns.
//!
//! A missing field selects nothing. Other mistakes, such as an index out of range or a comparison of different
//! types, fail the whole path. The members of an object are visited in key order, where Go's order is random.
//! `range` templates are not supported.

mod parse;

use std::cmp::Ordering;
use std::sync::LazyLock;

use serde_json::Value;

/// The number of values that the paths of one object may visit, a few times as many as the largest object has.
/// Unions and `..` multiply their input. Once it is exceeded, paths select nothing.
const VISITS_MAX: usize = 1_000_000;

/// A parsed path.
#[derive(Debug)]
pub struct JsonPath {
    /// The steps of each `{...}` action. A path has several if it contains braces itself.
    actions: Vec<Vec<Step>>,
}

/// The remaining work for one object's paths.
#[derive(Debug)]
pub struct Visits(usize);

impl Default for Visits {
    fn default() -> Self {
        Self(VISITS_MAX)
    }
}

#[derive(Debug)]
enum Step {
    Field(String),
    /// `.*`
    Wildcard,
    /// `..`
    Descendants,
    Slice(Slice),
    Union(Vec<Vec<Step>>),
    /// `[?(path)]`
    Exists(Vec<Step>),
    /// `[?(left operator right)]`
    Compare(Vec<Step>, String, Vec<Step>),
    Literal(Value),
    /// A bare word, which parses but cannot be evaluated.
    Identifier,
}

/// An index or a range of indexes. Negative ones count from the end.
#[derive(Debug)]
struct Slice {
    start: i64,
    /// `None` for the end of the list.
    end: Option<i64>,
    stride: i64,
}

impl JsonPath {
    /// Parses a path without its enclosing braces; `None` if it is invalid.
    #[must_use]
    pub fn parse(path: &str) -> Option<Self> {
        parse::actions(path).map(|actions| Self { actions })
    }

    /// The first value that the path selects; `None` if there is none, or if evaluation fails.
    #[must_use]
    pub fn first<'a>(&'a self, object: &'a Value, visits: &mut Visits) -> Option<&'a Value> {
        let (first, others) = self.actions.split_first()?;
        for other in others {
            visits.follow(other, vec![object])?;
        }
        visits.follow(first, vec![object])?.first().copied()
    }
}

impl Visits {
    fn charge(&mut self, count: usize) -> Option<()> {
        let left = self.0.checked_sub(count);
        self.0 = left.unwrap_or(0);
        left.map(drop)
    }

    fn follow<'a>(&mut self, steps: &'a [Step], input: Vec<&'a Value>) -> Option<Vec<&'a Value>> {
        steps.iter().try_fold(input, |values, step| self.step(step, &values))
    }

    fn step<'a>(&mut self, step: &'a Step, input: &[&'a Value]) -> Option<Vec<&'a Value>> {
        self.charge(1 + input.len())?;
        let mut output = Vec::new();
        match step {
            Step::Field(name) => output.extend(input.iter().filter_map(|value| value.get(name))),
            Step::Literal(text @ Value::String(_)) => output.push(text),
            Step::Literal(literal) => output.resize(input.len(), literal),
            Step::Identifier => return None,
            Step::Wildcard => {
                for value in input {
                    output.extend(self.children(value)?);
                }
            }
            Step::Descendants => input.iter().try_for_each(|value| self.descend(value, &mut output))?,
            Step::Slice(slice) => return self.slice(slice, input),
            Step::Union(paths) => {
                for path in paths {
                    output.extend(self.follow(path, input.to_vec())?);
                }
            }
            Step::Exists(path) => return self.filter(input, |visits, item| Some(visits.exists(path, item))),
            Step::Compare(left, operator, right) => {
                return self.filter(input, |visits, item| {
                    let Some(left) = visits.operand(left, item)? else { return Some(false) };
                    let Some(right) = visits.operand(right, item)? else { return Some(false) };
                    compare(left, operator, right)
                });
            }
        }
        Some(output)
    }

    /// The members of an object, the items of a list, or the bytes of a string.
    fn children<'a>(&mut self, value: &'a Value) -> Option<Vec<&'a Value>> {
        static BYTES: LazyLock<Vec<Value>> = LazyLock::new(|| (0..=u8::MAX).map(Value::from).collect());
        let children: Vec<&Value> = match value {
            Value::Object(members) => members.values().collect(),
            Value::Array(items) => items.iter().collect(),
            Value::String(text) => text.bytes().map(|byte| &BYTES[usize::from(byte)]).collect(),
            _ => Vec::new(),
        };
        self.charge(children.len()).map(|()| children)
    }

    /// Appends `value` and its descendants, if they have children.
    fn descend<'a>(&mut self, value: &'a Value, output: &mut Vec<&'a Value>) -> Option<()> {
        if let Value::String(text) = value {
            output.extend((!text.is_empty()).then_some(value));
            return Some(());
        }
        let children = self.children(value)?;
        output.extend((!children.is_empty()).then_some(value));
        children.into_iter().try_for_each(|child| self.descend(child, output))
    }

    fn slice<'a>(&mut self, slice: &Slice, input: &[&'a Value]) -> Option<Vec<&'a Value>> {
        let mut output = Vec::new();
        for value in input.iter().filter(|value| !value.is_null()) {
            let items = value.as_array()?;
            let length = i64::try_from(items.len()).ok()?;
            let resolve = |index: i64| if index < 0 { index + length } else { index };
            let start = resolve(slice.start);
            let end = slice.end.map_or(length, resolve);
            // As in Go, an empty range also skips the remaining lists.
            if start == end {
                break;
            }
            let selected = items.get(usize::try_from(start).ok()?..usize::try_from(end).ok()?)?;
            let stride = usize::try_from(slice.stride).ok().filter(|stride| *stride > 0)?;
            self.charge(selected.len())?;
            output.extend(selected.iter().step_by(stride));
        }
        Some(output)
    }

    fn filter<'a>(
        &mut self,
        input: &[&'a Value],
        passes: impl Fn(&mut Self, &'a Value) -> Option<bool>,
    ) -> Option<Vec<&'a Value>> {
        let mut output = Vec::new();
        for value in input {
            for item in value.as_array()? {
                self.charge(1)?;
                output.extend(passes(self, item)?.then_some(item));
            }
        }
        Some(output)
    }

    /// Whether `path` selects anything. As in Go, a step that fails ends the path with what it had selected.
    fn exists<'a>(&mut self, path: &'a [Step], item: &'a Value) -> bool {
        let mut values = vec![item];
        for step in path {
            let Some(next) = self.step(step, &values) else { break };
            values = next;
        }
        !values.is_empty()
    }

    /// One side of a comparison, which fails if it selects several values.
    fn operand<'a>(&mut self, path: &'a [Step], item: &'a Value) -> Option<Option<&'a Value>> {
        let found = self.follow(path, vec![item])?;
        (found.len() <= 1).then(|| found.first().copied())
    }
}

/// Compares two scalars of the same type. Integers and floats are different types, and booleans have no order.
fn compare(left: &Value, operator: &str, right: &Value) -> Option<bool> {
    let order = match (left, right) {
        (Value::String(left), Value::String(right)) => left.cmp(right),
        (Value::Bool(left), Value::Bool(right)) if matches!(operator, "==" | "!=") => left.cmp(right),
        (Value::Number(left), Value::Number(right)) => match (left.as_i64(), right.as_i64()) {
            (Some(left), Some(right)) => left.cmp(&right),
            (None, None) => left.as_f64()?.partial_cmp(&right.as_f64()?)?,
            _ => return None,
        },
        _ => return None,
    };
    let holds: fn(Ordering) -> bool = match operator {
        "==" => Ordering::is_eq,
        "!=" => Ordering::is_ne,
        "<" => Ordering::is_lt,
        "<=" => Ordering::is_le,
        ">" => Ordering::is_gt,
        ">=" => Ordering::is_ge,
        _ => return None,
    };
    Some(holds(order))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    // Threat model: Expensive expressions
    #[test]
    fn paths_that_multiply_their_input_are_bounded() {
        let nested = json!({"a": (0..60).fold(json!(1), |inner, _| json!([inner]))});
        let first = |steps: String| {
            JsonPath::parse(&format!(".a{steps}")).unwrap().first(&nested, &mut Visits::default()).cloned()
        };
        assert_eq!(first("[0]".repeat(60)), Some(json!(1)));
        assert_eq!(first("[0,0]".repeat(60)), None);
        assert_eq!(first("..[0]".repeat(20)), None);
    }
}
