//! `apiregistration.k8s.io/v1 APIService`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::{Value, json};

use super::{Kind, ValidationStep, check};
use crate::view::{at, flag, has, int, list, object_mut, text};

const GROUP_PRIORITY_MAX: i64 = 20_000;
const VERSION_PRIORITY_MAX: i64 = 1_000;

/// `apiregistration.k8s.io/v1 APIService`.
pub(super) struct ApiService;

impl Kind for ApiService {
    fn derive_from_identity(&self, object: &mut Value) {
        if has(object, "spec.service") {
            return;
        }
        let now = at(object, "metadata.creationTimestamp").clone();
        if let Some(status) = object_mut(object, "status") {
            let available = json!({"type": "Available", "status": "True", "lastTransitionTime": now, "reason": "Local",
                "message": "Local APIServices are always available"});
            status.insert("conditions".to_owned(), json!([available]));
        }
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        let group = text(spec, "group");
        let version = text(spec, "version");
        let expected = format!("{version}.{group}");
        for field in ["metadata.generateName", "metadata.name"] {
            let name = text(object, field);
            if !name.is_empty() && names::path_segment(name).is_empty() && name != expected {
                let detail = format!("must be `spec.version+\".\"+spec.group`: {expected:?}");
                errors.push(FieldError::invalid(field, name, detail));
            }
        }
        if group.is_empty() && version != "v1" {
            let detail = "only v1 may have an empty group and it better be legacy kube";
            errors.push(FieldError::required(path.child("group"), detail));
        }
        if !group.is_empty() {
            check::report_invalid(group, names::dns1123_subdomain(group), &path.child("group"), errors);
        }
        check::report_invalid(version, names::dns1035_label(version), &path.child("version"), errors);
        priority(spec, "groupPriorityMinimum", GROUP_PRIORITY_MAX, &path, errors);
        priority(spec, "versionPriority", VERSION_PRIORITY_MAX, &path, errors);
        let bundle = text(spec, "caBundle");
        let is_insecure = flag(spec, "insecureSkipTLSVerify");
        let at_bundle = path.child("caBundle");
        let at_insecure = path.child("insecureSkipTLSVerify");
        if !has(spec, "service") {
            if !bundle.is_empty() {
                let size = format!("{} bytes", STANDARD.decode(bundle).map_or(0, |bytes| bytes.len()));
                errors.push(FieldError::invalid(
                    at_bundle,
                    size,
                    "local APIServices may not have a caBundle",
                ));
            }
            if is_insecure {
                let detail = "local APIServices may not have insecureSkipTLSVerify";
                errors.push(FieldError::invalid(at_insecure, true, detail));
            }
            return;
        }
        let at_service = path.child("service");
        check::required(at(spec, "service"), "namespace", &at_service, errors);
        check::required(at(spec, "service"), "name", &at_service, errors);
        if let Some(port) = int(spec, "service.port") {
            for detail in names::port_number(port) {
                let detail = format!("port is not valid: {detail}");
                errors.push(FieldError::invalid(at_service.child("port"), port, detail));
            }
        }
        if is_insecure && !bundle.is_empty() {
            errors.push(FieldError::invalid(at_insecure, true, "may not be true if caBundle is present"));
        }
    }

    fn validate_status(&self, new: &Value, _old: &Value, errors: &mut FieldErrors) {
        let status = FieldPath::new("status");
        let path = status.child("conditions");
        let known = ["True", "False", "Unknown"];
        for (i, condition) in list(new, "status.conditions").iter().enumerate() {
            let value = text(condition, "status");
            if !known.contains(&value) {
                let item = path.index(i);
                errors.push(FieldError::not_supported(item.child("status"), value, &known));
            }
        }
    }

    fn has_status(&self) -> bool {
        true
    }

    fn name_errors(&self, name: &str) -> Vec<String> {
        names::path_segment(name)
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[ValidationStep::MetadataChanges, ValidationStep::Metadata, ValidationStep::Fields]
    }
}

fn priority(spec: &Value, name: &str, max: i64, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let value = int(spec, name).unwrap_or_default();
    if !(1..=max).contains(&value) {
        let detail = format!("must be positive and less than {max}");
        errors.push(FieldError::invalid(path.child(name), value, detail));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn errors_of(name: &str, spec: Value) -> Vec<String> {
        let mut errors = FieldErrors::new();
        ApiService.validate(&json!({"metadata": {"name": name}, "spec": spec}), &mut errors);
        errors.into_iter().map(|error| error.path).collect()
    }

    #[test]
    fn name_must_match_group_and_version() {
        let good = json!({"group": "g.example", "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 10,
            "service": {"namespace": "n", "name": "s"}});
        assert_eq!(errors_of("v1.g.example", good.clone()), [""; 0]);
        assert_eq!(errors_of("other", good.clone()), ["metadata.name"]);
        let mut far = good;
        far["service"]["port"] = json!(70000);
        assert_eq!(errors_of("v1.g.example", far), ["spec.service.port"]);
        let bad = json!({"version": "V2", "groupPriorityMinimum": 0, "versionPriority": 1001,
            "caBundle": "AAAA", "insecureSkipTLSVerify": true});
        assert_eq!(
            errors_of("V2.", bad),
            [
                "spec.group",
                "spec.version",
                "spec.groupPriorityMinimum",
                "spec.versionPriority",
                "spec.caBundle",
                "spec.insecureSkipTLSVerify",
            ]
        );
    }

    #[test]
    fn local_api_service_is_immediately_available() {
        let mut object = json!({"metadata": {"creationTimestamp": "2026-01-01T00:00:00Z"}, "spec": {}});
        ApiService.derive_from_identity(&mut object);
        assert_eq!(object["status"]["conditions"][0]["lastTransitionTime"], "2026-01-01T00:00:00Z");
        let mut remote = json!({"spec": {"service": {"name": "s"}}});
        ApiService.derive_from_identity(&mut remote);
        assert!(remote.get("status").is_none());
    }
}
