//! `apps/v1 StatefulSet`.

use std::collections::BTreeSet;

use coracle_api::schema;
use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::{Value, json};

use super::{Kind, check, counts, deployment, persistentvolumeclaim, pod, selector, template};
use crate::defaults;
use crate::view::{at, entries, int, list, list_mut, object_mut, set_default, text};

const CLAIM: &str = "io.k8s.api.core.v1.PersistentVolumeClaim";
const IMMUTABLE_SPEC: &str = "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden";
const MUTABLE: [&str; 7] = [
    "replicas",
    "ordinals",
    "template",
    "updateStrategy",
    "revisionHistoryLimit",
    "persistentVolumeClaimRetentionPolicy",
    "minReadySeconds",
];

/// The counts in its status.
const COUNTS: [&str; 7] = [
    "replicas",
    "readyReplicas",
    "currentReplicas",
    "updatedReplicas",
    "availableReplicas",
    "observedGeneration",
    "collisionCount",
];

/// Returns the pod template as the controller uses it: claim templates replace the volumes of the same name,
/// and `hostname` and `subdomain` are dropped, since the controller sets them.
fn effective_template(spec: &Value) -> Value {
    let mut template = at(spec, "template").clone();
    let Some(pod) = template.get_mut("spec").and_then(Value::as_object_mut) else { return template };
    pod.remove("hostname");
    pod.remove("subdomain");
    let claims = list(spec, "volumeClaimTemplates");
    if !claims.is_empty() {
        let mut names = BTreeSet::new();
        let mut volumes: Vec<Value> = claims
            .iter()
            .map(|claim| text(claim, "metadata.name"))
            .filter(|name| names.insert(*name))
            .map(|name| json!({ "name": name, "persistentVolumeClaim": { "claimName": name } }))
            .collect();
        let own = pod.get("volumes").and_then(Value::as_array).into_iter().flatten();
        volumes.extend(own.filter(|volume| !names.contains(text(volume, "name"))).cloned());
        pod.insert("volumes".to_owned(), volumes.into());
    }
    template
}

/// `apps/v1 StatefulSet`.
pub(super) struct StatefulSet;

impl Kind for StatefulSet {
    fn default(&self, object: &mut Value) {
        let Some(spec) = object.get_mut("spec") else { return };
        if let Some(template) = spec.get_mut("template") {
            template::set_defaults(template);
        }
        for claim in list_mut(spec, "volumeClaimTemplates") {
            if let Some(claim) = claim.as_object_mut() {
                claim.insert("kind".to_owned(), "PersistentVolumeClaim".into());
                claim.insert("apiVersion".to_owned(), "v1".into());
            }
            if let Some(schema) = schema::builtin(CLAIM) {
                defaults::apply(claim, schema);
            }
        }
        let Some(strategy) = object_mut(spec, "updateStrategy") else { return };
        // An explicit `RollingUpdate` gets no `rollingUpdate`.
        if !strategy.contains_key("type") {
            strategy.insert("type".to_owned(), "RollingUpdate".into());
            set_default(strategy, "rollingUpdate", || json!({"partition": 0}));
        }
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        self::spec(at(object, "spec"), Strictness::Create, errors);
    }

    fn validate_changed(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        // A stored template that newer rules reject must not block other changes.
        let mut before = FieldErrors::new();
        self::spec(at(old, "spec"), Strictness::Update, &mut before);
        before.retain(|error| error.releases.contains(&coracle_api::Version::CURRENT));
        let strictness = if before.is_empty() { Strictness::Update } else { Strictness::Relaxed };
        self::spec(at(new, "spec"), strictness, errors);
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        if immutable_fields(new).ne(immutable_fields(old)) {
            errors.push(FieldError::forbidden("spec", IMMUTABLE_SPEC));
        }
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        let status = at(new, "status");
        let path = FieldPath::new("status");
        counts::not_negative(status, &COUNTS, &path, errors);
        let parts = ["readyReplicas", "currentReplicas", "updatedReplicas", "availableReplicas"];
        counts::within_replicas(status, &parts, &path, errors);
        let detail = "cannot be greater than status.readyReplicas";
        counts::at_most(status, "availableReplicas", "readyReplicas", detail, &path, errors);
        counts::not_decremented(new, old, "collisionCount", errors);
    }

