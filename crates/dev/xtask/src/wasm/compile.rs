//! Runs a recipe's compiler. Sources are passed by relative paths, so modules do not depend on the checkout's location.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use serde::Deserialize;

use super::recipes::{Compiler, Recipe};
use super::toolchains::Toolchains;
use crate::conformance::stdout;

/// Builds a module, and returns the contents of the file to commit.
pub fn build(root: &Path, recipe: &Recipe, toolchains: &Toolchains) -> Result<Vec<u8>> {
    let scratch = tempfile::tempdir()?;
    let mut output = scratch.path().join(format!("{}.wasm", recipe.name()));
    compile(recipe.compiler, &root.join(&recipe.source), &output, toolchains)?;
    if recipe.module.extension().is_some_and(|extension| extension == "gz") {
        stdout(Command::new("gzip").args(["--best", "--no-name"]).arg(&output))?;
        output.add_extension("gz");
    }
    Ok(fs::read(output)?)
}

fn compile(compiler: Compiler, source: &Path, output: &Path, toolchains: &Toolchains) -> Result<()> {
    let (dir, file) = source.parent().zip(source.file_name()).context("invalid source path")?;
    match compiler {
        Compiler::Cargo { target, arguments } => {
            let mut cargo = toolchains.cargo_build(source)?;
            cargo.args(["--message-format=json-render-diagnostics", "--target", target]).args(arguments);
            fs::copy(last_module(&stdout(&mut cargo)?).context("cargo produced no module")?, output)?;
        }
        Compiler::Rustc { target } => {
            let mut rustc = toolchains.rustc()?;
            rustc.args(["--edition=2024", "-Copt-level=s", "-Cpanic=abort", "-Cstrip=symbols", "-Clto"]);
            rustc.args(["-Ccodegen-units=1", "--target", target]);
            stdout(rustc.current_dir(dir).arg(file).arg("-o").arg(output))?;
        }
        Compiler::AssemblyScript => {
            // The shim works only for sources in the project that it is installed in.
            let project = toolchains.assemblyscript()?;
            fs::copy(source, project.join(file))?;
            let mut asc = Command::new(project.join("node_modules/.bin/asc"));
            asc.arg(file).args(["--config", "node_modules/@assemblyscript/wasi-shim/asconfig.json", "-O"]);
            stdout(asc.current_dir(project).arg("-o").arg(output))?;
        }
        Compiler::C => {
            let mut zig = toolchains.zig()?;
            zig.args(["cc", "--target=wasm32-wasi", "-Oz", "-s"]);
            stdout(zig.current_dir(dir).arg(file).arg("-o").arg(output))?;
        }
        Compiler::Go => {
            let mut go = toolchains.go()?;
            go.env("GOOS", "wasip1").env("GOARCH", "wasm");
            go.args(["build", "-trimpath", "-buildvcs=false", "-ldflags=-s -w -buildid="]);
            stdout(go.current_dir(source).arg("-o").arg(output))?;
        }
        Compiler::Zig => {
            let mut zig = toolchains.zig()?;
            zig.args(["build-exe", "-target", "wasm32-wasi", "-O", "ReleaseSmall"]);
            stdout(zig.current_dir(dir).arg(file).arg(format!("-femit-bin={}", output.display())))?;
        }
    }
    Ok(())
}

/// Finds the requested module in Cargo's JSON messages, where it follows its dependencies.
fn last_module(messages: &str) -> Option<PathBuf> {
    #[derive(Deserialize)]
    struct Artifact {
        filenames: Vec<PathBuf>,
    }
    messages
        .lines()
        .filter_map(|line| serde_json::from_str::<Artifact>(line).ok())
        .flat_map(|artifact| artifact.filenames)
        .rfind(|file| file.extension().is_some_and(|extension| extension == "wasm"))
}
