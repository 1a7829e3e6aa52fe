//! Reads the packages that a project needs on WASI, and their features, from `cargo tree`.

use std::path::{Path, PathBuf};

use anyhow::Result;

use super::{INSTALL, TARGET};
use crate::tool::Tool;

/// A package that is compiled for WASI, as opposed to one that runs during the build.
pub(super) struct Dependency {
    pub(super) name: String,
    /// The major and minor version.
    pub(super) version: (u64, u64),
    /// Set for the project's own packages.
    pub(super) dir: Option<PathBuf>,
    features: Vec<String>,
}

impl Dependency {
    pub(super) fn has_feature(&self, name: &str) -> bool {
        self.features.iter().any(|feature| feature == name)
    }
}

pub(super) async fn list(dir: &Path) -> Result<Vec<Dependency>> {
    let tree = ["tree", "--target", TARGET, "--edges", "normal,no-proc-macro", "--prefix", "none"];
    let cargo = Tool::new("cargo", dir, INSTALL).args(tree).args(["--color", "never", "--format", "{f}|{p}"]);
    Ok(parse(&cargo.output().await?))
}

/// Parses lines such as `default,std|web v0.1.0 (/src/web)`.
pub(super) fn parse(tree: &str) -> Vec<Dependency> {
    let mut lines: Vec<_> = tree.lines().map(|line| line.trim_end_matches(" (*)")).collect();
    lines.sort_unstable();
    lines.dedup();
    lines.into_iter().filter_map(parse_line).collect()
}

fn parse_line(line: &str) -> Option<Dependency> {
    let (features, package) = line.split_once('|')?;
    let (name, rest) = package.split_once(" v")?;
    let mut numbers = rest.split('.').map(|number| number.parse().ok());
    let source = rest.split_once(" (").and_then(|(_, source)| source.strip_suffix(')'));
    Some(Dependency {
        name: name.to_owned(),
        version: (numbers.next()??, numbers.next()??),
        dir: source.map(PathBuf::from).filter(|path| path.is_absolute()),
        features: features.split(',').map(str::to_owned).collect(),
    })
}
