//! Builds the release binary, fully optimized and with profile-guided optimization (PGO).

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use coracle_hint::WithHint as _;

use crate::compiler::Compiler;
use crate::conformance::stdout;
use crate::layers::metadata;
use crate::{cargo_command, run};

/// The training workload, as arguments of `cargo xtask bench`.
const BENCHMARKS: [&str; 7] = ["startup", "api", "scheduling", "pods", "http", "--rounds=1", "--no-peers"];
/// The gateway training workload and the tools that it needs.
const GATEWAY_BENCHMARK: (&str, [&str; 5]) = ("gateway", ["nginx", "wrk", "ip", "openssl", "unshare"]);
/// Modules from `wasm-samples/prebuilt` to compile in training, since code that never runs there is optimized
/// for size.
const MODULES: [&str; 2] = ["toolbox", "coreutils"];
/// The oldest supported glibc: that of CentOS 7 and manylinux2014.
const GLIBC: &str = "2.17";
/// `coracle::commands::run` in mangled form.
const MANGLED_PATH: &str = "7coracle8commands3run";
/// Restores a Cargo default that `cargo zigbuild` turns off. Without it every symbol changes and the profile
/// matches nothing.
const SAME_SYMBOLS: [&str; 2] = ["--config", "target-applies-to-host=true"];
/// Continuous profiles lack value counts, and cannot be read unless both builds expect none.
const NO_VALUE_PROFILES: &str = "-Cllvm-args=-disable-vp";
/// The commit that the binary reports, and that `cargo xtask qualify` looks for.
const COMMIT_VARIABLE: &str = "CORACLE_GIT_COMMIT";

/// A build profile from `Cargo.toml`.
#[derive(Clone, Copy)]
enum Profile {
    Dist,
    Agent,
}

/// Builds the binary and prints its path. With a `target`, the binary is portable to older systems.
/// Otherwise it links against the host's C library.
///
/// # Errors
/// If a build or benchmark fails, no matching `llvm-profdata` is installed, or `cargo-zigbuild` is missing
/// for a Linux `target`.
pub fn build(root: &Path, target: Option<&str>) -> Result<()> {
    let compiler = Compiler::detect()?;
    let subcommand = target.map_or(Ok("build"), portable_build)?;
    println!("{}", optimize(root, &compiler, subcommand, target.unwrap_or(&compiler.host))?.display());
    Ok(())
}

/// Builds a portable binary for each target. Returns the targets with their paths.
///
/// # Errors
/// See [`build`].
pub fn build_portable(
    root: &Path,
    compiler: &Compiler,
    targets: &[String],
) -> Result<Vec<(String, PathBuf)>> {
    let build =
        |target: &String| Ok((target.clone(), optimize(root, compiler, portable_build(target)?, target)?));
    // Check the tools before the slow training run.
    targets.iter().try_for_each(|target| portable_build(target).map(drop))?;
    targets.iter().map(build).collect()
}

/// Builds with PGO. Profiles are target-specific and the workload reads `/proc`, so cross builds and
/// non-Linux hosts build once without it.
fn optimize(root: &Path, compiler: &Compiler, subcommand: &str, target: &str) -> Result<PathBuf> {
    if !cfg!(target_os = "linux") || target != compiler.host {
        return compile(root, subcommand, target, Profile::Dist, OsStr::new(""));
    }
    let profile_data = train(root, compiler)?;
    let program = compile(root, subcommand, target, Profile::Dist, &use_flags(&profile_data))?;
    check_profile_applied(compiler, &profile_data, &program.with_file_name("libcoracle.rlib"))?;
    Ok(program)
}

/// Checks that the profile was applied. It is matched by symbol names, which hash Cargo's settings; if those
/// differ between the two builds, the compiler silently ignores it.
fn check_profile_applied(compiler: &Compiler, profile_data: &Path, library: &Path) -> Result<()> {
    let mut show = Command::new(compiler.llvm_profdata()?);
    let listing = show.args(["show", "--function", MANGLED_PATH]).arg(profile_data).output()?.stdout;
    let code = std::fs::read(library).with_context(|| format!("failed to read {}", library.display()))?;
    ensure!(
        has_profiled_symbol(&String::from_utf8_lossy(&listing), &String::from_utf8_lossy(&code)),
        anyhow!("failed to apply the PGO profile: the builds have different symbols")
            .hint("compare their `-C metadata`")
    );
    Ok(())
}

