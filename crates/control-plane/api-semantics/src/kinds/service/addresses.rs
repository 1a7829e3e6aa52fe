//! A Service's `clusterIP`, `clusterIPs` and IP families.
//!
//! The API server resolves these before it allocates an IP, and so before the rest of validation: their
//! errors are reported on their own.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::{Map, Value, json};

use super::{is_empty, is_external_name, is_headless, is_headless_selectorless};
use crate::check;
use crate::view::{at, has, list, text};

static SPEC: FieldPath<'static> = FieldPath::new("spec");
const BOTH: &str = "must be 'RequireDualStack' or 'PreferDualStack' when multiple";

/// On create, fills `clusterIPs` from `clusterIP`. The reverse is a validation error: a client that knows the
/// list must set both.
pub(super) fn default_cluster_ips(spec: &mut Value) {
    let Some(spec) = spec.as_object_mut() else { return };
    if is_empty(spec.get("clusterIPs")) && !is_empty(spec.get("clusterIP")) {
        set_list(spec);
    }
}

fn set_list(spec: &mut Map<String, Value>) {
    let ip = spec.get("clusterIP").cloned().unwrap_or_default();
    spec.insert("clusterIPs".to_owned(), Value::Array(vec![ip]));
}

/// On update, keeps cluster IPs that the request omits, and syncs `clusterIPs` for clients that know only
/// `clusterIP`.
pub(super) fn keep_cluster_ips(new: &mut Value, old: &Value) {
    let has_addresses = !is_external_name(new) && !is_external_name(old);
    let Some(new) = new.as_object_mut() else { return };
    if has_addresses {
        restore(new, old, "clusterIP");
        restore(new, old, "clusterIPs");
    }
    if is_unchanged(new, old, "clusterIP") {
        restore(new, old, "clusterIPs");
    } else if is_unchanged(new, old, "clusterIPs") {
        if is_empty(new.get("clusterIP")) {
            new.remove("clusterIPs");
        } else {
            set_list(new);
        }
    }
}

/// Restores the old value of a field that is now empty.
fn restore(new: &mut Map<String, Value>, old: &Value, name: &str) {
    let stored = at(old, name);
    if is_empty(new.get(name)) && !is_empty(Some(stored)) {
        new.insert(name.to_owned(), stored.clone());
    }
}

/// Whether a field is unchanged; all empty values count as equal.
pub(super) fn is_unchanged(new: &Map<String, Value>, old: &Value, name: &str) -> bool {
    let new = new.get(name);
    let old = Some(at(old, name));
    new == old || (is_empty(new) && is_empty(old))
}

/// Defaults and checks `ipFamilyPolicy` and `ipFamilies`; `old` is `Null` for a new Service. `cluster` lists the
/// families of the Service ranges, the primary one first.
///
/// # Errors
/// If the fields are inconsistent, or request a family that the cluster lacks. Stops after the first
/// step with errors.
pub(super) fn init_ip_families(spec: &mut Value, old: &Value, cluster: &[&str]) -> Result<(), FieldErrors> {
    if is_external_name(spec) || is_unchanged_prefer_dual_stack(spec, old) {
        return Ok(());
    }
    let is_manual = is_headless_selectorless(spec);
    let policy = match (has(spec, "ipFamilyPolicy"), text(old, "ipFamilyPolicy")) {
        (true, _) => text(spec, "ipFamilyPolicy"),
        (false, "") if is_manual => "RequireDualStack",
        (false, "") => "SingleStack",
        (false, before) => before,
    };
    let policy = policy.to_owned();
    if let Some(spec) = spec.as_object_mut() {
        spec.insert("ipFamilyPolicy".to_owned(), json!(policy));
    }
    step(|errors| validate(spec, old, errors))?;
    if policy == "SingleStack" {
        release_secondary(spec, old);
    }
    let mut families = list(spec, "ipFamilies").to_vec();
    step(|errors| {
        check_counts(spec, old, &policy, errors);
        infer_families(spec, cluster, &mut families, errors);
    })?;
    if !is_manual {
        step(|errors| supported_by_cluster(&policy, &families, cluster, errors))?;
    }
    if families.is_empty() {
        families.extend(cluster.first().map(|primary| Value::from(*primary)));
    }
    // Manually managed endpoints may be of any family.
    if (is_manual || cluster.len() == 2) && families.len() == 1 && policy != "SingleStack" {
        let other = if families[0] == "IPv4" { "IPv6" } else { "IPv4" };
        families.push(other.into());
    }
    if let Some(spec) = spec.as_object_mut() {
        spec.insert("ipFamilies".to_owned(), Value::Array(families));
    }
    Ok(())
}

