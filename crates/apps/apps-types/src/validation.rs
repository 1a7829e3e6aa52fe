//! Checks an App's spec. Admission, the controller, the REST API and the CLI all use these functions.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use coracle_allowed_hosts::{AllowedHost, HOST_SYNTAX};
use coracle_api::names::{
    config_map_key, dns1123_label, dns1123_subdomain, label_value, qualified_name, wildcard_dns1123_subdomain,
};
use coracle_api::quantity::Quantity;
use coracle_api::time::parse_duration;
use ipnet::IpNet;
use serde_json::json;

use crate::app::{AppSpec, AppType, Schedule, Template};
use crate::release::ImageTraits;
use crate::{names, settings};

const HOSTS_MAX: usize = 100;
const ADDRESSES_MAX: usize = 256;
/// Maximum Secrets, ConfigMaps, schedules and devices. Each takes further requests to release.
const ITEMS_MAX: usize = 16;
/// The maximum size of a spec as JSON. Each retained release holds a copy.
const SPEC_BYTES_MAX: usize = 128 << 10;
const TEXT_BYTES_MAX: usize = 1024;
/// The default of `maxReplicas`.
pub const MAX_REPLICAS_DEFAULT: u16 = 10;

const SECOND: Duration = Duration::from_secs(1);
/// The range of idle times that the scale-to-zero controller accepts.
const IDLE_TIMES: RangeInclusive<Duration> = SECOND..=Duration::from_secs(365 * 24 * 3600);
const HEALTH_TIMEOUTS: RangeInclusive<Duration> = SECOND..=Duration::from_secs(600);
const UNHEALTHY_TIMEOUTS: RangeInclusive<Duration> = SECOND..=Duration::from_secs(24 * 3600);
const TIME_LIMITS: RangeInclusive<Duration> = SECOND..=Duration::from_secs(24 * 3600);
/// A release that has to stop the previous one fails if that takes 30 minutes.
const DRAIN_TIMEOUTS: RangeInclusive<Duration> = SECOND..=Duration::from_secs(20 * 60);

/// The fields that only a service can have.
const SERVICE_FIELDS: [&str; 8] = [
    "hosts",
    "issuer",
    "port",
    "scaleToZero",
    "healthPath",
    "unhealthyTimeout",
    "requestsPerInstance",
    "spa",
];
/// The fields that restrict the runs of a job.
const RUN_FIELDS: [&str; 4] = ["timeLimit", "sandbox", "noNetwork", "allowedHosts"];
/// The fields that need a number of replicas.
const REPLICA_FIELDS: [&str; 4] = ["replicas", "scaleToZero", "maxReplicas", "targetCpu"];

/// The runtime's pod annotations that users may set.
const RUNTIME_ANNOTATIONS: [&str; 3] =
    ["runtime.coracle.dev/cron-scope", "runtime.coracle.dev/entry", "runtime.coracle.dev/mqtt-session"];

/// A setting that is not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid {field} {value:?}: expected {expected}")]
pub struct InvalidSetting {
    /// The name of the field in the spec.
    pub field: &'static str,
    /// The value, or the item of a list.
    pub value: String,
    /// What would be valid.
    pub expected: String,
}

type Result = std::result::Result<(), InvalidSetting>;

impl InvalidSetting {
    /// Describes an invalid value.
    pub fn new(field: &'static str, value: &str, expected: impl Into<String>) -> Self {
        Self { field, value: value.to_owned(), expected: expected.into() }
    }
}

/// Checks a complete spec, as far as that is possible without its image.
///
/// # Errors
/// The first invalid setting.
pub fn validate(spec: &AppSpec) -> Result {
    validate_values(spec)?;
    validate_combination(spec, spec.template.type_.unwrap_or_default())
}

/// Checks that the settings suit an image.
///
/// # Errors
/// The first setting that does not.
pub fn validate_for_image(spec: &AppSpec, traits: ImageTraits) -> Result {
    let template = &spec.template;
    validate_combination(spec, traits.app_type(template))?;
    if traits.spin {
        forbid(spec, &["releaseCommand"], "no value, because a Spin application has no commands")?;
    }
    if traits.triggers {
        if template.type_ == Some(AppType::Job) {
            return Err(InvalidSetting::new("type", "Job", "a worker, because the image has triggers"));
        }
        let expected = "a fixed number of replicas, because MQTT and cron triggers need a running pod";
        forbid(spec, &["scaleToZero"], expected)?;
    }
    if traits.sqlite && template.host_path.is_none() {
        forbid(spec, &["eachNode"], "hostPath as well, because the image uses a SQLite database")?;
    }
    Ok(())
}

