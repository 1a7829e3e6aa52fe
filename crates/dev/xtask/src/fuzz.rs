//! Runs the targets of `fuzz/` with cargo-fuzz, one after another.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use coracle_hint::Message;

/// An input that takes more seconds than this is a finding.
const INPUT_SECONDS_MAX: u64 = 10;
/// How much longer an input may take without optimization.
const DEV_SLOWDOWN: u64 = 6;
/// The size limit of the process, which detects leaks. `fuzz/harness/src/lib.rs` limits the memory of each input.
const PROCESS_MIB_MAX: u64 = 1024;
/// The size limit of generated inputs, in bytes.
const INPUT_BYTES_MAX: u64 = 16 << 10;

/// The options of `cargo xtask fuzz`.
#[derive(clap::Args)]
pub struct Fuzz {
    /// Run only the targets whose names contain one of these strings [default: all]
    #[arg(value_name = "FILTER")]
    filters: Vec<String>,
    /// How long to run each target
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Build without optimization, which is quicker but tries fewer inputs
    #[arg(long)]
    dev: bool,
}

impl Fuzz {
    /// Runs every selected target, even after another one has a finding.
    ///
    /// # Errors
    /// If the build fails, or a target has a finding.
    pub fn run(&self, root: &Path) -> Result<()> {
        if !crate::installed("cargo-fuzz") {
            let message = Message::new("cargo-fuzz is not installed");
            return Err(message.hint("run `cargo install --locked cargo-fuzz`").into_error());
        }
        let targets = self.select(root)?;
        // Fuzzes the versions of the dependencies that Coracle is built with.
        fs::copy(root.join("Cargo.lock"), root.join("fuzz/Cargo.lock"))
            .context("failed to copy Cargo.lock")?;

        let mut failed = Vec::new();
        for target in &targets {
            let built = self.cargo_fuzz(root, "build", target).status().context("failed to run rustup")?;
            ensure!(built.success(), "failed to build fuzz target {target}");
            if !self.fuzz(root, target)? {
                failed.push(target.as_str());
            }
        }
        ensure!(failed.is_empty(), "these targets have findings in fuzz/artifacts: {}", failed.join(", "));
        println!("fuzz: no findings in {} targets", targets.len());
        Ok(())
    }

    fn select(&self, root: &Path) -> Result<Vec<String>> {
        let mut targets = Vec::new();
        for entry in
            fs::read_dir(root.join("fuzz/fuzz_targets")).context("failed to list the fuzz targets")?
        {
            targets.extend(entry?.path().file_stem().map(|name| name.to_string_lossy().into_owned()));
        }
        targets.sort();

        for filter in &self.filters {
            let is_known = targets.iter().any(|target| target.contains(filter));
            ensure!(is_known, "invalid filter {filter:?}: expected a part of {}", targets.join(", "));
        }
        if !self.filters.is_empty() {
            targets.retain(|target| self.filters.iter().any(|filter| target.contains(filter)));
        }
        Ok(targets)
    }

    /// Returns whether the target ran without a finding.
    fn fuzz(&self, root: &Path, target: &str) -> Result<bool> {
        // libFuzzer adds new inputs to the first directory, so the seeds stay unchanged.
        let generated = root.join("fuzz/generated").join(target);
        fs::create_dir_all(&generated)
            .with_context(|| format!("failed to create {}", generated.display()))?;
        let timeout = INPUT_SECONDS_MAX * if self.dev { DEV_SLOWDOWN } else { 1 };

        let mut command = self.cargo_fuzz(root, "run", target);
        command.arg(generated).arg(root.join("fuzz/corpus").join(target)).arg("--").args([
            format!("-max_total_time={}", self.seconds),
            format!("-timeout={timeout}"),
            format!("-rss_limit_mb={PROCESS_MIB_MAX}"),
            format!("-max_len={INPUT_BYTES_MAX}"),
        ]);
        let dictionary = format!("fuzz/dictionaries/{target}.dict");
        if root.join(&dictionary).is_file() {
            command.arg(format!("-dict={dictionary}"));
        }
        Ok(command.status().context("failed to run rustup")?.success())
    }

    fn cargo_fuzz(&self, root: &Path, action: &str, target: &str) -> Command {
        let mut command = Command::new("rustup");
        // The parsers are safe Rust, in which a sanitizer finds nothing.
        command.args(["run", "nightly", "cargo", "fuzz", action, "--sanitizer=none"]).current_dir(root);
        command.args(self.dev.then_some("--dev")).arg(target);
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_select_targets_and_must_match() -> Result<()> {
        let root = crate::root()?;
        let select = |filters: &[&str]| {
            let filters = filters.iter().map(|filter| (*filter).to_owned()).collect();
            Fuzz { filters, seconds: 1, dev: false }.select(&root)
        };
        assert_eq!(select(&["spin_", "jwt"])?, ["jwt", "spin_application", "spin_manifest"]);
        assert!(select(&[])?.len() > 3);
        assert!(select(&["jwt", "unknown"]).is_err());
        Ok(())
    }
}
