//! Events, validated as `core/v1`. That group is lenient for the sake of old clients; `events.k8s.io/v1` is
//! converted, and also requires the reporter, action, time and reason.

use std::borrow::Cow;

use coracle_api::{FieldError, FieldErrors, FieldPath, meta, names};
use serde_json::Value;

use super::{Kind, ValidationStep, check};
use crate::view::{at, has, int, text};

/// Maximum length of `reportingInstance`, `action` and `reason`.
const FIELD_BYTES_MAX: usize = 128;
/// Maximum length of an event's message.
const NOTE_BYTES_MAX: usize = 1024;
/// The minimum `series.count`.
const SERIES_MIN: i64 = 2;
const FIELDS: [&str; 11] = [
    "involvedObject.kind",
    "involvedObject.namespace",
    "involvedObject.name",
    "involvedObject.uid",
    "involvedObject.apiVersion",
    "involvedObject.resourceVersion",
    "involvedObject.fieldPath",
    "reason",
    "reportingComponent",
    "source",
    "type",
];
const EVENTS_V1_FIELDS: [&str; 10] = [
    "regarding.kind",
    "regarding.namespace",
    "regarding.name",
    "regarding.uid",
    "regarding.apiVersion",
    "regarding.resourceVersion",
    "regarding.fieldPath",
    "reason",
    "reportingController",
    "type",
];
/// The immutable fields in `events.k8s.io`. `reason` is checked twice, as in kube-apiserver.
const IMMUTABLE_FIELDS: [&str; 14] = [
    "involvedObject",
    "reason",
    "message",
    "source",
    "firstTimestamp",
    "lastTimestamp",
    "count",
    "reason",
    "type",
    "eventTime",
    "action",
    "related",
    "reportingComponent",
    "reportingInstance",
];

/// `core/v1 Event`.
pub(super) struct Event;

/// `events.k8s.io/v1 Event`.
pub(super) struct EventsV1Event;

impl Kind for Event {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        common(object, "reportingComponent", errors);
    }

    fn field_names(&self) -> &'static [&'static str] {
        &FIELDS
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(&'static str, String)> {
        let value = |name: &str| match name {
            "source" if has(object, "source.component") => text(object, "source.component").to_owned(),
            "source" => text(object, "reportingComponent").to_owned(),
            name => text(object, name).to_owned(),
        };
        FIELDS.into_iter().map(|name| (name, value(name))).collect()
    }

    fn create_validation_steps(&self) -> &'static [ValidationStep] {
        // The metadata is validated last, and only if there are no other errors.
        &[ValidationStep::Fields]
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[ValidationStep::Fields]
    }
}

impl Kind for EventsV1Event {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        common(object, "reportingController", errors);
    }

    fn validate_create(&self, object: &Value, errors: &mut FieldErrors) {
        series(object, errors);
        if text(object, "eventTime").is_empty() {
            errors.push(FieldError::required("eventTime", ""));
        }
        let kind = text(object, "type");
        if !matches!(kind, "Normal" | "Warning") {
            errors.push(FieldError::invalid("type", "", format!("has invalid value: {kind}")));
        }
        for name in ["firstTimestamp", "lastTimestamp"] {
            if !text(object, name).is_empty() {
                errors.push(FieldError::invalid(name, "", "needs to be unset"));
            }
        }
        if int(object, "count").unwrap_or_default() != 0 {
            errors.push(FieldError::invalid("count", "", "needs to be unset"));
        }
        if ["component", "host"].iter().any(|name| !text(at(object, "source"), name).is_empty()) {
            errors.push(FieldError::invalid("source", "", "needs to be unset"));
        }
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        if at(new, "series") != at(old, "series") {
            series(new, errors);
        }
        for name in IMMUTABLE_FIELDS.into_iter().filter(|name| at(new, name) != at(old, name)) {
            let path = if name == "reportingComponent" { "reportingController" } else { name };
            errors.push(FieldError::invalid(path, at(new, name).clone(), check::IMMUTABLE));
        }
    }

    fn field_names(&self) -> &'static [&'static str] {
        &EVENTS_V1_FIELDS
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(&'static str, String)> {
        Event.selectable_fields(object)
    }

    fn stored_field<'a>(&self, name: &'a str) -> Cow<'a, str> {
        match (name, name.strip_prefix("regarding.")) {
            (_, Some(rest)) => Cow::Owned(format!("involvedObject.{rest}")),
            ("reportingController", None) => Cow::Borrowed("reportingComponent"),
            (name, None) => Cow::Borrowed(name),
        }
    }

    fn create_validation_steps(&self) -> &'static [ValidationStep] {
        &[ValidationStep::Fields, ValidationStep::Metadata, ValidationStep::Changes]
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[ValidationStep::Fields, ValidationStep::MetadataChanges, ValidationStep::Changes]
    }
}

