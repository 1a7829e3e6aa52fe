//! Builds the console frontend in `ui/` with npm and embeds the result.
//!
//! The build runs on a copy of the sources in `OUT_DIR`, so the source tree is not modified. If npm is missing
//! or fails, this script prints a warning and embeds nothing. Set `CORACLE_CONSOLE_DIST` to the absolute path
//! of a prebuilt bundle to embed that bundle without running npm.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use walkdir::WalkDir;

/// The frontend directory, relative to this crate.
const UI: &str = "../../../ui";
/// The files and directories in [`UI`] that the bundle is built from.
const SOURCES: [&str; 7] =
    [".npmrc", "index.html", "package.json", "package-lock.json", "src", "tsconfig.json", "vite.config.ts"];
/// How many lines of npm's error output a warning includes.
const ERROR_LINES_MAX: usize = 15;

fn main() -> Result<()> {
    let out = PathBuf::from(env::var_os("OUT_DIR").context("OUT_DIR is not set")?);
    println!("cargo::rerun-if-env-changed=CORACLE_CONSOLE_DIST");
    let bundle = match env::var_os("CORACLE_CONSOLE_DIST") {
        Some(prebuilt) => {
            println!("cargo::rerun-if-changed={}", prebuilt.display());
            Some(PathBuf::from(prebuilt))
        }
        None => build(&out.join("ui")).inspect_err(warn).ok(),
    };
    let rows = bundle.as_deref().map(table_rows).transpose()?.unwrap_or_default();
    Ok(fs::write(out.join("console.rs"), format!("&[\n{rows}]"))?)
}

/// Builds the frontend in `dir` and returns the bundle directory.
fn build(dir: &Path) -> Result<PathBuf> {
    if dir.join("src").exists() {
        fs::remove_dir_all(dir.join("src"))?;
    }
    for source in SOURCES {
        println!("cargo::rerun-if-changed={UI}/{source}");
        for file in files(&Path::new(UI).join(source))? {
            let copy = dir.join(file.strip_prefix(UI)?);
            fs::create_dir_all(copy.parent().unwrap_or(dir))?;
            fs::write(copy, fs::read(file)?)?;
        }
    }
    let lock_file = fs::read(dir.join("package-lock.json"))?;
    let stamp = dir.join("node_modules/.installed");
    if !fs::read(&stamp).is_ok_and(|installed| installed == lock_file) {
        npm(dir, &["ci", "--ignore-scripts", "--include=dev", "--no-audit", "--no-fund"])?;
    }
    npm(dir, &["run", "build"])?;
    // Written last: an outdated Node.js installs an incomplete set of packages, which must not be reused.
    fs::write(stamp, lock_file)?;
    Ok(dir.join("dist"))
}

fn npm(dir: &Path, arguments: &[&str]) -> Result<()> {
    let output =
        Command::new("npm").args(arguments).current_dir(dir).output().context("failed to run npm")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`npm {}` failed:\n{stderr}", arguments.join(" "));
    Ok(())
}

fn warn(error: &anyhow::Error) {
    for line in format!("building without the web console: {error:#}").lines().take(ERROR_LINES_MAX) {
        println!("cargo::warning={line}");
    }
    println!(
        "cargo::warning=hint: install Node.js 26 or later with npm, run `touch ui/package.json`, and rebuild"
    );
}

/// Returns a `(name, contents)` expression for each file in `bundle`, except files that have a `.gz` version.
fn table_rows(bundle: &Path) -> Result<String> {
    let mut rows = String::new();
    for file in files(bundle)?.iter().filter(|file| !file.with_added_extension("gz").exists()) {
        writeln!(rows, "({:?}, include_bytes!({file:?})),", file.strip_prefix(bundle)?)?;
    }
    Ok(rows)
}

/// Lists the files under `root` in a stable order.
fn files(root: &Path) -> Result<Vec<PathBuf>> {
    let entries = WalkDir::new(root).sort_by_file_name().into_iter().collect::<Result<Vec<_>, _>>()?;
    Ok(entries.into_iter().map(walkdir::DirEntry::into_path).filter(|path| path.is_file()).collect())
}
