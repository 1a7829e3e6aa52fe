//! Validation of a job spec, in a Job or in a CronJob's template.

use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use super::super::{check, naming, template};
use super::{failure_policy, success_policy};
use crate::view::{at, has, int, text};

/// The maximum `parallelism` of an indexed job.
const PARALLELISM_MAX: i64 = 100_000;
/// The maximum `maxFailedIndexes`.
const FAILED_INDEXES_MAX: i64 = 100_000;
/// Above this many completions, a job with `backoffLimitPerIndex` has tighter limits.
pub(super) const COMPLETIONS_SOFT_MAX: i64 = 100_000;
/// The limit on `parallelism` and `maxFailedIndexes` for such a job.
pub(super) const LARGE_JOB_MAX: i64 = 10_000;
/// Maximum length of `managedBy`.
const MANAGER_BYTES_MAX: usize = 63;

/// Validates a job spec, except for its selector.
pub(in crate::kinds) fn validate(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for name in [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ] {
        check::not_negative(spec, name, path, errors);
    }
    if has(spec, "maxFailedIndexes") && !has(spec, "backoffLimitPerIndex") {
        let detail = "when maxFailedIndexes is specified";
        errors.push(FieldError::required(path.child("backoffLimitPerIndex"), detail));
    }
    if has(spec, "managedBy") {
        let manager = text(spec, "managedBy");
        let at_field = path.child("managedBy");
        naming::validate_domain_prefixed_path(manager, &at_field, errors);
        if manager.len() > MANAGER_BYTES_MAX {
            errors.push(FieldError::too_long(at_field, MANAGER_BYTES_MAX));
        }
    }
    completion_mode(spec, path, errors);
    if has(spec, "podFailurePolicy") {
        failure_policy::validate(spec, &path.child("podFailurePolicy"), errors);
    }
    if has(spec, "successPolicy") {
        let at_field = path.child("successPolicy");
        if text(spec, "completionMode") == "Indexed" {
            success_policy::validate(spec, &at_field, errors);
        } else {
            let policy = at(spec, "successPolicy").clone();
            errors.push(FieldError::invalid(at_field, policy, "requires indexed completion mode"));
        }
    }
    let known: &[&str] =
        if has(spec, "podFailurePolicy") { &["Failed"] } else { &["Failed", "TerminatingOrFailed"] };
    if has(spec, "podReplacementPolicy") && !known.contains(&text(spec, "podReplacementPolicy")) {
        let policy = text(spec, "podReplacementPolicy");
        errors.push(FieldError::not_supported(path.child("podReplacementPolicy"), policy, known));
    }
    let at_template = path.child("template");
    template::validate(at(spec, "template"), &at_template, errors);
    let at_spec = at_template.child("spec");
    restart_policy(spec, &at_spec.child("restartPolicy"), errors);
}

fn completion_mode(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let mode = text(spec, "completionMode");
    if has(spec, "completionMode") && !matches!(mode, "NonIndexed" | "Indexed") {
        let known = ["NonIndexed", "Indexed"];
        errors.push(FieldError::not_supported(path.child("completionMode"), mode, &known));
    }
    if mode == "Indexed" {
        indexed(spec, path, errors);
    }
    if mode.is_empty() || mode == "NonIndexed" {
        for name in ["backoffLimitPerIndex", "maxFailedIndexes"] {
            if let Some(value) = int(spec, name) {
                let detail = "requires indexed completion mode";
                errors.push(FieldError::invalid(path.child(name), value, detail));
            }
        }
    }
}

fn indexed(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let completions = int(spec, "completions");
    let parallelism = int(spec, "parallelism");
    let failed = int(spec, "maxFailedIndexes");
    let at_parallelism = path.child("parallelism");
    let at_failed = path.child("maxFailedIndexes");
    if completions.is_none() {
        let detail = "when completion mode is Indexed";
        errors.push(FieldError::required(path.child("completions"), detail));
    }
    if let Some(count) = parallelism.filter(|count| *count > PARALLELISM_MAX) {
        let detail =
            format!("must be less than or equal to {PARALLELISM_MAX} when completion mode is Indexed");
        errors.push(FieldError::invalid(at_parallelism, count, detail));
    }
    if let (Some(failed), Some(completions)) = (failed, completions)
        && failed > completions
    {
        errors.push(FieldError::invalid(at_failed, failed, "must be less than or equal to completions"));
    }
    if let Some(failed) = failed.filter(|failed| *failed > FAILED_INDEXES_MAX) {
        let detail = format!("must be less than or equal to {FAILED_INDEXES_MAX}");
        errors.push(FieldError::invalid(at_failed, failed, detail));
    }
    let is_large = completions.is_some_and(|count| count > COMPLETIONS_SOFT_MAX);
    if !is_large || !has(spec, "backoffLimitPerIndex") {
        return;
    }
    if failed.is_none() {
        let detail = format!("must be specified when completions is above {COMPLETIONS_SOFT_MAX}");
        errors.push(FieldError::required(at_failed, detail));
    }
    for (value, at_field) in [(parallelism, at_parallelism), (failed, at_failed)] {
        if let Some(value) = value.filter(|value| *value > LARGE_JOB_MAX) {
            let detail = format!(
                "must be less than or equal to {LARGE_JOB_MAX} when completions are above {COMPLETIONS_SOFT_MAX} and \
                 used with backoff limit per index"
            );
            errors.push(FieldError::invalid(at_field, value, detail));
        }
    }
}

fn restart_policy(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    match text(spec, "template.spec.restartPolicy") {
        // `Always` is the default of a template that sets no policy.
        "" | "Always" => {
            errors.push(FieldError::required(path, "valid values: \"OnFailure\", \"Never\""));
        }
        "OnFailure" if has(spec, "podFailurePolicy") => {
            let detail = "only \"Never\" is supported when podFailurePolicy is specified";
            errors.push(FieldError::invalid(path, "OnFailure", detail));
        }
        "OnFailure" | "Never" => {}
        other => errors.push(FieldError::not_supported(path, other, &["OnFailure", "Never"])),
    }
}
