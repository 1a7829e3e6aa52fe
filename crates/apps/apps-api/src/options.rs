//! The options of an application: parsing, validation and partial changes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use coracle_api::names::{dns1123_subdomain, wildcard_dns1123_subdomain};
use coracle_api::quantity::Quantity;
use coracle_api::status::Status;
use coracle_api::time::parse_duration;
use http::uri::PathAndQuery;
use jiff::SignedDuration;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::query::{Query, invalid};
use crate::schedules;

/// The size of the volume of an application that has a database but no `volume` option.
pub(crate) const VOLUME_DEFAULT: &str = "1Gi";
const HEALTH_TIMEOUT_DEFAULT: Duration = Duration::from_secs(15);
/// The default with migrations, which run before a pod responds.
const MIGRATING_HEALTH_TIMEOUT: Duration = Duration::from_secs(60);
const HEALTH_TIMEOUTS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(600);
/// Maximum hosts, and maximum Secrets, ConfigMaps and schedules. Each takes further requests to deploy.
const HOSTS_MAX: usize = 100;
const OBJECTS_MAX: usize = 16;
/// The maximum size of all options as JSON, which must fit in an annotation.
const OPTIONS_BYTES_MAX: usize = 128 << 10;
const COUNT: &str = "a number from 1 to 65535";
/// The numbers of requests per instance that the runtime accepts.
const REQUEST_COUNTS: RangeInclusive<u32> = 1..=1_000_000;
const REQUEST_COUNT: &str = "a number from 1 to 1000000";
/// The names of all options.
pub(crate) const NAMES: [&str; 20] = [
    "host",
    "port",
    "env",
    "secret",
    "configMap",
    "arg",
    "cpu",
    "memory",
    "replicas",
    "scaleToZero",
    "requestsPerInstance",
    "issuer",
    "healthPath",
    "healthTimeout",
    "volume",
    "sqlite",
    "migrations",
    "keyValueStore",
    "spa",
    "schedule",
];
/// The range of idle times that the scale-to-zero controller accepts.
const IDLE_TIMES: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(365 * 24 * 3600);

/// Everything about an application except its name and image. Serialized under the names of the query parameters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Options {
    /// The host names to serve; the server chooses one if there are none.
    #[serde(rename = "host", skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// The port that the application listens on; 8080 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Environment variables, as `NAME=VALUE`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub env: Vec<String>,
    /// Secrets whose keys become environment variables.
    #[serde(rename = "secret", skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<String>,
    /// ConfigMaps whose keys become environment variables.
    #[serde(rename = "configMap", skip_serializing_if = "Vec::is_empty")]
    pub config_maps: Vec<String>,
    /// Command-line arguments.
    #[serde(rename = "arg", skip_serializing_if = "Vec::is_empty")]
    pub arguments: Vec<String>,
    /// The CPU limit of each pod, as a quantity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu: Option<String>,
    /// The memory limit of each pod, as a quantity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<String>,
    /// The number of pods. By default, an update keeps the current number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u16>,
    /// The idle time after which the application scales to zero, as from [`Options::idle_time`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scale_to_zero: Option<String>,
    /// How many requests an instance of an HTTP component handles. The default depends on the component.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests_per_instance: Option<u32>,
    /// The issuer of the TLS certificate; it is self-signed without one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub issuer: Option<Issuer>,
    /// The path that must return a status below 400. By default, `/` must return one below 500.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health_path: Option<String>,
    /// How long a started pod may take to pass its health check, as a duration. The default is 15 seconds, or a
    /// minute with migrations.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health_timeout: Option<String>,
    /// The size of the volume at `/data`, as a quantity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// The label of the application's SQLite database. Implies a volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sqlite: Option<String>,
    /// The directory in the image that contains SQL migration files. Implies a volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub migrations: Option<String>,
    /// Where the default key-value stores are: `cluster` (the default) or `node`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_value_store: Option<String>,
    /// Whether a static site serves `index.html` for paths without a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spa: Option<bool>,
    /// Scheduled requests, each as a cron expression followed by a path.
    #[serde(rename = "schedule", skip_serializing_if = "Vec::is_empty")]
    pub schedules: Vec<String>,
}

/// The issuer of an application's TLS certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Issuer {
    /// The cluster's CA.
    Cluster,
    /// The configured ACME server.
    Acme,
}

