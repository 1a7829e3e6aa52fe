//! The entries of `metadata.managedFields`: decoding, encoding and capping.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use coracle_api::{meta, time};
use serde_json::Value;

use super::set::FieldSet;

/// Maximum number of update entries; beyond it the oldest are merged.
const UPDATERS_MAX: usize = 10;
/// The manager that the oldest update entries are merged into.
const ANCIENT: &str = "ancient-changes";
/// The only supported `fieldsType`.
const FIELDS_TYPE: &str = "FieldsV1";

/// Why an entry is invalid, in the words of kube-apiserver.
#[derive(Debug, thiserror::Error)]
pub enum EntryError {
    /// The operation is unknown.
    #[error("operation must be `Apply` or `Update`")]
    Operation,
    /// The version is missing.
    #[error("apiVersion must not be empty")]
    ApiVersion,
    /// The entry with this index has no `fieldsType`.
    #[error("missing fieldsType in managed fields entry {0}")]
    MissingType(usize),
    /// The entry with this index has an unknown `fieldsType`.
    #[error("invalid fieldsType {0:?} in managed fields entry {1}")]
    UnknownType(String, usize),
    /// A `fieldsV1` is not a set of fields.
    #[error("error decoding versioned set")]
    Fields,
}

/// Checks that a list of managers can be decoded.
///
/// # Errors
/// The problem of the first invalid entry.
pub fn check_entries(entries: &Value) -> Result<(), EntryError> {
    let mut managers = Managers::decode_lazy(entries)?;
    managers.0.values_mut().try_for_each(ManagerEntry::parse_fields).ok_or(EntryError::Fields)
}

/// How a manager writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Operation {
    Apply,
    Update,
}

impl Operation {
    fn as_str(self) -> &'static str {
        match self {
            Self::Apply => "Apply",
            Self::Update => "Update",
        }
    }
}

/// Identifies an entry. An applier has one entry across all API versions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ManagerId {
    pub(super) manager: String,
    pub(super) operation: Operation,
    /// The version for updates, empty for applies.
    version: String,
    pub(super) subresource: String,
}

impl ManagerId {
    pub(super) fn new(manager: &str, operation: Operation, api_version: &str, subresource: &str) -> Self {
        let version = if operation == Operation::Apply { "" } else { api_version };
        Self {
            manager: if manager.is_empty() { "unknown" } else { manager }.to_owned(),
            operation,
            version: version.to_owned(),
            subresource: subresource.to_owned(),
        }
    }

    /// How conflicts name the manager; `api_version` is that of the entry.
    pub(super) fn display_name(&self, api_version: &str) -> String {
        let mut shown = format!("{:?}", self.manager);
        if !self.subresource.is_empty() {
            shown.push_str(&format!(" with subresource {:?}", self.subresource));
        }
        if self.operation == Operation::Update {
            shown.push_str(&format!(" using {api_version}"));
        }
        shown
    }
}

/// One manager's entry.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ManagerEntry {
    pub(super) api_version: String,
    /// As stored; none for a manager that never changed anything.
    pub(super) time: Option<String>,
    pub(super) fields: FieldSet,
    /// The raw `fieldsV1` JSON, parsed lazily. While it is set, `fields` is empty.
    pub(super) unparsed: Option<String>,
}

impl ManagerEntry {
    /// Parses `unparsed` into `fields`; `None` if it is invalid.
    pub(super) fn parse_fields(&mut self) -> Option<()> {
        if let Some(text) = self.unparsed.take() {
            self.fields = FieldSet::decode(&text.into())?;
        }
        Some(())
    }
}

/// All managers of an object.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Managers(pub(super) BTreeMap<ManagerId, ManagerEntry>);

impl Managers {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Reads entries; `None` when one of them is not valid.
    pub(super) fn decode(entries: &Value) -> Option<Self> {
        let mut all = Self::decode_lazy(entries).ok()?;
        all.0.values_mut().try_for_each(ManagerEntry::parse_fields)?;
        Some(all)
    }

