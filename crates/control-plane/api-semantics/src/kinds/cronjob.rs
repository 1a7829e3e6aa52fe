//! `batch/v1 CronJob`.

use coracle_api::cron::{Schedule, is_time_zone};
use coracle_api::{FieldError, FieldErrors, FieldPath, meta};
use serde_json::Value;

use super::{Kind, check, job, template};
use crate::view::{at, flag, has, text};

/// The longest name, so that the names of its jobs fit into a label.
const NAME_BYTES_MAX: usize = 52;

/// `batch/v1 CronJob`.
pub(super) struct CronJob;

impl Kind for CronJob {
    fn default(&self, object: &mut Value) {
        let template = object.pointer_mut("/spec/jobTemplate/spec/template");
        if let Some(template) = template {
            template::set_defaults(template);
        }
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        let schedule = check::required(spec, "schedule", &path, errors);
        if let (false, Err(error)) = (schedule.is_empty(), Schedule::parse(schedule)) {
            errors.push(FieldError::invalid(path.child("schedule"), schedule, error.to_string()));
        }
        if schedule.contains("TZ") {
            let detail = "cannot use TZ or CRON_TZ in schedule, use timeZone field instead";
            errors.push(FieldError::invalid(path.child("schedule"), schedule, detail));
        }
        check::not_negative(spec, "startingDeadlineSeconds", &path, errors);
        if has(spec, "timeZone") {
            time_zone(text(spec, "timeZone"), &path.child("timeZone"), errors);
        }
        check::required_one_of(spec, "concurrencyPolicy", &["Allow", "Forbid", "Replace"], &path, errors);
        let at_template = path.child("jobTemplate");
        job_template(at(spec, "jobTemplate.spec"), &at_template.child("spec"), errors);
        for name in ["successfulJobsHistoryLimit", "failedJobsHistoryLimit"] {
            check::not_negative(spec, name, &path, errors);
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut FieldErrors) {
        let name = meta::name(object);
        if name.len() > NAME_BYTES_MAX {
            let detail = format!("must be no more than {NAME_BYTES_MAX} characters");
            errors.push(FieldError::invalid("metadata.name", name, detail));
        }
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let mut out = template::warnings(object, "spec.jobTemplate.spec.template");
        out.extend(job::size_warning(at(object, "spec.jobTemplate.spec"), "spec.jobTemplate.spec"));
        out
    }

    fn warnings_on_update(&self, new: &Value, old: &Value) -> Vec<String> {
        template::warnings_on_update(new, old, "spec.jobTemplate.spec.template")
    }

    fn has_status(&self) -> bool {
        true
    }

    fn has_generation(&self) -> bool {
        true
    }
}

fn time_zone(zone: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if zone.is_empty() {
        errors.push(FieldError::invalid(path, zone, "timeZone must be nil or non-empty string"));
        return;
    }
    if zone.eq_ignore_ascii_case("local") {
        let detail = "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones";
        errors.push(FieldError::invalid(path, zone, detail));
    }
    if !is_time_zone(zone) {
        errors.push(FieldError::invalid(path, zone, format!("unknown time zone {zone}")));
    }
}

/// Validates the job template's spec, whose selector is always generated.
fn job_template(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    job::validate_spec(spec, path, errors);
    if has(spec, "selector") {
        let detail = "`selector` will be auto-generated";
        errors.push(FieldError::invalid(path.child("selector"), at(spec, "selector").clone(), detail));
    }
    if flag(spec, "manualSelector") {
        errors.push(FieldError::not_supported(path.child("manualSelector"), true, &["nil", "false"]));
    }
}
