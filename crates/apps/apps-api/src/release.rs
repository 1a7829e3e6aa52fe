//! Releases and their records. A record is an immutable ConfigMap, whose annotations hold the outcome.
//!
//! Records are trusted because the `ReleaseRecords` admission plugin protects ConfigMaps with the label [`RELEASE`].

use std::sync::Arc;

use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::id::AppId;
use crate::options::{Issuer, Options};

/// A release's number. It is a label on records and trial pods, and an annotation on the Deployment.
pub(crate) const RELEASE: &str = "apps.coracle.dev/release";
/// The number on a Deployment until one of its releases has passed a trial.
pub(crate) const NO_RELEASE: u64 = 0;
/// On a record: its [`Outcome`] as JSON.
const OUTCOME: &str = "apps.coracle.dev/outcome";
const RECORD_KEY: &str = "release.json";
/// How many of the latest releases are retained among those that served, and among the others.
const SERVED_MAX: usize = 10;
const UNSERVED_MAX: usize = 3;

/// A release, as the API returns it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Release {
    /// Its number. The first release is 1.
    pub number: u64,
    /// Whether it serves or has served.
    pub state: ReleaseState,
    /// Why it failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Its image. This has a digest, unless the image is built in or has not been pulled.
    pub image: String,
    /// Its options.
    pub options: Options,
    /// The names of its secret variables.
    pub secret_names: Vec<String>,
    /// The kind of change that created it.
    pub description: String,
    /// The user who created it.
    pub author: String,
    /// When it was created.
    pub created_at: Option<Timestamp>,
    /// When it started to serve.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub served_at: Option<Timestamp>,
}

/// The state of a release.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReleaseState {
    /// It is being deployed.
    #[default]
    Pending,
    /// It is the latest release that became healthy.
    Serving,
    /// It served until a later release replaced it.
    Retired,
    /// It did not become healthy.
    Failed,
    /// A later release was created while it was pending.
    Superseded,
}

/// Everything that determines an application's objects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Spec {
    pub(crate) image: String,
    pub(crate) options: Options,
    /// The hosts to serve if `options` has none. They depend on the client that first deployed without any.
    pub(crate) default_hosts: Vec<String>,
    /// Whether the image has only MQTT and cron triggers, and therefore no URL to show.
    pub(crate) is_event_only: bool,
    /// Later ones take precedence.
    pub(crate) sources: Vec<EnvSource>,
    pub(crate) secret_names: Vec<String>,
}

/// A Secret or ConfigMap whose keys become environment variables.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EnvSource {
    pub(crate) kind: SourceKind,
    pub(crate) name: String,
    /// The object that it is a copy of; `None` for the application's secret variables.
    pub(crate) original: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SourceKind {
    ConfigMap,
    Secret,
}

/// A release, as it is stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    pub(crate) number: u64,
    pub(crate) spec: Spec,
    pub(crate) description: String,
    pub(crate) author: String,
    pub(crate) created_at: Timestamp,
    /// `None` while it is pending.
    #[serde(skip)]
    pub(crate) outcome: Option<Outcome>,
}

/// The result of deploying a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "result")]
pub(crate) enum Outcome {
    /// `image` includes the digest, even if only a node could resolve the tag.
    Served {
        at: Timestamp,
        image: String,
    },
    Failed {
        message: String,
    },
    Superseded,
}

/// The retained releases of an application, newest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct History(Vec<Record>);

impl Spec {
    /// A spec that uses the Secrets and ConfigMaps of its options directly, rather than copies.
    pub(crate) fn new(image: &str, options: Options) -> Self {
        let config_maps = options.config_maps.iter().map(|name| (SourceKind::ConfigMap, name));
        let all = config_maps.chain(options.secrets.iter().map(|name| (SourceKind::Secret, name)));
        let sources =
            all.map(|(kind, name)| EnvSource { kind, name: name.clone(), original: Some(name.clone()) });
        Self { image: image.to_owned(), sources: sources.collect(), options, ..Self::default() }
    }