    /// Like [`Managers::decode`], but leaves `fieldsV1` strings unparsed.
    fn decode_lazy(entries: &Value) -> Result<Self, EntryError> {
        let mut all = BTreeMap::new();
        for (index, entry) in entries.as_array().into_iter().flatten().enumerate() {
            let text = |key| meta::text(entry, key);
            let operation = match text("operation") {
                "Apply" => Operation::Apply,
                "Update" => Operation::Update,
                _ => return Err(EntryError::Operation),
            };
            let api_version = text("apiVersion");
            match text("fieldsType") {
                _ if api_version.is_empty() => return Err(EntryError::ApiVersion),
                FIELDS_TYPE => {}
                "" => return Err(EntryError::MissingType(index)),
                other => return Err(EntryError::UnknownType(other.to_owned(), index)),
            }
            let (fields, unparsed) = match entry.get("fieldsV1") {
                None | Some(Value::Null) => (FieldSet::default(), None),
                Some(Value::String(text)) => (FieldSet::default(), Some(text.clone())),
                Some(fields) => (FieldSet::decode(fields).ok_or(EntryError::Fields)?, None),
            };
            let id = ManagerId {
                manager: text("manager").to_owned(),
                ..ManagerId::new("-", operation, api_version, text("subresource"))
            };
            let time = Some(text("time")).filter(|time| !time.is_empty()).map(str::to_owned);
            all.insert(id, ManagerEntry { api_version: api_version.to_owned(), time, fields, unparsed });
        }
        Ok(Self(all))
    }

    /// The managers of a stored object; empty if they cannot be decoded.
    pub(super) fn from_object(object: &Value) -> Self {
        stored(object).and_then(Self::decode).unwrap_or_default()
    }

    /// Like [`Managers::from_object`], but defers parsing the fields to [`ManagerEntry::parse_fields`].
    pub(super) fn from_object_lazy(object: &Value) -> Self {
        stored(object).and_then(|entries| Self::decode_lazy(entries).ok()).unwrap_or_default()
    }

    /// Writes the managers into an object.
    pub(super) fn write_to(self, object: &mut Value) {
        meta::set(object, "managedFields", self.encode());
    }

    fn encode(self) -> Value {
        if self.is_empty() {
            return Value::Null;
        }
        let mut entries: Vec<(ManagerId, ManagerEntry)> = self.0.into_iter().collect();
        entries.sort_by(order);
        entries.into_iter().map(encode).collect()
    }

    /// Removes entries that own nothing.
    pub(super) fn drop_empty(&mut self) {
        self.0.retain(|_, owner| owner.unparsed.is_some() || !owner.fields.is_empty());
    }

    /// Merges the oldest update entries if there are too many.
    pub(super) fn cap_updaters(&mut self) {
        let updaters = || self.0.iter().filter(|(id, _)| id.operation == Operation::Update);
        let mut left = updaters().count();
        if left <= UPDATERS_MAX {
            return;
        }
        let mut updaters: Vec<(i64, ManagerId)> =
            updaters().map(|(id, owner)| (seconds(owner), id.clone())).collect();
        updaters.sort();
        for owner in self.0.values_mut() {
            owner.parse_fields();
        }
        let mut first_of: BTreeMap<String, ManagerId> = BTreeMap::new();
        for (_, id) in updaters {
            if left <= UPDATERS_MAX {
                return;
            }
            let Some(version) = self.0.get(&id).map(|owner| owner.api_version.clone()) else { continue };
            let Some(first) = first_of.get(&version) else {
                first_of.insert(version, id);
                continue;
            };
            let bucket = ManagerId::new(ANCIENT, Operation::Update, &version, "");
            if !self.0.contains_key(&bucket)
                && let Some(owner) = self.0.remove(first)
            {
                self.0.insert(bucket.clone(), owner);
            }
            let Some(owner) = self.0.remove(&id) else { continue };
            if let Some(old) = self.0.get_mut(&bucket) {
                old.fields = old.fields.union(&owner.fields);
                old.time = owner.time;
            }
            left -= 1;
        }
    }
}

