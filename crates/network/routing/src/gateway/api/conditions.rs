//! What is wrong with an object, and the conditions that report it.

use serde_json::{Value, json};

/// Why a condition is false.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Fault {
    /// One of the specification's reasons.
    pub(super) reason: &'static str,
    pub(super) message: String,
}

impl Fault {
    pub(super) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }
}

/// A condition that is true unless there is a fault. The reason of a true one is its type, as the specification
/// has it for `Accepted`, `Programmed` and `ResolvedRefs`.
pub(super) fn true_unless(type_: &str, fault: Option<&Fault>) -> Value {
    match fault {
        None => condition(type_, true, type_, ""),
        Some(fault) => condition(type_, false, fault.reason, &fault.message),
    }
}

/// A condition that is true because of a fault, such as `Conflicted`.
pub(super) fn true_because(type_: &str, fault: &Fault) -> Value {
    condition(type_, true, fault.reason, &fault.message)
}

/// A condition without its time and generation, which [`super::status`] adds.
pub(super) fn condition(type_: &str, is_true: bool, reason: &str, message: &str) -> Value {
    json!({ "type": type_, "status": if is_true { "True" } else { "False" }, "reason": reason, "message": message })
}
