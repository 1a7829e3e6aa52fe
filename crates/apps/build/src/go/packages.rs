//! Reads the package graph from `go list`, to find the main package and to explain why a package is needed.

use std::collections::{HashMap, VecDeque};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Error, Result, anyhow};
use coracle_hint::WithHint as _;
use serde::Deserialize;

use super::toolchain::Toolchain;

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
    pub(super) module: Module,
    name: String,
    imports: Vec<String>,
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
    let arguments = ["-e", "-json=ImportPath,Dir,GoFiles,Module,Name,Imports", mode, "--", pattern];
    let output = go.command("list").args(arguments).output().await?;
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

/// Names the packages that failed to compile according to `log`, each with its shortest import chain. Go itself prints
/// chains only for packages that fail to load.
pub(super) fn explain_failure(packages: &[Package], log: &str) -> Option<Error> {
    let failed: Vec<_> = log.lines().filter_map(|line| line.strip_prefix("# ")).collect();
    let (main, dependencies) = packages.split_last()?;
    let mut unvisited: HashMap<_, _> =
        dependencies.iter().map(|package| (&package.import_path, package)).collect();
    let mut queue = VecDeque::from([(main, main.import_path.clone())]);
    let mut reports = Vec::new();
    let mut has_external = false;
    while let Some((importer, chain)) = queue.pop_front() {
        for package in importer.imports.iter().filter_map(|path| unvisited.remove(path)) {
            let path = package.import_path.as_str();
            let chain = format!("{chain}\n    imports {path}");
            if failed.contains(&path) {
                reports.push(format!("package {path} does not compile for WASI:\n  {chain}"));
                has_external |= !package.module.version.is_empty();
            }
            queue.push_back((package, chain));
        }
    }
    let error = (!reports.is_empty()).then(|| Error::msg(reports.join("\n")))?;
    let hint = "update the dependency, or move the import to a file with the constraint `//go:build !wasip1`";
    Some(if has_external { error.hint(hint) } else { error })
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

    #[test]
    fn reports_the_shortest_import_chain() {
        let packages = [("c", ""), ("b", "c"), ("a", "b"), ("main", "a b")].map(|(path, imports)| Package {
            import_path: path.to_owned(),
            imports: imports.split_whitespace().map(str::to_owned).collect(),
            ..Package::default()
        });
        let error = explain_failure(&packages, "# c\nc.go:1:1: undefined: syscall.Flock\n").unwrap();
        assert_eq!(
            error.to_string(),
            "package c does not compile for WASI:\n  main\n    imports b\n    imports c"
        );
        assert!(explain_failure(&packages, "# main\n").is_none());
    }
}
