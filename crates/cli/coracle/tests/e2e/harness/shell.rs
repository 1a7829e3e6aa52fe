//! Runs scripts and tools as a user with a temporary home directory, a kubeconfig, and `coracle` on `PATH`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, anyhow, ensure};
use coracle_test_support::{home_variables, isolated};
use coracle_testkit::eventually;

use super::{coracle_binary, try_stdout};

pub(crate) struct Shell {
    /// Also the working directory. Its subdirectory `bin` takes precedence in `PATH`.
    pub(crate) home: PathBuf,
    /// Whether scripts run in `bash -euo pipefail` instead of `sh -e`.
    pub(crate) is_strict: bool,
    /// Whether commands inherit the test's environment, such as its proxy settings.
    pub(crate) inherits_environment: bool,
    variables: Vec<(&'static str, OsString)>,
}

impl Shell {
    pub(crate) fn new(home: &Path, kubeconfig: &Path) -> Self {
        let binaries = Path::new(coracle_binary()).parent().unwrap();
        let path =
            format!("{}/bin:{}:{}", home.display(), binaries.display(), std::env::var("PATH").unwrap());
        let variables = vec![("PATH", path.into()), ("KUBECONFIG", kubeconfig.into())];
        Self { home: home.to_owned(), is_strict: false, inherits_environment: true, variables }
    }

    pub(crate) fn export(&mut self, name: &'static str, value: impl Into<OsString>) {
        self.variables.push((name, value.into()));
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.home.join(name)
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).unwrap();
    }

    /// Runs a script that must succeed, and returns its trimmed stdout.
    pub(crate) fn sh(&self, script: &str) -> String {
        self.try_sh(script).unwrap()
    }

    /// Runs a script and returns its trimmed stdout, or an error with its stderr.
    pub(crate) fn try_sh(&self, script: &str) -> Result<String> {
        let printed = try_stdout(&mut self.script(script)).map_err(|error| anyhow!("{script}: {error}"))?;
        Ok(printed.trim().to_owned())
    }

    /// Repeats a script until it succeeds and its stdout contains `expected`. Returns that stdout.
    pub(crate) async fn until(&self, script: &str, expected: &str) -> String {
        let check = || async {
            let output = self.try_sh(script)?;
            ensure!(output.contains(expected), "expected {expected:?} in: {output}");
            Ok(output)
        };
        eventually(script, check).await.unwrap()
    }

    pub(crate) fn kubectl_apply(&self, manifest: &str) {
        // kubectl 1.32 parses input that starts with a brace as JSON.
        self.write("manifest.yaml", &format!("---\n{manifest}"));
        self.sh("kubectl apply -f manifest.yaml");
    }

    /// Returns a command that runs a script up to its first failure.
    pub(crate) fn script(&self, script: &str) -> Command {
        let interpreter: &[&str] = if self.is_strict { &["bash", "-euo", "pipefail"] } else { &["sh", "-e"] };
        self.command(interpreter[0], &[&interpreter[1..], &["-c", script]].concat())
    }

    /// Returns a kubectl command with space-separated arguments.
    pub(crate) fn kubectl(&self, line: &str) -> Command {
        self.command("kubectl", &line.split(' ').collect::<Vec<_>>())
    }

    pub(crate) fn command(&self, program: &str, arguments: &[&str]) -> Command {
        let mut command = isolated(program);
        if !self.inherits_environment {
            command.env_clear();
        }
        command.args(arguments).current_dir(&self.home).envs(home_variables(&self.home));
        command.envs(self.variables.iter().cloned());
        command
    }
}
