//! A copy of a fixture, and the commands that start its server and its device with their recorded flags.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use coracle_test_support::{Mosquitto, tool};
use flate2::read::GzDecoder;
use rustix::fs::{Mode, OFlags};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use serde::Deserialize;

use crate::harness::{Cluster, coracle, in_own_network, stdout};

pub(super) const SERVER: &str = "server-1";
pub(super) const DEVICE: &str = "edge";
/// Subscribes to the device's readings. The broker retains them for this client while it is disconnected.
pub(super) const SUBSCRIBE: &str = "mosquitto_sub -h 127.0.0.1 -c -i test -q 1 -t readings";

const FIXTURES: &str = concat!(env!("CORACLE_ROOT"), "crates/cli/coracle/tests/e2e/formats/fixtures");
/// Where the fixtures were recorded. The recorded pods still write their logs there.
const RECORDED_DIR: &str = "/var/opt";

pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) facts: Facts,
    fixture: PathBuf,
    sensor: Sensor,
}

/// The contents of `fixture.json`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Facts {
    server_flags: Vec<String>,
    device_flags: Vec<String>,
    pub(super) device_uid: String,
}

/// A pseudo-terminal in place of the device's serial port.
struct Sensor {
    input: File,
    path: String,
    /// Keeps the terminal open while no pod reads it.
    _port: OwnedFd,
}

/// Whether the caller is the run of the test `name` that has its own network and the tools that it needs.
pub(super) fn may_run(name: &str) -> bool {
    let tools = ["curl", "kubectl", "mosquitto", "mosquitto_sub"];
    let has_tools = tools.into_iter().all(|program| tool(program).is_some());
    if !has_tools || !in_own_network(&format!("formats::{name}")) {
        return false;
    }

    stdout(Command::new("mount").args(["-t", "tmpfs", "none", RECORDED_DIR]));
    true
}

pub(super) fn fixture_names() -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(FIXTURES)? {
        names.push(entry?.file_name().display().to_string());
    }
    names.sort();
    Ok(names)
}

impl Site {
    pub(super) fn unpack(name: &str) -> Result<Self> {
        eprintln!("opening the fixture {name}");
        let fixture = Path::new(FIXTURES).join(name);
        let facts = serde_json::from_slice(&fs::read(fixture.join("fixture.json"))?)?;

        let mut cluster = Cluster::machines();
        cluster.shell.export("no_proxy", "*");

        let site = Self { cluster, facts, fixture, sensor: Sensor::open()? };
        site.reset(SERVER)?;
        site.reset(DEVICE)?;
        Ok(site)
    }

    /// Returns the data directory of a machine to its recorded state.
    pub(super) fn reset(&self, machine: &str) -> Result<()> {
        if self.cluster.data(machine).exists() {
            coracle_util::fs::remove_tree(&self.cluster.data(machine))?;
        }

        let recorded = if machine == SERVER { "server" } else { "device" };
        tar::Archive::new(self.open(&format!("{recorded}.tar.gz"))?).unpack(&self.cluster.shell.home)?;
        Ok(fs::rename(self.cluster.path(recorded), self.cluster.data(machine))?)
    }

    /// Erases the server's disk, and restores one of the fixture's backups.
    pub(super) fn restore(&self, backup: &str) -> Result<()> {
        coracle_util::fs::remove_tree(&self.cluster.data(SERVER))?;
        io::copy(&mut self.open(backup)?, &mut File::create(self.cluster.path("backup.tar"))?)?;
        self.cluster.try_sh("coracle backup restore backup.tar").map(drop)
    }

    /// The format in the `VERSION` file of a machine.
    pub(super) fn format(&self, machine: &str) -> Result<u32> {
        let version = fs::read_to_string(self.cluster.data(machine).join("VERSION"))?;
        let format = version.lines().find_map(|line| line.strip_prefix("format="));
        Ok(format.context("VERSION names no format")?.parse()?)
    }

    pub(super) fn server_command(&self) -> Command {
        self.command(SERVER, "up", &self.facts.server_flags)
    }

    pub(super) fn device_command(&self) -> Command {
        let mut command = self.command(DEVICE, "agent", &self.facts.device_flags);
        command.arg(format!("--device=serial={}", self.sensor.path));
        command
    }

    /// Starts the broker of the device's outbox, with the session of [`SUBSCRIBE`].
    pub(super) async fn start_broker(&self) -> Result<Mosquitto> {
        let mut broker = Mosquitto::new(&self.cluster.shell.home).context("mosquitto is missing")?;
        broker.address = (Ipv4Addr::LOCALHOST, 1883).into();
        broker.start("allow_anonymous true").await;
        self.cluster.try_sh(&format!("{SUBSCRIBE} -E"))?;
        Ok(broker)
    }

    pub(super) fn send_reading(&self, reading: &str) -> Result<()> {
        Ok(writeln!(&self.sensor.input, "{reading}")?)
    }

    fn command(&self, machine: &str, subcommand: &str, flags: &[String]) -> Command {
        let mut arguments = vec![subcommand];
        arguments.extend(flags.iter().map(String::as_str));
        coracle(&self.cluster.data(machine), &arguments)
    }

    fn open(&self, name: &str) -> Result<GzDecoder<File>> {
        Ok(GzDecoder::new(File::open(self.fixture.join(name))?))
    }
}

impl Sensor {
    fn open() -> Result<Self> {
        let input = File::from(openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY)?);
        grantpt(&input)?;
        unlockpt(&input)?;

        let path = ptsname(&input, Vec::new())?.into_string()?;
        let port = rustix::fs::open(&path, OFlags::NOCTTY, Mode::empty())?;
        Ok(Self { input, path, _port: port })
    }
}
