//! A server on the host's loopback interface, and a virtual machine that joins it as the node `device`.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_test_support::{cache_variables, tool};

use super::machine::{HOST, Machine, STEP_TIMEOUT};
use crate::harness::{Cluster, Process, retry_within};

/// Deploys to the device. The application's name and source follow.
pub(super) const DEPLOY: &str =
    "coracle deploy --each-node coracle.dev/device=true --health-timeout 5m --timeout 20m --name";
/// Upgrades the device to the release that [`Site::write_release`] has written.
pub(super) const UPGRADE: &str =
    "coracle upgrade --from release --nodes-only --min-ready 15s --timeout 10m --wait 20m";

pub(super) struct Site {
    pub(super) machine: Machine,
    /// The agent's flags that select the cluster.
    join_flags: String,
    _server: Process,
    pub(super) cluster: Cluster,
}

impl Site {
    /// Starts the server, but not the machine. Returns `None` if the test must be skipped.
    pub(super) fn new() -> Option<Self> {
        tool("kubectl")?;
        tool("minisign")?;
        let machine = Machine::new()?;
        let mut cluster = Cluster::machines();
        let server = cluster.launch_server(&[
            "--bind-address=127.0.0.1",
            "--port=0",
            "--peer-port=0",
            "--tls-san",
            HOST,
        ]);
        let url = cluster.url_of(0).replace("127.0.0.1", HOST);
        let join_flags = format!("--server {url} --token {}", cluster.device_token(&[]));

        let shell = &mut cluster.shell;
        shell.export("DEVICE_FILES", machine.files());
        shell.export("no_proxy", "*");
        for (name, value) in cache_variables() {
            shell.export(name, value);
        }
        shell.sh("minisign -G -W -p \"$DEVICE_FILES/data/release.pub\" -s release.key");
        Some(Self { machine, join_flags, _server: server, cluster })
    }

    /// Boots the machine with further agent `flags`, and waits until its node is Ready.
    pub(super) fn join(&mut self, flags: &str) -> Result<()> {
        let flags =
            format!("{} --node-ip 10.0.2.15 --autonomous --require-confinement {flags}", self.join_flags);
        std::fs::write(self.machine.files().join("flags"), flags)?;
        self.machine.install()?;
        self.until("kubectl wait --for condition=Ready node/device", "");
        Ok(())
    }

    /// Repeats a script on the host until it succeeds and prints `expected`.
    pub(super) fn until(&self, script: &str, expected: &str) {
        retry_within(STEP_TIMEOUT, Duration::from_secs(1), script, &mut || {
            let printed = self.cluster.try_sh(script)?;
            ensure!(printed.contains(expected), "expected {expected:?} in: {printed}");
            Ok(())
        });
    }

    /// Waits until the device has confirmed the trial of its current order.
    pub(super) fn wait_for_confirmation(&self) {
        let phase = "kubectl get machineupgrades node-device \
                     -o 'go-template={{if eq .status.order .spec.order.id}}{{.status.phase}}{{end}}'";
        self.until(phase, "Done");
    }

    /// Writes a signed release of the same version, whose binary ends with a line that names `build`. Returns the
    /// size of its tarball in bytes.
    pub(super) fn write_release(&self, build: u64) -> Result<u64> {
        let stem = format!("coracle-{}-aarch64-unknown-linux-gnu-agent", env!("CARGO_PKG_VERSION"));
        let size = self.cluster.try_sh(&format!(
            "rm -rf release
             mkdir -p release/{stem}
             cd release
             cp \"$DEVICE_FILES/coracle\" {stem}
             echo 'build {build}.' >> {stem}/coracle
             tar -c {stem} | gzip -1 > {stem}.tar.gz
             rm -r {stem}
             sha256sum {stem}.tar.gz > SHA256SUMS
             minisign -S -s ../release.key -m SHA256SUMS -x SHA256SUMS.sig > /dev/null
             wc -c < {stem}.tar.gz"
        ))?;
        size.parse().context("invalid tarball size")
    }

    /// Waits until a process whose command line contains `name` runs the binary of `build`.
    pub(super) fn wait_for_build(&self, name: &str, build: u64) -> Result<()> {
        self.machine.run(&format!(
            "while :; do
                 for process in $(grep -l '{name}' /proc/[0-9]*/cmdline); do
                     if tail -c 32 ${{process%cmdline}}exe | strings | grep -qF 'build {build}.'; then exit 0; fi
                 done
                 usleep 200000
             done"
        ))?;
        Ok(())
    }
}