fn step(check: impl FnOnce(&mut FieldErrors)) -> Result<(), FieldErrors> {
    let mut errors = FieldErrors::new();
    check(&mut errors);
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

/// An unchanged `PreferDualStack` Service is not re-evaluated.
fn is_unchanged_prefer_dual_stack(new: &Value, old: &Value) -> bool {
    let kept = ["type", "ipFamilyPolicy", "clusterIPs", "ipFamilies"];
    text(new, "ipFamilyPolicy") == "PreferDualStack" && kept.iter().all(|name| at(new, name) == at(old, name))
}

/// Drops the secondary IP and family of a single-stack Service, unless the request changed them.
fn release_secondary(spec: &mut Value, old: &Value) {
    for name in ["clusterIPs", "ipFamilies"] {
        if let Some(items) = spec.get_mut(name).and_then(Value::as_array_mut)
            && *items == list(old, name)
        {
            items.truncate(1);
        }
    }
}

/// Checks the number of IPs and families against the policy.
fn check_counts(spec: &Value, old: &Value, policy: &str, errors: &mut FieldErrors) {
    let fields = [("clusterIPs", "cluster IP", "cluster IPs"), ("ipFamilies", "IP family", "IP families")];
    for (name, singular, plural) in fields {
        let count = list(spec, name).len();
        let detail = match policy {
            "SingleStack" if count == 2 => format!("{BOTH} {plural} are specified"),
            "SingleStack" => continue,
            _ if count > 0 && count < list(old, name).len() => {
                format!("must be 'SingleStack' to release the secondary {singular}")
            }
            _ => continue,
        };
        errors.push(FieldError::invalid(SPEC.child("ipFamilyPolicy"), policy, detail));
    }
}

/// Infers missing families from the IPs.
fn infer_families(spec: &Value, cluster: &[&str], families: &mut Vec<Value>, errors: &mut FieldErrors) {
    let ips = list(spec, "clusterIPs");
    let at_ips = SPEC.child("clusterIPs");
    for (i, ip) in ips.iter().enumerate().skip(families.len()).take_while(|(_, ip)| *ip != "None") {
        let family = if is_v6(ip) { "IPv6" } else { "IPv4" };
        if cluster.contains(&family) {
            families.push(family.into());
        } else {
            let detail = format!("{family} is not configured on this cluster");
            errors.push(FieldError::invalid(at_ips.index(i), ips, detail));
        }
    }
}

/// Rejects families for which the cluster has no Service range.
fn supported_by_cluster(policy: &str, families: &[Value], cluster: &[&str], errors: &mut FieldErrors) {
    if policy == "RequireDualStack" && cluster.len() < 2 {
        let detail = "this cluster is not configured for dual-stack services";
        errors.push(FieldError::invalid(SPEC.child("ipFamilyPolicy"), policy, detail));
    }
    let path = SPEC.child("ipFamilies");
    for (i, family) in families.iter().enumerate() {
        if !cluster.iter().any(|configured| family == configured) {
            errors.push(FieldError::invalid(path.index(i), family.clone(), "not configured on this cluster"));
        }
    }
}

/// Validates cluster IPs and families, and their consistency. Existing IPs may stay even if invalid.
pub(super) fn validate(spec: &Value, old: &Value, errors: &mut FieldErrors) {
    let ips = list(spec, "clusterIPs");
    let families = list(spec, "ipFamilies");
    let at_ips = SPEC.child("clusterIPs");
    let at_families = SPEC.child("ipFamilies");
    match (text(spec, "clusterIP"), ips.first().and_then(Value::as_str)) {
        ("", Some(_)) => {
            let detail = "must be empty when `clusterIP` is not specified";
            errors.push(FieldError::invalid(at_ips, ips, detail));
        }
        ("", None) => {}
        (_, None) => errors.push(FieldError::required(at_ips, "")),
        (cluster_ip, Some(first)) if cluster_ip != first => {
            errors.push(FieldError::invalid(at_ips, ips, "first value must match `clusterIP`"));
        }
        _ => {}
    }
    let duplicates = check::duplicate_indices(families);
    for (i, family) in families.iter().enumerate() {
        let name = family.as_str().unwrap_or_default();
        if !matches!(name, "IPv4" | "IPv6") {
            errors.push(FieldError::not_supported(at_families.index(i), name, &["IPv4", "IPv6"]));
        }
        if duplicates.binary_search(&i).is_ok() {
            errors.push(FieldError::duplicate(at_families.index(i), name));
        }
    }
    let policies = ["PreferDualStack", "RequireDualStack", "SingleStack"];
    check::one_of(spec, "ipFamilyPolicy", &policies, &SPEC, errors);
    let before = errors.len();
    let kept: HashSet<&str> = list(old, "clusterIPs").iter().filter_map(Value::as_str).collect();
    for (i, ip) in ips.iter().enumerate() {
        let ip = ip.as_str().unwrap_or_default();
        if i == 0 && ip == "None" {
            if ips.len() > 1 {
                errors.push(FieldError::invalid(at_ips, ips, "'None' must be the first and only value"));
            }
            continue;
        }
        check::ip(ip, &kept, &at_ips.index(i), errors);
    }
    let are_valid = errors.len() == before;
    if ips.len() > 2 {
        errors.push(FieldError::invalid(at_ips, ips, "may only hold up to 2 values"));
    }
    if are_valid {
        families_match(ips, families, is_headless(spec), &at_ips, errors);
    }
}

fn families_match(
    ips: &[Value],
    families: &[Value],
    headless: bool,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let ipv6_count = ips.iter().filter(|ip| is_v6(ip)).count();
    if ips.len() > 1 && (ipv6_count == 0 || ipv6_count == ips.len()) {
        let detail = "may specify no more than one IP for each IP family";
        errors.push(FieldError::invalid(path, ips, detail));
    }
    if headless {
        return;
    }
    for (i, (ip, family)) in ips.iter().zip(families).enumerate() {
        let expected = match (family.as_str(), is_v6(ip)) {
            (Some("IPv4"), true) => "IPv4",
            (Some("IPv6"), false) => "IPv6",
            _ => continue,
        };
        let detail = format!("expected an {expected} value as indicated by `ipFamilies[{i}]`");
        errors.push(FieldError::invalid(path.index(i), ip.clone(), detail));
    }
}

fn is_v6(ip: &Value) -> bool {
    ip.as_str().is_some_and(|ip| ip.contains(':'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn families_follow_from_address_selector_and_policy() {
        let headless = |extra: Value| {
            let mut spec = json!({"clusterIP": "None", "clusterIPs": ["None"]});
            spec.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
            spec
        };
        let both = json!({"ipFamilies": ["IPv4", "IPv6"], "ipFamilyPolicy": "RequireDualStack"});
        let rows = [
            (json!({}), json!(null), json!(["IPv4"]), "SingleStack"),
            (headless(json!({"selector": {"a": "b"}})), json!(null), json!(["IPv4"]), "SingleStack"),
            (headless(json!({})), json!(null), json!(["IPv4", "IPv6"]), "RequireDualStack"),
            (headless(json!({"ipFamilyPolicy": "SingleStack"})), json!(null), json!(["IPv4"]), "SingleStack"),
            (json!({"ipFamilyPolicy": "PreferDualStack"}), json!(null), json!(["IPv4"]), "PreferDualStack"),
            (
                headless(json!({"ipFamilies": ["IPv4", "IPv6"], "ipFamilyPolicy": "SingleStack"})),
                both,
                json!(["IPv4"]),
                "SingleStack",
            ),
        ];
        for (mut spec, old, families, policy) in rows {
            init_ip_families(&mut spec, &old, &["IPv4"]).unwrap();
            assert_eq!((&spec["ipFamilies"], &spec["ipFamilyPolicy"]), (&families, &json!(policy)), "{spec}");
        }
    }

    #[test]
    fn validation_stops_at_first_failing_step() {
        let with = |ips: Value, extra: Value| {
            let mut spec = json!({"clusterIP": ips[0], "clusterIPs": ips});
            spec.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
            spec
        };
        let rows = [
            (json!({"ipFamilies": ["IPv4", "IPv6"]}), vec!["spec.ipFamilyPolicy"]),
            (json!({"ipFamilies": ["IPv6"]}), vec!["spec.ipFamilies[0]"]),
            (json!({"ipFamilies": ["Foo"]}), vec!["spec.ipFamilies[0]"]),
            (json!({"ipFamilyPolicy": "RequireDualStack"}), vec!["spec.ipFamilyPolicy"]),
            (json!({"ipFamilyPolicy": ""}), vec!["spec.ipFamilyPolicy"]),
            (with(json!(["fd00::1"]), json!({})), vec!["spec.clusterIPs[0]"]),
            (
                with(json!(["10.0.0.1", "fd00::1"]), json!({})),
                vec!["spec.ipFamilyPolicy", "spec.clusterIPs[1]"],
            ),
            (with(json!(["10.0.0.1", "10.0.0.2"]), json!({})), vec!["spec.clusterIPs"]),
            (with(json!(["None", "10.0.0.2"]), json!({})), vec!["spec.clusterIPs"]),
            (with(json!(["10.0.0.1"]), json!({"ipFamilies": ["IPv6"]})), vec!["spec.clusterIPs[0]"]),
            (with(json!(["10.0.0.1"]), json!({"clusterIP": "10.0.0.2"})), vec!["spec.clusterIPs"]),
        ];
        for (mut spec, expected) in rows {
            let errors = init_ip_families(&mut spec, &Value::Null, &["IPv4"]).unwrap_err();
            let paths: Vec<&str> = errors.iter().map(|e| e.path.as_str()).collect();
            assert_eq!(paths, expected, "{spec}");
        }
    }

    #[test]
    fn changed_cluster_ip_field_takes_precedence() {
        let old = json!({"clusterIP": "10.0.0.5", "clusterIPs": ["10.0.0.5"]});
        let rows = [
            (json!({}), json!("10.0.0.5"), json!(["10.0.0.5"])),
            (json!({"clusterIP": "10.0.0.5"}), json!("10.0.0.5"), json!(["10.0.0.5"])),
            (json!({"clusterIP": "None", "clusterIPs": ["10.0.0.5"]}), json!("None"), json!(["None"])),
            (json!({"clusterIP": "None"}), json!("None"), json!(["None"])),
            (
                json!({"clusterIP": "192.0.2.7", "clusterIPs": ["192.0.2.7"]}),
                json!("192.0.2.7"),
                json!(["192.0.2.7"]),
            ),
            (json!({"clusterIPs": ["10.0.0.77"]}), json!("10.0.0.5"), json!(["10.0.0.77"])),
        ];
        for (mut new, ip, ips) in rows {
            keep_cluster_ips(&mut new, &old);
            assert_eq!((&new["clusterIP"], &new["clusterIPs"]), (&ip, &ips), "{new}");
        }
    }
}
