//! Compares two observations. This module does no I/O.
//!
//! An object with a numeric `code` is the outcome of a request. If the codes differ, the rest of it is not compared.
//! Its `message` and `warnings` are wording, which is reported only on request. The items of an array named `steps`
//! depend on each other, so only the first one that differs is reported.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::Value;

/// The number of characters of a value that a report shows.
const SHOWN_CHARACTERS_MAX: usize = 600;

/// A place at which two observations differ.
pub struct Difference {
    /// A JSON pointer.
    pub path: String,
    /// What Kubernetes has there. `null` also stands for a missing value.
    pub expected: Value,
    pub is_wording: bool,
    /// The values of Kubernetes and Coracle, for people.
    shown: [String; 2],
}

/// How often both servers rejected a request.
#[derive(Default)]
pub struct Rejections {
    pub total: usize,
    pub with_same_message: usize,
}

/// Returns the differences, and adds to `rejections`.
pub fn compare(kubernetes: &Value, coracle: &Value, rejections: &mut Rejections) -> Vec<Difference> {
    let mut comparison = Comparison { differences: Vec::new(), rejections };
    comparison.values("", kubernetes, coracle);
    comparison.differences
}

impl Difference {
    /// A key that is equal for differences that probably have the same cause. It omits indexes, values, and the path to
    /// a pod template.
    pub fn class(&self) -> String {
        let mut class = self.path.clone();
        if self.is_wording || self.path.ends_with("/code") {
            // Only the parts that differ matter, and an error can list several causes.
            let [kubernetes, coracle] = self.shown.each_ref().map(|text| causes(text));
            class.extend(kubernetes.symmetric_difference(&coracle).take(2).map(String::as_str));
        }
        class.retain(|character| !character.is_ascii_digit());
        for prefix in ["jobTemplate", "template", "initContainers", "containers", "spec", "/", "."] {
            class = class.replace(prefix, "");
        }
        class
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [kubernetes, coracle] =
            self.shown.each_ref().map(|text| match text.char_indices().nth(SHOWN_CHARACTERS_MAX) {
                Some((end, _)) => format!("{}...", &text[..end]),
                None => text.clone(),
            });
        write!(formatter, "{}\n    Kubernetes: {kubernetes}\n    Coracle:    {coracle}", self.path)
    }
}

/// Splits a message into its causes, without the text in quotes.
fn causes(message: &str) -> BTreeSet<String> {
    let unquoted: String = message.split('"').step_by(2).collect();
    let list = unquoted.split_once(" is invalid: ").map_or(&*unquoted, |(_, list)| list);
    list.split(", ").map(|cause| cause.replace(['[', ']'], "")).collect()
}

struct Comparison<'a> {
    differences: Vec<Difference>,
    rejections: &'a mut Rejections,
}

impl Comparison<'_> {
    fn values(&mut self, path: &str, kubernetes: &Value, coracle: &Value) {
        let is_outcome = kubernetes["code"].is_number() && coracle["code"].is_number();
        if is_outcome && kubernetes["code"] != coracle["code"] {
            let shown = [kubernetes, coracle].map(|outcome| {
                format!("{} {}", outcome["code"], outcome["message"].as_str().unwrap_or_default())
            });
            let expected = kubernetes["code"].clone();
            self.differences.push(Difference {
                path: format!("{path}/code"),
                expected,
                is_wording: false,
                shown,
            });
            return;
        }
        if is_outcome && kubernetes["message"].is_string() {
            self.rejections.total += 1;
            self.rejections.with_same_message += usize::from(kubernetes["message"] == coracle["message"]);
        }

        match (kubernetes, coracle) {
            (Value::Object(left), Value::Object(right)) => {
                for name in left.keys().chain(right.keys()).collect::<BTreeSet<_>>() {
                    let path = format!("{path}/{}", name.replace('~', "~0").replace('/', "~1"));
                    if is_outcome && ["message", "warnings"].contains(&name.as_str()) {
                        self.leaves(&path, &kubernetes[name], &coracle[name], true);
                    } else {
                        self.values(&path, &kubernetes[name], &coracle[name]);
                    }
                }
            }
            (Value::Array(left), Value::Array(right)) if left.len() == right.len() => {
                for (index, (left, right)) in left.iter().zip(right).enumerate() {
                    let known = self.differences.len();
                    self.values(&format!("{path}/{index}"), left, right);
                    if path.ends_with("/steps") && self.differences[known..].iter().any(|new| !new.is_wording)
                    {
                        break;
                    }
                }
            }
            _ => self.leaves(path, kubernetes, coracle, false),
        }
    }

    fn leaves(&mut self, path: &str, kubernetes: &Value, coracle: &Value, is_wording: bool) {
        if kubernetes == coracle {
            return;
        }
        let shown = [kubernetes, coracle].map(|value| match value {
            Value::String(text) if is_wording => text.clone(),
            other => other.to_string(),
        });
        self.differences.push(Difference {
            path: path.to_owned(),
            expected: kubernetes.clone(),
            is_wording,
            shown,
        });
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reports_causes_and_not_their_consequences() {
        let created = |value: u32| json!({"code": 201, "object": {"a/b": [value]}});
        let rejected = |message: &str| json!({"code": 422, "message": message});
        for (kubernetes, coracle, expected) in [
            (created(1), created(1), vec![]),
            (created(1), created(2), vec![("/object/a~1b/0", false)]),
            (rejected("a"), created(1), vec![("/code", false)]),
            (rejected("a"), rejected("b"), vec![("/message", true)]),
            (json!({"message": "a"}), json!({}), vec![("/message", false)]),
            (
                json!({"steps": [rejected("a"), rejected("a"), created(1)]}),
                json!({"steps": [rejected("b"), created(1), created(2)]}),
                vec![("/steps/0/message", true), ("/steps/1/code", false)],
            ),
        ] {
            let found = compare(&kubernetes, &coracle, &mut Rejections::default());
            let found: Vec<_> = found.iter().map(|found| (found.path.as_str(), found.is_wording)).collect();
            assert_eq!(found, expected, "{kubernetes} {coracle}");
        }
    }
}
