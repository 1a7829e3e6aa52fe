//! A Mosquitto broker on a loopback address.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// A broker without persistence. Dropping it stops it.
pub struct Mosquitto {
    /// The listening address, which stays the same across restarts.
    pub address: SocketAddr,
    program: PathBuf,
    config: PathBuf,
    process: Option<Child>,
}

impl Mosquitto {
    /// Reserves an address, without starting the broker. Returns `None` if the test must be skipped.
    #[must_use]
    pub fn new(directory: &Path) -> Option<Self> {
        let program = crate::tool("mosquitto")?;
        // With a dedicated address, other processes do not take the port while the broker is down.
        let [.., high, low] = std::process::id().to_be_bytes();
        let host =
            if cfg!(target_os = "linux") { Ipv4Addr::new(127, 83, high, low) } else { Ipv4Addr::LOCALHOST };
        let address = TcpListener::bind((host, 0)).unwrap().local_addr().unwrap();
        Some(Self { address, program, config: directory.join("mosquitto.conf"), process: None })
    }

    /// Starts the broker with these lines of `mosquitto.conf`, and waits until it listens.
    pub async fn start(&mut self, settings: &str) {
        self.kill();
        // `user` applies only to root, which would otherwise switch to an account that cannot read the test's files.
        let config =
            format!("user root\nlistener {} {}\n{settings}\n", self.address.port(), self.address.ip());
        std::fs::write(&self.config, config).unwrap();
        let spawned = Command::new(&self.program).arg("-c").arg(&self.config).stderr(Stdio::null()).spawn();
        let process = self.process.insert(spawned.unwrap());
        while tokio::net::TcpStream::connect(self.address).await.is_err() {
            assert_eq!(process.try_wait().unwrap(), None, "mosquitto exited");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Stops the broker immediately.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Drop for Mosquitto {
    fn drop(&mut self) {
        self.kill();
    }
}
