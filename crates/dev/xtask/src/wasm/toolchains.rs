//! The pinned compilers. Each is installed on first use, in a directory that is named after its versions.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use coracle_hint::WithHint as _;

use super::recipes::{WASIP1, WASIP2};
use crate::conformance::stdout;
use crate::dist::remove_dir;

const RUST: &str = "1.100.1";
const ZIG: &str = "0.15.2";
const GO: &str = "1.27.5";
const ASSEMBLYSCRIPT: &str = "0.28.21";
const ASSEMBLYSCRIPT_WASI_SHIM: &str = "0.1.0";

/// Prefixes of the environment variables that could change a compiler's output. uutils embeds messages for `LANG`.
/// rustup points `LD_LIBRARY_PATH` at the user's toolchain, from which the pinned `rustc` would load its compiler.
const IGNORED_VARIABLES: [&str; 9] =
    ["CARGO", "RUST", "GOROOT", "GOFLAGS", "GOEXPERIMENT", "GOWASM", "ZIG", "LANG", "LD_LIBRARY_PATH"];
/// Exceptions to [`IGNORED_VARIABLES`].
const INHERITED_VARIABLES: [&str; 3] = ["CARGO_BUILD_JOBS", "CARGO_HTTP_", "CARGO_NET_"];

/// The directory that contains the compilers and their caches.
pub struct Toolchains(pub PathBuf);

impl Toolchains {
    /// Returns a `cargo build` command for the package in `dir`.
    pub fn cargo_build(&self, dir: &Path) -> Result<Command> {
        let bin = self.rust()?;
        // A private home, because the build script of uutils reads whichever crates are unpacked next to it.
        let home = self.0.join("cargo-home");
        let cargo = |subcommand| {
            let mut cargo = self.outside_checkout(&bin.join("cargo"));
            cargo.current_dir(dir).args([subcommand, "--quiet", "--locked"]);
            cargo.env("RUSTC", bin.join("rustc")).env("CARGO_HOME", &home);
            cargo.env("CARGO_TARGET_DIR", self.0.join("cargo-target"));
            cargo
        };

        // Keep local paths and the registry's host name out of panic messages. Fetching creates the registry's
        // directory, and the last matching prefix applies.
        stdout(cargo("fetch").args(["--target", WASIP2]))?;
        let mut flags = vec![
            format!("--remap-path-prefix={}=/coracle", crate::root()?.display()),
            format!("--remap-path-prefix={}=/build", self.0.display()),
        ];
        for registry in fs::read_dir(home.join("registry/src"))? {
            flags.push(format!("--remap-path-prefix={}=/cargo", registry?.path().display()));
        }

        let mut build = cargo("build");
        build.arg("--release").env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
        Ok(build)
    }

    pub fn rustc(&self) -> Result<Command> {
        Ok(isolated(self.rust()?.join("rustc")))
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

    /// Returns a command for which this directory is not part of a Git repository.
    ///
    /// The build script of spin-sdk would otherwise embed the checkout's commit, because Cargo unpacks it here.
    fn outside_checkout(&self, program: &Path) -> Command {
        let mut command = isolated(program);
        command.env("GIT_CEILING_DIRECTORIES", &self.0);
        command
    }

    /// Returns the `bin` directory of a private rustup toolchain.
    ///
    /// The user's toolchain is not used, because components such as `rust-src` change the paths in a module.
    fn rust(&self) -> Result<PathBuf> {
        let home = self.install(&format!("rust-{RUST}"), |home| {
            let mut install = rustup(home);
            install.args(["toolchain", "install", RUST, "--no-self-update", "--profile=minimal"]);
            install.args(["--target", WASIP1, "--target", WASIP2]);
            stdout(&mut install).hint("install rustup from https://rustup.rs")?;
            Ok(())
        })?;
        let rustc = stdout(rustup(&home).args(["which", "--toolchain", RUST, "rustc"]))?;
        let bin = Path::new(rustc.trim()).parent().context("invalid rustc path")?;
        Ok(bin.to_owned())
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

fn rustup(home: &Path) -> Command {
    let mut rustup = Command::new("rustup");
    rustup.env("RUSTUP_HOME", home);
    rustup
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
    stdout(micromamba.arg(prefix).args(packages)).hint("the Zig toolchain requires micromamba")?;
    Ok(())
}

fn npm_install(prefix: &Path, package: &str) -> Result<()> {
    let mut npm = Command::new("npm");
    npm.args(["install", "--save-exact", "--ignore-scripts", "--no-audit", "--no-fund", package, "--prefix"]);
    stdout(npm.arg(prefix)).hint("AssemblyScript requires Node.js with npm")?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_scripts_do_not_find_the_checkout() -> Result<()> {
        let checkout = tempfile::tempdir()?;
        crate::dist::git(checkout.path(), &["init", "--quiet"])?;
        let toolchains = Toolchains(checkout.path().canonicalize()?.join("target/wasm"));
        let package = toolchains.0.join("cargo-home/package");
        fs::create_dir_all(&package)?;

        let finds_checkout = |mut git: Command| {
            let output = git.current_dir(&package).args(["rev-parse", "--git-dir"]).output()?;
            anyhow::Ok(output.status.success())
        };
        assert!(finds_checkout(isolated("git"))?);
        assert!(!finds_checkout(toolchains.outside_checkout(Path::new("git")))?);
        Ok(())
    }
}
