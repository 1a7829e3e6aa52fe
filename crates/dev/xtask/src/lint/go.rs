//! Checks Go with gofmt and `go vet`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use super::checkout::{Checkout, directory, has_extension};
use super::job::{Job, MissingTool, Unit, capture, run};
use crate::conformance::stdout;

/// The release that the modules require.
const RELEASE: &str = "go1.27";

/// The build tags that select a platform, which can differ from the host's.
const PLATFORMS: [(&str, Platform); 4] = [
    ("wasip1", Platform { os: "wasip1", architecture: "wasm" }),
    ("wasm", Platform { os: "wasip1", architecture: "wasm" }),
    ("darwin", Platform { os: "darwin", architecture: "arm64" }),
    ("arm64", Platform { os: "linux", architecture: "arm64" }),
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Platform {
    os: &'static str,
    architecture: &'static str,
}

pub fn is_go(_: &Checkout, file: &Path) -> bool {
    has_extension(file, &["go"])
}

pub fn check_format(job: &Job) -> Result<()> {
    let (succeeded, differences) = capture(gofmt(job)?.arg("-d").args(&job.files))?;
    ensure!(succeeded && differences.is_empty(), "{differences}");
    Ok(())
}

pub fn format(job: &Job) -> Result<()> {
    run(gofmt(job)?.arg("-w").args(&job.files))
}

/// Vets each module, and each file outside a module as a separate program. A package is exempt only if all of its
/// files are.
pub fn vet(job: &Job) -> Result<()> {
    let groups = job.group_by(|file| job.checkout.nearest(file, "go.mod").unwrap_or(file));
    let units = Vec::from_iter(groups.into_iter().map(|(path, files)| Unit { path: path.to_owned(), files }));
    job.check_units(&units, &["go.mod", "go.sum"], |unit| vet_unit(job, unit))
}

fn vet_unit(job: &Job, unit: &Unit) -> Result<()> {
    let is_module = !job.checkout.contains(&unit.path);
    let base = if is_module { &unit.path } else { directory(&unit.path) };
    let manifest = if is_module { job.checkout.read(&base.join("go.mod"))? } else { String::new() };

    // Unlike `./...`, explicit packages include directories such as `testdata`.
    let mut packages = BTreeMap::<Option<Platform>, BTreeSet<PathBuf>>::new();
    for file in &unit.files {
        let relative = file.strip_prefix(base)?;
        if !is_ignored(&manifest, relative) {
            let package = Path::new(".").join(if is_module { directory(relative) } else { relative });
            packages.entry(platform(file, &job.checkout.read(file)?)).or_default().insert(package);
        }
    }

    for (platform, packages) in packages {
        let mut vet = go(job)?;
        if let Some(Platform { os, architecture }) = platform {
            vet.env("GOOS", os).env("GOARCH", architecture);
        }
        // cgo compiles the C code of dependencies, which never runs here.
        vet.env("CGO_CFLAGS", "-O0");
        vet.current_dir(job.checkout.root.join(base));
        run(vet.args(["vet", "-buildvcs=false", "-modcacherw"]).args(packages))?;
    }
    Ok(())
}

/// Whether an `ignore` directive of `go.mod` declares that a file is not part of the module.
fn is_ignored(manifest: &str, file: &Path) -> bool {
    manifest
        .lines()
        .filter_map(|line| line.strip_prefix("ignore ./"))
        .any(|ignored| file.starts_with(ignored))
}

/// Returns the platform that a file's name or build constraint selects.
fn platform(file: &Path, text: &str) -> Option<Platform> {
    let name = file.file_stem().unwrap_or_default().to_string_lossy();
    let constraint = text.lines().find_map(|line| line.strip_prefix("//go:build ")).unwrap_or_default();
    let tags = Vec::from_iter(name.split('_').skip(1).chain(constraint.split([' ', '(', ')'])));
    PLATFORMS.iter().find(|(tag, _)| tags.contains(tag)).map(|(_, platform)| *platform)
}

fn gofmt(job: &Job) -> Result<Command> {
    let root = stdout(go(job)?.args(["env", "GOROOT"]))?;
    Ok(job.command(Path::new(root.trim()).join("bin/gofmt")))
}

fn go(job: &Job) -> Result<Command> {
    let go = || {
        let mut go = job.command("go");
        // CI runs the tests as another user, who owns the usual build cache.
        go.env("GOCACHE", job.checkout.cache.join("go"));
        go.env("GOTOOLCHAIN", "local").env("GOWORK", "off");
        go
    };
    let releases = capture(go().args(["list", "-f", "{{context.ReleaseTags}}", "unsafe"]));
    ensure!(
        releases.is_ok_and(|(_, releases)| releases.contains(RELEASE)),
        MissingTool { name: "Go", hint: "install Go 1.27 or later from https://go.dev/dl/" }
    );
    Ok(go())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_constraints_select_the_platform() {
        for (file, text, expected) in [
            ("dial_wasip1.go", "", Some("wasip1")),
            ("dial_wasm_test.go", "", Some("wasip1")),
            ("dial.go", "//go:build go1.27 && (wasip1 || js)\n", Some("wasip1")),
            ("dial.go", "//go:build linux && arm64\n", Some("linux")),
            ("dial_darwin_arm64.go", "", Some("darwin")),
            ("dial.go", "//go:build !wasip1\n", None),
            ("wasm.go", "", None),
        ] {
            assert_eq!(
                platform(Path::new(file), text).map(|platform| platform.os),
                expected,
                "{file}: {text}"
            );
        }
    }

    #[test]
    fn ignores_only_the_directories_that_the_module_names() {
        let manifest = "module a\n\nignore ./overlay\n";
        assert!(is_ignored(manifest, Path::new("overlay/net/a.go")));
        assert!(!is_ignored(manifest, Path::new("overlays/a.go")));
    }
}
