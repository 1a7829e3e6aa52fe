//! `core/v1 LimitRange`: bounds and defaults for the containers, pods and claims of a namespace.
//! They take effect in admission.

use std::collections::{BTreeSet, HashSet};

use coracle_api::quantity::{Format, Quantity};
use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::{Map, Value, json};

use super::{Kind, ValidationStep, check, resource};
use crate::view::{at, entries, has, list, list_mut, map, text};

const TYPES: [&str; 3] = ["Container", "PersistentVolumeClaim", "Pod"];

/// `core/v1 LimitRange`.
pub(super) struct LimitRange;

impl Kind for LimitRange {
    fn default(&self, object: &mut Value) {
        for limit in list_mut(object, "spec.limits") {
            default_limit(limit);
        }
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = FieldPath::new("spec");
        let path = spec.child("limits");
        let mut seen: HashSet<&str> = HashSet::new();
        for (i, limit) in list(object, "spec.limits").iter().enumerate() {
            let item = path.index(i);
            let ty = text(limit, "type");
            type_name(ty, &item.child("type"), errors);
            if seen.contains(&ty) {
                errors.push(FieldError::duplicate(item.child("type"), ty));
            }
            seen.insert(ty);
            self::limit(limit, ty, &item, errors);
        }
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::AS_CREATE
    }
}

/// A container's defaults follow from its bounds: the limit from the maximum, the request from the
/// limit, or else from the minimum.
fn default_limit(limit: &mut Value) {
    if text(limit, "type") != "Container" {
        return;
    }
    let of = |name: &str| map(limit, name).cloned().unwrap_or_default();
    let max = of("max");
    let min = of("min");
    let mut default = of("default");
    let mut request = of("defaultRequest");
    let fill = |into: &mut Map<String, Value>, from: &Map<String, Value>| {
        for (name, amount) in from {
            into.entry(name.clone()).or_insert_with(|| amount.clone());
        }
    };
    fill(&mut default, &max);
    fill(&mut request, &default);
    fill(&mut request, &min);
    let Some(limit) = limit.as_object_mut() else { return };
    for (name, amounts) in [("default", default), ("defaultRequest", request)] {
        if !amounts.is_empty() {
            limit.insert(name.to_owned(), Value::Object(amounts));
        }
    }
}

fn type_name(ty: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let messages = names::qualified_name(ty);
    let is_qualified = messages.is_empty();
    check::report_invalid(ty, messages, path, errors);
    if is_qualified && !ty.contains('/') && !TYPES.contains(&ty) {
        errors.push(FieldError::invalid(path, ty, "must be a standard limit type or fully qualified"));
    }
}

fn limit(limit: &Value, ty: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    resource_names(limit, "max", ty, path, errors);
    resource_names(limit, "min", ty, path, errors);
    for name in ["default", "defaultRequest"] {
        if ty != "Pod" {
            resource_names(limit, name, ty, path, errors);
        } else if map(limit, name).is_some_and(|given| !given.is_empty()) {
            let detail = "may not be specified when `type` is 'Pod'";
            errors.push(FieldError::forbidden(path.child(name), detail));
        }
    }
    if ty == "PersistentVolumeClaim" && !has(limit, "min.storage") && !has(limit, "max.storage") {
        let detail = "either minimum or maximum storage value is required, but neither was provided";
        errors.push(FieldError::required(path.child("limits"), detail));
    }
    resource_names(limit, "maxLimitRequestRatio", ty, path, errors);
    let all = ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"];
    let names: BTreeSet<&String> =
        all.into_iter().flat_map(|name| entries(limit, name).map(|(resource, _)| resource)).collect();
    for name in names {
        bounds(limit, ty, name, path, errors);
    }
}

/// Validates the resource names in the limit's map `name`.
fn resource_names(limit: &Value, name: &str, ty: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child(name);
    for (key, _) in entries(limit, name) {
        let at_field = path.key(key);
        if matches!(ty, "Pod" | "Container") {
            resource::validate_container_name(key, &at_field, errors);
        } else {
            resource::validate_name(key, &at_field, errors);
        }
    }
}