    fn name_errors(&self, name: &str) -> Vec<String> {
        names::dns1123_label(name)
    }

    fn has_status(&self) -> bool {
        true
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let mut out = pod::warnings(at(object, "spec.template"), &FieldPath::new("spec.template"));
        spec_warnings(at(object, "spec"), &mut out);
        out
    }

    fn warnings_on_update(&self, new: &Value, old: &Value) -> Vec<String> {
        let mut out = template::warnings_on_update(new, old, "spec.template");
        spec_warnings(at(new, "spec"), &mut out);
        out
    }
}

/// The immutable fields of a StatefulSet's spec.
fn immutable_fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    entries(object, "spec").filter(|(name, _)| !MUTABLE.contains(&name.as_str()))
}

/// Which rules a spec is validated by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Strictness {
    /// With all rules.
    Create,
    /// Without validating immutable fields.
    Update,
    /// Without validating the pod spec either.
    Relaxed,
}

fn spec(spec: &Value, strictness: Strictness, errors: &mut FieldErrors) {
    let path = FieldPath::new("spec");
    match text(spec, "podManagementPolicy") {
        "OrderedReady" | "Parallel" => {}
        "" => errors.push(FieldError::required(path.child("podManagementPolicy"), "")),
        other => {
            let detail = "must be 'OrderedReady' or 'Parallel'";
            errors.push(FieldError::invalid(path.child("podManagementPolicy"), other, detail));
        }
    }
    strategy(at(spec, "updateStrategy"), &path.child("updateStrategy"), errors);
    let retention = at(spec, "persistentVolumeClaimRetentionPolicy");
    for name in ["whenDeleted", "whenScaled"] {
        let at_field = path.child("persistentVolumeClaimRetentionPolicy");
        check::one_of(retention, name, &["Retain", "Delete"], &at_field, errors);
    }
    if strictness == Strictness::Create {
        let at_claims = path.child("volumeClaimTemplates");
        for (i, claim) in list(spec, "volumeClaimTemplates").iter().enumerate() {
            let item = at_claims.index(i);
            persistentvolumeclaim::validate_spec(at(claim, "spec"), &item.child("spec"), errors);
        }
    }
    check::not_negative(spec, "replicas", &path, errors);
    check::not_negative(spec, "minReadySeconds", &path, errors);
    check::not_negative(at(spec, "ordinals"), "start", &path.child("ordinals"), errors);
    let service = text(spec, "serviceName");
    if strictness == Strictness::Create && !service.is_empty() {
        check::report_invalid(service, names::dns1123_label(service), &path.child("serviceName"), errors);
    }
    let at_template = path.child("template");
    if selector::validate_for_workload(spec, "statefulset", "", &path, errors) {
        let template = effective_template(spec);
        if strictness != Strictness::Relaxed {
            template::validate(&template, &at_template, errors);
        }
        template::validate_metadata(&template, &at_template, errors);
    }
    template::require_restart_always(at(spec, "template"), "StatefulSet", &at_template, errors);
}

fn spec_warnings(spec: &Value, out: &mut Vec<String>) {
    if int(spec, "revisionHistoryLimit").is_some_and(|limit| limit < 0) {
        out.push(
            "spec.revisionHistoryLimit: a negative value retains all historical revisions; a value >= 0 is recommended"
                .to_owned(),
        );
    }
    for (i, claim) in list(spec, "volumeClaimTemplates").iter().enumerate() {
        let at_field = format!("spec.volumeClaimTemplates[{i}].spec");
        out.extend(persistentvolumeclaim::fractional_byte_warnings(at(claim, "spec"), at_field));
    }
}

