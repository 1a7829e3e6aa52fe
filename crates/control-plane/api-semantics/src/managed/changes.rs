//! The changes of a write, in each manager's API version: a field may have another name or path in another
//! version.

use std::collections::BTreeMap;

use coracle_api::schema::Schema;
use serde_json::Value;

use super::compare::{Comparison, compare};
use super::entries::{ManagerEntry, Managers};
use super::reset::strip_unowned;
use super::set::FieldSet;
use super::shape::FieldContext;
use super::update::Writer;
use crate::convert;

/// The changes of one write, in every version in which a manager owns fields.
pub(super) struct Changes {
    own: Comparison,
    /// By `apiVersion`, where that is not the writer's.
    others: BTreeMap<String, Comparison>,
}

impl Changes {
    /// Diffs `old` and `new` in the writer's version, which `schema` describes, and in the version of each
    /// manager. Where conversion is impossible, the writer's version is used.
    pub(super) fn compute(
        old: &Value,
        new: &Value,
        schema: &Schema,
        writer: &Writer<'_>,
        managers: &Managers,
    ) -> Self {
        let changes = |old: &Value, new: &Value, schema: &Schema| {
            compare(old, new, FieldContext::root(schema)).map(|set| strip_unowned(writer.reset.filter(set)))
        };
        let own = changes(old, new, schema);
        let mut others: BTreeMap<String, Comparison> = BTreeMap::new();
        for version in managers.0.values().map(|owner| owner.api_version.as_str()) {
            if version == writer.api_version || others.contains_key(version) {
                continue;
            }
            let converted = convert::to_version(old, version).zip(convert::to_version(new, version));
            if let Some(((old, schema), (new, _))) = converted {
                others.insert(version.to_owned(), changes(&old, &new, schema));
            }
        }
        Self { own, others }
    }

    fn comparison(&self, api_version: &str) -> &Comparison {
        self.others.get(api_version).unwrap_or(&self.own)
    }

    /// The added and modified fields, in the writer's version.
    pub(super) fn into_writer_version(self) -> FieldSet {
        self.own.changed
    }

    /// The added and modified fields, in `api_version`.
    pub(super) fn in_version(&self, api_version: &str) -> &FieldSet {
        &self.comparison(api_version).changed
    }

    /// Removes the changed and removed fields from a manager's entry. Most writes do not overlap it, so its
    /// fields stay unparsed.
    pub(super) fn subtract_from(&self, owner: &mut ManagerEntry) {
        let comparison = self.comparison(&owner.api_version);
        let sets = [&comparison.changed, &comparison.removed];
        if owner.unparsed.as_ref().is_some_and(|text| !sets.iter().any(|set| set.may_intersect(text))) {
            return;
        }
        owner.parse_fields();
        sets.iter().for_each(|set| owner.fields.subtract(set));
    }
}

#[cfg(test)]
mod tests {
    use super::super::entries::Operation;
    use super::super::reset::ResetFields;
    use super::super::update::update;
    use super::*;
    use coracle_api::schema;
    use jiff::Timestamp;
    use serde_json::json;

    fn writer<'a>(manager: &'a str, api_version: &'a str) -> Writer<'a> {
        let reset = ResetFields::for_resource("autoscaling", "horizontalpodautoscalers", "", true);
        Writer {
            manager,
            api_version,
            subresource: "",
            reset,
            now: Timestamp::UNIX_EPOCH,
            release: coracle_api::Version::CURRENT,
        }
    }

    /// A write in v2 takes a field from a manager that owns it under its v1 name.
    #[test]
    fn managers_lose_fields_in_their_own_api_version() {
        let old_schema = schema::builtin("io.k8s.api.autoscaling.v1.HorizontalPodAutoscaler").unwrap();
        let schema = schema::builtin("io.k8s.api.autoscaling.v2.HorizontalPodAutoscaler").unwrap();
        let mut object = json!({"apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler",
            "metadata": {"name": "a"}, "spec": {"maxReplicas": 4, "targetCPUUtilizationPercentage": 55}});
        update(None, &mut object, old_schema, &writer("old", "autoscaling/v1"));
        meta_uid(&mut object);
        let (stored, _) = convert::to_version(&object, "autoscaling/v2").unwrap();
        let mut new = stored.clone();
        new["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"] = json!(70);
        update(Some(&stored), &mut new, schema, &writer("new", "autoscaling/v2"));
        let managers = Managers::from_object(&new);
        let owned = |manager: &str| {
            let (_, owner) = managers.0.iter().find(|(id, _)| id.manager == manager).unwrap();
            owner.fields.encode()
        };
        assert_eq!(owned("old"), json!({"f:spec": {"f:maxReplicas": {}}}));
        assert_eq!(owned("new"), json!({"f:spec": {"f:metrics": {}}}));
        assert!(managers.0.keys().all(|id| id.operation == Operation::Update));
    }

    fn meta_uid(object: &mut Value) {
        coracle_api::meta::set(object, "uid", "u");
    }
}
