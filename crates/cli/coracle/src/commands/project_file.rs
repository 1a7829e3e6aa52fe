//! Finds and parses `coracle.toml`. `docs/reference/coracle-toml.md` describes the format and the search.

use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_apps_api::{AppId, Issuer};
use serde::Deserialize;
use serde_json::{Map, Value, json};

pub(super) const FILE_NAME: &str = "coracle.toml";
/// The directories that site generators write to.
const OUTPUT_DIRS: [&str; 4] = ["dist", "build", "out", "_site"];

/// The contents of a `coracle.toml`. A list that is `None` leaves the application's list unchanged.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct ProjectFile {
    /// The file's directory, which its paths are relative to.
    #[serde(skip)]
    pub(super) dir: PathBuf,
    pub(super) name: String,
    pub(super) namespace: Option<String>,
    pub(super) source: Option<String>,
    /// The `module:attribute` of a Python application.
    pub(super) entry_point: Option<String>,
    #[serde(default)]
    pub(super) files: Vec<String>,
    #[serde(default)]
    pub(super) exclude: Vec<String>,
    hosts: Option<Vec<String>>,
    port: Option<NonZeroU16>,
    env: Option<BTreeMap<String, Scalar>>,
    secrets: Option<Vec<String>>,
    config_maps: Option<Vec<String>>,
    args: Option<Vec<String>>,
    cpu: Option<Scalar>,
    memory: Option<String>,
    replicas: Option<NonZeroU16>,
    scale_to_zero: Option<String>,
    requests_per_instance: Option<u32>,
    issuer: Option<Issuer>,
    health_path: Option<String>,
    health_timeout: Option<String>,
    volume: Option<String>,
    sqlite: Option<String>,
    pub(super) migrations: Option<String>,
    key_value_store: Option<String>,
    spa: Option<bool>,
    schedules: Option<Vec<Schedule>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Schedule {
    cron: String,
    path: String,
}

/// Text that needs no quotes if it is an integer or a Boolean. Floats would change, as `1.10` does.
#[derive(Debug, Deserialize)]
#[serde(try_from = "toml::Value")]
struct Scalar(String);

impl TryFrom<toml::Value> for Scalar {
    type Error = &'static str;

    fn try_from(value: toml::Value) -> Result<Self, Self::Error> {
        match value {
            toml::Value::String(text) => Ok(Self(text)),
            toml::Value::Integer(number) => Ok(Self(number.to_string())),
            toml::Value::Boolean(flag) => Ok(Self(flag.to_string())),
            _ => Err("expected a string in quotes"),
        }
    }
}

impl ProjectFile {
    /// Reads the file in `dir`, an absolute path, or in its closest parent that has one. The search ends at the root of
    /// a Git repository, and before a directory with another owner, such as `/tmp`.
    pub(super) fn nearest(dir: &Path) -> Result<Option<Self>> {
        let owner = |dir: &Path| dir.metadata().map(|metadata| metadata.uid()).ok();
        for parent in dir.ancestors().take_while(|parent| owner(parent) == owner(dir)) {
            let path = parent.join(FILE_NAME);
            let context = || format!("failed to read {}", path.display());
            if path.try_exists().with_context(context)? {
                let text = std::fs::read_to_string(&path).with_context(context)?;
                return Self::parse(parent, &text).map(Some).with_context(context);
            }
            if parent.join(".git").exists() {
                break;
            }
        }
        Ok(None)
    }

    fn parse(dir: &Path, text: &str) -> Result<Self> {
        let file: Self = toml::from_str(text).map_err(|error| anyhow!("{}", error.to_string().trim_end()))?;
        AppId::new(file.namespace.as_deref().unwrap_or("default"), &file.name)?;
        ensure!(
            file.replicas.is_none() || file.scale_to_zero.is_none(),
            "replicas and scale-to-zero cannot be combined"
        );
        for name in file.env.iter().flat_map(BTreeMap::keys) {
            ensure!(!name.contains('='), "invalid env {name:?}: expected a name without `=`");
        }
        Ok(Self { dir: dir.to_owned(), ..file })
    }

