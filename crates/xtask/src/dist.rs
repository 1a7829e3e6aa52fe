//! The program that ships: every crate optimised fully, and for what the program does under load
//! (profile-guided optimisation, as in the rustc book).

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};

use crate::compiler::Compiler;
use crate::layers::metadata;
use crate::{cargo_command, run};

/// The load: pods from create to Ready, and each kind of request.
const BENCHMARKS: [&str; 2] = ["cluster", "api"];
/// And modules to compile, of `wasm-samples/prebuilt`: code that the load never runs is optimised for size.
const MODULES: [&str; 2] = ["toolbox", "coreutils"];

/// Builds the program twice, the second time with what the first counted under load, and says where it is.
///
/// # Errors
/// When a build or a benchmark fails, and without an `llvm-profdata` that fits the compiler.
pub fn build(root: &Path) -> Result<()> {
    let compiler = Compiler::ask()?;
    let merger = compiler.profile_merger()?;
    let target = metadata(root)?.target_directory;
    let program = target.join(&compiler.host).join("dist/coracle");
    let counts = target.join("dist-counts");
    remove_dir(&counts)?;

    compile(root, &compiler, "-Cprofile-generate=", &counts)?;
    for benchmark in BENCHMARKS {
        let arguments = ["bench", "-p", "coracle", "--bench", benchmark];
        let mut command = cargo_command(root, &arguments);
        run(command.env("CORACLE_BENCH_PROGRAM", &program).env("CORACLE_BENCH_RUNS", "1"), &arguments)?;
    }
    compile_modules(root, &program, &target.join("dist-images"))?;
    let merged = counts.join("merged.profdata");
    let status = Command::new(&merger).arg("merge").arg("-o").arg(&merged).arg(&counts).status();
    if !status.with_context(|| merger.display().to_string())?.success() {
        bail!("{} failed", merger.display());
    }
    compile(root, &compiler, "-Cprofile-use=", &merged)?;
    println!("{}", program.display());
    Ok(())
}

/// Builds with a flag for what the program consists of. Naming a target keeps the flag from what only the
/// build runs.
fn compile(root: &Path, compiler: &Compiler, flag: &str, path: &Path) -> Result<()> {
    let arguments = ["build", "-p", "coracle", "--profile", "dist", "--target", &compiler.host];
    let mut flag = OsString::from(flag);
    flag.push(path);
    run(cargo_command(root, &arguments).env("CARGO_ENCODED_RUSTFLAGS", flag), &arguments)
}

fn compile_modules(root: &Path, program: &Path, data_dir: &Path) -> Result<()> {
    remove_dir(data_dir)?;
    let image = |arguments: &[&str]| {
        let mut command = Command::new(program);
        command.current_dir(root).args(["image", "--data-dir"]).arg(data_dir).args(arguments);
        let status = command.status().with_context(|| program.display().to_string())?;
        ensure!(status.success(), "coracle image {} failed", arguments.join(" "));
        Ok(())
    };
    for name in MODULES {
        image(&["load", &format!("wasm-samples/prebuilt/{name}.wasm"), name])?;
        image(&["compile", name])?;
    }
    Ok(())
}

fn remove_dir(dir: &Path) -> Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| dir.display().to_string())
        }
        _ => Ok(()),
    }
}