impl Issuer {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Acme => "acme",
        }
    }

    fn parse(text: &str) -> Option<Self> {
        [Self::Cluster, Self::Acme].into_iter().find(|issuer| issuer.as_str() == text)
    }
}

impl Options {
    /// Formats an idle time, such as `1h30m`; `None` unless it is between a second and a year.
    #[must_use]
    pub fn idle_time(time: Duration) -> Option<String> {
        let time = SignedDuration::try_from(time).ok().filter(|_| IDLE_TIMES.contains(&time))?;
        Some(format!("{time:#}").replace(' ', ""))
    }

    /// The query string of a request that deploys with these options: `image`, or else the request's body.
    #[must_use]
    pub fn to_query(&self, image: Option<&str>) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(image.map(|image| ("image", image)));
        for (name, value) in json!(self).as_object().into_iter().flatten() {
            for item in value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice) {
                query.append_pair(name, &item.as_str().map_or_else(|| item.to_string(), str::to_owned));
            }
        }
        query.finish()
    }

    /// Consumes and validates the options of a request.
    pub(crate) fn parse(query: &mut Query) -> Result<Self, Status> {
        let idle_time = |text: &str| Self::idle_time(parse_duration(text).ok()?);
        let options = Self {
            hosts: query.all("host"),
            port: query.one("port", COUNT, |text| text.parse().ok())?,
            env: query.all("env"),
            secrets: query.all("secret"),
            config_maps: query.all("configMap"),
            arguments: query.all("arg"),
            cpu: query.text("cpu")?,
            memory: query.text("memory")?,
            replicas: query.one("replicas", COUNT, |text| text.parse().ok())?,
            scale_to_zero: query.text("scaleToZero")?.map(|text| idle_time(&text).unwrap_or(text)),
            requests_per_instance: query
                .one("requestsPerInstance", REQUEST_COUNT, |text| text.parse().ok())?,
            issuer: query.one("issuer", "cluster or acme", Issuer::parse)?,
            health_path: query.text("healthPath")?,
            health_timeout: query.text("healthTimeout")?,
            volume: query.text("volume")?,
            sqlite: query.text("sqlite")?,
            migrations: query.text("migrations")?,
            key_value_store: query.text("keyValueStore")?,
            spa: query.one("spa", "true or false", |text| text.parse().ok())?,
            schedules: query.all("schedule"),
        };
        options.validate().map(|()| options)
    }

    /// Checks all options.
    ///
    /// # Errors
    /// 400 with a message that names the query parameter, such as `invalid memory "64": expected ...`.
    pub fn validate(&self) -> Result<(), Status> {
        if self.replicas.is_some() && self.scale_to_zero.is_some() {
            return Err(Status::bad_request("parameters replicas and scaleToZero cannot be combined"));
        }
        if json!(self).to_string().len() > OPTIONS_BYTES_MAX {
            return Err(Status::bad_request(format!(
                "the options are larger than {OPTIONS_BYTES_MAX} bytes"
            )));
        }
        let is_name = |text: &str| dns1123_subdomain(text).is_empty();
        let at_least =
            |min: &'static str| move |text: &str| text.parse::<Quantity>().ok() >= min.parse().ok();
        let within = |range: RangeInclusive<_>| {
            move |text: &str| parse_duration(text).is_ok_and(|duration| range.contains(&duration))
        };
        for (name, count) in [("port", self.port), ("replicas", self.replicas)] {
            check(name, count.map(|count| count.to_string()).as_slice(), COUNT, |text| text != "0")?;
        }
        if let Some(count) = self.requests_per_instance.filter(|count| !REQUEST_COUNTS.contains(count)) {
            return Err(invalid("requestsPerInstance", &count.to_string(), REQUEST_COUNT));
        }
        check("host", &self.hosts, "a lowercase DNS name without scheme, port or path", |text| {
            (is_name(text) || wildcard_dns1123_subdomain(text).is_empty()) && text.parse::<IpAddr>().is_err()
        })?;
        check("env", &self.env, "NAME=VALUE", |text| {
            text.split_once('=').is_some_and(|(name, value)| {
                !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic()) && !value.contains('\0')
            })
        })?;
        check("secret", &self.secrets, "the name of a Secret", is_name)?;
        check("configMap", &self.config_maps, "the name of a ConfigMap", is_name)?;
        check("cpu", self.cpu.as_slice(), "a quantity of at least 1m, such as 500m", at_least("1m"))?;
        check(
            "memory",
            self.memory.as_slice(),
            "a quantity of at least 1Mi, such as 128Mi",
            at_least("1Mi"),
        )?;
        check("volume", self.volume.as_slice(), "a size of at least 1Mi, such as 1Gi", at_least("1Mi"))?;
        check(
            "scaleToZero",
            self.scale_to_zero.as_slice(),
            "a duration of at least 1s, such as 5m",
            within(IDLE_TIMES),
        )?;
        check(
            "healthTimeout",
            self.health_timeout.as_slice(),
            "a duration from 1s to 10m",
            within(HEALTH_TIMEOUTS),
        )?;
        check("healthPath", self.health_path.as_slice(), "a path such as /healthz", |text| {
            text.starts_with('/') && text.parse::<PathAndQuery>().is_ok()
        })?;
        check("sqlite", self.sqlite.as_slice(), "a database label such as default", |text| {
            (1..=63).contains(&text.len())
                && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        })?;
        check("migrations", self.migrations.as_slice(), "a directory within the project", |text| {
            !text.is_empty() && text.split('/').all(|segment| segment != "..")
        })?;
        check("keyValueStore", self.key_value_store.as_slice(), "cluster or node", |text| {
            text == "cluster" || text == "node"
        })?;
        self.schedules.iter().try_for_each(|schedule| schedules::validate(schedule))?;
        self.validate_lists()
    }

    fn validate_lists(&self) -> Result<(), Status> {
        for (name, items, max) in [
            ("host", &self.hosts, HOSTS_MAX),
            ("env", &self.env, usize::MAX),
            ("secret", &self.secrets, OBJECTS_MAX),
            ("configMap", &self.config_maps, OBJECTS_MAX),
            ("schedule", &self.schedules, OBJECTS_MAX),
        ] {
            if let Some(excess) = items.get(max) {
                return Err(invalid(name, excess, format!("at most {max} values")));
            }
            let mut seen = BTreeSet::new();
            if let Some(key) = items.iter().map(|item| item_key(name, item)).find(|key| !seen.insert(*key)) {
                return Err(Status::bad_request(format!("invalid {name} {key:?}: set twice")));
            }
        }
        Ok(())
    }

    /// Applies a partial change. Each of `unset` is `OPTION` or `OPTION:ITEM`, and is removed first. Then `changes`
    /// extends the lists and replaces the other options, including the arguments.
    pub(crate) fn merge(&self, unset: &[String], changes: &Self) -> Result<Self, Status> {
        let fields = |options: &Self| json!(options).as_object().cloned().unwrap_or_default();
        let key = |name: &str, item: &Value| item_key(name, item.as_str().unwrap_or_default()).to_owned();
        let mut merged = fields(self);
        for text in unset {
            let (name, item) =
                text.split_once(':').map_or((text.as_str(), None), |parts| (parts.0, Some(parts.1)));
            match (merged.get_mut(name), item) {
                _ if !NAMES.contains(&name) => return Err(invalid("unset", text, "the name of an option")),
                (Some(Value::Array(items)), Some(item)) => {
                    items.retain(|existing| key(name, existing) != item)
                }
                (Some(_), Some(_)) => return Err(invalid("unset", text, format!("{name} without a value"))),
                _ => drop(merged.remove(name)),
            }
        }
        if changes.replicas.is_some() || changes.scale_to_zero.is_some() {
            merged.retain(|name, _| name != "replicas" && name != "scaleToZero");
        }
        for (name, value) in fields(changes) {
            match (merged.get_mut(&name), value) {
                (Some(Value::Array(items)), Value::Array(added)) if name != "arg" => {
                    let positions: BTreeMap<_, _> =
                        items.iter().map(|item| key(&name, item)).zip(0_usize..).collect();
                    for item in added {
                        match positions.get(&key(&name, &item)) {
                            Some(at) => items[*at] = item,
                            None => items.push(item),
                        }
                    }
                }
                (_, value) => drop(merged.insert(name, value)),
            }
        }
        let mut merged: Self = serde_json::from_value(merged.into()).map_err(Status::internal)?;
        // The application still needs its data after the option that implied the volume is removed.
        if merged.volume_size().is_none() && !unset.iter().any(|option| option == "volume") {
            merged.volume = self.volume_size().map(str::to_owned);
        }
        merged.validate().map(|()| merged)
    }

    /// The names and values of the environment variables.
    pub(crate) fn variables(&self) -> impl Iterator<Item = (&str, &str)> {
        self.env.iter().filter_map(|variable| variable.split_once('='))
    }

    pub(crate) fn health_timeout(&self) -> Duration {
        let default =
            if self.migrations.is_some() { MIGRATING_HEALTH_TIMEOUT } else { HEALTH_TIMEOUT_DEFAULT };
        let timeout = self.health_timeout.as_ref().and_then(|text| parse_duration(text).ok());
        timeout.filter(|timeout| HEALTH_TIMEOUTS.contains(timeout)).unwrap_or(default)
    }

    /// The size of the volume, if the application has one.
    pub(crate) fn volume_size(&self) -> Option<&str> {
        self.volume
            .as_deref()
            .or((self.sqlite.is_some() || self.migrations.is_some()).then_some(VOLUME_DEFAULT))
    }
}

