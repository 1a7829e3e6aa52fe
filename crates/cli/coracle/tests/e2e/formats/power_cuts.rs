//! Cuts the power while a server and a device migrate the data of c4a5d6c0, which needs the most changes.
//!
//! A normal run interrupts one migration repeatedly, each time after more syncs. With `CORACLE_FULL_SWEEP`, each sync
//! interrupts a migration of a new copy.

use anyhow::{Context as _, Result, bail, ensure};
use coracle_util::datadir::FORMAT;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::contents;
use super::site::{DEVICE, SERVER, Site, may_run};
use crate::harness::{Machine, Process, WITHOUT_WORKERS, cut_power, is_full_sweep, retry};

/// How many more syncs each boot of a normal run gets than the last.
const SYNCS_STEP: usize = 12;
/// More syncs than a machine makes until it has migrated.
const SYNCS_MAX: u64 = 500;

#[tokio::test]
async fn migration_survives_power_cuts() -> Result<()> {
    if !may_run("power_cuts::migration_survives_power_cuts") {
        return Ok(());
    }

    let site = Site::unpack("c4a5d6c0")?;
    let check_server = async || -> Result<()> {
        let _server = Process::try_start(&mut site.server_command())?;
        assert_eq!(site.format(SERVER)?, FORMAT);
        contents::check_server(&site).await
    };
    sweep(&site, SERVER, boot_server, check_server).await?;

    // A device finishes its migration only while it is connected.
    let _server = Process::try_start(&mut site.server_command())?;
    let check_device = async || -> Result<()> {
        let _broker = site.start_broker().await?;
        let _device = Process::try_start(&mut site.device_command())?;
        contents::check_device(&site).await?;
        contents::check_reconnection(&site).await
    };
    sweep(&site, DEVICE, boot_device, check_device).await
}

/// A machine that has either lost power or migrated.
struct Boot {
    machine: Machine,
    has_migrated: bool,
}

/// Cuts the power of the machine `name` later and later, until it has migrated before the cut.
async fn sweep(
    site: &Site,
    name: &str,
    boot: fn(&Site, u64) -> Result<Boot>,
    check: impl AsyncFn() -> Result<()>,
) -> Result<()> {
    let mut rng = StdRng::seed_from_u64(0);
    let step = if is_full_sweep() { 1 } else { SYNCS_STEP };

    for syncs_max in (0..SYNCS_MAX).step_by(step).skip(1) {
        eprintln!("cutting the power of the {name} after {syncs_max} syncs");
        let Boot { machine, has_migrated } = boot(site, syncs_max)?;
        cut_power(machine.halt(), &mut rng)?;

        if has_migrated {
            return check().await;
        }
        if is_full_sweep() {
            check().await.context(syncs_max)?;
            site.reset(name)?;
        }
    }
    bail!("the {name} did not migrate within {SYNCS_MAX} syncs")
}

fn boot_server(site: &Site, syncs_max: u64) -> Result<Boot> {
    let mut command = site.server_command();
    command.arg(WITHOUT_WORKERS);
    let mut machine = Machine::boot(&site.cluster.data(SERVER), command, syncs_max)?;

    let has_migrated = machine.process.has_started()?;
    if !has_migrated {
        expect_power_loss(&mut machine)?;
    }
    Ok(Boot { machine, has_migrated })
}

fn boot_device(site: &Site, syncs_max: u64) -> Result<Boot> {
    let mut command = site.device_command();
    command.arg(WITHOUT_WORKERS);
    let mut machine = Machine::boot(&site.cluster.data(DEVICE), command, syncs_max)?;

    let has_migrated = retry("the device to migrate or to lose power", || {
        if machine.process.child.try_wait()?.is_some() {
            return Ok(false);
        }
        ensure!(site.format(DEVICE)? == FORMAT);
        Ok(true)
    });
    if !has_migrated {
        expect_power_loss(&mut machine)?;
    }
    Ok(Boot { machine, has_migrated })
}

/// Checks that the machine was killed by its disk, and did not exit with an error.
fn expect_power_loss(machine: &mut Machine) -> Result<()> {
    let status = machine.process.wait();
    ensure!(status.code().is_none(), "{status}: {}", machine.process.output());
    Ok(())
}
