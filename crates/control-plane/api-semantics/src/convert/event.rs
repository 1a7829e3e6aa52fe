//! `events.k8s.io/v1 Event`, which is stored as `core/v1 Event`: the same fields, most of them
//! under other names.

use coracle_api::{Status, meta};
use serde_json::{Map, Value, json};

use super::Conversion;

/// `events.k8s.io/v1`.
pub(super) struct Event;

/// A field name and its value when unset.
type FieldDefault = (&'static str, fn() -> Value);

/// Fields by their names in `events.k8s.io/v1` and in `core/v1`.
const NAMES: [(&str, &str); 7] = [
    ("regarding", "involvedObject"),
    ("note", "message"),
    ("reportingController", "reportingComponent"),
    ("deprecatedSource", "source"),
    ("deprecatedFirstTimestamp", "firstTimestamp"),
    ("deprecatedLastTimestamp", "lastTimestamp"),
    ("deprecatedCount", "count"),
];
/// Fields that each version always has, with their values when unset.
const ALWAYS_SERVED: [FieldDefault; 5] = [
    ("regarding", || json!({})),
    ("deprecatedSource", || json!({})),
    ("deprecatedFirstTimestamp", || Value::Null),
    ("deprecatedLastTimestamp", || Value::Null),
    ("eventTime", || Value::Null),
];
const ALWAYS_STORED: [FieldDefault; 1] = [("involvedObject", || json!({}))];
/// Strings that `events.k8s.io/v1` omits when empty.
const OMIT_EMPTY: [&str; 2] = ["reportingController", "reportingInstance"];

impl Conversion for Event {
    fn to_served(&self, mut stored: Value) -> Result<Value, Status> {
        if let Some(fields) = stored.as_object_mut() {
            for (served, kept) in NAMES {
                rename(fields, kept, served);
            }
            for name in OMIT_EMPTY {
                if fields.get(name).is_some_and(|value| value == "") {
                    fields.remove(name);
                }
            }
            fill_missing(fields, &ALWAYS_SERVED);
        }
        meta::set_type(&mut stored, "events.k8s.io/v1", "Event");
        Ok(stored)
    }

    fn to_stored(&self, mut served: Value) -> Result<Value, Status> {
        if let Some(fields) = served.as_object_mut() {
            for (served, kept) in NAMES {
                rename(fields, served, kept);
            }
            fill_missing(fields, &ALWAYS_STORED);
        }
        meta::set_type(&mut served, "v1", "Event");
        Ok(served)
    }
}

fn rename(fields: &mut Map<String, Value>, from: &str, to: &str) {
    if let Some(value) = fields.remove(from) {
        fields.insert(to.to_owned(), value);
    }
}

fn fill_missing(fields: &mut Map<String, Value>, always: &[FieldDefault]) {
    for (name, value) in always {
        if !fields.contains_key(*name) {
            fields.insert((*name).to_owned(), value());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_event_fields_between_groups() {
        let stored = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e"}, "message": "m", "count": 2,
            "involvedObject": {"kind": "Pod"}, "source": {"component": "c"}, "firstTimestamp": null, "lastTimestamp": null,
            "reportingComponent": "", "reportingInstance": "", "eventTime": null, "type": "Normal"});
        let served = Event.to_served(stored.clone()).unwrap();
        let want = json!({"apiVersion": "events.k8s.io/v1", "kind": "Event", "metadata": {"name": "e"}, "note": "m",
            "deprecatedCount": 2, "regarding": {"kind": "Pod"}, "deprecatedSource": {"component": "c"},
            "deprecatedFirstTimestamp": null, "deprecatedLastTimestamp": null, "eventTime": null, "type": "Normal"});
        assert_eq!(served, want);
        // The two empty strings are defaults of the storage version.
        let mut back = Event.to_stored(served).unwrap();
        back["reportingComponent"] = json!("");
        back["reportingInstance"] = json!("");
        assert_eq!(back, stored);
    }

    #[test]
    fn adds_always_present_fields() {
        let stored = Event.to_stored(json!({"metadata": {}})).unwrap();
        assert_eq!(
            stored,
            json!({"apiVersion": "v1", "kind": "Event", "metadata": {}, "involvedObject": {}})
        );
        assert_eq!(Event.to_served(stored).unwrap()["deprecatedSource"], json!({}));
    }
}