/// Checks each value without regard to the others, which is all that a partial change allows.
///
/// # Errors
/// The first invalid setting.
pub fn validate_values(spec: &AppSpec) -> Result {
    if json!(spec).to_string().len() > SPEC_BYTES_MAX {
        return Err(InvalidSetting::new("spec", "", format!("at most {SPEC_BYTES_MAX} bytes of settings")));
    }
    check("hosts", &spec.hosts, "a lowercase DNS name without scheme, port or path", |text| {
        (is_name(text) || wildcard_dns1123_subdomain(text).is_empty()) && text.parse::<IpAddr>().is_err()
    })?;
    check_list("hosts", &spec.hosts, HOSTS_MAX)?;
    check(
        "allowedAddresses",
        &spec.allowed_addresses,
        "an IP address or a CIDR such as 192.0.2.0/24",
        |text| text.parse::<IpNet>().is_ok() || text.parse::<IpAddr>().is_ok(),
    )?;
    check_list("allowedAddresses", &spec.allowed_addresses, ADDRESSES_MAX)?;
    check("passwordSecret", &spec.password_secret, "the name of a Secret", is_name)?;
    check("scaleToZero", &spec.scale_to_zero, "a duration of at least 1s, such as 5m", within(IDLE_TIMES))?;
    check("targetCpu", &spec.target_cpu, "a quantity of at least 1m, such as 250m", at_least("1m"))?;
    check("project", &spec.project, "up to 1,024 printable ASCII characters", |text| {
        text.len() <= TEXT_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_graphic())
    })?;
    check_count("maxReplicas", spec.max_replicas.map(u32::from), u16::MAX.into())?;

    spec.schedules.iter().try_for_each(validate_schedule)?;
    let schedules: Vec<String> = spec.schedules.iter().map(Schedule::name).collect();
    check_list("schedules", &schedules, ITEMS_MAX)?;

    validate_program(&spec.template)?;
    validate_resources(&spec.template)?;
    validate_storage(&spec.template)
}

fn validate_program(template: &Template) -> Result {
    check_count("port", template.port.map(u32::from), u16::MAX.into())?;
    check_count("requestsPerInstance", template.requests_per_instance, 1_000_000)?;
    check("env", template.env.keys(), "a name of printable ASCII characters other than =", |name| {
        !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'=')
    })?;
    check("env", template.env.values(), "a value without NUL characters", |value| !value.contains('\0'))?;
    let is_text = |text: &str| !text.contains('\0');
    check("args", &template.args, "an argument without NUL characters", is_text)?;
    check("releaseCommand", &template.release_command, "an argument without NUL characters", is_text)?;
    check("releaseCommand", template.release_command.first(), "a program", |word| !word.is_empty())?;
    check("secrets", &template.secrets, "the name of a Secret", is_name)?;
    check_list("secrets", &template.secrets, ITEMS_MAX)?;
    check("configMaps", &template.config_maps, "the name of a ConfigMap", is_name)?;
    check_list("configMaps", &template.config_maps, ITEMS_MAX)?;
    check("secretVariables", &template.secret_variables, "the name of a Secret", is_name)?;
    check("runtimeConfig", &template.runtime_config, "the name of a Secret", is_name)?;
    check("serviceAccount", &template.service_account, "the name of a ServiceAccount", is_name)?;
    check("healthPath", &template.health_path, "a percent-encoded path such as /healthz", is_path)?;
    check("healthTimeout", &template.health_timeout, "a duration from 1s to 10m", within(HEALTH_TIMEOUTS))?;
    check(
        "unhealthyTimeout",
        &template.unhealthy_timeout,
        "a duration from 1s to 24h",
        within(UNHEALTHY_TIMEOUTS),
    )?;
    check("drainTimeout", &template.drain_timeout, "a duration from 1s to 20m", within(DRAIN_TIMEOUTS))?;
    check("timeLimit", &template.time_limit, "a duration from 1s to 24h", within(TIME_LIMITS))?;
    check("allowedHosts", &template.allowed_hosts, HOST_SYNTAX, |text| text.parse::<AllowedHost>().is_ok())?;
    check_list("allowedHosts", &template.allowed_hosts, coracle_allowed_hosts::HOSTS_MAX)?;
    let expected = "an annotation that is not reserved for Coracle or Kubernetes";
    check("podAnnotations", template.pod_annotations.keys(), expected, is_allowed_annotation)
}

