//! The agent's notifications to systemd's watchdog, with a socket in place of systemd.

use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use coracle_test_support::tool;
use coracle_testkit::eventually;
use coracle_util::datadir::FORMAT;
use rustix::process::Signal;

use super::{Signer, exec_coracle, reports, upgrade, version};
use crate::harness::{Cluster, Process, TIMEOUT, output, wrap};

/// A healthy agent sends a notification every 50 ms.
const WATCHDOG_USEC: &str = "300000";

#[tokio::test]
async fn an_agent_notifies_the_watchdog_unless_it_hangs() -> Result<()> {
    let Some(_) = tool("minisign") else { return Ok(()) };
    let cluster = Cluster::machines();
    let signer = Signer::new(cluster.path("signer"))?;
    let data = cluster.data("a");
    signer.install_public_key(&data)?;
    let server = cluster.launch_server(&[]);
    let token = cluster.token();
    let manager = UnixDatagram::bind(cluster.path("notify"))?;

    // It waits for a server that does not respond.
    server.signal(Signal::STOP);
    let mut service =
        wrap(&["sh", "-c", r#"WATCHDOG_PID=$$ exec "$@""#, "sh"], &cluster.agent_command("a", &[]));
    service.env("NOTIFY_SOCKET", cluster.path("notify")).env("WATCHDOG_USEC", WATCHDOG_USEC);
    let agent = Process::spawn(service.args(["--server", &cluster.url(), "--token", &token]));
    keeps_notifying(&manager)?;
    server.signal(Signal::CONT);
    reports(&cluster, "node-a", "Idle").await?;

    // It is offline, and then a child of the launcher.
    drop(server);
    keeps_notifying(&manager)?;
    output(&data, &upgrade(&["--local", "--from", &signer.release(&version(1), FORMAT, &exec_coracle())?]));
    keeps_notifying(&manager)?;

    // The signal makes it read a file, which never ends. Its other threads and the launcher continue to run.
    let state = data.join("releases/state.json");
    std::fs::remove_file(&state)?;
    ensure!(Command::new("mkfifo").arg(&state).status()?.success());
    let child = std::fs::read_to_string(data.join("LOCK"))?.parse()?;
    let child = rustix::process::Pid::from_raw(child).unwrap();
    ensure!(child != agent.pid());
    rustix::process::kill_process(child, Signal::URG)?;
    manager.set_read_timeout(Some(Duration::from_secs(1)))?;
    eventually("the notifications to stop", || async {
        let is_silent = (0..20).any(|_| manager.recv(&mut [0; 16]).is_err());
        ensure!(is_silent, "received notifications");
        Ok(())
    })
    .await
}

/// Waits for more notifications than a start and a stop send.
fn keeps_notifying(manager: &UnixDatagram) -> Result<()> {
    let mut buffer = [0; 16];
    manager.set_nonblocking(true)?;
    while manager.recv(&mut buffer).is_ok() {}
    manager.set_nonblocking(false)?;
    manager.set_read_timeout(Some(TIMEOUT))?;
    for _ in 0..8 {
        let length = manager.recv(&mut buffer)?;
        ensure!(&buffer[..length] == b"WATCHDOG=1");
    }
    Ok(())
}
