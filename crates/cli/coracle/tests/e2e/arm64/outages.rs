//! Cuts the virtual machine's power during pulls, updates, upgrades and outbox writes.
//!
//! `CORACLE_POWER_CUTS` sets the number of cuts, and `CORACLE_SIM_SEED` seeds the choices. Where a cut lands also
//! depends on timing.

use std::time::Duration;

use anyhow::{Result, ensure};
use coracle_test_support::tool;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::readings::{Broker, Sensor};
use super::site::{DEPLOY, Site, UPGRADE};
use crate::harness::Process;

const SENSOR: &[u8] = include_bytes!("../../../../../../wasm-samples/tutorial/sensor.wasm");
const CUTS_DEFAULT: usize = 30;
/// The random bytes in each new image, which make its pull last long enough to interrupt.
const PADDING_BYTES: u64 = 8 << 20;
const RECEIVED_BYTES: &str = "/sys/class/net/eth0/statistics/rx_bytes";

/// The moments of the cuts, which repeat. The first four cover every kind of operation, for short runs.
const MOMENTS: [Moment; 9] = [
    Moment::OutboxWrite,
    Moment::ImageDownload,
    Moment::UpdateTrial,
    Moment::UpgradeTrial,
    Moment::OutboxDelivery,
    Moment::ImageUnpacking,
    Moment::UpdateStart,
    Moment::UpgradeDownload,
    Moment::UpgradeUnpacking,
];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Moment {
    OutboxWrite,
    /// The only moment at which the broker responds.
    OutboxDelivery,
    ImageDownload,
    ImageUnpacking,
    /// The new pod exists, and replaces the old one.
    UpdateStart,
    /// The new pod has started, but the device has not confirmed it.
    UpdateTrial,
    UpgradeDownload,
    UpgradeUnpacking,
    /// The new binary has started, but has not been confirmed.
    UpgradeTrial,
}

/// A command whose effect on the device is interrupted.
enum Operation {
    Deployment(Process),
    Upgrade(Process),
}

struct Sweep {
    sensor: Sensor,
    broker: Broker,
    site: Site,
    random: StdRng,
}

#[test]
fn device_boots_into_a_working_version_with_every_acknowledged_reading() -> Result<()> {
    let has_broker =
        ["mosquitto", "mosquitto_pub", "mosquitto_sub"].into_iter().all(|name| tool(name).is_some());
    let Some(site) = has_broker.then(Site::new).flatten() else { return Ok(()) };
    let cuts: usize = std::env::var("CORACLE_POWER_CUTS").map_or(Ok(CUTS_DEFAULT), |count| count.parse())?;
    let seed: u64 = std::env::var("CORACLE_SIM_SEED").map_or(Ok(0), |seed| seed.parse())?;

    let mut sweep = Sweep::start(site, seed)?;
    for (round, moment) in (1..).zip(MOMENTS.into_iter().cycle().take(cuts)) {
        eprintln!("seed {seed}, cut {round} of {cuts}: {moment:?}");
        sweep.cut_and_recover(round, moment)?;
    }
    eprintln!("all {} acknowledged readings arrived", sweep.sensor.acknowledged.len());
    Ok(())
}

/// Otherwise, the sweep could not detect a missing sync.
#[test]
fn cut_loses_unsynced_data() -> Result<()> {
    let Some(mut site) = Site::new() else { return Ok(()) };
    let machine = &mut site.machine;
    machine.install()?;
    // The long commit interval keeps the journal from flushing the disk.
    machine.run(
        "mount -o remount,commit=600 /disk
         cd /disk
         for file in synced page-cache disk-cache; do echo old | dd of=$file bs=4096 conv=sync,fsync; done",
    )?;
    machine.cut_power();

    machine.boot()?;
    machine.run(
        "mount -o remount,commit=600 /disk
         cd /disk
         echo new | dd of=synced bs=4096 conv=sync,notrunc,fsync
         echo new | dd of=page-cache bs=4096 conv=sync,notrunc
         echo new | dd of=disk-cache bs=4096 conv=sync,notrunc oflag=direct",
    )?;
    machine.cut_power();

    machine.boot()?;
    assert_eq!(machine.run("cd /disk; head -qn 1 synced page-cache disk-cache")?, "new\nold\nold");
    Ok(())
}

impl Sweep {
    fn start(mut site: Site, seed: u64) -> Result<Self> {
        let broker = Broker::start(&site)?;
        site.join("--compile-on-server --allow-host-path --device serial=/dev/hvc0")?;

        let url = &broker.url;
        site.cluster.write(
            "runtime-config.toml",
            &format!("[mqtt_outbox]\npath = '/data/outbox'\naddress = '{url}'\n"),
        );
        std::fs::write(site.cluster.path("sensor.wasm"), SENSOR)?;
        site.cluster.try_sh(&format!(
            "kubectl create secret generic outbox --from-file runtime-config.toml
             {DEPLOY} sensor sensor.wasm --type worker --device serial --host-path /disk/sensor \
               --runtime-config outbox --env MQTT_ADDRESS={url} --env MQTT_TOPIC=readings"
        ))?;

        let mut sweep = Self { sensor: Sensor::default(), broker, site, random: StdRng::seed_from_u64(seed) };
        sweep.sensor.connect(&sweep.site.machine)?;
        sweep.check_device()?;
        Ok(sweep)
    }