fn strategy(strategy: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let at_rolling = path.child("rollingUpdate");
    let rolling = at(strategy, "rollingUpdate");
    match text(strategy, "type") {
        "" => errors.push(FieldError::required(path, "")),
        "OnDelete" if !rolling.is_null() => {
            let detail = "only allowed for updateStrategy 'RollingUpdate'";
            errors.push(FieldError::invalid(at_rolling, rolling.clone(), detail));
        }
        "OnDelete" => {}
        "RollingUpdate" => rolling_update(rolling, &at_rolling, errors),
        _ => {
            let detail = "must be 'RollingUpdate' or 'OnDelete'";
            errors.push(FieldError::invalid(path, strategy.clone(), detail));
        }
    }
}

fn rolling_update(rolling: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    check::not_negative(rolling, "partition", path, errors);
    let unavailable = at(rolling, "maxUnavailable");
    let at_field = path.child("maxUnavailable");
    if unavailable.is_null() {
        return;
    }
    check::count_or_percent(unavailable, &at_field, errors);
    if check::int_or_percent(unavailable) == 0 {
        errors.push(FieldError::invalid(at_field, unavailable.clone(), "cannot be 0"));
    }
    deployment::at_most_100_percent(unavailable, &at_field, errors);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_template_with_claim_volumes_and_ordinal_names() {
        let spec = json!({"volumeClaimTemplates": [{"metadata": {"name": "data"}}], "template": {"spec": {
            "hostname": "Bad_X", "volumes": [{"name": "tmp"}, {"name": "data"}]}}});
        let created = effective_template(&spec);
        let names: Vec<&str> =
            list(&created, "spec.volumes").iter().map(|volume| text(volume, "name")).collect();
        assert_eq!(names, ["data", "tmp"]);
        assert!(created["spec"]["volumes"][0]["persistentVolumeClaim"].is_object());
        assert!(created["spec"].get("hostname").is_none());
        assert!(effective_template(&json!({"template": {"spec": {}}}))["spec"].get("volumes").is_none());
    }

    #[test]
    fn validates_immutable_fields_only_on_create() {
        let container = json!({"name": "c", "image": "i", "imagePullPolicy": "Always",
            "terminationMessagePolicy": "File"});
        let pod = json!({"restartPolicy": "Always", "dnsPolicy": "Default", "terminationGracePeriodSeconds": 1,
            "containers": [container]});
        let object = |pod: &Value, label: &str| {
            json!({"spec": {"podManagementPolicy": "Parallel", "updateStrategy": {"type": "OnDelete"},
                "serviceName": "Bad_Name", "selector": {"matchLabels": {"a": "b"}},
                "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {}}],
                "template": {"metadata": {"labels": {"a": "b", "x": label}}, "spec": pod}}})
        };
        let paths = |errors: FieldErrors| errors.into_iter().map(|error| error.path).collect::<Vec<_>>();
        let good = object(&pod, "");
        let bad = object(&pod, "bad v!");
        let mut errors = FieldErrors::new();
        StatefulSet.validate(&bad, &mut errors);
        let claim = "spec.volumeClaimTemplates[0].spec";
        let at_labels = "spec.template.labels".to_owned();
        assert_eq!(
            paths(errors),
            [
                format!("{claim}.accessModes"),
                format!("{claim}.resources[storage]"),
                "spec.serviceName".to_owned(),
                at_labels.clone(),
                at_labels.clone(),
            ]
        );
        for (old, count) in [(&good, 2), (&bad, 1)] {
            let mut errors = FieldErrors::new();
            StatefulSet.validate_changed(&bad, old, &mut errors);
            assert_eq!(paths(errors), vec![at_labels.clone(); count], "after {old}");
        }
    }

    #[test]
    fn a_forbidden_update_has_the_text_that_operators_match() {
        let object = |service: &str| json!({"spec": {"serviceName": service}});
        let mut errors = FieldErrors::new();
        StatefulSet.validate_update(&object("new"), &object("old"), &mut errors);
        assert!(errors[0].detail.starts_with("updates to statefulset spec for fields other than"));
    }
}
