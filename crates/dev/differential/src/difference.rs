//! Compares two observations. This module does no I/O.
//!
//! An object with a numeric `code` is the outcome of a request. If the codes differ, the rest of it is not compared.
//! Its `message` and `warnings` are wording, which is reported only on request. The items of an array named `steps`
//! depend on each other, so only the first one that differs is reported.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::Value;

/// The number of characters of a value that a report shows.
const SHOWN_CHARACTERS_MAX: usize = 2000;

/// A place at which two observations differ.
#[derive(PartialEq)]
pub struct Difference {
    /// A JSON pointer.
    pub path: String,
    /// What Kubernetes has there. `null` also stands for a missing value.
    pub expected: Value,
    /// What Coracle has there.
    pub actual: Value,
    pub subject: Subject,
    /// The values of Kubernetes and Coracle, for people.
    shown: [String; 2],
}

/// The part of an observation that differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The status code of an outcome.
    Code,
    /// The message or the warnings of an outcome.
    Wording,
    /// The object of an outcome, apart from its `managedFields`.
    Object,
    Other,
}

/// How often both servers rejected a request.
#[derive(Default)]
pub struct Rejections {
    pub total: usize,
    pub with_same_message: usize,
    /// Also counts messages that differ only in the objects that they quote.
    pub with_same_wording: usize,
}

/// Returns the differences, and adds to `rejections`.
pub fn compare(kubernetes: &Value, coracle: &Value, rejections: &mut Rejections) -> Vec<Difference> {
    let mut comparison = Comparison { differences: Vec::new(), rejections };
    comparison.values("", kubernetes, coracle, Subject::Other);
    comparison.differences
}

impl Difference {
    pub fn is_wording(&self) -> bool {
        self.subject == Subject::Wording
    }

    /// A key that is equal for differences that probably have the same cause. It omits indexes, values, and the path to
    /// a pod template.
    pub fn class(&self) -> String {
        let mut class = self.path.clone();
        if self.is_wording() || self.path.ends_with("/code") {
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

/// Returns a message without the objects and diffs in it, which kube-apiserver prints in its internal types.
fn wording(message: &Value) -> String {
    let Some(message) = message.as_str() else { return message.to_string() };
    let lines = message.lines().enumerate();
    let lines = lines.filter(|(index, line)| *index == 0 || !line.starts_with(['@', ' ', '+', '-']));
    let text: String = lines.map(|(_, line)| line).collect();

    let mut wording = String::new();
    let mut rest = text.as_str();
    while let Some((before, after)) = rest.split_once(" value: ") {
        wording += &format!("{before} value: ");
        let mut values = serde_json::Deserializer::from_str(after).into_iter::<Value>();
        let is_object = matches!(values.next(), Some(Ok(Value::Object(_) | Value::Array(_))));
        rest = if is_object { &after[values.byte_offset()..] } else { after };
    }
    wording + rest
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
    fn values(&mut self, path: &str, kubernetes: &Value, coracle: &Value, subject: Subject) {
        let is_outcome = kubernetes["code"].is_number() && coracle["code"].is_number();
        if is_outcome && kubernetes["code"] != coracle["code"] {
            let shown = [kubernetes, coracle].map(|outcome| {
                format!("{} {}", outcome["code"], outcome["message"].as_str().unwrap_or_default())
            });
            self.differences.push(Difference {
                path: format!("{path}/code"),
                expected: kubernetes["code"].clone(),
                actual: coracle["code"].clone(),
                subject: Subject::Code,
                shown,
            });
            return;
        }
        if is_outcome && kubernetes["message"].is_string() {
            self.rejections.total += 1;
            self.rejections.with_same_message += usize::from(kubernetes["message"] == coracle["message"]);
            self.rejections.with_same_wording +=
                usize::from(wording(&kubernetes["message"]) == wording(&coracle["message"]));
        }

        match (kubernetes, coracle) {
            (Value::Object(left), Value::Object(right)) => {
                for name in left.keys().chain(right.keys()).collect::<BTreeSet<_>>() {
                    let path = format!("{path}/{}", name.replace('~', "~0").replace('/', "~1"));
                    let subject = match name.as_str() {
                        "message" | "warnings" if is_outcome => Subject::Wording,
                        "object" if is_outcome => Subject::Object,
                        "managedFields" => Subject::Other,
                        _ => subject,
                    };
                    if subject == Subject::Wording {
                        self.leaves(&path, &kubernetes[name], &coracle[name], subject);
                    } else {
                        self.values(&path, &kubernetes[name], &coracle[name], subject);
                    }
                }
            }
            (Value::Array(left), Value::Array(right)) if left.len() == right.len() => {
                for (index, (left, right)) in left.iter().zip(right).enumerate() {
                    let known = self.differences.len();
                    self.values(&format!("{path}/{index}"), left, right, subject);
                    if path.ends_with("/steps")
                        && self.differences[known..].iter().any(|new| !new.is_wording())
                    {
                        break;
                    }
                }
            }
            _ => self.leaves(path, kubernetes, coracle, subject),
        }
    }

    fn leaves(&mut self, path: &str, kubernetes: &Value, coracle: &Value, subject: Subject) {
        if kubernetes == coracle {
            return;
        }
        let is_wording = subject == Subject::Wording;
        let shown =
            [kubernetes, coracle].map(|value| if is_wording { wording(value) } else { value.to_string() });
        if shown[0] == shown[1] {
            return;
        }
        self.differences.push(Difference {
            path: path.to_owned(),
            expected: kubernetes.clone(),
            actual: coracle.clone(),
            subject,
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
            (rejected("a value: {\"A\":1}: b\n@@\n-c\n, d"), rejected("a value: {}: b, d"), vec![]),
            (json!({"message": "a"}), json!({}), vec![("/message", false)]),
            (
                json!({"steps": [rejected("a"), rejected("a"), created(1)]}),
                json!({"steps": [rejected("b"), created(1), created(2)]}),
                vec![("/steps/0/message", true), ("/steps/1/code", false)],
            ),
        ] {
            let found = compare(&kubernetes, &coracle, &mut Rejections::default());
            let found: Vec<_> = found.iter().map(|found| (found.path.as_str(), found.is_wording())).collect();
            assert_eq!(found, expected, "{kubernetes} {coracle}");
        }
    }
}
