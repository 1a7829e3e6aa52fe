//! `networking.k8s.io/v1 IPAddress`, which records the owner of a service IP, and `ServiceCIDR`, which
//! defines the ranges that service IPs are allocated from.

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::{Kind, ValidationStep, check, naming};
use crate::view::{at, has, list, text};

/// Ranges that a ServiceCIDR may have: one per address family.
const RANGES_MAX: usize = 2;

/// `networking.k8s.io/v1 IPAddress`.
pub(super) struct IpAddress;

/// `networking.k8s.io/v1 ServiceCIDR`.
pub(super) struct ServiceCidr;

impl Kind for IpAddress {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = FieldPath::new("spec");
        let path = spec.child("parentRef");
        if !has(object, "spec.parentRef") {
            errors.push(FieldError::required(path, ""));
            return;
        }
        let parent = at(object, "spec.parentRef");
        // Services are of the core group, whose name is empty.
        let group = text(parent, "group");
        if !group.is_empty() {
            check::report_invalid(group, names::dns1123_subdomain(group), &path.child("group"), errors);
        }
        for name in ["resource", "name"] {
            naming::validate_path_segment(text(parent, name), "", &path.child(name), errors);
        }
        let namespace = text(parent, "namespace");
        check::report_invalid(namespace, names::path_segment(namespace), &path.child("namespace"), errors);
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        check::immutable(new, old, "spec.parentRef", errors);
    }

    fn name_errors(&self, name: &str) -> Vec<String> {
        names::canonical_ip(name)
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::AS_CREATE_THEN_CHANGES
    }
}

impl Kind for ServiceCidr {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = FieldPath::new("spec");
        let path = spec.child("cidrs");
        let ranges = list(object, "spec.cidrs");
        if ranges.is_empty() {
            errors.push(FieldError::required(path, "at least one CIDR must be specified"));
            return;
        }
        if ranges.len() > RANGES_MAX {
            let detail = "may only hold up to 2 values";
            errors.push(FieldError::invalid(path, at(object, "spec").clone(), detail));
            return;
        }
        let is_v6 = |range: &Value| range.as_str().is_some_and(|range| range.contains(':'));
        if let [a, b] = ranges
            && is_v6(a) == is_v6(b)
        {
            let detail =
                "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
            errors.push(FieldError::invalid(path, at(object, "spec").clone(), detail));
            return;
        }
        for (i, range) in ranges.iter().enumerate() {
            let range = range.as_str().unwrap_or_default();
            check::report_invalid(range, names::canonical_cidr(range), &path.index(i), errors);
        }
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        let now = list(new, "spec.cidrs");
        let before = list(old, "spec.cidrs");
        let spec = FieldPath::new("spec");
        let path = spec.child("cidrs");
        // A range of the other family may be added.
        let is_wider = matches!((before, now), ([_], [_, _]));
        if now.len() != before.len() && !is_wider {
            errors.push(FieldError::invalid(path, now.to_vec(), check::IMMUTABLE));
            return;
        }
        for (i, (now, _)) in now.iter().zip(before).enumerate().filter(|(_, (now, before))| now != before) {
            errors.push(FieldError::invalid(path.index(i), now.clone(), check::IMMUTABLE));
        }
        if is_wider {
            self.validate(new, errors);
        }
    }

    fn has_status(&self) -> bool {
        true
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[ValidationStep::MetadataChanges, ValidationStep::Changes]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn service_cidr_can_add_second_ip_family() {
        let a = "10.1.0.0/16";
        let b = "10.2.0.0/16";
        let six = "2001:db8::/64";
        let rows = [
            (json!([a, six]), vec![]),
            (json!([b]), vec!["spec.cidrs[0]"]),
            (json!([]), vec!["spec.cidrs"]),
            (json!([b, a]), vec!["spec.cidrs[0]", "spec.cidrs"]),
        ];
        let of = |ranges: Value| json!({"spec": {"cidrs": ranges}});
        for (ranges, expected) in rows {
            let mut errors = FieldErrors::new();
            ServiceCidr.validate_update(&of(ranges), &of(json!([a])), &mut errors);
            assert_eq!(errors.into_iter().map(|error| error.path).collect::<Vec<_>>(), expected);
        }
    }
}
