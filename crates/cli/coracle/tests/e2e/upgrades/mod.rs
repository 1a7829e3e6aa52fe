//! Tests of `coracle upgrade`. The release binaries are scripts that report a version and then either exec
//! the binary under test or misbehave.

mod faults;
mod migration;
mod object;
mod watchdog;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use coracle_images::Digest;
use coracle_test_support::tool;
use coracle_testkit::eventually;
use coracle_util::datadir::FORMAT;
use serde_json::Value;

use crate::harness::{Cluster, Process, coracle, coracle_binary, failure, get_ok, output};

const MACHINES: &str = "/apis/upgrade.coracle.dev/v1alpha1/machineupgrades";
const UPGRADES: &str = "/apis/upgrade.coracle.dev/v1alpha1/upgrades";
const POD: &str = "/api/v1/namespaces/default/pods/web";

/// A minisign key pair.
struct Signer(PathBuf);

impl Signer {
    fn new(directory: PathBuf) -> Result<Self> {
        fs::create_dir_all(&directory)?;
        let mut make = Command::new("minisign");
        ensure!(
            make.args(["-G", "-W", "-p", "pub", "-s", "key"])
                .current_dir(&directory)
                .output()?
                .status
                .success()
        );
        Ok(Self(directory))
    }

    fn install_public_key(&self, data: &Path) -> Result<()> {
        fs::create_dir_all(data)?;
        Ok(fs::copy(self.0.join("pub"), data.join("release.pub")).map(drop)?)
    }

    /// Builds a release whose binary declares data format `format` and runs `script`. Returns its directory.
    fn release(&self, version: &str, format: u32, script: &str) -> Result<String> {
        let stem = format!("coracle-{version}-{}-unknown-linux-gnu", std::env::consts::ARCH);
        let about = format!(r#"{{"version":"{version}","dataFormat":{format},"oldestReader":{format}}}"#);
        let program =
            format!("#!/bin/sh\nif [ \"$1\" = version ]; then echo '{about}'; exit; fi\n{script}\n");
        let mut archive = tar::Builder::new(flate2::write::GzEncoder::new(Vec::new(), Default::default()));
        let mut header = tar::Header::new_gnu();
        header.set_size(program.len() as u64);
        archive.append_data(&mut header, format!("{stem}/coracle"), program.as_bytes())?;
        let tarball = archive.into_inner()?.finish()?;
        let digest = Digest::of(&tarball).to_hex();
        let directory = self.0.join(&digest);
        fs::create_dir_all(&directory)?;
        fs::write(directory.join(format!("{stem}.tar.gz")), tarball)?;
        fs::write(directory.join("SHA256SUMS"), format!("{digest}  {stem}.tar.gz\n"))?;
        let mut sign = Command::new("minisign");
        sign.args(["-S", "-s", "../key", "-m", "SHA256SUMS", "-x", "SHA256SUMS.sig"]).current_dir(&directory);
        ensure!(sign.output()?.status.success());
        Ok(directory.display().to_string())
    }
}

/// A shell command that runs the binary under test.
fn exec_coracle() -> String {
    format!("exec '{}' \"$@\"", coracle_binary())
}

/// The version `ahead` minor versions after this one.
fn version(ahead: u32) -> String {
    if ahead == 0 {
        return env!("CARGO_PKG_VERSION").to_owned();
    }
    let minor: u32 = env!("CARGO_PKG_VERSION_MINOR").parse().unwrap();
    format!("{}.{}.0", env!("CARGO_PKG_VERSION_MAJOR"), minor + ahead)
}

fn upgrade<'a>(arguments: &[&'a str]) -> Vec<&'a str> {
    let mut all = [&["upgrade"], arguments].concat();
    for (flag, default) in [("--min-ready", "0s"), ("--wait", "2m")] {
        if !arguments.iter().any(|argument| argument.starts_with(flag)) {
            all.extend([flag, default]);
        }
    }
    all
}

/// Waits until a machine, such as `node-a`, reports `phase`. Returns its MachineUpgrade.
async fn reports(cluster: &Cluster, machine: &str, phase: &str) -> Result<Value> {
    cluster.until_object(&format!("{MACHINES}/{machine}"), |object| object["status"]["phase"] == phase).await
}