/// Whether `code` names one of our functions from a listing of `llvm-profdata show`.
fn has_profiled_symbol(listing: &str, code: &str) -> bool {
    let mut symbols = listing.lines().filter(|line| line.contains(MANGLED_PATH));
    symbols.any(|symbol| code.contains(symbol.trim().trim_end_matches(':')))
}

/// Builds the agent-only binary and returns its path.
///
/// # Errors
/// If the build fails, or `cargo-zigbuild` is missing for a Linux target.
pub fn build_agent(root: &Path, target: &str) -> Result<PathBuf> {
    compile(root, portable_build(target)?, target, Profile::Agent, OsStr::new(""))
}

/// Returns the Cargo subcommand for a portable build.
fn portable_build(target: &str) -> Result<&'static str> {
    ensure!(target.contains("-linux-"), "invalid target {target}: expected a Linux target");
    ensure!(
        crate::installed("cargo-zigbuild"),
        anyhow!("portable Linux builds require cargo-zigbuild")
            .hint("run `pip install cargo-zigbuild ziglang`")
    );
    Ok("zigbuild")
}

/// Builds an instrumented binary, runs the training workload, and returns the merged profile's path.
fn train(root: &Path, compiler: &Compiler) -> Result<PathBuf> {
    let profdata = compiler.llvm_profdata()?;
    let target = metadata(root)?.target_directory;
    let profile_data = target.join("dist-profiles");
    remove_dir(&profile_data)?;

    let program = compile(root, "build", &compiler.host, Profile::Dist, &generate_flags(&profile_data))?;
    let output = format!("--output={}", target.join("dist-bench").display());
    crate::bench::measure(root, &program, &[&BENCHMARKS[..], &[&output]].concat())?;
    let (gateway, tools) = GATEWAY_BENCHMARK;
    if tools.into_iter().all(crate::installed) {
        let arguments = ["bench", "-p", "coracle", "--bench", gateway];
        let mut command = cargo_command(root, &arguments);
        run(command.env("CORACLE_BENCH_PROGRAM", &program).env("CORACLE_BENCH_RUNS", "1"), &arguments)?;
    } else {
        println!("warning: skipping PGO training for the gateway, which requires {}", tools.join(", "));
    }
    compile_modules(root, &program, &target.join("dist-images"))?;
    let merged = profile_data.join("merged.profdata");
    let status = Command::new(&profdata).arg("merge").arg("-o").arg(&merged).arg(&profile_data).status();
    if !status.with_context(|| format!("failed to run {}", profdata.display()))?.success() {
        bail!("{} failed", profdata.display());
    }
    Ok(merged)
}

/// Builds with extra rustc flags and returns the binary's path. Passing `--target` keeps the flags away from
/// build scripts and proc macros.
fn compile(root: &Path, subcommand: &str, target: &str, profile: Profile, flags: &OsStr) -> Result<PathBuf> {
    let is_versioned = subcommand == "zigbuild" && target.ends_with("-gnu");
    let named = if is_versioned { format!("{target}.{GLIBC}") } else { target.to_owned() };
    let (profile, features): (_, &[&str]) = match profile {
        Profile::Dist => ("dist", &[]),
        Profile::Agent => ("agent", &["--no-default-features"]),
    };
    let settings: &[&str] = if flags.is_empty() { &[] } else { &SAME_SYMBOLS };
    let arguments =
        [&[subcommand, "-p", "coracle", "--profile", profile, "--target", &named], features, settings]
            .concat();
    let mut command = cargo_command(root, &arguments);
    if std::env::var_os(COMMIT_VARIABLE).is_none() {
        match commit_variables(|arguments| git(root, arguments)) {
            Ok(variables) => {
                command.envs(variables);
            }
            Err(error) => println!("warning: building without a commit hash: {error:#}"),
        }
    }
    run(command.env("CARGO_ENCODED_RUSTFLAGS", flags), &arguments)?;
    Ok(metadata(root)?.target_directory.join(target).join(profile).join("coracle"))
}

