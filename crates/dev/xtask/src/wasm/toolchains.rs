//! The pinned compilers. Each is installed on first use, in a directory that is named after its versions.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Result, ensure};
use coracle_hint::WithHint as _;

use super::recipes::{WASIP1, WASIP2};
use crate::conformance::stdout;
use crate::dist::remove_dir;

const RUST: &str = "1.96.0";
/// The version of the npm package `@yowasp/clang`, which contains wasi-libc.
const WASI_LIBC: &str = "22.0.0-git20542-10";
const ZIG: &str = "0.15.2";
const GO: &str = "1.27.3";
const ASSEMBLYSCRIPT: &str = "0.28.20";
const ASSEMBLYSCRIPT_WASI_SHIM: &str = "0.1.0";

/// Prefixes of the environment variables that could change a compiler's output. uutils embeds messages for `LANG`.
const IGNORED_VARIABLES: [&str; 8] =
    ["CARGO", "RUST", "GOROOT", "GOFLAGS", "GOEXPERIMENT", "GOWASM", "ZIG", "LANG"];
/// Exceptions to [`IGNORED_VARIABLES`].
const INHERITED_VARIABLES: [&str; 3] = ["CARGO_BUILD_JOBS", "CARGO_HTTP_", "CARGO_NET_"];

/// The directory that contains the compilers and their caches.
pub struct Toolchains(pub PathBuf);

impl Toolchains {
    /// Returns a `cargo build` command for the package in `dir`.
    pub fn cargo_build(&self, dir: &Path) -> Result<Command> {
        self.cargo_build_with(&self.rust()?, dir, &[])
    }

    pub fn rustc(&self) -> Result<Command> {
        Ok(isolated(self.rust()?.join("bin/rustc")))
    }

    pub fn zig(&self) -> Result<Command> {
        let prefix = self.install(&format!("zig-{ZIG}"), |prefix| {
            conda_install(prefix, &[format!("zig=={ZIG}")])?;
            expect_version(isolated(prefix.join("bin/zig")).arg("version"), ZIG)
        })?;
        let mut zig = isolated(prefix.join("bin/zig"));
        zig.env("ZIG_GLOBAL_CACHE_DIR", prefix.join("cache"))
            .env("ZIG_LOCAL_CACHE_DIR", prefix.join("cache"));
        Ok(zig)
    }

    /// Returns the `go` on `PATH`, which downloads and runs the pinned version.
    pub fn go(&self) -> Result<Command> {
        let version = format!("go{GO}");
        let go = || {
            let mut go = isolated("go");
            go.env("GOTOOLCHAIN", &version).env("GOWORK", "off").env("GOCACHE", self.0.join("go-cache"));
            go
        };
        expect_version(go().arg("version"), &version).hint("install Go from https://go.dev/dl/")?;
        Ok(go())
    }

    /// Returns an npm project that has the AssemblyScript compiler and its WASI shim.
    pub fn assemblyscript(&self) -> Result<PathBuf> {
        self.install(&format!("assemblyscript-{ASSEMBLYSCRIPT}-{ASSEMBLYSCRIPT_WASI_SHIM}"), |prefix| {
            npm_install(prefix, &format!("assemblyscript@{ASSEMBLYSCRIPT}"))?;
            npm_install(prefix, &format!("@assemblyscript/wasi-shim@{ASSEMBLYSCRIPT_WASI_SHIM}"))?;
            expect_version(isolated(prefix.join("node_modules/.bin/asc")).arg("--version"), ASSEMBLYSCRIPT)
        })
    }

    fn rust(&self) -> Result<PathBuf> {
        self.install(&format!("rust-{RUST}-libc-{WASI_LIBC}"), |prefix| {
            conda_install(prefix, &[format!("rust=={RUST}"), format!("rust-src=={RUST}")])?;
            expect_version(isolated(prefix.join("bin/rustc")).arg("--version"), RUST)?;
            npm_install(prefix, &format!("@yowasp/clang@{WASI_LIBC}"))?;
            self.add_rust_target(prefix, WASIP1)?;
            self.add_rust_target(prefix, WASIP2)
        })
    }

