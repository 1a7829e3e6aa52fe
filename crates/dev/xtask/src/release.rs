//! Builds release binaries, shell completions and man pages, and packages them with `packaging/package.py`.
//! See `docs/contributing/releasing.md`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use clap::Args;

use crate::layers::metadata;
use crate::{compiler, dist, ui};

/// The target suffix of agent-only binaries.
const AGENT_SUFFIX: &str = "-agent";

/// Arguments of `cargo xtask release`.
#[derive(Args)]
pub struct Release {
    /// Linux target to build with cargo-zigbuild [default: the host, unless --binary is set]
    #[arg(long = "target", value_name = "TRIPLE")]
    targets: Vec<String>,
    /// Build only the agent-only binaries
    #[arg(long)]
    agents_only: bool,
    /// Package an existing binary. Use TRIPLE-agent=PATH for an agent-only binary
    #[arg(long = "binary", value_name = "TRIPLE=PATH", value_parser = binary)]
    binaries: Vec<(String, PathBuf)>,
    /// Output directory [default: `release-VERSION` in the target directory]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Fail unless the release is fit for publishing, instead of printing notes
    #[arg(long)]
    strict: bool,
}

impl Release {
    /// Builds and packages the release.
    ///
    /// # Errors
    /// If a tool is missing or fails, or there are full binaries but none runs on this machine.
    pub fn run(self, root: &Path) -> Result<()> {
        let Self { mut targets, agents_only, mut binaries, out, strict } = self;
        let host = compiler::host_target()?;
        let version = env!("CARGO_PKG_VERSION");
        if targets.is_empty() && binaries.is_empty() {
            targets.push(host.clone());
        }
        let mut full: Vec<&String> = binaries.iter().map(|(target, _)| target).collect();
        full.retain(|target| !target.ends_with(AGENT_SUFFIX));
        if !agents_only {
            full.extend(&targets);
        }
        ensure!(
            full.is_empty() || full.contains(&&host),
            "generating completions and man pages requires a full binary for the host platform"
        );
        if strict {
            preflight(root)?;
        }
        ui::build(root)?;
        if !agents_only {
            for target in &targets {
                binaries.push((target.clone(), dist::build_full(root, target)?));
            }
        }
        for target in &targets {
            binaries.push((format!("{target}{AGENT_SUFFIX}"), dist::build_agent(root, target)?));
        }

        let target_dir = metadata(root)?.target_directory;
        let share = target_dir.join("release-share");
        dist::remove_dir(&share)?;
        fs::create_dir_all(&share)?;
        // Agent-only binaries cannot generate completions or man pages.
        if let Some((_, program)) = binaries.iter().find(|(target, _)| *target == host) {
            write_share(program, &share)?;
        }
        fs::copy(root.join(ui::DIST).join("licenses.txt"), share.join("console-licenses.txt"))?;
        fs::copy(root.join(ui::DIST).join("index.html"), share.join("console.html"))?;
        let mut package = Command::new(root.join("packaging/package.py"));
        package.args(strict.then_some("--strict")).arg("--share").arg(share);
        package.arg("--out").arg(out.unwrap_or_else(|| target_dir.join(format!("release-{version}"))));
        for (triple, program) in &binaries {
            package.arg("--binary").arg(format!("{triple}={}", program.display()));
        }
        ensure!(
            package.status().context("failed to run packaging/package.py")?.success(),
            "packaging failed"
        );
        Ok(())
    }
}

/// Checks the address, the changelog and the keys before the slow builds.
fn preflight(root: &Path) -> Result<()> {
    ensure!(
        std::env::var_os("CORACLE_RELEASE_KEY").is_some_and(|key| !key.is_empty()),
        "--strict requires the public key in CORACLE_RELEASE_KEY"
    );
    let status = Command::new(root.join("packaging/preflight.py")).status();
    ensure!(status.context("failed to run packaging/preflight.py")?.success(), "the release checks failed");
    Ok(())
}

fn write_share(program: &Path, share: &Path) -> Result<()> {
    let printed = |command: &mut Command| {
        let output = command.output().with_context(|| format!("failed to run {}", program.display()))?;
        ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    };
    fs::create_dir_all(share.join("completions"))?;
    for shell in ["bash", "zsh", "fish"] {
        let script = printed(Command::new(program).args(["admin", "completion", shell]))?;
        fs::write(share.join(format!("completions/coracle.{shell}")), script)?;
    }
    printed(Command::new(program).args(["admin", "man"]).arg(share.join("man"))).map(drop)
}

fn binary(text: &str) -> Result<(String, PathBuf)> {
    let (triple, path) = text.split_once('=').context("expected TRIPLE=PATH")?;
    Ok((triple.to_owned(), fs::canonicalize(path).with_context(|| path.to_owned())?))
}