#[tokio::test]
async fn up_is_upgraded_with_its_node() -> Result<()> {
    let Some(_) = tool("minisign") else { return Ok(()) };
    let cluster = Cluster::machines();
    let signer = Signer::new(cluster.path("signer"))?;
    let data = cluster.data("server-1");
    signer.install_public_key(&data)?;
    let address = cluster.ip("server-1");
    let _up = Process::start(&mut coracle(
        &data,
        &["up", "--name=server-1", "--bind-address", &address, "--node-ip", &address],
    ));
    let pod = "{apiVersion: v1, kind: Pod, metadata: {name: web},
        spec: {containers: [{name: c, image: coracle.local/samples/hello,
            readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1}}]}}";
    cluster.apply_eventually(pod).await?;
    cluster.ready(POD).await?;
    reports(&cluster, "server-server-1", "Idle").await?;
    let new = version(1);

    // Under this release, the server works but the pod is never ready.
    let broken = signer.release(&new, FORMAT, &format!("ulimit -v 3000000; {}", exec_coracle()))?;
    let printed = failure(&data, &upgrade(&["--from", &broken, "--timeout=15s"]));
    ensure!(printed.contains("was rolled back") && printed.contains("is no longer ready"), "{printed}");

    let good = signer.release(&new, FORMAT, &exec_coracle())?;
    ensure!(output(&data, &upgrade(&["--from", &good])) == format!("server/server-1 runs {new}"));
    Ok(())
}

// Threat model: Upgrades
#[tokio::test]
async fn a_cluster_is_upgraded_in_waves_and_rolled_back() -> Result<()> {
    let Some(_) = tool("minisign") else { return Ok(()) };
    let cluster = Cluster::machines();
    let signer = Signer::new(cluster.path("signer"))?;
    let data = cluster.data("server-1");
    ["server-1", "a", "b"].into_iter().try_for_each(|name| signer.install_public_key(&cluster.data(name)))?;
    let _server = cluster.launch_server(&[]);
    let token = cluster.token();
    let _a = cluster.launch_agent("a", &token, &[]);
    let b = cluster.launch_agent("b", &token, &[]);
    for node in ["a", "b"] {
        cluster.ready(&format!("/api/v1/nodes/{node}")).await?;
        reports(&cluster, &format!("node-{node}"), "Idle").await?;
    }
    reports(&cluster, "server-server-1", "Idle").await?;
    let pod = "{apiVersion: v1, kind: Pod, metadata: {name: web},
        spec: {nodeName: a, containers: [{name: c, image: coracle.local/samples/hello,
            ports: [{containerPort: 8080, hostPort: 18080}], readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1}}]}}";
    cluster.apply_eventually(pod).await?;
    let pod = cluster.ready(POD).await?;
    let old = version(0);
    let new = version(1);

    let forged = Signer::new(cluster.path("forger"))?.release(&new, FORMAT, &exec_coracle())?;
    let printed = failure(&data, &upgrade(&["--from", &forged]));
    ensure!(printed.contains("server/server-1: SHA256SUMS is not signed by a key"), "{printed}");
    let good = signer.release(
        &new,
        FORMAT,
        &format!("echo $1 >> {}/started; {}", cluster.shell.home.display(), exec_coracle()),
    )?;
    ensure!(failure(&data, &upgrade(&["--from", &good, "--nodes-only"])).contains("servers first"));
    ensure!(
        output(&data, &upgrade(&["--from", &good, "--servers-only"]))
            == format!("server/server-1 runs {new}")
    );

    // The first node rolls back automatically, and the second is never upgraded.
    let printed =
        failure(&data, &upgrade(&["--from", &signer.release(&new, FORMAT, "exit 3")?, "--nodes-only"]));
    ensure!(printed.contains(&format!("node/a: {new} failed and was rolled back to {old}")), "{printed}");
    ensure!(!cluster.data("b").join("releases").exists());

    // Under this release, the agent works but the pod is never ready.
    let address = format!("{}:18080", cluster.ip("a"));
    eventually("the pod to respond", || get_ok(&address)).await?;
    let broken = signer.release(&new, FORMAT, &format!("ulimit -v 3000000; {}", exec_coracle()))?;
    let printed = failure(&data, &upgrade(&["--from", &broken, "--nodes-only", "--timeout=15s"]));
    ensure!(printed.contains("pod default/web is no longer ready"), "{printed}");
    ensure!(!cluster.data("b").join("releases").exists());

    // A node that does not respond delays no other node, and never installs a release that is withdrawn meanwhile.
    drop(b);
    ensure!(
        output(&data, &upgrade(&["--from", &good, "--nodes-only", "--nodes=b", "--wait=1s"]))
            .contains("updated later")
    );
    output(&data, &upgrade(&["--rollback", &new, "--nodes-only"]));
    let b = cluster.launch_agent("b", &token, &[]);
    ensure!(reports(&cluster, "node-b", "Idle").await?["spec"]["order"].is_null());
    ensure!(fs::read_to_string(cluster.path("started"))? == "server\n");

    cluster.ready("/api/v1/nodes/a").await?;
    let printed = output(&data, &upgrade(&["--from", &good]));
    ensure!(
        printed == format!("server/server-1 runs {new}\nnode/a runs {new}\nnode/b runs {new}"),
        "{printed}"
    );
    // The installed binary also launches the release after a reboot.
    drop(b);
    let _b = cluster.launch_agent("b", &token, &[]);
    ensure!(fs::read_to_string(cluster.path("started"))? == "server\nagent\nagent\nagent\n");

    let printed = output(&data, &upgrade(&["--rollback", &new, "--nodes", "a", "--nodes-only"]));
    ensure!(printed == format!("node/a runs {old}"), "{printed}");
    let printed = failure(&data, &upgrade(&["--rollback", &old, "--nodes", "a", "--nodes-only"]));
    let refusal = format!("node/a: failed to roll back: {old} is the installed binary");
    ensure!(printed.contains(&refusal) && printed.contains("hint: install the previous"), "{printed}");
    let is_back = |now: &Value| {
        let status = &now["status"];
        let container = &status["containerStatuses"][0];
        status["podIP"] == pod["status"]["podIP"]
            && container["restartCount"] != 0
            && container["ready"] == true
    };
    cluster.until_object(POD, is_back).await.map(drop)
}