    /// Builds the standard library for a WASI target, which conda-forge does not package.
    fn add_rust_target(&self, prefix: &Path, target: &str) -> Result<()> {
        // Both targets use the libc for WASI 0.1. The linker adds an adapter to components.
        let lib = prefix.join("lib/rustlib").join(target).join("lib");
        let libc = lib.join("self-contained");
        fs::create_dir_all(&libc)?;
        let archive = prefix.join("node_modules/@yowasp/clang/gen/llvm-resources.tar");
        let files = ["libc.a", "crt1-command.o", "crt1-reactor.o"].map(|file| format!("lib/{WASIP1}/{file}"));
        stdout(
            Command::new("tar")
                .current_dir(libc)
                .args(["--strip-components=2", "-xf"])
                .arg(archive)
                .args(files),
        )?;

        // Build in the library's workspace, because Cargo hashes the absolute path of any package outside the
        // workspace into its symbols.
        let library = prefix.join("lib/rustlib/src/rust/library");
        let build_dir = prefix.join("build");
        let flags = ["-Cembed-bitcode=yes", "-Zforce-unstable-if-unmarked"];
        let mut cargo = self.cargo_build_with(prefix, &library, &flags)?;
        cargo.args(["--package=std", "--features=backtrace,panic-unwind", "--target", target]);
        stdout(cargo.env("CARGO_TARGET_DIR", &build_dir))?;

        for entry in fs::read_dir(build_dir.join(target).join("release/deps"))? {
            let entry = entry?;
            if entry.path().extension().is_some_and(|extension| extension == "rlib") {
                fs::copy(entry.path(), lib.join(entry.file_name()))?;
            }
        }
        remove_dir(&build_dir)
    }

    fn cargo_build_with(&self, prefix: &Path, dir: &Path, flags: &[&str]) -> Result<Command> {
        // A private home, because the build script of uutils reads whichever crates are unpacked next to it.
        let home = self.0.join("cargo-home");
        let is_standard_library = dir.starts_with(prefix);
        let cargo = |subcommand| {
            let mut cargo = isolated(prefix.join("bin/cargo"));
            cargo.current_dir(dir).args([subcommand, "--quiet", "--locked"]);
            cargo.env("RUSTC", prefix.join("bin/rustc")).env("CARGO_HOME", &home);
            cargo.env("CARGO_TARGET_DIR", prefix.join("target"));
            cargo.envs(is_standard_library.then_some(("RUSTC_BOOTSTRAP", "1")));
            cargo
        };

        // Keep local paths and the registry's host name out of panic messages. Fetching creates the registry's
        // directory, and the last matching prefix applies.
        stdout(cargo("fetch").args(["--target", WASIP2]))?;
        let mut flags: Vec<String> = flags.iter().map(ToString::to_string).collect();
        let checkout = crate::root()?;
        flags.push(format!("--remap-path-prefix={}=/coracle", checkout.display()));
        flags.push(format!("--remap-path-prefix={}=/rust", prefix.display()));
        flags.push(format!("--remap-path-prefix={}=/rust", prefix.join("lib/rustlib/src/rust").display()));
        for registry in fs::read_dir(home.join("registry/src"))? {
            flags.push(format!("--remap-path-prefix={}=/cargo", registry?.path().display()));
        }

        let mut build = cargo("build");
        build.arg("--release").env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
        Ok(build)
    }

    /// Returns the directory `name`, after calling `create` unless an earlier call completed.
    fn install(&self, name: &str, create: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
        let prefix = self.0.join(name);
        let marker = prefix.join(".installed");
        if !marker.exists() {
            println!("Installing {name}");
            remove_dir(&prefix)?;
            create(&prefix)?;
            fs::write(marker, "")?;
        }
        Ok(prefix)
    }
}

fn conda_install(prefix: &Path, packages: &[String]) -> Result<()> {
    let mut micromamba = Command::new("micromamba");
    micromamba.args([
        "create",
        "--quiet",
        "--yes",
        "--override-channels",
        "--channel=conda-forge",
        "--prefix",
    ]);
    stdout(micromamba.arg(prefix).args(packages)).hint("the Rust and Zig toolchains require micromamba")?;
    Ok(())
}

fn npm_install(prefix: &Path, package: &str) -> Result<()> {
    let mut npm = Command::new("npm");
    npm.args(["install", "--save-exact", "--ignore-scripts", "--no-audit", "--no-fund", package, "--prefix"]);
    stdout(npm.arg(prefix)).hint("wasi-libc and AssemblyScript require Node.js with npm")?;
    Ok(())
}

fn expect_version(command: &mut Command, version: &str) -> Result<()> {
    let output = stdout(command)?;
    ensure!(
        output.split_whitespace().any(|word| word == version),
        "invalid compiler version {:?}: expected {version}",
        output.trim()
    );
    Ok(())
}

/// Returns a command that does not inherit the user's compiler settings.
fn isolated(program: impl AsRef<Path>) -> Command {
    let mut command = Command::new(program.as_ref());
    for name in env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        let is_in = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
        if is_in(&IGNORED_VARIABLES) && !is_in(&INHERITED_VARIABLES) {
            command.env_remove(name);
        }
    }
    command
}