/// Checks that the bounds and defaults of one resource are consistent.
fn bounds(limit: &Value, ty: &str, name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let of = |kind: &str| at(limit, kind).get(name).and_then(|v| Quantity::from_value(v).ok());
    let min = of("min");
    let max = of("max");
    let apply = |kind: &str| if ty == "Pod" { None } else { of(kind) };
    let default = apply("default");
    let request = apply("defaultRequest");
    let mut order =
        |kind: &str, shown: Quantity, low: (&str, Option<Quantity>), high: (&str, Option<Quantity>)| {
            let ((low_name, Some(low)), (high_name, Some(high))) = (low, high) else { return };
            if low > high {
                let detail = format!("{low_name} value {low} is greater than {high_name} value {high}");
                errors.push(FieldError::invalid(path.child(kind).key(name), shown.to_string(), detail));
            }
        };
    let shown = |quantity: Option<Quantity>| quantity.unwrap_or(Quantity::ZERO);
    order("min", shown(min), ("min", min), ("max", max));
    order("defaultRequest", shown(request), ("min", min), ("default request", request));
    order("defaultRequest", shown(request), ("default request", request), ("max", max));
    order("defaultRequest", shown(request), ("default request", request), ("default limit", default));
    order("default", shown(min), ("min", min), ("default", default));
    order("default", shown(max), ("default", default), ("max", max));
    ratio(limit, name, (min, max), path, errors);
    if let (Some(default), Some(request)) = (default, request)
        && default != request
        && !resource::allows_overcommit(name)
    {
        let detail =
            format!("default value {default} must equal to defaultRequest value {request} in {name}");
        let at_field = path.child("defaultRequest");
        errors.push(FieldError::invalid(at_field.key(name), request.to_string(), detail));
    }
}

/// `maxLimitRequestRatio` must be at least 1 and at most `max / min`.
fn ratio(
    limit: &Value,
    name: &str,
    (min, max): (Option<Quantity>, Option<Quantity>),
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let given = at(limit, "maxLimitRequestRatio").get(name).and_then(|v| Quantity::from_value(v).ok());
    let Some(ratio) = given else { return };
    let at_field = path.child("maxLimitRequestRatio");
    let mut reject = |detail: String| {
        errors.push(FieldError::invalid(at_field.key(name), json!(ratio.to_string()), detail))
    };
    if ratio < Quantity::from_units(1, Format::Decimal) {
        reject(format!("ratio {ratio} is less than 1"));
    }
    if let (Some(min), Some(max)) = (min, max)
        && !min.is_zero()
    {
        // Floats are precise enough for bounds of this size, and the message shows six decimals.
        let allowed = max.nano() as f64 / min.nano() as f64;
        if ratio.nano() as f64 / 1e9 > allowed {
            reject(format!("ratio {ratio} is greater than max/min = {allowed:.6}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(limits: Value) -> Vec<String> {
        let mut object = json!({"spec": {"limits": limits}});
        LimitRange.default(&mut object);
        let mut errors = FieldErrors::new();
        LimitRange.validate(&object, &mut errors);
        errors.into_iter().map(|e| e.path).collect()
    }

    #[test]
    fn defaults_follow_from_bounds() {
        let mut object = json!({"spec": {"limits": [
            {"type": "Container", "max": {"cpu": "2", "memory": "1Gi"}, "min": {"cpu": "50m"},
                "default": {"cpu": "500m"}, "defaultRequest": {"memory": "128Mi"}},
            {"type": "Pod", "max": {"cpu": "2"}}]}});
        LimitRange.default(&mut object);
        let limits = &object["spec"]["limits"];
        assert_eq!(limits[0]["default"], json!({"cpu": "500m", "memory": "1Gi"}));
        assert_eq!(limits[0]["defaultRequest"], json!({"cpu": "500m", "memory": "128Mi"}));
        assert!(limits[1].get("default").is_none());
        let once = object.clone();
        LimitRange.default(&mut object);
        assert_eq!(object, once);
    }

    #[test]
    fn reports_inconsistent_limits() {
        let rows = [
            (
                json!([{"type": "Container", "min": {"cpu": "2"}, "max": {"cpu": "1"}}]),
                vec![
                    "spec.limits[0].min[cpu]",
                    "spec.limits[0].defaultRequest[cpu]",
                    "spec.limits[0].default[cpu]",
                ],
            ),
            (json!([{"type": "Pod", "default": {"cpu": "1"}}]), vec!["spec.limits[0].default"]),
            (
                json!([{"type": "Pod", "max": {"cpu": "1"}}, {"type": "Pod"}, {"type": "Bananas"}]),
                vec!["spec.limits[1].type", "spec.limits[2].type"],
            ),
            (json!([{"type": "PersistentVolumeClaim"}]), vec!["spec.limits[0].limits"]),
            (
                json!([{"type": "Pod", "min": {"cpu": "1"}, "max": {"cpu": "2"}, "maxLimitRequestRatio": {"cpu": "3"}}]),
                vec!["spec.limits[0].maxLimitRequestRatio[cpu]"],
            ),
            (
                json!([{"type": "Container", "default": {"example.com/gpu": "2"}, "defaultRequest": {"example.com/gpu": "1"}}]),
                vec!["spec.limits[0].defaultRequest[example.com/gpu]"],
            ),
        ];
        for (limits, expected) in rows {
            assert_eq!(paths(limits.clone()), expected, "{limits}");
        }
    }
}
