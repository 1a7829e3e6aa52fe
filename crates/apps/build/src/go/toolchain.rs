//! Runs `go` for WASI, with the toolchain that the project selects and the user's settings.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_hint::{Message, WithHint as _};
use serde::Deserialize;

use crate::report;
use crate::tool::Tool;

/// The minor version of the Go release that the overlay is written for.
const SUPPORTED_MINOR: u32 = 27;
const INSTALL: &str = "install Go from https://go.dev/dl/";

/// The output of `go env`, except that `goroot` is a link.
#[derive(Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(super) struct Toolchain {
    pub(super) goroot: PathBuf,
    pub(super) gomodcache: PathBuf,
    gowork: String,
    goflags: String,
    goversion: String,
    #[serde(skip)]
    dir: PathBuf,
    #[serde(skip)]
    tags: Option<String>,
}

impl Toolchain {
    /// The result runs in `dir`, and is valid while `temporary` exists.
    pub(super) async fn find(dir: &Path, temporary: &Path, tags: Option<String>) -> Result<Self> {
        let query = ["env", "-json", "GOROOT", "GOMODCACHE", "GOWORK", "GOFLAGS", "GOVERSION"];
        let settings = Tool::new("go", dir, INSTALL).args(query).output().await?;
        let found: Self = serde_json::from_str(&settings).context("invalid output of `go env`")?;
        if let Some(warning) = check_version(&found.goversion)? {
            report::warning(warning);
        }
        ensure!(!found.goflags.contains("-overlay="), "invalid GOFLAGS: -overlay is not supported");
        // Go rejects overlays for its module cache, where downloaded toolchains are.
        let goroot = temporary.join("go");
        std::os::unix::fs::symlink(&found.goroot, &goroot).context("failed to link the Go installation")?;
        Ok(Self { goroot, dir: dir.to_owned(), tags, ..found })
    }

    pub(super) fn command(&self, name: &str) -> Tool {
        let mut go = Tool::new(self.goroot.join("bin/go"), &self.dir, INSTALL).args([name]);
        // With a revision stamp, every commit would produce a new module for the cluster to compile.
        go.command.env("GOFLAGS", format!("-buildvcs=false {}", self.goflags)).env("GOROOT", &self.goroot);
        go.command.envs([
            ("GOTOOLCHAIN", "local"),
            ("GOOS", "wasip1"),
            ("GOARCH", "wasm"),
            ("CGO_ENABLED", "0"),
        ]);
        // Otherwise, Go reports paths with the symbolic links in the working directory of the shell.
        go.command.env_remove("PWD");
        let tags = self.tags.as_ref().filter(|_| matches!(name, "build" | "list"));
        go.args(tags.map(|tags| format!("-tags={tags}")))
    }

    /// Returns the path of `go.work` or `go.mod`, and its content after `edits`. The file is not changed.
    pub(super) async fn edited_manifest(&self, edits: &[String]) -> Result<(PathBuf, String)> {
        let (command, path) = match self.gowork.as_str() {
            // Unlike GOMOD, this follows `-modfile`.
            "" | "off" => ("mod", self.command("list").args(["-m", "-f={{.GoMod}}"]).output().await?),
            path => ("work", path.to_owned()),
        };
        let path = path.trim_end();
        let content =
            self.command(command).args(["edit", "-print"]).args(edits).args([path]).output().await?;
        Ok((path.into(), content))
    }
}

/// Returns a warning for a newer release than the supported one, and fails for an older one.
fn check_version(version: &str) -> Result<Option<Message>> {
    let digits =
        version.split_once("go1.").and_then(|(_, rest)| rest.split(|c: char| !c.is_ascii_digit()).next());
    let minor = digits.and_then(|digits| digits.parse::<u32>().ok());
    let hint = format!("install Go 1.{SUPPORTED_MINOR}");
    ensure!(
        minor.is_none_or(|minor| minor >= SUPPORTED_MINOR),
        anyhow!("unsupported Go version {version}").hint(hint)
    );
    Ok((minor != Some(SUPPORTED_MINOR)).then(|| {
        let text = format!("Coracle's networking for Go is untested with {version}, and might not compile");
        Message::new(text).hint(hint)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_about_newer_releases_and_rejects_older_ones() {
        for suffix in [".3", "rc1", ".0 X:nodwarf5"] {
            assert_eq!(check_version(&format!("go1.{SUPPORTED_MINOR}{suffix}")).unwrap(), None);
        }
        for version in ["go1.99.1", "devel +abc"] {
            assert!(check_version(version).unwrap().unwrap().text.contains(version));
        }
        assert!(check_version("go1.26.8").is_err());
    }
}
