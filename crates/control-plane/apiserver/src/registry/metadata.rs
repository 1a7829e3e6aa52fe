//! System metadata: UID, timestamps, generation and deletion fields.

use coracle_api::meta;
use coracle_api::time;
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

/// How far a client can move a timestamp, in seconds. The result must stay within the years of RFC 3339.
const OFFSET_S_MAX: i64 = 100 * 365 * 24 * 60 * 60;

/// Sets the system fields of a new object, overriding the client's.
pub(super) fn init_system_fields(object: &mut Value, namespace: &str, now: Timestamp) {
    let Some(metadata) = meta::metadata_mut(object) else { return };
    for key in [
        "resourceVersion",
        "selfLink",
        "managedFields",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "namespace",
    ] {
        metadata.remove(key);
    }
    if !namespace.is_empty() {
        metadata.insert("namespace".to_owned(), namespace.into());
    }
    metadata.insert("uid".to_owned(), uuid::Uuid::new_v4().to_string().into());
    metadata.insert("creationTimestamp".to_owned(), time::format_seconds(now).into());
}

/// Restores the system fields that an update cannot change. A different name or UID, or deletion fields
/// without a prior delete, are left for validation to reject. `generateName` no longer matters and may
/// change.
pub(super) fn preserve_system_fields(new: &mut Value, old: &Value) {
    let Some(metadata) = meta::metadata_mut(new) else { return };
    let old = old.get("metadata").unwrap_or(&Value::Null);
    metadata.remove("selfLink");
    for key in [
        "namespace",
        "creationTimestamp",
        "generation",
        "resourceVersion",
        "name",
        "uid",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
    ] {
        let requested = metadata.get(key);
        let stored = old.get(key).filter(|stored| !stored.is_null());
        let stays = match key {
            "name" | "uid" => requested.and_then(Value::as_str).is_some_and(|text| !text.is_empty()),
            "deletionTimestamp" => !stored.is_some_and(Value::is_string),
            "deletionGracePeriodSeconds" => requested.is_some_and(Value::is_i64),
            _ => false,
        };
        match stored {
            _ if stays || requested == stored => {}
            Some(stored) => {
                metadata.insert(key.to_owned(), stored.clone());
            }
            None => {
                metadata.remove(key);
            }
        }
    }
}

/// Raises the generation if there is one.
pub(super) fn bump_generation(object: &mut Value) {
    let generation = meta::generation(object);
    if generation > 0 {
        meta::set(object, "generation", generation.saturating_add(1));
    }
}

/// Marks an object as terminating with a grace period of zero.
pub(super) fn mark_deleting(object: &mut Value, now: Timestamp) {
    if meta::deletion_grace_period_seconds(object).is_none() {
        bump_generation(object);
    }
    let past = meta::deletion_timestamp(object).and_then(time::parse).is_some_and(|at| at <= now);
    if !past {
        meta::set(object, "deletionTimestamp", time::format_seconds(now));
    }
    meta::set(object, "deletionGracePeriodSeconds", 0);
}

/// Sets the deletion timestamp and grace period.
pub(super) fn mark_deleting_with_grace(object: &mut Value, at: Timestamp, grace_s: i64) {
    meta::set(object, "deletionTimestamp", time::format_seconds(at));
    meta::set(object, "deletionGracePeriodSeconds", grace_s);
}

/// Adds `seconds` to `time`, but at most a century in either direction.
pub(super) fn add_seconds(time: Timestamp, seconds: i64) -> Timestamp {
    let seconds = seconds.clamp(-OFFSET_S_MAX, OFFSET_S_MAX);
    time.saturating_add(SignedDuration::from_secs(seconds)).unwrap_or(time)
}

/// Whether an object is terminating with no finalizers and no grace period left.
pub(super) fn is_finalized(new: &Value) -> bool {
    meta::is_deleting(new)
        && meta::finalizers(new).is_empty()
        && meta::deletion_grace_period_seconds(new).unwrap_or_default() == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_server_owns_identity_and_deletion() {
        let mut object =
            json!({"metadata": {"name": "a", "uid": "mine", "generation": 9, "deletionTimestamp": "x"}});
        init_system_fields(&mut object, "ns", Timestamp::UNIX_EPOCH);
        assert_ne!(meta::uid(&object), "mine");
        assert!(!meta::is_deleting(&object));
        let mut new = json!({"metadata": {"labels": {"a": "b"}, "generateName": "a-"}});
        preserve_system_fields(&mut new, &object);
        assert_eq!((meta::name(&new), meta::uid(&new)), ("a", meta::uid(&object)));
        assert!(meta::labels(&new).is_some() && meta::generate_name(&new) == "a-");

        meta::set(&mut object, "deletionTimestamp", "x");
        meta::set(&mut object, "deletionGracePeriodSeconds", 0);
        let mut late = json!({"metadata": {"uid": "mine", "deletionTimestamp": "y"}});
        preserve_system_fields(&mut late, &object);
        assert_eq!((meta::uid(&late), meta::deletion_timestamp(&late)), ("mine", Some("x")));
        assert_eq!(meta::deletion_grace_period_seconds(&late), Some(0));
    }

    #[test]
    fn deletion_marks_and_release() {
        let mut object = json!({"metadata": {"name": "a", "generation": 1, "finalizers": ["f"]}});
        mark_deleting(&mut object, Timestamp::UNIX_EPOCH);
        assert_eq!(meta::generation(&object), 2);
        assert!(!is_finalized(&object));
        meta::set(&mut object, "finalizers", Value::Null);
        assert!(is_finalized(&object));
    }
}
