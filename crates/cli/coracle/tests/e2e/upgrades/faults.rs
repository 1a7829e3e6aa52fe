//! Upgrades with a full disk, an unwritable state, and corrupt files.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use coracle_test_support::{skip, tool};
use coracle_util::datadir::FORMAT;
use coracle_util::disk_reserve::Unreserved;

use super::{Signer, UPGRADES, exec_coracle, reports, upgrade, version};
use crate::harness::{Cluster, Process, failure, output, wrap};

#[tokio::test]
async fn a_node_without_space_delays_no_other_and_upgrades_later() -> Result<()> {
    let (Some(_), Some(unshare), Some(_)) = (tool("minisign"), tool("unshare"), tool("mount")) else {
        return Ok(());
    };
    if !Command::new(&unshare).args(["-Urm", "true"]).status()?.success() {
        skip("unshare", "this user cannot create mount namespaces");
        return Ok(());
    }
    let cluster = Cluster::machines();
    let signer = Signer::new(cluster.path("signer"))?;
    ["server-1", "a", "b"].into_iter().try_for_each(|name| signer.install_public_key(&cluster.data(name)))?;
    let _server = cluster.launch_server(&[]);
    let token = cluster.token();
    let _b = cluster.launch_agent("b", &token, &[]);

    let mount = r#"mount -t tmpfs -o size=32m,mode=700 none "$CORACLE_DATA_DIR" && exec "$@""#;
    let mut small = wrap(&["unshare", "-Urm", "sh", "-c", mount, "sh"], &cluster.agent_command("a", &[]));
    let a = Process::start(small.args(["--server", &cluster.url(), "--token", &token]));
    let disk =
        PathBuf::from(format!("/proc/{}/root{}", a.pid().as_raw_nonzero(), cluster.data("a").display()));
    signer.install_public_key(&disk)?;
    for machine in ["server-server-1", "node-a", "node-b"] {
        reports(&cluster, machine, "Idle").await?;
    }

    // The tarball fits, but the binary would use the reserve.
    let new = version(1);
    let release = signer.release(&new, FORMAT, &format!("{}\n{}", exec_coracle(), "#".repeat(4 << 20)))?;
    fill(&disk, "filler", 2 << 20)?;
    let printed = output(&cluster.data("server-1"), &upgrade(&["--from", &release]));
    ensure!(printed.contains(&format!("node/b runs {new}")), "{printed}");
    ensure!(printed.contains("node/a will be updated when its disk allows it"), "{printed}");
    ensure!(fs::read_dir(disk.join("releases"))?.count() == 0);

    fs::remove_file(disk.join("filler"))?;
    cluster.until_object(UPGRADES, |list| list["items"][0]["status"]["phase"] == "Complete").await?;
    ensure!(reports(&cluster, "node-a", "Done").await?["status"]["version"] == new);

    // This release is small, but needs a backup of data that does not fit twice.
    fs::write(disk.join("images/ballast"), vec![0; 4 << 20])?;
    fill(&disk, "filler", 2 << 20)?;
    let before = fs::read_dir(disk.join("releases"))?.count();
    let migrating = signer.release(&new, FORMAT + 1, &exec_coracle())?;
    let printed = failure(&disk, &upgrade(&["--local", "--from", &migrating]));
    ensure!(printed.contains("backup") && printed.contains("not enough disk space"), "{printed}");
    ensure!(fs::read_dir(disk.join("releases"))?.count() == before);
    Ok(())
}

/// Writes a file that leaves `left` bytes in addition to the reserve.
fn fill(disk: &Path, name: &str, left: u64) -> Result<()> {
    let bytes = Unreserved::at(disk)?.bytes - left;
    Ok(fs::write(disk.join(name), vec![0; bytes.try_into()?])?)
}

#[tokio::test]
async fn the_current_version_starts_with_a_corrupt_or_unwritable_state() -> Result<()> {
    let Some(_) = tool("minisign") else { return Ok(()) };
    let cluster = Cluster::machines();
    let signer = Signer::new(cluster.path("signer"))?;
    let data = cluster.data("server-1");
    let releases = data.join("releases");
    signer.install_public_key(&data)?;
    let server = cluster.launch_server(&[]);
    reports(&cluster, "server-server-1", "Idle").await?;
    let new = version(1);
    output(&data, &upgrade(&["--local", "--from", &signer.release(&new, FORMAT, &exec_coracle())?]));
    ensure!(server.stop().success());

    // The staged release cannot be tried, and the corrupt file cannot be replaced.
    let untried = signer.release(&new, FORMAT, &format!("touch '{}'", cluster.path("tried").display()))?;
    output(&data, &upgrade(&["--local", "--from", &untried]));
    fs::write(releases.join("state.json"), "{}")?;
    fs::set_permissions(&releases, Permissions::from_mode(0o500))?;
    let server = cluster.launch_server(&[]);
    let reports_corruption = async |version: &str, text: &str| {
        let is_reported = |object: &serde_json::Value| {
            let status = &object["status"];
            status["version"] == version
                && status["warning"].as_str().is_some_and(|warning| warning.contains(text))
        };
        cluster.until_object(&format!("{}/server-server-1", super::MACHINES), is_reported).await
    };
    let reported = reports_corruption(&new, "recovered it from the other copy").await;
    fs::set_permissions(&releases, Permissions::from_mode(0o700))?;
    reported?;
    ensure!(!cluster.path("tried").exists() && server.stop().success());

    fs::write(releases.join("state-copy.json"), "")?;
    let _server = cluster.launch_server(&[]);
    reports_corruption(&version(0), "returning to the installed binary").await.map(drop)
}