fn validate_resources(template: &Template) -> Result {
    check("cpu", &template.cpu, "a quantity of at least 1m, such as 500m", at_least("1m"))?;
    check("memory", &template.memory, "a quantity of at least 1Mi, such as 128Mi", at_least("1Mi"))?;
    check("eachNode", template.each_node.keys(), "a label key", |key| qualified_name(key).is_empty())?;
    check("eachNode", template.each_node.values(), "a label value", |value| label_value(value).is_empty())?;
    check("devices", &template.devices, "the name of a device, such as serial", |name| {
        !name.contains('/') && qualified_name(name).is_empty()
    })?;
    check_list("devices", &template.devices, ITEMS_MAX)
}

fn validate_storage(template: &Template) -> Result {
    let stays_inside = |path: &str| !path.is_empty() && path.split('/').all(|segment| segment != "..");
    check("volume", &template.volume, "a size of at least 1Mi, such as 1Gi", at_least("1Mi"))?;
    check("volumeClaim", &template.volume_claim, "the name of a PersistentVolumeClaim", is_name)?;
    check("hostPath", &template.host_path, "an absolute path", |path| {
        path.starts_with('/') && stays_inside(path)
    })?;
    check("sqlite", &template.sqlite, "a database label such as default", |text| {
        (1..=63).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    })?;
    check("migrations", &template.migrations, "a directory within the project", stays_inside)
}

fn validate_schedule(schedule: &Schedule) -> Result {
    let invalid = |expected: &str| Err(InvalidSetting::new("schedules", &schedule.to_string(), expected));
    if schedule.to_string().len() > TEXT_BYTES_MAX {
        return invalid(&format!("at most {TEXT_BYTES_MAX} bytes"));
    }
    if !schedule.path.as_deref().is_none_or(is_path) {
        return invalid("a percent-encoded path");
    }
    if schedule.public && schedule.path.is_none() {
        return invalid("a path, because only a path can be public");
    }
    if schedule.cron.contains("TZ") {
        return invalid("a schedule in UTC, without a time zone");
    }
    match coracle_api::cron::Schedule::parse(&schedule.cron) {
        Ok(_) => Ok(()),
        Err(error) => invalid(&format!("a valid cron schedule ({error})")),
    }
}

/// Rejects settings that would have no effect, or that contradict each other.
fn validate_combination(spec: &AppSpec, app_type: AppType) -> Result {
    let template = &spec.template;
    match app_type {
        AppType::Service => {
            let without_path = spec.schedules.iter().find(|schedule| schedule.path.is_none());
            if let Some(schedule) = without_path {
                let expected = "a cron schedule and a path, such as \"0 3 * * * /cleanup\", or the type Job";
                return Err(InvalidSetting::new("schedules", &schedule.cron, expected));
            }
        }
        AppType::Worker => {
            let expected = "no value, because a worker does not serve HTTP";
            forbid(spec, &SERVICE_FIELDS, expected)?;
            forbid(spec, &["schedules"], expected)?;
        }
        AppType::Job => {
            forbid(spec, &SERVICE_FIELDS, "no value, because a job does not serve HTTP")?;
            forbid(spec, &REPLICA_FIELDS, "no value, because each run of a job has one pod")?;
            forbid(spec, &["eachNode", "healthTimeout"], "no value, because a job does not support it")?;
            if let Some(schedule) = spec.schedules.iter().find(|schedule| schedule.path.is_some()) {
                return Err(InvalidSetting::new("schedules", &schedule.to_string(), "no path for a job"));
            }
        }
    }

    if app_type != AppType::Job {
        forbid(spec, &["runOverrides"], "no value, because only a job has runs that users can start")?;
        forbid(spec, &RUN_FIELDS, "no value, because only a job supports it")?;
    }
    if template.no_network {
        forbid(spec, &["allowedHosts"], "only one of noNetwork and allowedHosts")?;
    }
    if template.sandbox {
        forbid(spec, &["keyValueStore"], "no value, because a sandbox has no key-value stores")?;
    }
    if template.is_per_node() {
        forbid(spec, &REPLICA_FIELDS, "no value, because eachNode determines the number of pods")?;
        forbid(spec, &["volume", "volumeClaim"], "hostPath instead, because a volume is on only one node")?;
        if template.host_path.is_none() {
            forbid(
                spec,
                &["sqlite", "migrations"],
                "hostPath as well, because each node needs its own database",
            )?;
        }
    }
    if template.volume.is_some() {
        forbid(spec, &["volumeClaim", "hostPath"], "only one of volume, volumeClaim and hostPath")?;
    } else if template.volume_claim.is_some() {
        forbid(spec, &["hostPath"], "only one of volume, volumeClaim and hostPath")?;
    }

    if spec.scale_to_zero.is_some() {
        forbid(spec, &["replicas"], "no value, because replicas and scaleToZero cannot be combined")?;
    }
    if !spec.is_autoscaled() {
        forbid(spec, &["maxReplicas"], "scaleToZero or targetCpu as well")?;
    }
    let max = spec.max_replicas.unwrap_or(MAX_REPLICAS_DEFAULT);
    if spec.target_cpu.is_some() && spec.replicas.is_some_and(|min| !(1..=max).contains(&min)) {
        forbid(spec, &["replicas"], &format!("a number from 1 to maxReplicas, which is {max}"))?;
    }
    Ok(())
}

