//! The `hostCommand` action: which executable of this machine runs in place of a container, and what the pod may
//! do with it. The container runtime executes it.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{env, fmt, io};

use coracle_hint::Hints;
use serde::Deserialize;

/// Runs an executable of this machine as the container, without a sandbox.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct HostCommand {
    /// The executable, and arguments that precede the container's. In loaded rules, the executable's path is
    /// absolute.
    pub command: Vec<String>,
    /// Arguments that follow the container's.
    #[serde(default)]
    pub extra_args: Vec<String>,
    /// Environment variables, which take precedence over all others.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// Directories of the container, other than its mounts, that are created and mapped.
    #[serde(default)]
    pub paths: Vec<String>,
    /// Whether the pod may run other executables (exec, exec probes and exec hooks) and write to standard input.
    #[serde(default)]
    pub allow_exec: bool,
    /// Whether the ServiceAccount's files can be read at their path in a Linux container.
    #[serde(default)]
    pub in_cluster_config: bool,
    /// The absolute path of the directory that contains the rules file.
    #[serde(skip)]
    pub rules_dir: PathBuf,
}

/// An invalid `hostCommand`.
#[derive(Debug, thiserror::Error)]
pub enum HostCommandError {
    /// `command` is empty.
    #[error("invalid hostCommand.command: expected an executable")]
    NoExecutable,
    /// The executable is a bare name that is not in `PATH`.
    #[error("failed to find {0:?} in PATH")]
    NotInPath(String, #[source] Hints),
    /// An entry of `paths` is not a normalized absolute path.
    #[error(
        "invalid hostCommand.paths entry {0:?}: expected a normalized absolute path, such as /var/run/app"
    )]
    Path(String),
    /// A name in `env` is empty or contains `=`.
    #[error("invalid hostCommand.env name {0:?}: expected a name without '='")]
    Variable(String),
    /// The working directory is unavailable.
    #[error("failed to resolve the directory of the rules file: {0}")]
    Directory(io::Error),
}

impl HostCommand {
    /// Validates the action and fixes its executable. A path is relative to `base_dir` and need not exist yet, since
    /// workflows often build after they have created the cluster. A bare name is looked up in this process's `PATH`.
    pub(crate) fn resolve(&mut self, base_dir: &Path) -> Result<(), HostCommandError> {
        if let Some(path) = self.paths.iter().find(|path| !is_normalized(path)) {
            return Err(HostCommandError::Path(path.clone()));
        }
        if let Some(name) = self.env.keys().find(|name| name.is_empty() || name.contains('=')) {
            return Err(HostCommandError::Variable(name.clone()));
        }
        let rules_dir = std::path::absolute(Path::new(".").join(base_dir));
        self.rules_dir = rules_dir.map_err(HostCommandError::Directory)?.components().collect();
        let name = self.command.first_mut().filter(|name| !name.is_empty());
        let name = name.ok_or(HostCommandError::NoExecutable)?;
        // Symbolic links are kept: the interpreter of a Python virtual environment is one.
        let executable = match name.contains('/') {
            true => self.rules_dir.join(&*name).components().collect(),
            false => find_in_path(name).ok_or_else(|| {
                let hint = format!("for a file next to the rules file, write ./{name}");
                HostCommandError::NotInPath(name.clone(), hint.into())
            })?,
        };
        *name = executable.to_string_lossy().into_owned();
        Ok(())
    }
}

/// Shows the executable.
impl fmt::Display for HostCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.command.first().map_or("", String::as_str))
    }
}

fn is_normalized(path: &str) -> bool {
    path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(|name| !matches!(name, "" | "." | "..")))
}

fn find_in_path(name: &str) -> Option<PathBuf> {
    let is_executable = |path: &PathBuf| {
        path.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
    };
    let directories = env::var_os("PATH")?;
    env::split_paths(&directories)
        .filter(|dir| dir.is_absolute())
        .map(|dir| dir.join(name))
        .find(is_executable)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn action(executable: &str) -> HostCommand {
        HostCommand { command: vec![executable.to_owned()], ..HostCommand::default() }
    }

    fn resolved(mut action: HostCommand) -> Result<String, HostCommandError> {
        action.resolve(Path::new("/project")).map(|()| action.to_string())
    }

    #[test]
    fn fixes_the_executable_when_the_rules_are_loaded() {
        assert_eq!(resolved(action("./bin/manager")).ok().as_deref(), Some("/project/bin/manager"));
        assert_eq!(resolved(action("/opt/manager")).ok().as_deref(), Some("/opt/manager"));
        assert!(resolved(action("sh")).is_ok_and(|path| path.starts_with('/') && path.ends_with("/sh")));
        assert!(matches!(resolved(action("no-such-executable")), Err(HostCommandError::NotInPath(..))));
        assert!(matches!(resolved(HostCommand::default()), Err(HostCommandError::NoExecutable)));
    }

    #[test]
    fn rejects_invalid_paths_and_variables() {
        for path in ["", "/", "data", "/data/", "/a/../b"] {
            let action = HostCommand { paths: vec![path.to_owned()], ..action("/bin/sh") };
            assert!(matches!(resolved(action), Err(HostCommandError::Path(_))), "{path}");
        }
        let action = HostCommand { env: [("A=B".to_owned(), String::new())].into(), ..action("/bin/sh") };
        assert!(matches!(resolved(action), Err(HostCommandError::Variable(_))));
    }
}
