//! A directory of the previous format stays readable by the previous version while an upgrade can still fail.

use anyhow::{Result, ensure};
use coracle_test_support::tool;
use coracle_testkit::eventually;
use coracle_util::datadir::{self, FORMAT};

use super::{Signer, exec_coracle, reports, upgrade, version};
use crate::harness::{Cluster, failure, output};

#[tokio::test]
async fn directory_is_committed_only_after_the_trial() -> Result<()> {
    let Some(_) = tool("minisign") else { return Ok(()) };
    let cluster = Cluster::machines();
    let signer = Signer::new(cluster.path("signer"))?;
    let data = cluster.data("server-1");
    signer.install_public_key(&data)?;
    cluster.launch_server(&[]).stop();
    datadir::set_format(&data, FORMAT - 1)?;
    let release = signer.release(&version(1), FORMAT, &exec_coracle())?;

    output(&data, &upgrade(&["--local", "--from", &release, "--min-ready=10m", "--timeout=20m"]));
    let server = cluster.launch_server(&[]);
    reports(&cluster, "server-server-1", "Trying").await?;
    server.stop();
    ensure!(datadir::is_readable_by(&data, FORMAT - 1));

    // The installed binary takes over, and has no trial to pass.
    let _server = cluster.launch_server(&[]);
    let printed = failure(&data, &upgrade(&["--local", "--rollback", &version(0), "--restore-data"]));
    ensure!(printed.contains("is the installed binary"), "{printed}");
    eventually("the directory to be committed", || async {
        ensure!(datadir::format(&data)? == FORMAT);
        Ok(())
    })
    .await
}