// Threat model: Upgrades
#[tokio::test]
async fn standalone_machine_upgrades_from_file_and_restores_data() -> Result<()> {
    let Some(_) = tool("minisign") else { return Ok(()) };
    let cluster = Cluster::machines();
    let signer = Signer::new(cluster.path("signer"))?;
    let data = cluster.data("server-1");
    let _server = cluster.launch_server(&[]);
    cluster.apply_eventually("{apiVersion: v1, kind: ConfigMap, metadata: {name: kept}}").await?;
    let old = version(0);
    let new = version(1);
    let rejection = |release: &str, more: &[&str]| {
        failure(&data, &upgrade(&[&["--local", "--from", release], more].concat()))
    };

    let good = signer.release(&new, FORMAT + 1, &exec_coracle())?;
    // A published binary has a built-in key, which did not sign this release.
    let printed = rejection(&good, &[]);
    ensure!(
        printed.contains("no trusted release keys") || printed.contains("not signed by a key"),
        "{printed}"
    );
    signer.install_public_key(&data)?;
    ensure!(
        rejection(&signer.release(&version(2), FORMAT, &exec_coracle())?, &[])
            .contains("more than one minor version")
    );
    let changed = signer.release(&new, FORMAT, "exit 1")?;
    let name = format!("coracle-{new}-{}-unknown-linux-gnu.tar.gz", std::env::consts::ARCH);
    fs::copy(Path::new(&good).join(&name), Path::new(&changed).join(&name))?;
    ensure!(rejection(&changed, &[]).contains("does not match its digest"));

    // This release migrates the data and then hangs.
    let converted = format!("format={0}\noldest-reader={0}\n", FORMAT + 1);
    let script = format!("cd $CORACLE_DATA_DIR; printf '{converted}' > VERSION; rm -r store; exec sleep 600");
    let printed = rejection(&signer.release(&new, FORMAT + 1, &script)?, &["--timeout", "2s"]);
    ensure!(
        printed.contains(&format!("rolled back to {old}: the new binary did not become ready")),
        "{printed}"
    );
    let kept = "/api/v1/namespaces/default/configmaps/kept";
    cluster.until_object(kept, |_| true).await?;

    ensure!(output(&data, &upgrade(&["--local", "--from", &good])) == format!("this machine runs {new}"));
    fs::write(data.join("VERSION"), converted)?;
    cluster.apply_eventually("{apiVersion: v1, kind: ConfigMap, metadata: {name: lost}}").await?;
    ensure!(failure(&data, &upgrade(&["--local", "--rollback", &new])).contains("--restore-data"));
    let printed = output(&data, &upgrade(&["--local", "--rollback", &new, "--restore-data"]));
    ensure!(printed == format!("this machine runs {old}"), "{printed}");
    let is_unchanged = |list: &Value| list.to_string().contains("kept") && !list.to_string().contains("lost");
    cluster.until_object("/api/v1/namespaces/default/configmaps", is_unchanged).await.map(drop)
}