/// Checks the name of an App, which is also that of a Service and a label value.
///
/// # Errors
/// Unless it is a DNS label.
pub fn validate_name(name: &str) -> Result {
    let expected = "up to 63 lowercase letters, digits and dashes";
    check("name", &Some(name.to_owned()), expected, |name| dns1123_label(name).is_empty())
}

/// Checks that an App has an expiry exactly if it has the name of a preview.
///
/// # Errors
/// If it does not, or [`validate_name`] fails.
pub fn validate_identity(name: &str, spec: &AppSpec) -> Result {
    validate_name(name)?;
    match (names::original_of(name), spec.expires_at) {
        (Some(_), None) => {
            Err(InvalidSetting::new("name", name, "no consecutive dashes, which are reserved for previews"))
        }
        (None, Some(time)) => {
            Err(InvalidSetting::new("expiresAt", &time.to_string(), "no value, because only previews expire"))
        }
        _ => Ok(()),
    }
}

/// Checks the name of a secret variable, which is a key of a Secret.
#[must_use]
pub fn is_variable_name(name: &str) -> bool {
    config_map_key(name).is_empty()
}

/// Fails if any of the fields is set.
fn forbid(spec: &AppSpec, fields: &[&str], expected: &str) -> Result {
    match settings::list(spec).into_iter().find(|(setting, _)| fields.contains(&setting.field)) {
        Some((setting, text)) => Err(InvalidSetting::new(setting.field, &text, expected)),
        None => Ok(()),
    }
}

fn check<'a>(
    field: &'static str,
    values: impl IntoIterator<Item = &'a String>,
    expected: &str,
    is_valid: impl Fn(&str) -> bool,
) -> Result {
    match values.into_iter().find(|text| !is_valid(text)) {
        Some(text) => Err(InvalidSetting::new(field, text, expected)),
        None => Ok(()),
    }
}

fn check_count(field: &'static str, count: Option<u32>, max: u32) -> Result {
    match count {
        Some(count) if !(1..=max).contains(&count) => {
            Err(InvalidSetting::new(field, &count.to_string(), format!("a number from 1 to {max}")))
        }
        _ => Ok(()),
    }
}

fn check_list(field: &'static str, items: &[String], max: usize) -> Result {
    if let Some(excess) = items.get(max) {
        return Err(InvalidSetting::new(field, excess, format!("at most {max} values")));
    }
    let mut seen = BTreeSet::new();
    match items.iter().find(|item| !seen.insert(*item)) {
        Some(item) => Err(InvalidSetting::new(field, item, "a value that is not set twice")),
        None => Ok(()),
    }
}

fn is_name(text: &str) -> bool {
    dns1123_subdomain(text).is_empty()
}

/// Whether the text is a path with an optional query (RFC 3986, sections 3.3 and 3.4).
fn is_path(text: &str) -> bool {
    text.starts_with('/')
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@/?%".contains(&byte))
}

/// Other annotations of Coracle and Kubernetes select stores, logs, images or pods to replace.
fn is_allowed_annotation(key: &str) -> bool {
    let prefix = key.split_once('/').map_or("", |(prefix, _)| prefix);
    let is_below = |domain: &str| prefix == domain || prefix.ends_with(&format!(".{domain}"));
    let is_reserved = ["coracle.dev", "kubernetes.io", "k8s.io"].into_iter().any(is_below);
    let is_tuning = prefix == "http.coracle.dev" || RUNTIME_ANNOTATIONS.contains(&key);
    qualified_name(key).is_empty() && (is_tuning || !is_reserved)
}

