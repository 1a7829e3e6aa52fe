//! Tests of `coracle cluster` and of the `kind` drop-in, which start clusters as separate processes.

mod kind;
mod named;
mod run;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::ensure;
use coracle_testkit::eventually;
use rustix::process::{Pid, Signal, kill_process};

use crate::harness::{Shell, client_of, coracle_binary, expect_exit};

const HELLO: &str = concat!(env!("CORACLE_ROOT"), "/wasm-samples/prebuilt/hello.wasm");

/// A user's directories, with `coracle` and `kind` on `PATH`. Dropping it deletes the user's clusters.
struct User(tempfile::TempDir);

impl User {
    fn new() -> Self {
        let user = Self(tempfile::tempdir().unwrap());
        for dir in ["bin", "tmp"] {
            fs::create_dir(user.path(dir)).unwrap();
        }
        for name in ["bin/coracle", "bin/kind"] {
            symlink(coracle_binary(), user.path(name)).unwrap();
        }
        user
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn shell(&self, script: &str) -> Command {
        let mut command = Shell::new(self.0.path(), &self.path("kubeconfig")).script(script);
        command
            .env("TMPDIR", self.path("tmp"))
            .env("XDG_STATE_HOME", self.path("state"))
            .stdin(Stdio::null());
        command
    }

    /// Runs a script that must exit with `code`. Returns its standard output and standard error.
    fn expect(&self, code: i32, script: &str) -> (String, String) {
        expect_exit(code, &mut self.shell(script))
    }

    fn run(&self, script: &str) -> String {
        self.expect(0, script).0
    }

    fn temporary_files(&self) -> Vec<PathBuf> {
        fs::read_dir(self.path("tmp")).unwrap().map(|entry| entry.unwrap().path()).collect()
    }

    async fn client(&self) -> kube::Client {
        client_of(self.0.path()).await
    }

    /// Kills a named cluster, and waits until that is noticed.
    async fn kill(&self, name: &str) {
        let pid = self.read(&format!("state/coracle/clusters/{name}/lock"));
        kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
        let is_stopped = || async {
            let clusters = self.run("coracle cluster list");
            ensure!(clusters.lines().any(|line| line.starts_with(name) && line.contains("Stopped")));
            Ok(())
        };
        eventually("the cluster to exit", is_stopped).await.unwrap();
    }
}

impl Drop for User {
    fn drop(&mut self) {
        let _ = self.shell("coracle cluster delete $(ls state/coracle/clusters)").output();
    }
}
