//! What earlier versions stored opens with all its contents, and is migrated to the current format.
//!
//! `packaging/record_fixture.py` records the directories in `fixtures`. They contain fixed addresses, so each test has
//! its own network.

mod contents;
mod power_cuts;
mod site;

use std::fs;

use anyhow::Result;
use coracle_util::datadir::FORMAT;

use self::site::{DEVICE, SERVER, Site, fixture_names, may_run};
use crate::harness::Process;

#[tokio::test]
async fn recorded_servers_and_devices_open() -> Result<()> {
    if !may_run("recorded_servers_and_devices_open") {
        return Ok(());
    }

    for name in fixture_names()? {
        let site = Site::unpack(&name)?;
        let recorded_format = site.format(DEVICE)?;
        let _broker = site.start_broker().await?;
        let _device = Process::try_start(&mut site.device_command())?;
        contents::check_device(&site).await?;
        assert_eq!(site.format(DEVICE)?, recorded_format, "an offline device must be able to roll back");

        let _server = Process::try_start(&mut site.server_command())?;
        assert_eq!(site.format(SERVER)?, FORMAT);
        contents::check_server(&site).await?;
        contents::check_reconnection(&site).await?;
    }
    Ok(())
}

#[tokio::test]
async fn recorded_backups_restore() -> Result<()> {
    if !may_run("recorded_backups_restore") {
        return Ok(());
    }

    for name in fixture_names()? {
        // Only the backup destination survives the loss of the server.
        let site = Site::unpack(&name)?;
        fs::rename(site.cluster.data(SERVER).join("backups"), site.cluster.path("backups"))?;
        site.restore("backup.tar.gz")?;
        fs::rename(site.cluster.path("backups"), site.cluster.data(SERVER).join("backups"))?;

        let _server = Process::try_start(&mut site.server_command())?;
        assert_eq!(site.format(SERVER)?, FORMAT);
        contents::check_restored_server(&site).await?;
    }
    Ok(())
}

#[test]
fn wasm_admission_policy_stops_the_migration() -> Result<()> {
    if !may_run("wasm_admission_policy_stops_the_migration") {
        return Ok(());
    }

    let site = Site::unpack("c4a5d6c0")?;
    site.restore("backup-with-policy.tar.gz")?;

    let mut server = Process::spawn(&mut site.server_command());
    assert!(!server.has_started()?);
    assert_eq!(server.wait().code(), Some(1));

    let output = server.final_output()?;
    for expected in ["WasmAdmissionPolicy", "keep-widgets", "hint: "] {
        assert!(output.contains(expected), "no {expected:?} in: {output}");
    }
    assert_eq!(site.format(SERVER)?, 2);
    Ok(())
}
