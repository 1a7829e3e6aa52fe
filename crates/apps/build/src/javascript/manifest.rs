//! Reads `package.json`, and finds installed packages as Node.js does.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::tool::read_optional;

pub(super) const FILE_NAME: &str = "package.json";

/// A `package.json`. As in npm, a field of the wrong type counts as missing.
#[derive(Default)]
pub(super) struct Manifest(Value);

impl Manifest {
    /// Returns an empty manifest if `dir` has none.
    pub(super) fn read(dir: &Path) -> Result<Self> {
        let path = dir.join(FILE_NAME);
        let Some(text) = read_optional(&path)? else { return Ok(Self::default()) };
        let parsed = serde_json::from_str(&text);
        parsed.map(Self).with_context(|| format!("failed to parse {}", path.display()))
    }

    pub(super) fn has(&self, field: &str) -> bool {
        !self.0[field].is_null()
    }

    pub(super) fn text(&self, field: &str) -> Option<&str> {
        self.0[field].as_str()
    }

    pub(super) fn script(&self, name: &str) -> Option<&str> {
        self.0["scripts"][name].as_str().filter(|script| !script.trim().is_empty())
    }

    /// The packages in a section such as `dependencies`.
    pub(super) fn names(&self, section: &str) -> impl Iterator<Item = &String> {
        self.0[section].as_object().into_iter().flat_map(|packages| packages.keys())
    }

    pub(super) fn lists(&self, section: &str, name: &str) -> bool {
        !self.0[section][name].is_null()
    }

    /// The packages that a build needs.
    pub(super) fn all_dependencies(&self) -> impl Iterator<Item = &String> {
        self.names("dependencies").chain(self.names("devDependencies"))
    }

    pub(super) fn depends_on(&self, name: &str) -> bool {
        self.all_dependencies().any(|other| other == name)
    }

    /// The packages that are needed at run time, each with whether it is optional.
    pub(super) fn production_dependencies(&self) -> Vec<(String, bool)> {
        let is_required = |name: &&String| self.0["peerDependenciesMeta"][name]["optional"] != true;
        let peers = self.names("peerDependencies").filter(is_required);
        let names = self.names("dependencies").chain(self.names("optionalDependencies")).chain(peers);
        names.map(|name| (name.clone(), self.lists("optionalDependencies", name))).collect()
    }

    /// The file of a program that the package provides.
    pub(super) fn program(&self, name: &str) -> Option<&str> {
        let is_named_after_package = self.text("name").and_then(|own| own.rsplit('/').next()) == Some(name);
        match self.text("bin") {
            Some(file) if is_named_after_package => Some(file),
            _ => self.0["bin"][name].as_str(),
        }
    }

    /// Whether the package holds the binaries of another package for one platform.
    pub(super) fn is_for_one_platform(&self) -> bool {
        self.has("os") && self.0["cpu"].as_array().is_some_and(|architectures| architectures.len() == 1)
    }
}

/// The package that a specifier such as `@scope/name/file` refers to.
pub(super) fn package_name(specifier: &str) -> String {
    let parts = if specifier.starts_with('@') { 2 } else { 1 };
    specifier.split('/').take(parts).collect::<Vec<_>>().join("/")
}

/// Returns the canonical directory of the package that a module in `dir` imports as `name`.
pub(super) fn installed(dir: &Path, name: &str) -> Option<PathBuf> {
    let mut candidates = dir.ancestors().map(|dir| dir.join("node_modules").join(name));
    candidates.find(|path| path.is_dir())?.canonicalize().ok()
}
