//! A cluster in one `coracle up` process.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use coracle_test_support::{cache_variables, tool};
use serde_json::Value;
use tempfile::TempDir;

use super::{Process, Shell, coracle, coracle_binary};

/// The flag that gives an ephemeral cluster worker processes, on systems that support them.
pub(crate) const WITH_WORKERS: &str =
    if cfg!(target_os = "linux") { "--workload-isolation=process" } else { "--workload-isolation=none" };

/// A running cluster. It dereferences to its administrator's [`Shell`].
pub(crate) struct Cluster {
    #[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only Linux tests read it"))]
    pub(crate) process: Process,
    pub(crate) shell: Shell,
    pub(crate) data: PathBuf,
    /// What `-o json` printed, or null without that flag.
    pub(crate) ready: Value,
    _home: TempDir,
}

impl Cluster {
    /// Starts the command that `up` builds for a new home directory, and waits until the cluster is ready.
    pub(crate) fn start(up: &dyn Fn(&Path) -> Command) -> Self {
        let home = tempfile::tempdir().unwrap();
        let process = Process::start(&mut up(home.path()));
        let line = process.ready_line().unwrap().unwrap();
        let ready: Value = serde_json::from_str(&line).unwrap_or_default();
        let kubeconfig =
            Path::new(ready["kubeconfig"].as_str().or(line.strip_prefix("kubeconfig: ")).unwrap());
        let shell = Shell::new(home.path(), kubeconfig);
        let data = kubeconfig.parent().unwrap().to_owned();
        Self { process, shell, data, ready, _home: home }
    }

    /// Starts a [`local_cluster`], as on a developer's machine. Returns `None` if curl or kubectl is missing.
    pub(crate) fn local(flags: &[&str], variables: &[(&str, &str)]) -> Option<Self> {
        let _ = (tool("curl")?, tool("kubectl")?);
        let mut cluster = Self::start(&|home| {
            let mut up = local_cluster(&home.join("data"), flags);
            up.envs(variables.iter().copied());
            up
        });
        cluster.shell.export("CORACLE_DATA_DIR", &cluster.data);
        cluster.shell.export("no_proxy", "*");
        Some(cluster)
    }
}

impl Deref for Cluster {
    type Target = Shell;

    fn deref(&self) -> &Shell {
        &self.shell
    }
}

/// Returns the command for a persistent cluster on `127.0.0.1` with free ports.
pub(crate) fn local_cluster(data: &Path, flags: &[&str]) -> Command {
    let up = ["up", "--port", "0", "--gateway-http-port", "0", "--gateway-https-port", "0"];
    coracle(data, &[&up[..], flags].concat())
}

/// Returns the command for an ephemeral cluster whose files are below `dir`, even if it is killed.
pub(crate) fn ephemeral_cluster(dir: &Path, flags: &[&str]) -> Command {
    let up = ["up", "--ephemeral", "--port=0", "--node-ip=auto", "--exit-with-stdin", "-ojson"];
    let mut command = coracle(dir, &[&up[..], flags].concat());
    command.env("TMPDIR", dir).stdin(Stdio::piped());
    command
}

/// Returns a builder of the public test library for the built binary.
pub(crate) fn testkit_cluster() -> coracle_testkit::Builder {
    let builder = coracle_testkit::Cluster::start().program(coracle_binary());
    cache_variables().into_iter().fold(builder, |builder, (name, value)| builder.env(name, value))
}
