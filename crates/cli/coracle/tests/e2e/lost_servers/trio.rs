//! Three servers as processes on dedicated loopback addresses.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use serde_json::{Value, json};

use crate::harness::{Cluster, Process, coracle, output, send_json, try_client_of, wrap};

/// Timeout for one API request, after which it is repeated.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Servers are numbered from 1; a fourth can join.
pub(super) struct Trio {
    servers: [Option<Process>; 5],
    cluster: Cluster,
    pub(super) token: String,
}

impl Trio {
    /// Reserves directories and addresses without starting a server.
    pub(super) fn empty() -> Self {
        Self { servers: Default::default(), cluster: Cluster::machines(), token: String::new() }
    }

    pub(super) fn new() -> Result<Self> {
        let mut trio = Self::empty();
        trio.start(1, &[])?;
        trio.grow()?;
        Ok(trio)
    }

    /// Adds servers 2 and 3 to server 1.
    pub(super) fn grow(&mut self) -> Result<()> {
        self.token = self.run(1, &["join-token", "create"]);
        self.join(2, 1)?;
        self.join(3, 1)
    }

    pub(super) fn ip(&self, n: usize) -> String {
        self.cluster.ip(&format!("m{n}"))
    }

    pub(super) fn data(&self, n: usize) -> PathBuf {
        self.cluster.data(&format!("m{n}"))
    }

    /// Runs a command on server `n` and returns its output.
    pub(super) fn run(&self, n: usize, arguments: &[&str]) -> String {
        output(&self.data(n), arguments)
    }

    /// Replaces the process of server `n`, without waiting for the new one.
    pub(super) fn spawn(&mut self, n: usize, command: &Command) {
        self.kill(n);
        // With SIGXFSZ ignored, a file size limit acts like a full disk.
        let mut command = wrap(&["sh", "-c", "trap '' XFSZ; exec \"$@\"", "sh"], command);
        self.servers[n] = Some(Process::spawn(&mut command));
    }

    /// Starts server `n` without waiting for it.
    pub(super) fn launch(&mut self, n: usize, more: &[&str]) {
        let command = self.cluster.server_command(&format!("m{n}"), &[&["--no-console"], more].concat());
        self.spawn(n, &command);
    }

    pub(super) fn start(&mut self, n: usize, more: &[&str]) -> Result<()> {
        self.launch(n, more);
        ensure!(self.process(n).has_started()?, "m{n} failed to start: {}", self.log(n));
        Ok(())
    }

    pub(super) fn join(&mut self, n: usize, through: usize) -> Result<()> {
        let url = format!("https://{}:6443", self.ip(through));
        let token = self.token.clone();
        self.start(n, &["--join", &url, "--token", &token])
    }

    pub(super) fn process(&self, n: usize) -> &Process {
        self.servers[n].as_ref().expect("the server should have been started")
    }

    pub(super) fn kill(&mut self, n: usize) {
        self.servers[n] = None;
    }

    /// Stops server `n` gracefully, which brings its state file up to date.
    pub(super) fn stop(&mut self, n: usize) {
        assert!(self.servers[n].take().unwrap().stop().success());
    }

    /// Waits until server `n` has failed with `text` in its output.
    pub(super) fn failed(&mut self, n: usize, text: &str) -> Result<()> {
        self.process(n).wait_for_output(text)?;
        ensure!(self.servers[n].as_mut().context("not running")?.wait().code() == Some(1));
        Ok(())
    }

    pub(super) fn log(&self, n: usize) -> String {
        self.process(n).output()
    }

    /// Sends one request to server `n`.
    pub(super) async fn send(
        &self,
        n: usize,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Result<(u16, String)> {
        let client = try_client_of(&self.data(n)).await?;
        tokio::time::timeout(REQUEST_TIMEOUT, send_json(&client, method, path, body)).await?
    }

    /// Repeats a request until its status is one of `codes`, and returns the body.
    pub(super) async fn until(
        &self,
        n: usize,
        (method, path, body): (&str, &str, &Value),
        codes: &[u16],
    ) -> Result<String> {
        eventually(path, || async {
            let (code, text) = self.send(n, method, path, body).await?;
            ensure!(codes.contains(&code), "m{n}: {code} {text}");
            Ok(text)
        })
        .await
    }

    /// Creates a ConfigMap through server `n`.
    pub(super) async fn write(&self, n: usize, name: &str, value: &str) -> Result<()> {
        let object = json!({"metadata": {"name": name}, "data": {"value": value}});
        self.until(n, ("POST", CONFIG_MAPS, &object), &[201, 409]).await.map(drop)
    }

    /// Reads the value of a ConfigMap through server `n`.
    pub(super) async fn read(&self, n: usize, name: &str) -> Result<String> {
        let text =
            self.until(n, ("GET", &format!("{CONFIG_MAPS}/{name}"), &Value::Null), &[200, 404]).await?;
        Ok(serde_json::from_str::<Value>(&text)?["data"]["value"].as_str().context(text)?.to_owned())
    }

    /// The rows of `coracle admin store member list` on server `n`: ID, role, name, address, health and lag.
    pub(super) fn members(&self, n: usize) -> Vec<Vec<String>> {
        let listed = coracle(&self.data(n), &["admin", "store", "member", "list"]).output().unwrap().stdout;
        let row = |line: &str| line.split_whitespace().map(str::to_owned).collect();
        String::from_utf8_lossy(&listed).lines().skip(1).map(row).collect()
    }

    /// The row of server `of` on server `n`.
    pub(super) fn member(&self, n: usize, of: usize) -> Result<Vec<String>> {
        self.members(n).into_iter().find(|row| row[2] == format!("m{of}")).context("no such member")
    }

    pub(super) async fn leader(&self) -> Result<usize> {
        eventually("a leader", || async {
            let row = self.members(2).into_iter().find(|row| row[1] == "leader").context("no leader")?;
            Ok(row[2].trim_start_matches('m').parse()?)
        })
        .await
    }
}
