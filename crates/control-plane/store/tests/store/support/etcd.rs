//! Runs a real etcd with a temporary data directory and dedicated ports.
//!
//! If `etcd` is not on PATH, the test is skipped and recorded in the `CORACLE_SKIP_LOG` file.
#![allow(dead_code, clippy::unwrap_used, reason = "each test binary uses only some of these helpers")]

use std::{
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU32, Ordering},
    time::{Duration, Instant},
};

/// Timeout for etcd to start listening.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Finds the etcd binary, or records a skip and returns `None`.
pub fn program() -> Option<PathBuf> {
    coracle_test_support::tool("etcd")
}

/// Picks a port in 12,000 to 19,999, outside the ephemeral range. It does not probe by binding: a process
/// forked by another test at that moment would inherit the listener and be mistaken for etcd.
fn unused_port() -> u16 {
    static COUNTER: AtomicU32 = AtomicU32::new(0);
    let next = || std::process::id().wrapping_mul(101).wrapping_add(COUNTER.fetch_add(1, Ordering::Relaxed));
    let mut ports = std::iter::repeat_with(|| u16::try_from(12_000 + next() % 8000).unwrap());
    ports.find(|port| TcpStream::connect(("127.0.0.1", *port)).is_err()).unwrap()
}

/// The files for serving with mutual TLS.
pub struct TlsFiles {
    /// The CA certificate for clients and server.
    pub ca: PathBuf,
    /// The server's certificate.
    pub cert: PathBuf,
    /// Its key.
    pub key: PathBuf,
}

/// Startup options for one member.
struct Member {
    name: String,
    client: u16,
    peer: u16,
}

/// A cluster of etcd processes, killed when it is dropped.
pub struct Etcd {
    program: PathBuf,
    dir: tempfile::TempDir,
    members: Vec<Member>,
    running: Vec<Option<Child>>,
    tls: Option<TlsFiles>,
    more: Vec<String>,
}

impl Etcd {
    /// Starts a single member.
    pub fn start() -> Option<Self> {
        Self::cluster(1, None, &[])
    }

    /// Starts a cluster, passing `more` as extra arguments.
    pub fn cluster(members: usize, tls: Option<TlsFiles>, more: &[&str]) -> Option<Self> {
        let program = program()?;
        let member = |index| Member { name: format!("m{index}"), client: unused_port(), peer: unused_port() };
        let members: Vec<Member> = (0..members).map(member).collect();
        let running = members.iter().map(|_| None).collect();
        let more = more.iter().map(|&argument| argument.to_owned()).collect();
        let dir = tempfile::tempdir().unwrap();
        let mut etcd = Self { program, dir, members, running, tls, more };
        for index in 0..etcd.members.len() {
            etcd.spawn(index);
        }
        for index in 0..etcd.members.len() {
            etcd.listening(index);
        }
        Some(etcd)
    }

    /// Client URL of a member.
    pub fn endpoint(&self, index: usize) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://127.0.0.1:{}", self.members[index].client)
    }

    /// Client URLs of all members.
    pub fn endpoints(&self) -> Vec<String> {
        (0..self.members.len()).map(|index| self.endpoint(index)).collect()
    }

    /// Kills a member as a power failure would.
    pub fn kill(&mut self, index: usize) {
        if let Some(mut child) = self.running[index].take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    /// Restarts a killed member with its existing data.
    pub fn restart(&mut self, index: usize) {
        self.kill(index);
        self.spawn(index);
        self.listening(index);
    }

    fn spawn(&mut self, index: usize) {
        let member = &self.members[index];
        let client = self.endpoint(index);
        let peer = format!("http://127.0.0.1:{}", member.peer);
        let all: Vec<String> =
            self.members.iter().map(|m| format!("{}=http://127.0.0.1:{}", m.name, m.peer)).collect();
        let log = std::fs::File::create(self.log(index)).unwrap();
        let mut command = Command::new(&self.program);
        command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .args(["--name", &member.name, "--logger", "zap", "--log-outputs", "stderr"])
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &all.join(","), "--initial-cluster-state", "new"])
            .arg("--data-dir")
            .arg(self.dir.path().join(&member.name))
            .args(&self.more)
            .stdout(Stdio::null())
            .stderr(log);
        if cfg!(target_arch = "aarch64") {
            command.env("ETCD_UNSUPPORTED_ARCH", "arm64");
        }
        if let Some(tls) = &self.tls {
            command.arg("--client-cert-auth").arg("--trusted-ca-file").arg(&tls.ca);
            command.arg("--cert-file").arg(&tls.cert).arg("--key-file").arg(&tls.key);
        }
        self.running[index] = Some(command.spawn().unwrap());
    }

    fn log(&self, index: usize) -> PathBuf {
        self.dir.path().join(format!("{}.log", self.members[index].name))
    }

    fn listening(&mut self, index: usize) {
        let until = Instant::now() + START_TIMEOUT;
        while TcpStream::connect(("127.0.0.1", self.members[index].client)).is_err() {
            let ended = self.running[index].as_mut().and_then(|child| child.try_wait().unwrap());
            if ended.is_some() || Instant::now() > until {
                let log = std::fs::read_to_string(self.log(index)).unwrap_or_default();
                panic!("etcd does not start ({ended:?}):\n{log}");
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// The members' parent directory, also usable for a test's own files.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for index in 0..self.members.len() {
            self.kill(index);
        }
    }
}