fn check(
    name: &str,
    values: &[String],
    expected: &str,
    is_valid: impl Fn(&str) -> bool,
) -> Result<(), Status> {
    values.iter().find(|text| !is_valid(text)).map_or(Ok(()), |text| Err(invalid(name, text, expected)))
}

/// The part that identifies an item within its option: the name of a variable, or else the whole item.
fn item_key<'a>(option: &str, item: &'a str) -> &'a str {
    item.split_once('=').filter(|_| option == "env").map_or(item, |parts| parts.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Options, Status> {
        let mut query = Query::parse(text);
        let options = Options::parse(&mut query)?;
        query.finish().map(|()| options)
    }

    #[test]
    fn options_survive_encoding() {
        let options =
            parse("env=A%3Db%26c+d&env=B=&arg=&arg=-v&port=81&scaleToZero=90m&issuer=acme").unwrap();
        assert_eq!(options.env, ["A=b&c d", "B="]);
        assert_eq!(options.scale_to_zero.as_deref(), Some("1h30m"));
        assert_eq!(parse(&options.to_query(None)).unwrap(), options);
    }

    #[test]
    fn partial_changes_keep_other_options() {
        for (base, unset, changes, expected) in [
            ("env=A=1&env=B=2&secret=a", "", "env=A=3&secret=b", "env=A=3&env=B=2&secret=a&secret=b"),
            ("env=A=1&env=B=2&cpu=1", "env:A cpu memory", "", "env=B=2"),
            ("host=a&host=b&arg=1", "host", "host=c&arg=2", "host=c&arg=2"),
            ("migrations=sql", "migrations", "", "volume=1Gi"),
            ("migrations=sql", "migrations volume", "", ""),
            ("replicas=2", "", "scaleToZero=1m", "scaleToZero=1m"),
        ] {
            let unset: Vec<_> = unset.split_whitespace().map(str::to_owned).collect();
            let merged = parse(base).unwrap().merge(&unset, &parse(changes).unwrap());
            assert_eq!(merged.unwrap(), parse(expected).unwrap());
        }
        assert!(Options::default().merge(&["hots".to_owned()], &Options::default()).is_err());
    }

    #[test]
    fn rejects_invalid_options() {
        for (query, expected) in [
            ("replica=2", "unknown parameter \"replica\""),
            ("replicas=0", "invalid replicas"),
            ("port=1&port=2", "cannot be repeated"),
            ("replicas=2&scaleToZero=5m", "cannot be combined"),
            ("scaleToZero=10ms", "invalid scaleToZero"),
            ("requestsPerInstance=0", "invalid requestsPerInstance"),
            ("requestsPerInstance=1000001", "invalid requestsPerInstance"),
            ("memory=-1", "invalid memory"),
            ("memory=64", "invalid memory"),
            ("host=10.0.0.1", "invalid host"),
            ("secret=../a", "invalid secret"),
            ("healthPath=up", "invalid healthPath"),
            ("migrations=../a", "invalid migrations"),
            ("keyValueStore=local", "invalid keyValueStore"),
            ("schedule=often+/a", "invalid schedule"),
            ("host=", "invalid host"),
            ("env=A", "expected NAME=VALUE"),
            ("env=A=1&env=A=2", "set twice"),
        ] {
            let error = parse(query).unwrap_err();
            assert!(error.code == 400 && error.message.contains(expected), "{query}: {error}");
        }
    }
}
