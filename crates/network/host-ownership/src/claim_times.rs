//! When an object first named each of its hosts. Its age does not tell, since an old object can be edited. The
//! API server records the times in an annotation that clients cannot change.

use std::collections::{BTreeMap, BTreeSet};

use coracle_objects::object::annotation;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// A JSON object of Unix times in microseconds. The key `CREATED` has the object's creation, and the others
/// are the names, classes and parents that were added later.
pub const CLAIMED_AT: &str = "gateway.coracle.dev/claimed-at";
const CREATED: &str = "";

/// The times of one object.
pub struct ClaimTimes {
    created: i64,
    added: BTreeMap<String, i64>,
}

impl ClaimTimes {
    /// Without the annotation, everything is as old as the object.
    pub fn of(meta: &ObjectMeta) -> Self {
        let added = parse(annotation(meta, CLAIMED_AT));
        let created = meta.creation_timestamp.as_ref().map_or(0, |time| time.0.as_microsecond());
        Self { created: added.get(CREATED).map_or(created, |exact| created.max(*exact)), added }
    }

    /// Since when the object has had `item`.
    pub fn since(&self, item: &str) -> i64 {
        self.added.get(item).map_or(self.created, |added| self.created.max(*added))
    }
}

/// The item for an IngressClass or GatewayClass. Hosts count only from when Coracle serves them.
pub fn class_item(class: &str) -> String {
    format!("class {class}")
}

/// The item for an entry of `parentRefs`.
pub fn parent_item(namespace: &str, name: &str) -> String {
    format!("parent {namespace}/{name}")
}

/// The annotation of a new object. `creationTimestamp` has only seconds, which would leave ties.
pub(crate) fn on_create(now: Timestamp) -> String {
    format(&[(CREATED.to_owned(), now.as_microsecond())].into())
}

/// The annotation after an update that changes an object's items; `None` if there is nothing to record.
pub(crate) fn on_update(
    previous: Option<&str>,
    before: &BTreeSet<String>,
    after: &BTreeSet<String>,
    now: Timestamp,
) -> Option<String> {
    let mut times = parse(previous);
    times.retain(|item, _| item == CREATED || after.contains(item));
    times.extend(after.difference(before).map(|item| (item.clone(), now.as_microsecond())));
    (!times.is_empty()).then(|| format(&times))
}

fn parse(text: Option<&str>) -> BTreeMap<String, i64> {
    text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

fn format(times: &BTreeMap<String, i64>) -> String {
    serde_json::json!(times).to_string()
}