    /// Whether `source`, a canonical path, is this application's code. Other contents of the project, such as its
    /// documentation or a nested project, must not replace the application.
    pub(super) fn describes(&self, source: &Path) -> bool {
        let Ok(relative) = source.strip_prefix(&self.dir) else { return false };
        if relative == Path::new("") || relative == Path::new(FILE_NAME) {
            return true;
        }
        if let Some(own) = &self.source {
            return self.dir.join(own).canonicalize().is_ok_and(|own| own == source);
        }
        let is_module = relative.extension().is_some_and(|extension| extension == "wasm");
        relative == Path::new("spin.toml")
            || OUTPUT_DIRS.iter().any(|dir| relative.starts_with(dir))
            || (is_module && (relative.parent() == Some(Path::new("")) || relative.starts_with("target")))
    }

    /// The settings that the file specifies, under the names of the API's parameters.
    pub(super) fn parameters(&self) -> Map<String, Value> {
        let env: Option<Vec<_>> = self
            .env
            .as_ref()
            .map(|all| all.iter().map(|(name, value)| format!("{name}={}", value.0)).collect());
        let schedules: Option<Vec<_>> = self
            .schedules
            .as_ref()
            .map(|all| all.iter().map(|schedule| format!("{} {}", schedule.cron, schedule.path)).collect());
        let parameters = [
            ("host", json!(self.hosts)),
            ("port", json!(self.port)),
            ("env", json!(env)),
            ("secret", json!(self.secrets)),
            ("configMap", json!(self.config_maps)),
            ("arg", json!(self.args)),
            ("cpu", json!(self.cpu.as_ref().map(|cpu| &cpu.0))),
            ("memory", json!(self.memory)),
            ("replicas", json!(self.replicas)),
            ("scaleToZero", json!(self.scale_to_zero)),
            ("requestsPerInstance", json!(self.requests_per_instance)),
            ("issuer", json!(self.issuer)),
            ("healthPath", json!(self.health_path)),
            ("healthTimeout", json!(self.health_timeout)),
            ("volume", json!(self.volume)),
            ("sqlite", json!(self.sqlite)),
            ("migrations", json!(self.migrations)),
            ("keyValueStore", json!(self.key_value_store)),
            ("spa", json!(self.spa)),
            ("schedule", json!(schedules)),
        ];
        let specified = parameters.into_iter().filter(|(_, value)| !value.is_null());
        specified.map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REFERENCE: &str = include_str!("../../../../../docs/reference/coracle-toml.md");

    fn parse(text: &str) -> Result<ProjectFile> {
        ProjectFile::parse(Path::new("/project"), text)
    }

    #[test]
    fn reference_has_a_valid_example_and_every_key() {
        let example = REFERENCE.split_once("```toml\n").unwrap().1.split_once("```").unwrap().0;
        let parameters = Value::Object(parse(example).unwrap().parameters());
        let options: coracle_apps_api::Options = serde_json::from_value(parameters.clone()).unwrap();
        assert_eq!(json!(options), parameters);
        let unknown = parse("name = 'a'\nhost = 'a.test'").unwrap_err().to_string();
        assert!(
            unknown.contains("line 2, column 1") && unknown.contains("unknown field `host`"),
            "{unknown}"
        );
        for (_, _, key) in crate::cli::SETTINGS {
            assert!(
                REFERENCE.contains(&format!("| `{key}` |")) && unknown.contains(&format!("`{key}`")),
                "{key}"
            );
        }
    }

    #[test]
    fn applies_only_to_the_project_and_its_build_output() {
        let file = parse("name = 'a'").unwrap();
        for source in ["", "dist", "app.wasm", "target/release/a.wasm", "spin.toml"] {
            assert!(file.describes(&file.dir.join(source)), "{source}");
        }
        for source in ["docs", "worker/app.wasm", "worker/dist", "/other/app.wasm"] {
            assert!(!file.describes(&file.dir.join(source)), "{source}");
        }
    }
}
