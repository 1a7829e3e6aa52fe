//! Scheduled requests: each `CRON PATH` becomes a CronJob that sends `GET PATH` to the application's Service. Pure.

use coracle_api::cron::Schedule;
use coracle_api::status::Status;
use coracle_images::{Digest, builtin};
use serde_json::{Value, json};

use crate::query::invalid;

/// The label that has the application's name on the Jobs and pods. The usual one would make them part of its Service.
const SCHEDULE_OF: &str = "apps.coracle.dev/schedule-of";
/// Longer schedules get 400.
const TEXT_BYTES_MAX: usize = 1024;
/// A run fails after this many seconds. A run that is this late is skipped.
const DEADLINE_S: u32 = 900;

/// 400 unless `text` is a valid `CRON PATH`.
pub(crate) fn validate(text: &str) -> Result<(), Status> {
    let (cron, path) = split(text);
    let expected = |what: &str| invalid("schedule", text, what);
    if text.len() > TEXT_BYTES_MAX {
        return Err(expected(&format!("at most {TEXT_BYTES_MAX} bytes")));
    }
    if cron.is_empty() || !path.starts_with('/') {
        return Err(expected("a cron schedule and a path, such as \"0 3 * * * /cleanup\""));
    }
    if !path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@/?%".contains(&byte)) {
        return Err(expected("a percent-encoded path"));
    }
    if cron.contains("TZ") {
        return Err(expected("a schedule in UTC, without a time zone"));
    }
    Schedule::parse(&cron).map(drop).map_err(|error| expected(&format!("a valid cron schedule ({error})")))
}

/// The name and the spec of the CronJob for a valid schedule. `host` is sent as `Host`.
pub(crate) fn cron_job(app_name: &str, host: &str, text: &str) -> (String, Value) {
    let (cron, path) = split(text);
    let hash = Digest::of(format!("{app_name} {cron} {path}").as_bytes()).to_hex();
    // No shell is involved, but the kubelet would expand `$(NAME)`.
    let url = format!("http://{app_name}{}", path.replace('$', "$$"));
    let header = format!("Host: {host}");
    let container = json!({
        "name": "request",
        "image": format!("{}/toolbox:latest", builtin::REPOSITORY),
        "imagePullPolicy": "IfNotPresent",
        "command": ["wget", "-q", "-O", "/dev/null", "-T", DEADLINE_S.to_string(), "-U", "coracle-schedule",
            "--header", header, url],
        "resources": {"requests": {"cpu": "10m", "memory": "16Mi"}, "limits": {"cpu": "100m", "memory": "32Mi"}},
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
        "terminationMessagePolicy": "FallbackToLogsOnError",
    });
    let pod = json!({
        "containers": [container],
        "restartPolicy": "Never",
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "securityContext": {"runAsNonRoot": true, "runAsUser": 65534, "seccompProfile": {"type": "RuntimeDefault"}},
    });
    let metadata = json!({"labels": {SCHEDULE_OF: app_name}});
    // The request may not be safe to repeat.
    let job = json!({
        "backoffLimit": 0,
        "activeDeadlineSeconds": DEADLINE_S,
        "template": {"metadata": metadata, "spec": pod},
    });
    let spec = json!({
        "schedule": cron,
        "timeZone": "Etc/UTC",
        "concurrencyPolicy": "Forbid",
        "startingDeadlineSeconds": DEADLINE_S,
        "successfulJobsHistoryLimit": 1,
        "failedJobsHistoryLimit": 1,
        "jobTemplate": {"metadata": metadata, "spec": job},
    });
    // The name of a CronJob has up to 52 characters.
    (format!("{app_name:.41}-{hash:.10}"), spec)
}

fn split(text: &str) -> (String, &str) {
    let mut words: Vec<&str> = text.split_whitespace().collect();
    let path = words.pop().unwrap_or_default();
    (words.join(" "), path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_the_schedule_and_the_path() {
        for text in ["*/5 * * * * /a?b=c", "@daily /", " @every  90s /a%20b"] {
            validate(text).unwrap();
        }
        for text in ["", "/a", "@daily", "61 * * * * /", "@daily @a.test/", "@daily /`a`", "TZ=UTC @daily /"]
        {
            assert!(validate(text).unwrap_err().message.starts_with("invalid schedule "), "{text}");
        }
    }

    #[test]
    fn names_are_short_stable_and_distinct() {
        let name = |length, text| cron_job(&"a".repeat(length), "a.test", text).0;
        assert_eq!(name(63, "@daily /").len(), 52);
        assert_eq!(name(63, "@daily /"), name(63, "@daily  /"));
        assert_ne!(name(63, "@daily /"), name(62, "@daily /"));
        assert_ne!(name(63, "@daily /"), name(63, "@daily /a"));
    }
}