/// Returns the variables that embed the commit and its date, unless the sources differ from that commit.
fn commit_variables(git: impl Fn(&[&str]) -> Result<String>) -> Result<[(&'static str, String); 2]> {
    // Qualification leaves an uncommitted report in `docs`.
    let changes = git(&["status", "--porcelain", "--untracked-files=normal", "--", ":!docs"])?;
    ensure!(changes.is_empty(), "the checkout has uncommitted changes");
    let date = git(&["log", "-1", "--no-show-signature", "--date=format-local:%FT%TZ", "--format=%cd"])?;
    Ok([(COMMIT_VARIABLE, git(&["rev-parse", "HEAD"])?), ("CORACLE_BUILD_DATE", date)])
}

fn git(root: &Path, arguments: &[&str]) -> Result<String> {
    Ok(stdout(Command::new("git").current_dir(root).env("TZ", "UTC").args(arguments))?.trim().to_owned())
}

/// Workers and compilers cannot write a profile when they exit, because they are confined or killed. `%c` selects
/// LLVM's continuous mode, in which each process maps the file before `main` and counts in it directly.
fn generate_flags(dir: &Path) -> OsString {
    let flags = [NO_VALUE_PROFILES, "-Cllvm-args=-runtime-counter-relocation", "-Cprofile-generate="];
    encode_flags(&flags, &dir.join("%c"))
}

fn use_flags(profile_data: &Path) -> OsString {
    encode_flags(&[NO_VALUE_PROFILES, "-Cprofile-use="], profile_data)
}

/// Returns a value for `CARGO_ENCODED_RUSTFLAGS`, with `path` appended to the last flag.
fn encode_flags(flags: &[&str], path: &Path) -> OsString {
    let mut encoded = OsString::from(flags.join("\x1f"));
    encoded.push(path);
    encoded
}

fn compile_modules(root: &Path, program: &Path, data_dir: &Path) -> Result<()> {
    remove_dir(data_dir)?;
    let image = |arguments: &[&str]| {
        let mut command = Command::new(program);
        command.current_dir(root).args(["image", "--data-dir"]).arg(data_dir).args(arguments);
        let status = command.status().with_context(|| format!("failed to run {}", program.display()))?;
        ensure!(status.success(), "coracle image {} failed", arguments.join(" "));
        Ok(())
    };
    for name in MODULES {
        image(&["load", &format!("wasm-samples/prebuilt/{name}.wasm"), name])?;
        image(&["compile", name])?;
    }
    Ok(())
}

/// Removes a directory if it exists.
///
/// # Errors
/// If the removal fails.
pub fn remove_dir(dir: &Path) -> Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("failed to remove {}", dir.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn embeds_the_commit_only_if_the_checkout_is_clean() {
        let variables = |changes: &str| {
            commit_variables(|arguments| {
                Ok(String::from(if arguments[0] == "status" { changes } else { "abc" }))
            })
        };
        assert!(variables("").is_ok_and(|[commit, _]| commit == (COMMIT_VARIABLE, "abc".to_owned())));
        assert!(variables("M Cargo.toml").is_err());
    }

    #[test]
    fn training_uses_continuous_profiles() {
        let flags = generate_flags(Path::new("/a b")).to_string_lossy().into_owned();
        assert_eq!(flags.rsplit('\x1f').next(), Some("-Cprofile-generate=/a b/%c"));
    }

    #[test]
    fn profile_matches_only_identical_symbol_hashes() {
        let symbol = |hash: &str| format!("{MANGLED_PATH}17h{hash}E");
        let listing = format!("Counters:\n  {}:\n    Hash: 0x1\nFunctions shown: 1\n", symbol("aa"));
        assert!(has_profiled_symbol(&listing, &format!("\0{}\0", symbol("aa"))));
        assert!(!has_profiled_symbol(&listing, &format!("Counters\0{}\0", symbol("bb"))));
        assert!(!has_profiled_symbol("Functions shown: 0\n", &symbol("aa")));
    }
}