/// The entries of an object.
fn stored(object: &Value) -> Option<&Value> {
    object.get("metadata")?.get("managedFields")
}

fn seconds(owner: &ManagerEntry) -> i64 {
    owner.time.as_deref().and_then(time::parse).map_or(i64::MIN, |time| time.as_second())
}

fn order((a, a_owner): &(ManagerId, ManagerEntry), (b, b_owner): &(ManagerId, ManagerEntry)) -> Ordering {
    a.operation
        .cmp(&b.operation)
        .then_with(|| seconds(a_owner).cmp(&seconds(b_owner)))
        .then_with(|| a.manager.cmp(&b.manager))
        .then_with(|| a_owner.api_version.cmp(&b_owner.api_version))
        .then_with(|| a.subresource.cmp(&b.subresource))
}

fn encode((id, owner): (ManagerId, ManagerEntry)) -> Value {
    let texts = [
        ("apiVersion", Some(owner.api_version)),
        ("fieldsType", Some(FIELDS_TYPE.to_owned())),
        ("fieldsV1", Some(owner.unparsed.unwrap_or_else(|| owner.fields.to_json()))),
        ("manager", Some(id.manager)),
        ("operation", Some(id.operation.as_str().to_owned())),
        ("subresource", Some(id.subresource).filter(|name| !name.is_empty())),
        ("time", owner.time),
    ];
    texts.into_iter().filter_map(|(name, text)| Some((name, text?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn entry(manager: &str, operation: &str, time: &str) -> Value {
        json!({"manager": manager, "operation": operation, "apiVersion": "v1", "time": time, "fieldsType": "FieldsV1",
            "fieldsV1": {"f:data": {format!("f:{manager}"): {}}}})
    }

    #[test]
    fn entries_are_sorted_by_operation_time_and_name() {
        let late = "2024-05-06T07:08:09Z";
        let early = "2024-05-06T07:08:08Z";
        let mut timeless = entry("z", "Update", "");
        timeless.as_object_mut().unwrap().remove("time");
        let given = json!([
            entry("c", "Update", late),
            timeless,
            entry("b", "Update", early),
            entry("d", "Apply", late),
            entry("a", "Update", late)
        ]);
        let mut object = json!({});
        Managers::decode(&given).unwrap().write_to(&mut object);
        let names: Vec<&str> = object["metadata"]["managedFields"]
            .as_array()
            .unwrap()
            .iter()
            .map(|e| e["manager"].as_str().unwrap())
            .collect();
        assert_eq!(names, ["d", "z", "b", "a", "c"]);
        assert_eq!(Managers::from_object(&object), Managers::decode(&given).unwrap());
    }

    #[test]
    fn rejects_invalid_entries() {
        for (key, value) in
            [("operation", "Do"), ("apiVersion", ""), ("fieldsType", "FieldsV2"), ("fieldsV1", "x")]
        {
            let mut one = entry("a", "Apply", "");
            one[key] = json!(value);
            assert_eq!(Managers::decode(&json!([one])), None, "{key}");
        }
    }

    #[test]
    fn merges_excess_update_managers() {
        let entries: Vec<Value> = (0..12)
            .map(|n| entry(&format!("m{n:02}"), "Update", &format!("2024-05-06T07:08:{n:02}Z")))
            .collect();
        let mut managers = Managers::decode(&json!(entries)).unwrap();
        managers.cap_updaters();
        assert_eq!(managers.0.len(), UPDATERS_MAX);
        let bucket = &managers.0[&ManagerId::new(ANCIENT, Operation::Update, "v1", "")];
        assert_eq!(bucket.fields.encode(), json!({"f:data": {"f:m00": {}, "f:m01": {}, "f:m02": {}}}));
        assert_eq!(bucket.time.as_deref(), Some("2024-05-06T07:08:02Z"));
    }
}
