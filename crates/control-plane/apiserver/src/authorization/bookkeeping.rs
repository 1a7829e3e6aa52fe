//! Recognizes updates that need no permission beyond their verb, such as those of the garbage collector.

use serde_json::Value;

/// Metadata that does not affect what is granted: garbage collection and server-managed fields.
const BOOKKEEPING: [&str; 4] = ["finalizers", "ownerReferences", "managedFields", "resourceVersion"];

/// Whether an update changes only [`BOOKKEEPING`] metadata.
pub(crate) fn is_bookkeeping(new: &Value, old: &Value) -> bool {
    let rest = |object: &Value| {
        let mut rest = object.clone();
        if let Some(metadata) = rest.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.retain(|name, _| !BOOKKEEPING.contains(&name.as_str()));
        }
        rest
    };
    rest(new) == rest(old)
}
