//! The structure of `spin.toml`, version 2. Unknown keys are rejected, as in Spin. Fields with a leading
//! underscore are for other tools and do not affect how the application runs.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Document {
    #[serde(rename = "spin_manifest_version")]
    _version: IgnoredAny,
    pub(super) application: Application,
    #[serde(default)]
    pub(super) variables: BTreeMap<String, VariableTable>,
    #[serde(default)]
    pub(super) trigger: BTreeMap<String, Vec<TriggerTable>>,
    /// [`ComponentTable`]s, in the order of the file.
    #[serde(default)]
    pub(super) component: toml::Table,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Application {
    pub(super) name: String,
    #[serde(default)]
    pub(super) version: String,
    #[serde(default)]
    pub(super) description: String,
    #[serde(default)]
    pub(super) authors: Vec<String>,
    #[serde(default)]
    pub(super) trigger: Map<String, Value>,
    #[serde(rename = "targets")]
    _targets: Option<IgnoredAny>,
    #[serde(rename = "tool")]
    _tool: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct VariableTable {
    #[serde(default)]
    pub(super) required: bool,
    pub(super) default: Option<String>,
    #[serde(default)]
    pub(super) secret: bool,
    #[serde(rename = "description")]
    _description: Option<IgnoredAny>,
}

#[derive(Deserialize)]
pub(super) struct TriggerTable {
    pub(super) id: Option<String>,
    /// A component's id, or a [`ComponentTable`].
    pub(super) component: Option<toml::Value>,
    #[serde(default)]
    pub(super) dependencies: Map<String, Value>,
    #[serde(flatten)]
    pub(super) config: Map<String, Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ComponentTable {
    pub(super) source: Source,
    #[serde(default)]
    pub(super) variables: BTreeMap<String, String>,
    #[serde(default)]
    pub(super) environment: BTreeMap<String, String>,
    #[serde(default)]
    pub(super) files: Vec<Mount>,
    #[serde(default)]
    pub(super) exclude_files: Vec<String>,
    pub(super) allowed_http_hosts: Option<Vec<String>>,
    #[serde(default)]
    pub(super) allowed_outbound_hosts: Vec<String>,
    #[serde(default)]
    pub(super) key_value_stores: Vec<String>,
    #[serde(default)]
    pub(super) sqlite_databases: Vec<String>,
    #[serde(default)]
    pub(super) dependencies: Map<String, Value>,
    pub(super) build: Option<Build>,
    /// Only grants access to an interface that Coracle does not implement.
    #[serde(rename = "ai_models")]
    _ai_models: Option<IgnoredAny>,
    #[serde(rename = "dependencies_inherit_configuration")]
    _inherit: Option<IgnoredAny>,
    #[serde(rename = "description")]
    _description: Option<IgnoredAny>,
    /// Overrides that apply only if a profile is selected.
    #[serde(rename = "profile")]
    _profile: Option<IgnoredAny>,
    #[serde(rename = "targets")]
    _targets: Option<IgnoredAny>,
    #[serde(rename = "tool")]
    _tool: Option<IgnoredAny>,
}

/// Where a component's WebAssembly is.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(
    untagged,
    expecting = "expected a source that is a path or { url, digest }; packages are not supported"
)]
pub enum Source {
    /// A path, relative to the manifest's directory.
    Path(String),
    /// A download.
    Url {
        /// Its HTTP or HTTPS URL.
        url: String,
        /// The expected `sha256:` digest.
        digest: String,
    },
}

/// An entry of a component's `files`. Host paths are relative to the manifest's directory.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(untagged, expecting = "expected files that are patterns or { source, destination }")]
pub enum Mount {
    /// A path or glob pattern. Files keep their relative paths.
    Pattern(String),
    /// A file or directory that appears at another path.
    Placement {
        /// The host path.
        source: String,
        /// The guest path.
        destination: String,
    },
}

/// How to build a component.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Build {
    /// Shell commands, to run in order.
    #[serde(rename = "command", deserialize_with = "one_or_more")]
    pub commands: Vec<String>,
    /// Their working directory, relative to the manifest's directory.
    pub workdir: Option<String>,
    /// Glob patterns of the source files, relative to the working directory.
    #[serde(default)]
    pub watch: Vec<String>,
}

fn one_or_more<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a command or a list of commands")]
    enum Commands {
        One(String),
        More(Vec<String>),
    }
    Ok(match Commands::deserialize(deserializer)? {
        Commands::One(command) => vec![command],
        Commands::More(commands) => commands,
    })
}
