//! A validated component, and its settings once variables have values.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

use super::AppError;
use crate::locked::{LockedComponent, LockedFile, Variable};
use crate::outbound::{self, AllowedHosts, InvalidHost, Rule};
use crate::variables::{self, Resolver, Template};

/// Maximum length of a component id, in bytes, because it is used as a directory name. Longer ids are rejected.
const ID_BYTES_MAX: usize = 255;
/// Maximum outbound hosts per component, which are searched for every connection. More are rejected.
const HOSTS_MAX: usize = 1024;

/// A component that handles HTTP requests or events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Component {
    /// Its name: ASCII letters, digits, `-` and `_`.
    pub id: String,
    /// The digest of its WebAssembly.
    pub digest: String,
    /// Its environment variables.
    pub env: BTreeMap<String, String>,
    /// Its static files by path. Paths are relative to its root directory, and have no `.` or `..` segments.
    pub files: BTreeMap<String, Content>,
    /// The variables that it can read.
    pub variables: BTreeMap<String, Template>,
    /// The addresses that it may connect to, including those from `allowed_http_hosts`.
    pub allowed_outbound_hosts: Vec<Template>,
    /// The key-value stores that it may open.
    pub key_value_stores: Vec<String>,
    /// The SQLite databases that it may open.
    pub databases: Vec<String>,
}

/// The content of a static file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// The digest of a layer, or of a file in an archive layer.
    Digest(String),
    /// The bytes themselves.
    Inline(Vec<u8>),
}

/// The parts of a component's configuration that depend on variables. Not `Debug`, as values may be secret.
#[derive(Clone)]
pub struct Settings {
    /// The values of the variables that it can read.
    pub variables: BTreeMap<String, String>,
    /// The addresses that it may connect to.
    pub allowed_hosts: AllowedHosts,
}

impl Component {
    /// The absolute path of the directory in the image that the component sees as `/`. It exists only if the
    /// component has files.
    #[must_use]
    pub fn files_dir(&self) -> String {
        files_dir(&self.id)
    }

    pub(super) fn from_locked(
        locked: LockedComponent,
        declared: &BTreeMap<String, Variable>,
    ) -> Result<Self, AppError> {
        let LockedComponent { id, metadata, source, env, .. } = locked;
        let malformed = |problem: &str| AppError::Malformed(format!("component {id:?}: {problem}"));
        check_id(&id).map_err(malformed)?;
        if !locked.dependencies.is_empty() || super::has_dependencies(&locked.trigger_dependencies) {
            return Err(AppError::NotComposed(id.clone()));
        }
        super::check_host_requirements(&locked.host_requirements)?;
        let digest = source.digest.ok_or_else(|| malformed("the source has no digest"))?;
        let files = locked.files.into_iter().map(|file| to_file(file).map_err(|problem| malformed(&problem)));
        let files = files.collect::<Result<BTreeMap<_, _>, _>>()?;
        let mut variables = BTreeMap::new();
        for (name, text) in locked.config {
            variables::validate_name(&name)?;
            variables.insert(name, Template::parse(&text, declared)?);
        }
        let mut hosts = metadata.allowed_outbound_hosts;
        for entry in metadata.allowed_http_hosts.unwrap_or_default() {
            hosts.extend(outbound::from_http_host(&entry));
        }
        super::check_count("outbound hosts in one component", hosts.len(), HOSTS_MAX)?;
        let hosts = hosts.iter().map(|entry| Template::parse(entry, declared));
        let component = Self {
            id,
            digest,
            env,
            files,
            variables,
            allowed_outbound_hosts: hosts.collect::<Result<_, _>>()?,
            key_value_stores: metadata.key_value_stores,
            databases: metadata.databases,
        };
        component.literal_hosts()?;
        Ok(component)
    }

    /// The outbound hosts that do not depend on variables.
    pub(super) fn literal_hosts(&self) -> Result<AllowedHosts, InvalidHost> {
        let literals = self.allowed_outbound_hosts.iter().filter(|template| template.is_literal());
        AllowedHosts::parse(literals.map(Template::as_str))
    }

    pub(super) fn settings(&self, resolver: &Resolver) -> Result<Settings, AppError> {
        let mut variables = BTreeMap::new();
        for (name, template) in &self.variables {
            variables.insert(name.clone(), resolver.expand(template)?);
        }
        let mut rules = Vec::new();
        for template in &self.allowed_outbound_hosts {
            let entry = resolver.expand(template)?;
            // An empty variable turns an optional endpoint off.
            if !matches!(entry.as_str(), "" | "http://" | "https://") {
                let invalid = |problem| InvalidHost { entry: template.as_str().to_owned(), problem };
                rules.push(Rule::parse(&entry).map_err(invalid)?);
            }
        }
        Ok(Settings { variables, allowed_hosts: AllowedHosts { rules } })
    }
}

pub(super) fn files_dir(id: &str) -> String {
    format!("/components/{id}")
}

pub(super) fn check_id(id: &str) -> Result<(), &'static str> {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
    if id.is_empty() || id.len() > ID_BYTES_MAX || !id.bytes().all(is_allowed) {
        return Err("expected an id that consists of letters, digits, hyphens and underscores");
    }
    Ok(())
}

/// Returns a file's normalized path and its content.
pub(super) fn to_file(file: LockedFile) -> Result<(String, Content), String> {
    let LockedFile { path, digest, inline } = file;
    let segments: Vec<&str> = path.split('/').filter(|segment| !matches!(*segment, "" | ".")).collect();
    if segments.is_empty() || segments.contains(&"..") || path.contains('\0') {
        return Err(format!("invalid file path {path:?}: expected a path below the component's root"));
    }
    let content = match (inline, digest) {
        (Some(text), _) => Content::Inline(
            STANDARD_NO_PAD
                .decode(text.trim_end_matches('='))
                .map_err(|error| format!("invalid content of file {path:?}: {error}"))?,
        ),
        (None, Some(digest)) => Content::Digest(digest),
        (None, None) => return Err(format!("file {path:?} has no digest")),
    };
    Ok((segments.join("/"), content))
}
