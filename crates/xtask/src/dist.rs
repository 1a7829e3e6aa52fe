//! The program that ships: every crate optimised fully, and for what the program does under load
//! (profile-guided optimisation, as in the rustc book).

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};

use crate::compiler::Compiler;
use crate::layers::metadata;
use crate::{cargo_command, run};

/// The load: pods from create to Ready, and each kind of request.
const BENCHMARKS: [&str; 2] = ["cluster", "api"];
/// Requests through the gateway, and the programs that this load needs.
const GATEWAY_BENCHMARK: (&str, [&str; 5]) = ("gateway", ["nginx", "wrk", "ip", "openssl", "unshare"]);
/// And modules to compile, of `wasm-samples/prebuilt`: code that the load never runs is optimised for size.
const MODULES: [&str; 2] = ["toolbox", "coreutils"];
/// The oldest C library that a portable program runs with: CentOS 7's, and that of Python's manylinux2014.
const GLIBC: &str = "2.17";

/// Of `Cargo.toml`.
#[derive(Clone, Copy)]
enum Profile {
    Dist,
    Agent,
}

/// Builds the program twice, the second time with what the first counted under load, and says where it is.
///
/// # Errors
/// When a build or a benchmark fails, and without an `llvm-profdata` that fits the compiler.
pub fn build(root: &Path) -> Result<()> {
    let compiler = Compiler::ask()?;
    let profile = train(root, &compiler)?;
    println!(
        "{}",
        compile(root, "build", &compiler.host, Profile::Dist, &flag("-Cprofile-use=", &profile))?.display()
    );
    Ok(())
}

/// Builds a program for each target that runs on old systems too; answers targets and paths. Counts fit only the
/// target that they were taken on, so others than this machine's are optimised without.
///
/// # Errors
/// As [`build`], and without `cargo-zigbuild` for Linux.
pub fn build_portable(
    root: &Path,
    compiler: &Compiler,
    targets: &[String],
) -> Result<Vec<(String, PathBuf)>> {
    let build = |target: &String| {
        let flags = if *target == compiler.host {
            flag("-Cprofile-use=", &train(root, compiler)?)
        } else {
            OsString::new()
        };
        Ok((target.clone(), compile(root, portable_build(target)?, target, Profile::Dist, &flags)?))
    };
    // Before an hour of training.
    targets.iter().try_for_each(|target| portable_build(target).map(drop))?;
    targets.iter().map(build).collect()
}

/// Builds the small program for devices, which has no control plane; answers its path.
///
/// # Errors
/// When the build fails, and without `cargo-zigbuild` for Linux.
pub fn build_agent(root: &Path, target: &str) -> Result<PathBuf> {
    compile(root, portable_build(target)?, target, Profile::Agent, OsStr::new(""))
}

/// Cargo's subcommand for a program that runs on old systems too.
fn portable_build(target: &str) -> Result<&'static str> {
    if !target.contains("-linux-") {
        return Ok("build");
    }
    ensure!(
        crate::installed("cargo-zigbuild"),
        "programs for Linux are linked by Zig: `pip install cargo-zigbuild ziglang`"
    );
    Ok("zigbuild")
}

/// Builds the program with counters, puts load on it, and answers the file with the counts.
fn train(root: &Path, compiler: &Compiler) -> Result<PathBuf> {
    let merger = compiler.profile_merger()?;
    let target = metadata(root)?.target_directory;
    let counts = target.join("dist-counts");
    remove_dir(&counts)?;

    let program =
        compile(root, "build", &compiler.host, Profile::Dist, &flag("-Cprofile-generate=", &counts))?;
    let (gateway, tools) = GATEWAY_BENCHMARK;
    let has_tools = tools.into_iter().all(crate::installed);
    if !has_tools {
        println!("the gateway will be optimised for size, not speed: its load needs {}", tools.join(", "));
    }
    for benchmark in BENCHMARKS.into_iter().chain(has_tools.then_some(gateway)) {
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
    Ok(merged)
}

/// Builds with a flag for what the program consists of, and answers its path. Naming a target keeps the flag from
/// what only the build runs.
fn compile(root: &Path, subcommand: &str, target: &str, profile: Profile, flag: &OsStr) -> Result<PathBuf> {
    let is_versioned = subcommand == "zigbuild" && target.ends_with("-gnu");
    let named = if is_versioned { format!("{target}.{GLIBC}") } else { target.to_owned() };
    let (profile, features): (_, &[&str]) = match profile {
        Profile::Dist => ("dist", &[]),
        Profile::Agent => ("agent", &["--features", "agent-only"]),
    };
    let arguments =
        [&[subcommand, "-p", "coracle", "--profile", profile, "--target", &named], features].concat();
    run(cargo_command(root, &arguments).env("CARGO_ENCODED_RUSTFLAGS", flag), &arguments)?;
    Ok(metadata(root)?.target_directory.join(target).join(profile).join("coracle"))
}

fn flag(name: &str, path: &Path) -> OsString {
    [name.as_ref(), path.as_os_str()].into_iter().collect()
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

/// Removes a directory, if it is there.
///
/// # Errors
/// Those of the file system.
pub fn remove_dir(dir: &Path) -> Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| dir.display().to_string())
        }
        _ => Ok(()),
    }
}