/// Validation common to both groups. `reporter` is the group's name for the reporting controller field.
fn common(object: &Value, reporter: &str, errors: &mut FieldErrors) {
    let namespace = meta::namespace(object);
    let involved = text(object, "involvedObject.namespace");
    let is_old = text(object, "eventTime").is_empty();
    let fits = match (is_old, involved.is_empty()) {
        (true, true) => namespace == "default",
        (true, false) => namespace == involved,
        (false, true) => matches!(namespace, "default" | "kube-system"),
        (false, false) => true,
    };
    if !fits {
        let detail = "does not match event.namespace";
        errors.push(FieldError::invalid("involvedObject.namespace", involved, detail));
    }
    if is_old {
        return;
    }
    let name = text(object, "reportingComponent");
    let path = FieldPath::new(reporter);
    if name.is_empty() {
        errors.push(FieldError::required(path, ""));
    }
    check::report_invalid(name, names::qualified_name(name), &path, errors);
    for name in ["reportingInstance", "action", "reason"] {
        let value = text(object, name);
        if value.is_empty() {
            errors.push(FieldError::required(name, ""));
        }
        max_length(value, name, FIELD_BYTES_MAX, errors);
    }
    max_length(text(object, "message"), "message", NOTE_BYTES_MAX, errors);
}

fn max_length(value: &str, name: &str, max: usize, errors: &mut FieldErrors) {
    if value.len() > max {
        errors.push(FieldError::invalid(name, "", format!("can have at most {max} characters")));
    }
}

fn series(object: &Value, errors: &mut FieldErrors) {
    let series = at(object, "series");
    if series.is_null() {
        return;
    }
    if int(series, "count").unwrap_or_default() < SERIES_MIN {
        errors.push(FieldError::invalid("series.count", "", format!("should be at least {SERIES_MIN}")));
    }
    if text(series, "lastObservedTime").is_empty() {
        errors.push(FieldError::required("series.lastObservedTime", ""));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn whole() -> Value {
        json!({"metadata": {"name": "e", "namespace": "n"}, "involvedObject": {"namespace": "n"}, "type": "Normal",
            "eventTime": "2031-02-03T04:05:06.000007Z", "reportingComponent": "lookout.example/mast",
            "reportingInstance": "mast-0", "action": "Sight", "reason": "LandHo"})
    }

    fn paths(rules: &dyn Kind, changes: Value) -> Vec<String> {
        let mut object = whole();
        for (name, value) in changes.as_object().unwrap() {
            object[name] = value.clone();
        }
        let mut errors = FieldErrors::new();
        rules.validate(&object, &mut errors);
        rules.validate_create(&object, &mut errors);
        errors.into_iter().map(|error| error.path).collect()
    }

    #[test]
    fn events_group_validates_more_strictly_than_core() {
        let rows: [(Value, &[&str], &[&str]); 6] = [
            (json!({}), &[], &[]),
            (json!({"eventTime": null}), &[], &["eventTime"]),
            (json!({"type": "Loud", "count": 2}), &[], &["type", "count"]),
            (json!({"involvedObject": {"namespace": "elsewhere"}}), &[], &[]),
            (
                json!({"reportingComponent": "not a name!", "reason": "r".repeat(129)}),
                &["reportingComponent", "reason"],
                &["reportingController", "reason"],
            ),
            (json!({"series": {"count": 1}}), &[], &["series.count", "series.lastObservedTime"]),
        ];
        for (changes, old, new) in rows {
            assert_eq!(paths(&Event, changes.clone()), old, "{changes}");
            assert_eq!(paths(&EventsV1Event, changes.clone()), new, "{changes}");
        }
        let elsewhere = json!({"eventTime": null, "involvedObject": {"namespace": "elsewhere"}});
        assert_eq!(paths(&Event, elsewhere), ["involvedObject.namespace"]);
    }

    #[test]
    fn events_group_allows_only_series_updates() {
        let old = whole();
        let changed = |name: &str, value: Value| {
            let mut new = old.clone();
            new[name] = value;
            let mut errors = FieldErrors::new();
            EventsV1Event.validate_update(&new, &old, &mut errors);
            errors.into_iter().map(|error| error.path).collect::<Vec<_>>()
        };
        assert_eq!(changed("message", json!("x")), ["message"]);
        assert_eq!(changed("reason", json!("x")), ["reason", "reason"]);
        assert_eq!(changed("reportingComponent", json!("x")), ["reportingController"]);
        let series = json!({"count": 2, "lastObservedTime": "2031-02-03T04:05:07.000000Z"});
        assert!(changed("series", series).is_empty());
    }

    #[test]
    fn field_selectors_use_group_specific_names() {
        assert_eq!(EventsV1Event.stored_field("regarding.name"), "involvedObject.name");
        assert_eq!(EventsV1Event.stored_field("reportingController"), "reportingComponent");
        for name in EVENTS_V1_FIELDS {
            assert!(FIELDS.contains(&&*EventsV1Event.stored_field(name)), "{name}");
        }
    }
}
