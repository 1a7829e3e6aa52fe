//! Validation of resource names and quantities: where each name is allowed, which quantities must be
//! integers, and which resources can be overcommitted.

use coracle_api::quantity::Quantity;
use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::check;

const NOT_WHOLE: &str = "must be an integer";
/// The standard resource names, which have no domain.
const STANDARD: [&str; 20] = [
    "configmaps",
    "cpu",
    "ephemeral-storage",
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "memory",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
    "requests.storage",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
    "storage",
];
/// The standard resources that count objects.
const COUNTED: [&str; 9] = [
    "configmaps",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
];

/// Whether the resource is `hugepages-<size>`.
pub(super) fn is_huge_pages(name: &str) -> bool {
    name.starts_with("hugepages-")
}

/// Whether the resource is Kubernetes' own.
pub(super) fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Whether it is an extended resource, such as a device plugin's.
pub(super) fn is_extended(name: &str) -> bool {
    !is_native(name)
        && !name.starts_with("requests.")
        && names::qualified_name(&format!("requests.{name}")).is_empty()
}

/// Whether the resource can be overcommitted: its limit may exceed its request.
pub(super) fn allows_overcommit(name: &str) -> bool {
    is_native(name) && !is_huge_pages(name)
}

/// Whether the name is a standard quota resource.
pub(super) fn is_quota(name: &str) -> bool {
    (STANDARD.contains(&name) && name != "storage")
        || is_huge_pages(name)
        || name.starts_with("requests.hugepages-")
}

/// Validates any resource name.
pub(super) fn validate_name(name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let messages = names::qualified_name(name);
    let is_qualified = messages.is_empty();
    check::report_invalid(name, messages, path, errors);
    let is_known = STANDARD.contains(&name) || is_huge_pages(name) || name.starts_with("requests.hugepages-");
    if is_qualified && !name.contains('/') && !is_known {
        errors.push(FieldError::invalid(path, name, "must be a standard resource type or fully qualified"));
    }
}

/// Validates the name of a container resource.
pub(super) fn validate_container_name(name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    self::validate_name(name, path, errors);
    if !name.contains('/') {
        if !matches!(name, "cpu" | "memory" | "ephemeral-storage") && !is_huge_pages(name) {
            errors.push(FieldError::invalid(path, name, "must be a standard resource for containers"));
        }
    } else if !is_native(name) && !is_extended(name) {
        errors.push(FieldError::invalid(path, name, "doesn't follow extended resource name standard"));
    }
}

/// Validates the name of a quota resource.
pub(super) fn validate_quota_name(name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    self::validate_name(name, path, errors);
    if !name.contains('/') && !is_quota(name) {
        errors.push(FieldError::invalid(path, name, "must be a standard resource for quota"));
    }
}

/// Validates a quantity of the resource `name`. Returns it, if it parses.
pub(super) fn validate_quantity(
    name: &str,
    value: &Value,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) -> Option<Quantity> {
    let quantity = check::quantity(value, path, errors)?;
    let is_whole = quantity.milli() % 1000 == 0;
    if !is_whole && (COUNTED.contains(&name) || is_extended(name)) {
        errors.push(FieldError::invalid(path, quantity.to_string(), NOT_WHOLE));
    }
    Some(quantity)
}

/// A storage quantity must not be negative.
pub(super) fn not_negative(value: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if let Some(quantity) = Quantity::from_value(value).ok().filter(|quantity| quantity.is_negative()) {
        let detail = "must be a valid resource quantity";
        errors.push(FieldError::invalid(path, quantity.to_string(), detail));
    }
}

/// A quantity must be greater than zero.
pub(super) fn positive(value: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let Ok(quantity) = Quantity::from_value(value) else { return };
    if quantity.is_negative() || quantity.is_zero() {
        errors.push(FieldError::invalid(path, quantity.to_string(), "must be greater than zero"));
    }
}

/// A huge page quantity must be a multiple of the page size.
pub(super) fn validate_huge_pages(
    name: &str,
    quantity: Quantity,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let Some(size) = name.strip_prefix("hugepages-") else { return };
    let page_bytes = size.parse::<Quantity>().map_or(0, |size| size.units());
    if page_bytes <= 0 || quantity.units() % page_bytes != 0 {
        let detail = format!("{quantity} is not positive integer multiple of {name}");
        errors.push(FieldError::invalid(path, quantity.to_string(), detail));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn validates_resource_names_by_context() {
        let reported = |rule: fn(&str, &FieldPath<'_>, &mut FieldErrors), name: &str| {
            let mut errors = FieldErrors::new();
            rule(name, &FieldPath::new("x"), &mut errors);
            errors.len()
        };
        let rows = [
            ("cpu", 0, 0, 0),
            ("hugepages-2Mi", 0, 0, 0),
            ("example.com/gpu", 0, 0, 0),
            ("pods", 0, 1, 0),
            ("storage", 0, 1, 1),
            ("count/deployments.apps", 0, 0, 0),
            ("bananas", 1, 2, 2),
            ("bad name", 1, 2, 2),
        ];
        for (name, any, container, quota) in rows {
            assert_eq!(reported(self::validate_name, name), any, "{name}");
            assert_eq!(reported(validate_container_name, name), container, "{name}");
            assert_eq!(reported(validate_quota_name, name), quota, "{name}");
        }
        assert!(
            allows_overcommit("cpu")
                && !allows_overcommit("hugepages-2Mi")
                && !allows_overcommit("example.com/gpu")
        );
    }

    #[test]
    fn countable_resources_must_be_integers() {
        let reported = |name: &str, value: Value| {
            let mut errors = FieldErrors::new();
            validate_quantity(name, &value, &FieldPath::new("x"), &mut errors);
            errors.len()
        };
        assert_eq!((reported("cpu", json!("1500m")), reported("pods", json!("1500m"))), (0, 1));
        assert_eq!(
            (reported("example.com/gpu", json!("1500m")), reported("example.com/gpu", json!("2"))),
            (1, 0)
        );
        assert_eq!((reported("cpu", json!("-1")), reported("pods", json!("-1500m"))), (1, 2));
        let mut errors = FieldErrors::new();
        validate_huge_pages("hugepages-2Mi", "3Mi".parse().unwrap(), &FieldPath::new("x"), &mut errors);
        validate_huge_pages("hugepages-2Mi", "4Mi".parse().unwrap(), &FieldPath::new("x"), &mut errors);
        positive(&json!("0"), &FieldPath::new("x"), &mut errors);
        assert_eq!(errors.len(), 2);
    }
}
