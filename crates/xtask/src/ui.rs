//! The web console: builds `ui/` with npm, and puts it where the next build of the program embeds it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

/// Vite's output directory.
pub const DIST: &str = "ui/dist";
/// The directory that `crates/coracle/build.rs` embeds.
const EMBEDDED: &str = "crates/coracle/console";

/// Builds the console.
///
/// # Errors
/// If npm is missing or fails.
pub fn build(root: &Path) -> Result<()> {
    ensure!(crate::installed("npm"), "the console is built with Node.js and npm, which is not on PATH");
    install(root)?;
    npm(root, &["run", "build"])?;
    let bytes = mirror(&root.join(DIST), &root.join(EMBEDDED))?;
    println!("the next build of coracle embeds the console, {bytes} bytes");
    Ok(())
}

/// Checks types, lints and formatting, and runs the unit tests. Browser tests run with the binary's tests.
///
/// # Errors
/// When one fails.
pub fn check(root: &Path) -> Result<()> {
    npm(root, &["run", "check"])?;
    npm(root, &["test"])
}

/// Runs `npm ci` unless this lock file is already installed.
fn install(root: &Path) -> Result<()> {
    let (lock, installed) =
        (fs::read(root.join("ui/package-lock.json"))?, root.join("ui/node_modules/.installed"));
    if fs::read(&installed).is_ok_and(|known| known == lock) {
        return Ok(());
    }
    npm(root, &["ci", "--ignore-scripts", "--no-audit", "--no-fund"])?;
    Ok(fs::write(installed, lock)?)
}

fn npm(root: &Path, arguments: &[&str]) -> Result<()> {
    println!("$ npm {}", arguments.join(" "));
    let status = Command::new("npm").args(arguments).current_dir(root.join("ui")).status();
    ensure!(status.context("npm does not start")?.success(), "npm {} failed", arguments.join(" "));
    Ok(())
}

/// Mirrors `from` into `to`, omitting files that have a `.gz` version, and returns the total size. Writes
/// nothing if they already match, to avoid a Cargo rebuild.
fn mirror(from: &Path, to: &Path) -> Result<usize> {
    let (mut desired, existing) = (files(from, Path::new(""))?, files(to, Path::new(""))?);
    let packed = desired.keys().filter(|path| path.extension().is_some_and(|extension| extension == "gz"));
    for plain in packed.map(|path| path.with_extension("")).collect::<Vec<_>>() {
        desired.remove(&plain);
    }
    if desired != existing {
        existing.keys().try_for_each(|path| fs::remove_file(to.join(path)))?;
        for (path, bytes) in &desired {
            fs::create_dir_all(to.join(path).parent().unwrap_or(to))?;
            fs::write(to.join(path), bytes)?;
        }
    }
    Ok(desired.values().map(Vec::len).sum())
}

/// The files below `root/dir` that are not hidden, by their paths from `root`.
fn files(root: &Path, dir: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(root.join(dir)).with_context(|| root.join(dir).display().to_string())? {
        let entry = entry?;
        let path = dir.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            found.extend(files(root, &path)?);
        } else if !entry.file_name().as_encoded_bytes().starts_with(b".") {
            found.insert(path, fs::read(entry.path())?);
        }
    }
    Ok(found)
}