fn at_least(min: &'static str) -> impl Fn(&str) -> bool {
    move |text| text.parse::<Quantity>().ok() >= min.parse().ok()
}

fn within(range: RangeInclusive<Duration>) -> impl Fn(&str) -> bool {
    move |text| parse_duration(text).is_ok_and(|duration| range.contains(&duration))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::tests::spec;

    #[test]
    fn accepts_each_type_and_placement() {
        for text in [
            "host=*.a.test&scaleToZero=5m&maxReplicas=3&schedule=*/5 * * * * /a?b=c",
            "replicas=2&targetCpu=250m&volume=1Gi&podAnnotation=http.coracle.dev/backlog=1",
            "type=worker&eachNode=site=a&device=serial&hostPath=/var/lib/a&sqlite=default",
            "type=job&schedule=@every 90s&volumeClaim=data",
            "type=job&sandbox=true&allowedHost=*.a.test:443&timeLimit=24h&volume=1Gi&secret=a",
        ] {
            assert_eq!(validate(&spec(text).unwrap()), Ok(()), "{text}");
        }
    }

    #[test]
    fn names_the_invalid_field() {
        for (text, field) in [
            ("scaleToZero=10ms", "scaleToZero"),
            ("memory=-1", "memory"),
            ("memory=64", "memory"),
            ("host=10.0.0.1", "hosts"),
            ("host=", "hosts"),
            ("allowedAddress=10.0.0.0/33", "allowedAddresses"),
            ("passwordSecret=other/users", "passwordSecret"),
            ("type=job&schedule=@daily public", "schedules"),
            ("secret=../a", "secrets"),
            ("healthPath=up", "healthPath"),
            ("migrations=../a", "migrations"),
            ("hostPath=/a/../b", "hostPath"),
            ("schedule=often /a", "schedules"),
            ("schedule=@daily", "schedules"),
            ("schedule=@daily /`a`", "schedules"),
            ("schedule=TZ=UTC @daily /", "schedules"),
            ("podAnnotation=coracle.dev/replaces=a", "podAnnotations"),
            ("podAnnotation=keyvalue.coracle.dev/namespace-uid=a", "podAnnotations"),
            ("replicas=2&scaleToZero=5m", "replicas"),
            ("maxReplicas=2", "maxReplicas"),
            ("replicas=11&targetCpu=1", "replicas"),
            ("volume=1Gi&hostPath=/a", "hostPath"),
            ("type=worker&host=a.test", "hosts"),
            ("type=job&replicas=2", "replicas"),
            ("type=job&schedule=@daily /a", "schedules"),
            ("type=job&eachNode=a=b", "eachNode"),
            ("type=job&timeLimit=25h", "timeLimit"),
            ("type=job&allowedHost=a,b", "allowedHosts"),
            ("type=job&allowedHost=a&noNetwork=true", "allowedHosts"),
            ("type=job&sandbox=true&keyValueStore=node", "keyValueStore"),
            ("type=job&podAnnotation=runtime.coracle.dev/network=pod", "podAnnotations"),
            ("type=worker&noNetwork=true", "noNetwork"),
            ("sandbox=true", "sandbox"),
            ("eachNode=a=b&volume=1Gi", "volume"),
        ] {
            assert_eq!(validate(&spec(text).unwrap()).unwrap_err().field, field, "{text}");
        }
    }

    #[test]
    fn rejects_settings_that_do_not_suit_the_image() {
        let triggers = ImageTraits { triggers: true, ..ImageTraits::default() };
        let command = ImageTraits { cannot_serve: true, ..ImageTraits::default() };
        let database = ImageTraits { sqlite: true, ..ImageTraits::default() };
        for (text, traits, field) in [
            ("scaleToZero=1m", triggers, Some("scaleToZero")),
            ("type=job", triggers, Some("type")),
            ("host=a.test", command, Some("hosts")),
            ("type=job&schedule=@daily", command, None),
            ("eachNode=a=b", database, Some("eachNode")),
            ("eachNode=a=b&hostPath=/a", database, None),
        ] {
            let error = validate_for_image(&spec(text).unwrap(), traits).err();
            assert_eq!(error.map(|error| error.field), field, "{text}");
        }
    }
}
