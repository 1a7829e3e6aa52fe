//! Numbered sensor readings: those sent to the device, those that it has acknowledged, and those that reached the broker.
//!
//! The application of the sensor tutorial logs `accepted` once `publish` has stored a reading in the outbox.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;

use super::machine::{HOST, Machine, STEP_TIMEOUT};
use super::site::Site;
use crate::harness::{Process, retry_within};

/// The time between readings, except in a burst. It must let an emulated device keep up.
const INTERVAL: Duration = Duration::from_secs(1);

/// The sensor, which sends readings from each [`Sensor::connect`] until the next power cut.
#[derive(Default)]
pub(super) struct Sensor {
    pub(super) acknowledged: BTreeSet<u64>,
    next: Arc<AtomicU64>,
    connection: Option<Connection>,
}

struct Connection {
    serial_port: UnixStream,
    log: BufReader<TcpStream>,
}

/// A broker, and a subscriber that writes the readings to a file.
pub(super) struct Broker {
    /// The address for pods.
    pub(super) url: String,
    received: PathBuf,
    process: Process,
    _subscriber: Process,
}

impl Sensor {
    pub(super) fn connect(&mut self, machine: &Machine) -> Result<()> {
        let serial_port = machine.serial_port()?;
        let log = BufReader::new(machine.spawn(include_str!("acknowledgments.sh"))?);

        let port = serial_port.try_clone()?;
        let next = Arc::clone(&self.next);
        std::thread::spawn(move || {
            while send(&port, &next, 1).is_ok() {
                std::thread::sleep(INTERVAL);
            }
        });
        self.connection = Some(Connection { serial_port, log });
        Ok(())
    }

    /// Sends `count` readings at once.
    pub(super) fn burst(&self, count: u64) -> Result<()> {
        let connection = self.connection.as_ref().context("the sensor is not connected")?;
        Ok(send(&connection.serial_port, &self.next, count)?)
    }

    /// The number of the next reading.
    pub(super) fn position(&self) -> u64 {
        self.next.load(Ordering::Relaxed)
    }

    /// Waits until the device acknowledges the reading `number` or a later one.
    pub(super) fn wait_for(&mut self, number: u64) -> Result<()> {
        while self.acknowledged.last().is_none_or(|last| *last < number) {
            let has_more = self.read_log_line().context("failed to wait for an acknowledgment")?;
            ensure!(has_more, "the machine has stopped");
        }
        Ok(())
    }

    /// Collects the acknowledgments that left the machine before its power was cut.
    pub(super) fn disconnect(&mut self) {
        while self.read_log_line().unwrap_or(false) {}
        self.connection = None;
    }

    /// Returns `false` at the end of the log.
    fn read_log_line(&mut self) -> Result<bool> {
        let connection = self.connection.as_mut().context("the sensor is not connected")?;
        let mut line = Vec::new();
        let length = connection.log.read_until(b'\n', &mut line)?;
        if let Some((_, reading)) = String::from_utf8_lossy(&line).split_once("accepted ") {
            self.acknowledged.extend(parse(reading));
        }
        Ok(length > 0)
    }
}

impl Broker {
    pub(super) fn start(site: &Site) -> Result<Self> {
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        // `user` applies only to root.
        let config =
            format!("user root\nlistener {port} 127.0.0.1\nallow_anonymous true\nmax_queued_messages 0\n");
        site.cluster.write("broker.conf", &config);
        let process = Process::spawn(&mut site.cluster.script("exec mosquitto -c broker.conf"));

        let client = format!("-h 127.0.0.1 -p {port} -t readings -q 1");
        site.until(&format!("mosquitto_pub {client} --retain -m subscribed"), "");
        let subscriber = Process::spawn(
            &mut site.cluster.script(&format!("exec mosquitto_sub {client} -k 65535 > received")),
        );
        site.until("cat received", "subscribed");

        let url = format!("mqtt://{HOST}:{port}");
        Ok(Self { url, received: site.cluster.path("received"), process, _subscriber: subscriber })
    }

    /// Stops responding, so that new readings exist only on the device.
    pub(super) fn pause(&self) {
        self.process.signal(Signal::STOP);
    }

    pub(super) fn resume(&self) {
        self.process.signal(Signal::CONT);
    }

    /// Waits until all of `readings` have arrived.
    pub(super) fn wait_for(&self, readings: &BTreeSet<u64>) {
        retry_within(STEP_TIMEOUT, INTERVAL, "the acknowledged readings", &mut || {
            let received: BTreeSet<u64> =
                std::fs::read_to_string(&self.received)?.lines().filter_map(parse).collect();
            let missing: Vec<_> = readings.difference(&received).collect();
            ensure!(missing.is_empty(), "the broker has not received {missing:?}");
            Ok(())
        });
    }
}

fn send(mut port: &UnixStream, next: &AtomicU64, count: u64) -> std::io::Result<()> {
    let first = next.fetch_add(count, Ordering::Relaxed);
    let lines: Vec<String> = (first..first + count).map(|number| format!("<{number}>\n")).collect();
    port.write_all(lines.concat().as_bytes())
}

/// The brackets reveal a line of which a restart or a power cut has left only a part.
fn parse(reading: &str) -> Option<u64> {
    reading.trim_end().strip_prefix('<')?.strip_suffix('>')?.parse().ok()
}