    fn cut_and_recover(&mut self, round: u64, moment: Moment) -> Result<()> {
        if moment != Moment::OutboxDelivery {
            self.broker.pause();
        }
        let mut operation = self.run_until(round, moment)?;
        self.site.machine.cut_power();
        if let Some(Operation::Deployment(command) | Operation::Upgrade(command)) = &mut operation {
            ensure!(command.child.try_wait()?.is_none(), "the operation ended before the cut");
        }
        self.sensor.disconnect();

        self.broker.resume();
        self.site.machine.boot()?;
        self.sensor.connect(&self.site.machine)?;
        self.check_device()?;

        match operation {
            None => return Ok(()),
            Some(Operation::Deployment(mut command)) => {
                ensure!(command.child.wait()?.success(), "the interrupted deployment failed");
            }
            Some(Operation::Upgrade(mut command)) => {
                // A cut during the trial rolls the upgrade back, and the command may not wait for an offline device.
                command.child.wait()?;
                self.check_device()?;
                self.site.cluster.try_sh(UPGRADE)?;
                self.site.wait_for_confirmation();
                self.site.wait_for_build("coracle-worker", round)?;
            }
        }
        self.check_device()
    }

    /// Starts an operation, and returns when it has reached `moment`.
    fn run_until(&mut self, round: u64, moment: Moment) -> Result<Option<Operation>> {
        let operation = match moment {
            Moment::OutboxWrite | Moment::OutboxDelivery => {
                let first = self.sensor.position();
                self.sensor.burst(1000)?;
                self.sensor.wait_for(first + self.random.random_range(10..100_u64))?;
                return Ok(None);
            }
            Moment::ImageDownload | Moment::ImageUnpacking => {
                self.write_padded_module()?;
                let end = self.download_target(PADDING_BYTES, moment == Moment::ImageUnpacking)?;
                let deployment = self.deploy(round);
                self.wait_for_download(end)?;
                deployment
            }
            Moment::UpdateStart => {
                let deployment = self.deploy(round);
                let rounds = "kubectl get pods -o 'jsonpath={.items[*].spec.containers[*].env}'";
                self.site.until(rounds, &format!("round-{round}."));
                deployment
            }
            Moment::UpdateTrial => {
                let logs = "find /disk/data -path '*sensor*' -name '*.log'";
                self.site.machine.run(&format!("{logs} > /tmp/logs"))?;
                let deployment = self.deploy(round);
                self.site
                    .machine
                    .run(&format!("until {logs} | grep -qvFf /tmp/logs; do usleep 100000; done"))?;
                deployment
            }
            Moment::UpgradeDownload | Moment::UpgradeUnpacking => {
                let bytes = self.site.write_release(round)?;
                let end = self.download_target(bytes, moment == Moment::UpgradeUnpacking)?;
                let upgrade = Operation::Upgrade(self.spawn(UPGRADE));
                self.wait_for_download(end)?;
                upgrade
            }
            Moment::UpgradeTrial => {
                self.site.write_release(round)?;
                let upgrade = Operation::Upgrade(self.spawn(UPGRADE));
                self.site.wait_for_build("require-confinement", round)?;
                upgrade
            }
        };

        // Each limit is shorter than the rest of the operation: 5 s for a pod's trial, and 15 s for a binary's.
        let delay_ms_max: u64 = match moment {
            Moment::ImageUnpacking | Moment::UpdateStart | Moment::UpdateTrial => 3_000,
            Moment::UpgradeUnpacking | Moment::UpgradeTrial => 12_000,
            _ => 0,
        };
        std::thread::sleep(Duration::from_millis(self.random.random_range(0..=delay_ms_max)));
        Ok(Some(operation))
    }

    /// Checks that the application accepts new readings, the agent is connected, and no reading is lost.
    fn check_device(&mut self) -> Result<()> {
        self.sensor.wait_for(self.sensor.position())?;
        self.site.until("kubectl get --raw /api/v1/nodes/device/proxy/healthz --request-timeout 10s", "ok");
        self.site.until("kubectl wait --for condition=Ready node/device", "");
        self.broker.wait_for(&self.sensor.acknowledged);
        Ok(())
    }

    fn deploy(&self, round: u64) -> Operation {
        Operation::Deployment(self.spawn(&format!("{DEPLOY} sensor sensor.wasm --env ROUND=round-{round}.")))
    }

    fn spawn(&self, command: &str) -> Process {
        Process::spawn(&mut self.site.cluster.script(&format!("exec {command}")))
    }

    /// Writes the application with a custom section that neither compression nor a delta can shorten.
    fn write_padded_module(&mut self) -> Result<()> {
        // The section's ID, its size of `PADDING_BYTES` in LEB128, and the length of its empty name.
        let mut module = [SENSOR, &[0, 0x80, 0x80, 0x80, 0x04, 0]].concat();
        module.extend((1..PADDING_BYTES).map(|_| self.random.random::<u8>()));
        Ok(std::fs::write(self.site.cluster.path("sensor.wasm"), module)?)
    }

    /// Returns the value of the machine's traffic counter after a download of `bytes`, or a random part of it.
    fn download_target(&mut self, bytes: u64, is_complete: bool) -> Result<u64> {
        let before: u64 = self.site.machine.run(&format!("cat {RECEIVED_BYTES}"))?.parse()?;
        let percent: u64 = if is_complete { 100 } else { self.random.random_range(10..80) };
        Ok(before + bytes * percent / 100)
    }

    fn wait_for_download(&self, end: u64) -> Result<()> {
        let script =
            format!("until read bytes < {RECEIVED_BYTES} && [ $bytes -ge {end} ]; do usleep 20000; done");
        self.site.machine.run(&script).map(drop)
    }
}
