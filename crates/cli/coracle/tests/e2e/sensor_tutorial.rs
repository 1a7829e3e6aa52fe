//! Follows `docs/guides/edge/sensor-tutorial.md`, with a pseudo-terminal as the sensor.
//!
//! SIGKILL stands in for the power cut, because the simulated disk does not observe the syncs of worker processes.

use std::fs::File;
use std::io::Write as _;
use std::net::TcpListener;
use std::process::Stdio;

use anyhow::{Context as _, Result};
use coracle_test_support::tool;
use rustix::fs::{Mode, OFlags};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use crate::harness::{Cluster, Process, guide};

const SERVER: &str = "server-1";
const DEVICE: &str = "agent-1";

#[tokio::test]
async fn accepted_readings_survive_an_outage_a_power_cut_and_an_update() -> Result<()> {
    let Some(mut machines) =
        tool("mosquitto").and(tool("mosquitto_sub")).and(Cluster::machines_with_kubectl())
    else {
        return Ok(());
    };
    let sensor = File::from(openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY)?);
    grantpt(&sensor).and_then(|()| unlockpt(&sensor))?;
    let serial_port = ptsname(&sensor, Vec::new())?.into_string()?;
    let _held = rustix::fs::open(&serial_port, OFlags::NOCTTY, Mode::empty())?;
    // Another test could take an ephemeral port during the outage.
    let port =
        (18830..19000_u16).find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).context("no port")?;

    machines.start_server(SERVER, "");
    let join = format!("{} --node-ip {}", machines.device_join_flags(), machines.ip(DEVICE));
    let steps: [String; 8] = guide("guides/edge/sensor-tutorial.md").try_into().unwrap();
    let [mosquitto, subscribe, stty, agent, push, deploy, update, clean_up] = steps.map(|step| {
        step.replace("1883", &port.to_string())
            .replace("mosquitto", "exec mosquitto")
            .replace("/dev/ttyUSB0", &serial_port)
            .replace("/var/tmp", &machines.home(DEVICE).to_string_lossy())
            .replace("wasm-samples", concat!(env!("CORACLE_ROOT"), "/wasm-samples"))
            .replace("--server https://SERVER_IP:6443 --token TOKEN", &join)
    });
    let mut mosquitto = machines.script_on(DEVICE, &mosquitto);
    let broker = Process::spawn(mosquitto.stderr(Stdio::piped()));
    // This exits once the subscription exists.
    machines.retry(DEVICE, &format!("{subscribe} -E")).await;
    let subscriber = Process::spawn(&mut machines.script_on(DEVICE, &subscribe));
    machines.sh_on(DEVICE, &stty);
    machines.start_command(DEVICE, &agent);
    machines.sh_on(SERVER, &push);
    machines.sh_on(SERVER, &deploy);
    send(&machines, &sensor, "20.1").await?;
    subscriber.wait_for_output("20.1")?;

    broker.stop();
    machines.kill(SERVER);
    send(&machines, &sensor, "20.2").await?;
    machines.kill(DEVICE);
    machines.start_command(DEVICE, &agent);
    send(&machines, &sensor, "20.3").await?;
    machines.start_server(SERVER, "");
    machines.sh_on(SERVER, &update);
    send(&machines, &sensor, "20.4").await?;

    let _broker = Process::spawn(&mut mosquitto);
    subscriber.wait_for_output("20.4")?;
    let output = subscriber.output();
    let mut received: Vec<_> =
        output.lines().filter_map(|line| line.strip_prefix("sensors/agent-1")).collect();
    received.dedup();
    assert_eq!(received, [" 20.1", " 20.2", " 20.3", "/celsius 20.4"]);
    machines.sh_on(SERVER, &clean_up);
    Ok(())
}

/// Sends a reading, and waits until the application has accepted it.
async fn send(machines: &Cluster, mut sensor: &File, reading: &str) -> Result<()> {
    writeln!(sensor, "{reading}")?;
    machines.retry(DEVICE, &format!("grep -rqF --include '*.log' 'accepted {reading}' .")).await;
    Ok(())
}
