//! Machines that lose power, and with it what they had not synced. See `coracle_util::durable::simulation`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use coracle_util::durable::simulation::SimulatedDisk;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::Process;

/// For nodes whose guests sync files: a confined worker cannot record its syncs in the simulated disk's journal.
pub(crate) const WITHOUT_WORKERS: &str = "--workload-isolation=none";

/// A machine that runs on a simulated disk.
pub(crate) struct Machine {
    pub(crate) process: Process,
    disk: SimulatedDisk,
}

impl Machine {
    /// Boots the machine, which loses power by itself after `syncs_max` syncs.
    pub(crate) fn boot(data: &Path, mut command: Command, syncs_max: u64) -> Result<Self> {
        fs::create_dir_all(data)?;
        let disk = SimulatedDisk::power_on(&data.canonicalize()?)?;
        Ok(Self { process: Process::spawn(command.envs(disk.environment(syncs_max))), disk })
    }

    /// Kills the process, but leaves the disk as it is.
    pub(crate) fn halt(self) -> SimulatedDisk {
        self.disk
    }
}

/// Discards every unsynced change, or a random half of them.
pub(crate) fn cut_power(disk: SimulatedDisk, rng: &mut StdRng) -> Result<()> {
    let is_lucky = rng.random_bool(0.5);
    Ok(disk.cut_power(&mut || is_lucky && rng.random_bool(0.5))?)
}
