//! Priority: a pod's priority and preemption policy come from its PriorityClass, and only one
//! class is the default.

use std::sync::LazyLock;

use coracle_api::meta::{name, text};
use coracle_api::status::Status;
use futures::future::BoxFuture;
use memchr::memmem::Finder;
use serde_json::{Value, json};

use crate::admission::{Attributes, Handles, Operation, Plugin};

const GROUP: &str = "scheduling.k8s.io";
const PLURAL: &str = "priorityclasses";
/// Finds the `globalDefault` flag in serialized JSON.
static GLOBAL_DEFAULT_FINDER: LazyLock<Finder<'static>> =
    LazyLock::new(|| Finder::new("\"globalDefault\":true"));
/// The default preemption policy.
const PREEMPT: &str = "PreemptLowerPriority";

/// The plugin.
pub(super) struct Priority;

impl Plugin for Priority {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.is(Operation::Create, "", "pods")
            || attributes.is(Operation::Update, "", "pods")
            || attributes.is(Operation::Create, GROUP, PLURAL)
            || attributes.is(Operation::Update, GROUP, PLURAL)
    }

    fn admit<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a mut Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            match attributes.old {
                _ if !attributes.row.is("", "pods") => admit_class(attributes, object, handles).await,
                Some(old) => {
                    preserve_priority(object, old);
                    Ok(())
                }
                None => admit_pod(attributes, object, handles).await,
            }
        })
    }
}

/// Preserves the stored priority and preemption policy when an update omits them.
fn preserve_priority(pod: &mut Value, old: &Value) {
    for name in ["priority", "preemptionPolicy"] {
        let stored = old.get("spec").and_then(|spec| spec.get(name)).filter(|value| !value.is_null());
        let Some(spec) = pod.get_mut("spec").and_then(Value::as_object_mut) else { return };
        if let Some(stored) = stored
            && spec.get(name).is_none_or(Value::is_null)
        {
            spec.insert(name.to_owned(), stored.clone());
        }
    }
}

async fn admit_class(attributes: &Attributes<'_>, class: &Value, handles: &Handles) -> Result<(), Status> {
    if class.get("globalDefault") != Some(&Value::Bool(true)) {
        return Ok(());
    }
    match default_class(handles).await? {
        Some(other) if name(&other) != attributes.name => Err(attributes.forbidden(format!(
            "PriorityClass {} is already marked as default. Only one default can exist",
            name(&other)
        ))),
        _ => Ok(()),
    }
}

async fn default_class(handles: &Handles) -> Result<Option<Value>, Status> {
    let classes = handles.lister.list(GROUP, PLURAL).await?;
    // This runs on pod creation and few classes are the default, so filter before parsing.
    let defaults = classes
        .iter()
        .filter(|class| GLOBAL_DEFAULT_FINDER.find(class.json()).is_some())
        .filter_map(|class| class.value())
        .filter(|class| class.get("globalDefault") == Some(&Value::Bool(true)));
    Ok(defaults.min_by_key(value_of))
}

fn value_of(class: &Value) -> i64 {
    class.get("value").and_then(Value::as_i64).unwrap_or_default()
}

async fn admit_pod(attributes: &Attributes<'_>, pod: &mut Value, handles: &Handles) -> Result<(), Status> {
    let Some(spec) = pod.get_mut("spec").filter(|spec| spec.is_object()) else { return Ok(()) };
    let class_name = text(spec, "priorityClassName").to_owned();
    let class = if class_name.is_empty() {
        default_class(handles).await?
    } else {
        let found = handles
            .lister
            .get_cached_or_latest(GROUP, PLURAL, "", &class_name)
            .await?
            .and_then(|class| class.value());
        Some(found.ok_or_else(|| {
            attributes.forbidden(format!("no PriorityClass with name {class_name} was found"))
        })?)
    };
    let (value, policy) = match &class {
        Some(class) => {
            let policy = Some(text(class, "preemptionPolicy")).filter(|policy| !policy.is_empty());
            (value_of(class), policy.unwrap_or(PREEMPT).to_owned())
        }
        None => (0, PREEMPT.to_owned()),
    };
    if let Some(given) = spec.get("priority").and_then(Value::as_i64).filter(|given| *given != value) {
        return Err(attributes.forbidden(format!(
            "the integer value of priority ({given}) must not be provided in pod spec; priority admission controller \
             computed {value} from the given PriorityClass name"
        )));
    }
    let given = spec.get("preemptionPolicy").and_then(Value::as_str);
    if let Some(given) = given.filter(|given| *given != policy) {
        return Err(attributes.forbidden(format!(
            "the string value of PreemptionPolicy ({given}) must not be provided in pod spec; priority admission \
             controller computed {policy} from the given PriorityClass name"
        )));
    }
    if class_name.is_empty()
        && let Some(class) = &class
    {
        spec["priorityClassName"] = json!(name(class));
    }
    spec["priority"] = json!(value);
    spec["preemptionPolicy"] = json!(policy);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_preserves_omitted_priority() {
        let old = json!({"spec": {"priority": 7, "preemptionPolicy": "Never"}});
        let mut new = json!({"spec": {"priority": null}});
        preserve_priority(&mut new, &old);
        assert_eq!(new, old);
        let mut other = json!({"spec": {"priority": 8, "preemptionPolicy": "Never"}});
        preserve_priority(&mut other, &old);
        assert_eq!(other["spec"]["priority"], 8);
    }
}
