//! Recognizes a project from any checkout. `coracle deploy` records the identity in the App's `project` field.
//!
//! An identity holds only digests, because a path or the URL of a remote can be confidential.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::process::Command;

use coracle_images::Digest;
use serde_json::Value;

/// Names that unrelated projects commonly share.
pub(super) const COMMON_NAMES: [&str; 9] =
    ["app", "backend", "client", "frontend", "index", "main", "server", "site", "src"];

/// The length of each digest, in hexadecimal digits.
const DIGEST_CHARS: usize = 16;

/// What is deployed from the project: a file, an output directory, or the repository of an image.
const SOURCE: &str = "source";
/// The Git remote and the first commit, each with the project's path in the repository.
const REMOTE: &str = "remote";
const COMMIT: &str = "commit";
/// The name in the project's manifest.
const PACKAGE: &str = "package";
/// The name of the project's directory, if it has a package and a distinctive name.
const DIRECTORY: &str = "directory";
/// The absolute path.
const PATH: &str = "path";
/// Present if the application has the project's default name, as opposed to one such as `staging` that a user chose.
const DEFAULT: &str = "default";

/// The facts that tell a project from others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Identity(BTreeMap<String, String>);

impl Identity {
    /// Identifies what `source` names in the project in `dir`, an absolute path.
    pub(super) fn of_project(dir: &Path, source: &str) -> Self {
        let mut identity = Self::default();
        identity.add(SOURCE, source);
        identity.add(PATH, &dir.to_string_lossy());
        if let Some(package) = package_name(dir) {
            identity.add(PACKAGE, &package);
            if !COMMON_NAMES.iter().any(|name| dir.ends_with(name)) {
                identity.add(DIRECTORY, &dir.file_name().unwrap_or_default().to_string_lossy());
            }
        }
        if let Some(root) = dir.ancestors().find(|dir| dir.join(".git").exists()) {
            identity.add_repository(root, dir.strip_prefix(root).unwrap_or(dir));
        }
        identity
    }

    pub(super) fn of_image(repository: &str) -> Self {
        let mut identity = Self::default();
        identity.add(SOURCE, repository);
        identity.add(PATH, "");
        identity
    }

    pub(super) fn parse(text: &str) -> Self {
        let pairs = text.split(',').filter_map(|pair| pair.split_once('='));
        Self(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    }

    /// Whether both are the same project. The most reliable fact that both have decides.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        let is_equal = |key| Some(self.0.get(key)? == other.0.get(key)?);
        // Projects that are cloned from one template share its history.
        if is_equal(SOURCE) != Some(true) || is_equal(PACKAGE) == Some(false) {
            return false;
        }
        [REMOTE, COMMIT, DIRECTORY, PATH].into_iter().find_map(is_equal) == Some(true)
    }

    pub(super) fn has_default_name(&self) -> bool {
        self.0.contains_key(DEFAULT)
    }

    pub(super) fn with_default_name(mut self) -> Self {
        self.0.insert(DEFAULT.to_owned(), "true".to_owned());
        self
    }

    fn add_repository(&mut self, root: &Path, project: &Path) {
        let url = git(root, &["config", "--get", "remote.origin.url"]).unwrap_or_default();
        let mut commit = first_commit(root);
        match normalize_remote(&url) {
            Some(remote) => self.add(REMOTE, &format!("{remote} {}", project.display())),
            None if commit.is_none() && !url.is_empty() => {
                commit = first_commit(&root.join(url.trim_start_matches("file://")));
            }
            None => {}
        }
        if let Some(commit) = commit {
            self.add(COMMIT, &format!("{commit} {}", project.display()));
        }
    }

    fn add(&mut self, key: &str, fact: &str) {
        self.0.insert(key.to_owned(), format!("{:.DIGEST_CHARS$}", Digest::of(fact.as_bytes()).to_hex()));
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs: Vec<_> = self.0.iter().map(|(key, value)| format!("{key}={value}")).collect();
        f.write_str(&pairs.join(","))
    }
}

/// The host and the path of a remote, which are the same for SSH and HTTPS. `None` for a local one.
fn normalize_remote(url: &str) -> Option<String> {
    let (authority, path) = match url.split_once("://") {
        Some((_, rest)) => rest.split_once('/')?,
        None => url.split_once(':').filter(|(host, _)| !host.contains('/'))?,
    };
    let host = authority.rsplit('@').next()?.split(':').next().filter(|host| !host.is_empty())?;
    Some(format!("{host}/{}", path.trim_matches('/').trim_end_matches(".git")).to_lowercase())
}

/// `None` for a shallow clone, whose oldest commit is not the first one.
fn first_commit(repository: &Path) -> Option<String> {
    if git(repository, &["rev-parse", "--is-shallow-repository"])? != "false" {
        return None;
    }
    git(repository, &["rev-list", "--first-parent", "--max-parents=0", "HEAD"])
}

/// The output of a Git command. Without it, a project is compared by its other facts.
fn git(dir: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").current_dir(dir).args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// The name in the project's manifest. A manifest that cannot be read is the build's to report.
fn package_name(dir: &Path) -> Option<String> {
    let read = |name: &str| coracle_util::text::read(dir.join(name)).ok();
    let from_toml = |(file, table): (&str, &str)| {
        let manifest: toml::Table = toml::from_str(&read(file)?).ok()?;
        Some(manifest.get(table)?.get("name")?.as_str()?.to_owned())
    };
    let from_go =
        || Some(read("go.mod")?.lines().find(|line| line.starts_with("module "))?.trim().to_owned());
    let from_npm = || {
        let manifest: Value = serde_json::from_str(&read("package.json")?).ok()?;
        Some(manifest["name"].as_str()?.to_owned())
    };

    let manifests = [("spin.toml", "application"), ("Cargo.toml", "package"), ("pyproject.toml", "project")];
    manifests.into_iter().find_map(from_toml).or_else(from_go).or_else(from_npm)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_is_the_same_for_each_protocol() {
        for url in [
            "git@git.example:Team/shop.git",
            "ssh://git@git.example:2222/team/shop.git",
            "https://ci:secret@git.example/team/shop/",
        ] {
            assert_eq!(normalize_remote(url).as_deref(), Some("git.example/team/shop"), "{url}");
        }
        for url in ["", "../shop", "/srv/a:b", "file:///srv/shop.git"] {
            assert_eq!(normalize_remote(url), None, "{url}");
        }
    }

    #[test]
    fn most_reliable_common_fact_decides() {
        for (one, other, expected) in [
            ("remote=a,commit=a,path=a", "remote=a,path=b", true),
            // Two projects from one template, built in the same directory.
            ("remote=a,commit=a,package=a,path=a", "remote=b,commit=a,package=a,path=a", false),
            ("remote=a,commit=a,path=a", "commit=a,path=b", true),
            ("commit=a,directory=a,path=a", "directory=a,path=b", true),
            ("remote=a,package=a", "remote=a,package=b", false),
            ("package=a,path=a", "package=a,path=b", false),
            ("path=a", "commit=a,path=a", true),
            ("path=a", "path=b", false),
            ("remote=a", "remote=a,source=b", false),
        ] {
            let [first, second] = [one, other].map(|facts| Identity::parse(&format!("source=a,{facts}")));
            assert_eq!(first.is_same(&second), expected, "{one} {other}");
            assert_eq!(Identity::parse(&first.to_string()), first);
        }
    }
}
