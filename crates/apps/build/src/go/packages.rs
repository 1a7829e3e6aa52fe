//! Reads the package graph from `go list`, and finds the main package.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, Result, anyhow};
use coracle_hint::WithHint as _;
use serde::Deserialize;

use super::toolchain::Toolchain;
use crate::tool::Tool;

const FIELDS: &str = "-json=ImportPath,Dir,GoFiles,IgnoredGoFiles,Module,Name,Imports,Error";

/// Directories whose commands support development, and are built only on request.
const AUXILIARY: [&str; 13] = [
    "docs",
    "e2e",
    "example",
    "examples",
    "hack",
    "magefiles",
    "node_modules",
    "scripts",
    "test",
    "testing",
    "tests",
    "tools",
    "vendor",
];

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Package {
    pub(super) import_path: String,
    /// Empty if the package was not found.
    pub(super) dir: PathBuf,
    /// The files that build constraints select, without tests.
    pub(super) go_files: Vec<String>,
    /// The files that build constraints exclude.
    pub(super) ignored_go_files: Vec<String>,
    /// Listed only on request, because the files may not exist yet.
    pub(super) embed_files: Vec<String>,
    pub(super) module: Module,
    pub(super) imports: Vec<String>,
    pub(super) error: Option<PackageError>,
    name: String,
}

/// Why a package failed to load or to compile.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct PackageError {
    pub(super) err: String,
}

/// The paths are those of the replacement if there is one, and empty for a vendored module.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Module {
    pub(super) path: String,
    pub(super) version: String,
    pub(super) dir: PathBuf,
    pub(super) go_mod: PathBuf,
}

impl Package {
    /// A package that failed to load has no name. `go build` reports the cause.
    pub(super) fn is_library(&self) -> bool {
        !matches!(self.name.as_str(), "" | "main")
    }
}

/// With the mode `-deps`, the matching package comes last.
pub(super) async fn list(go: &Toolchain, mode: &str, pattern: &str) -> Result<Vec<Package>> {
    read(go.command("list").args(["-e", mode]), &[pattern]).await
}

/// Compiles as many packages as possible, and returns each with its error. The main package comes last.
pub(super) async fn compile(go: &Toolchain, overlay: &Path, main: &str) -> Result<Vec<Package>> {
    let mut list =
        go.command("list").args(["-e", "-deps", "-export", "-trimpath"]).option("-overlay", overlay);
    // The failed build has printed the same messages.
    list.command.stderr(Stdio::null());
    read(list, &[main]).await
}

/// Runs a `go list` command for `patterns`.
pub(super) async fn read(list: Tool, patterns: &[&str]) -> Result<Vec<Package>> {
    let output = list.args([FIELDS, "--"]).args(patterns).output().await?;
    let packages = serde_json::Deserializer::from_str(&output).into_iter::<Package>();
    packages.collect::<Result<Vec<_>, _>>().context("invalid output of `go list`")
}

/// Returns the main package in `dir`, or else the only one below it. `dir` must be canonical.
pub(super) async fn find_main(go: &Toolchain, dir: &Path) -> Result<String> {
    // `./...` matches nothing outside a module.
    let is_workspace = dir.join("go.work").is_file() && !dir.join("go.mod").is_file();
    let packages = list(go, "-find", if is_workspace { "work" } else { "./..." }).await?;
    let commands = packages.iter().filter(|package| package.name == "main" && !package.go_files.is_empty());
    let paths = commands.filter_map(|package| package.dir.strip_prefix(dir).ok());
    choose_main(&paths.map(|path| format!("./{}", path.display())).collect::<Vec<_>>())
}

fn choose_main(commands: &[String]) -> Result<String> {
    let all = commands.iter().map(String::as_str);
    let candidates: Vec<_> =
        all.filter(|path| !path.split('/').any(|name| AUXILIARY.contains(&name))).collect();
    let error = match candidates.as_slice() {
        paths if paths.contains(&"./") => return Ok(".".to_owned()),
        &[only] => return Ok(only.to_owned()),
        [] if commands.is_empty() => anyhow!("found no main package"),
        [] => anyhow!("found no main package except for tools and tests: {}", commands.join(", ")),
        paths => anyhow!("found several main packages: {}", paths.join(", ")),
    };
    Err(error.hint(
        "specify the package's directory, or use `coracle build` with --package or CORACLE_BUILD_PACKAGE",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chooses_the_only_main_package_or_lists_the_candidates() {
        for (commands, expected) in [
            ("./cmd/a ./", "."),
            ("./cmd ./hack/gen ./internal/tools/x ./test/e2e ./vendor/a/gen", "./cmd"),
            ("./cmd/a ./cmd/b ./tools", "found several main packages: ./cmd/a, ./cmd/b"),
            ("./tools", "found no main package except for tools and tests: ./tools"),
            ("", "found no main package"),
        ] {
            let commands: Vec<_> = commands.split_whitespace().map(str::to_owned).collect();
            assert_eq!(choose_main(&commands).unwrap_or_else(|error| error.to_string()), expected);
        }
    }
}