    /// The hosts of the application with this name.
    pub(crate) fn hosts(&self, name: &str) -> Vec<String> {
        let hosts = [&self.options.hosts, &self.default_hosts].into_iter().find(|hosts| !hosts.is_empty());
        hosts.cloned().unwrap_or_else(|| vec![format!("{name}.localhost")])
    }

    /// The hosts of its certificate. No ACME server can validate `*.localhost`, which must not block the others.
    pub(crate) fn certificate_hosts(&self, name: &str) -> Vec<String> {
        let mut hosts = self.hosts(name);
        let is_public = |host: &String| !host.ends_with(".localhost");
        if self.options.issuer == Some(Issuer::Acme) && hosts.iter().any(is_public) {
            hosts.retain(is_public);
        }
        hosts
    }
}

impl Record {
    /// Decodes a ConfigMap; `None` if it is not a record.
    pub(crate) fn decode(object: &ConfigMap) -> Option<Self> {
        let mut record: Self = serde_json::from_str(object.data.as_ref()?.get(RECORD_KEY)?).ok()?;
        record.outcome =
            object::annotation(&object.metadata, OUTCOME).and_then(|text| serde_json::from_str(text).ok());
        if let Some(Outcome::Served { image, .. }) = &record.outcome {
            record.spec.image.clone_from(image);
        }
        Some(record)
    }

    /// The ConfigMap. `owner` is the UID of the Deployment.
    pub(crate) fn encode(&self, id: &AppId, owner: Option<&str>) -> Value {
        let mut object = id.object::<ConfigMap>(&id.record_name(self.number), owner);
        object["metadata"]["labels"][RELEASE] = self.number.to_string().into();
        object["immutable"] = true.into();
        object["data"] = json!({"image": self.spec.image, RECORD_KEY: json!(self).to_string()});
        object
    }

    pub(crate) fn has_served(&self) -> bool {
        matches!(self.outcome, Some(Outcome::Served { .. }))
    }
}

impl Outcome {
    /// The merge patch that adds the outcome to a record.
    pub(crate) fn to_patch(&self) -> Value {
        json!({"metadata": {"annotations": {OUTCOME: json!(self).to_string()}}})
    }
}

impl History {
    /// Decodes the records that belong to the Deployment with this UID.
    pub(crate) fn new(objects: &[Arc<ConfigMap>], owner: &str) -> Self {
        let owned = objects.iter().filter(|object| object::is_controlled_by(&object.metadata, owner));
        let mut records: Vec<_> = owned.filter_map(|object| Record::decode(object)).collect();
        records.sort_by_key(|record| std::cmp::Reverse(record.number));
        Self(records)
    }

    pub(crate) fn get(&self, number: u64) -> Option<&Record> {
        self.0.iter().find(|record| record.number == number)
    }

    pub(crate) fn latest(&self) -> Option<&Record> {
        self.0.first()
    }

    pub(crate) fn serving(&self) -> Option<&Record> {
        self.0.iter().find(|record| record.has_served())
    }

    /// Whether any release has requested a certificate.
    pub(crate) fn has_issuer(&self) -> bool {
        self.0.iter().any(|record| record.spec.options.issuer.is_some())
    }

    pub(crate) fn pending(&self) -> impl Iterator<Item = &Record> {
        self.0.iter().filter(|record| record.outcome.is_none())
    }

    /// The release that a partial change builds on. This is a failed release only if none has served.
    pub(crate) fn base(&self) -> Option<&Record> {
        self.latest().filter(|record| record.outcome.is_none()).or(self.serving()).or(self.latest())
    }

    /// The release that a rollback returns to by default: the last one that served before the latest one.
    pub(crate) fn previous(&self) -> Option<&Record> {
        let (latest, earlier) = self.0.split_first()?;
        earlier
            .iter()
            .find(|record| record.has_served() && (record.spec != latest.spec || !latest.has_served()))
    }

    /// Splits the releases into those to retain and those to delete.
    pub(crate) fn partition(&self) -> (Vec<&Record>, Vec<&Record>) {
        let mut served = 0..SERVED_MAX;
        let mut unserved = 0..UNSERVED_MAX;
        self.0
            .iter()
            .partition(|record| if record.has_served() { served.next() } else { unserved.next() }.is_some())
    }

