//! Runs the programs of a toolchain and writes their inputs. Tools print to stderr, and are killed if the build is
//! canceled.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use coracle_hint::WithHint as _;
use tokio::process::Command;

/// One invocation of a program.
pub(crate) struct Tool {
    pub(crate) command: Command,
    name: String,
    /// How to install the program.
    hint: &'static str,
}

impl Tool {
    pub(crate) fn new(program: impl AsRef<OsStr>, dir: &Path, hint: &'static str) -> Self {
        let name = Path::new(&program).file_name().unwrap_or_default().to_string_lossy().into_owned();
        let mut command = Command::new(program);
        command.current_dir(dir).stdin(Stdio::null()).stdout(std::io::stderr()).kill_on_drop(true);
        Self { command, name, hint }
    }

    pub(crate) fn args(mut self, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Self {
        self.command.args(arguments);
        self
    }

    pub(crate) fn option(mut self, flag: &str, path: &Path) -> Self {
        self.command.arg(flag).arg(path);
        self
    }

    pub(crate) async fn run(self) -> Result<()> {
        self.wait().await.map(drop)
    }

    /// Runs the program and returns its standard output.
    pub(crate) async fn output(mut self) -> Result<String> {
        self.command.stdout(Stdio::piped());
        self.wait().await
    }

    async fn wait(self) -> Result<String> {
        let Self { mut command, name, hint } = self;
        let context = || format!("failed to run {name}");
        let child = match command.spawn() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                bail!(anyhow!("{name} is not installed or not on PATH").hint(hint))
            }
            spawned => spawned.with_context(context)?,
        };
        let output = child.wait_with_output().await.with_context(context)?;
        ensure!(output.status.success(), "{name} failed ({})", output.status);
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

/// Writes a generated file and returns its path.
pub(crate) fn generate(dir: &Path, name: &str, content: &str) -> Result<PathBuf> {
    let path = dir.join(name);
    std::fs::write(&path, content).with_context(|| format!("failed to write {}", path.display()))?;
    Ok(path)
}

/// Reads a text file of a project.
pub(crate) fn read(path: &Path) -> Result<String> {
    coracle_util::text::read(path).with_context(|| format!("failed to read {}", path.display()))
}

/// Reads a file that a project does not need to have.
pub(crate) fn read_optional(path: &Path) -> Result<Option<String>> {
    match coracle_util::text::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("failed to read {}", path.display())),
    }
}