    /// The releases that can be deleted early, least useful first. The latest one determines the next number.
    pub(crate) fn expendable(&self, applied: Option<u64>) -> Vec<&Record> {
        let needed = [applied, self.serving().map(|record| record.number)];
        let mut records: Vec<_> =
            self.0.iter().skip(1).filter(|record| !needed.contains(&Some(record.number))).collect();
        records.sort_by_key(|record| (record.has_served(), record.number));
        records
    }

    /// The sources of all releases other than these.
    pub(crate) fn sources_without(&self, excluded: &[&Record]) -> Vec<&EnvSource> {
        self.0
            .iter()
            .filter(|record| !excluded.contains(record))
            .flat_map(|record| &record.spec.sources)
            .collect()
    }

    pub(crate) fn describe(&self) -> Vec<Release> {
        let serving = self.serving().map(|record| record.number);
        let describe = |record: &Record| {
            let Record { number, spec, description, author, created_at, outcome } = record.clone();
            let (state, served_at, message) = match outcome {
                None => (ReleaseState::Pending, None, None),
                Some(Outcome::Served { at, .. }) if Some(number) == serving => {
                    (ReleaseState::Serving, Some(at), None)
                }
                Some(Outcome::Served { at, .. }) => (ReleaseState::Retired, Some(at), None),
                Some(Outcome::Failed { message }) => (ReleaseState::Failed, None, Some(message)),
                Some(Outcome::Superseded) => (ReleaseState::Superseded, None, None),
            };
            let Spec { image, options, secret_names, .. } = spec;
            let created_at = Some(created_at);
            Release {
                number,
                state,
                message,
                image,
                options,
                secret_names,
                description,
                author,
                created_at,
                served_at,
            }
        };
        self.0.iter().map(describe).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a release, oldest first: its image, and `+` if it served, `-` if it failed or `?` if it is pending.
    fn history(text: &str) -> History {
        let record = |(word, number): (&str, u64)| {
            let (image, result) = word.split_at(1);
            let outcome = match result {
                "+" => Some(Outcome::Served { at: Timestamp::UNIX_EPOCH, image: image.to_owned() }),
                "-" => Some(Outcome::Failed { message: String::new() }),
                _ => None,
            };
            Record { number, spec: Spec::new(image, Options::default()), outcome, ..Record::default() }
        };
        let mut records: Vec<_> = text.split_whitespace().zip(1..).map(record).collect();
        records.reverse();
        History(records)
    }

    #[test]
    fn changes_and_rollbacks_skip_failed_releases() {
        for (text, base, previous) in [
            ("a-", 1, None),
            ("a+", 1, None),
            ("a+ b- c-", 1, Some(1)),
            ("a+ b- c+", 3, Some(1)),
            ("a+ b+ c?", 3, Some(2)),
            ("a+ b+ c- b+", 4, Some(1)),
        ] {
            let history = history(text);
            let numbers =
                [history.base(), history.previous()].map(|record| record.map(|record| record.number));
            assert_eq!(numbers, [Some(base), previous], "{text}");
        }
    }

    #[test]
    fn a_quota_never_displaces_the_serving_applied_or_latest_release() {
        let history = history("a+ b+ c- d+ e+ f-");
        assert_eq!(
            history.expendable(Some(2)).iter().map(|record| record.number).collect::<Vec<_>>(),
            [3, 1, 4]
        );
    }

    #[test]
    fn acme_certificates_omit_local_hosts() {
        let hosts = ["a.test", "a.localhost"].map(str::to_owned);
        for (issuer, count) in [(Issuer::Acme, 1), (Issuer::Cluster, 2)] {
            let options = Options { hosts: hosts.to_vec(), issuer: Some(issuer), ..Options::default() };
            assert_eq!(Spec::new("", options).certificate_hosts("a"), hosts[..count]);
        }
    }

    #[test]
    fn failed_releases_do_not_displace_those_that_served() {
        let history = history(&["a+ ".repeat(11), "b- ".repeat(5)].concat());
        assert_eq!(history.partition().1.iter().map(|record| record.number).collect::<Vec<_>>(), [13, 12, 1]);
    }
}
