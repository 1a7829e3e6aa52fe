//! Runs the Kubernetes conformance suite against a temporary two-node cluster.
//!
//! The suite's images are built for Linux, so a local registry mirror serves WebAssembly replacements under the
//! same names.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::Args;
use coracle_hint::WithHint as _;
use serde_json::json;

use crate::layers::metadata;
use crate::{cargo, dist, find_on_path};

/// How long the registry and the cluster may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Name fragments of the suite's images that have replacements.
const IMAGES: [&str; 3] = ["e2e-test-images/", "/pause:", "/etcd:"];

/// Arguments of `cargo xtask conformance`.
#[derive(Args)]
pub struct Conformance {
    /// Coracle binary to test [default: a release build of this checkout]
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// Regular expression that selects the tests to run
    #[arg(long, value_name = "REGEX", default_value = r"\[Conformance\]")]
    focus: String,
    /// Regular expression that excludes tests
    #[arg(long, value_name = "REGEX")]
    skip: Option<String>,
    /// Number of tests to run in parallel. Without `ginkgo` on PATH, tests run one at a time
    #[arg(long, value_name = "N", default_value_t = 16)]
    procs: u16,
    /// Kubernetes release of an `e2e.test` that does not report its own, such as one built from source
    #[arg(long, value_name = "VERSION", default_value = "1.36")]
    suite_version: String,
}

impl Conformance {
    /// Runs the suite. Logs and a JUnit report are written to `conformance/` in the target directory.
    ///
    /// # Errors
    /// If a tool is missing, the cluster fails to start, or a test fails.
    pub fn run(self, root: &Path) -> Result<()> {
        let suite =
            require("e2e.test", "unpack it from the kubernetes-test archive of a Kubernetes release")?;
        let reported = stdout(Command::new(&suite).arg("--version"))?;
        let version = minor_version(&reported).unwrap_or_else(|| self.suite_version.clone());
        println!("Testing with --emulated-version {version}");
        require("kubectl", "install the version that matches e2e.test")?;
        require("docker-registry", "on Debian or Ubuntu, run `apt install docker-registry`")?;
        let target = metadata(root)?.target_directory;
        let binary = match &self.binary {
            Some(binary) => binary.clone(),
            None => {
                cargo(root, &["build", "--release", "--locked"])?;
                target.join("release/coracle")
            }
        };
        let reports = target.join("conformance");
        dist::remove_dir(&reports)?;
        fs::create_dir_all(&reports)?;
        println!("Writing logs and reports to {}", reports.display());

        let scratch = tempfile::tempdir()?;
        let data_dir = scratch.path().join("cluster");
        let (_registry, mirror) = start_registry(scratch.path(), &reports)?;
        let archive = scratch.path().join("images.tar");
        build_images(root, &suite, &archive)?;
        mirror_images(&binary, &data_dir, &archive, mirror)?;
        let _cluster = start_cluster(&binary, &version, &data_dir, &reports)?;

        let mut command = self.suite_command(&suite);
        command.arg("--kubeconfig").arg(data_dir.join("kubeconfig")).arg("--report-dir").arg(&reports);
        ensure!(command.status().context("failed to run the suite")?.success(), "conformance tests failed");
        Ok(())
    }

    fn suite_command(&self, suite: &Path) -> Command {
        let Some(ginkgo) = find_on_path("ginkgo") else {
            eprintln!("warning: ginkgo is not on PATH, so tests run one at a time");
            let mut command = Command::new(suite);
            command.args(["--ginkgo.timeout=6h", "--ginkgo.fail-on-empty", "--ginkgo.focus", &self.focus]);
            command.args(self.skip.iter().map(|skip| format!("--ginkgo.skip={skip}")));
            return command;
        };
        let mut command = Command::new(ginkgo);
        command.args(["--timeout=6h", "--fail-on-empty", "--silence-skips", "--focus", &self.focus]);
        command.args(self.skip.iter().map(|skip| format!("--skip={skip}")));
        command.arg(format!("--procs={}", self.procs)).arg(suite).arg("--");
        command
    }
}

fn require(tool: &str, hint: &str) -> Result<PathBuf> {
    find_on_path(tool).with_context(|| format!("{tool} is not on PATH")).hint(hint)
}

/// The release of a suite, such as `1.36`, from the output of `e2e.test --version`.
fn minor_version(output: &str) -> Option<String> {
    let version =
        output.split_whitespace().find_map(|word| semver::Version::parse(word.strip_prefix('v')?).ok())?;
    (version.major > 0).then(|| format!("{}.{}", version.major, version.minor))
}

fn start_registry(scratch: &Path, reports: &Path) -> Result<(Daemon, SocketAddr)> {
    let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
    let storage = json!({"filesystem": {"rootdirectory": scratch.join("registry")}});
    let config = scratch.join("registry.yaml");
    fs::write(&config, json!({"version": "0.1", "http": {"addr": address}, "storage": storage}).to_string())?;
    let mut command = Command::new("docker-registry");
    command.arg("serve").arg(config);
    let is_listening = || TcpStream::connect(address).is_ok();
    Ok((Daemon::start(command, &reports.join("registry.log"), is_listening)?, address))
}

fn build_images(root: &Path, suite: &Path, archive: &Path) -> Result<()> {
    let listed = stdout(Command::new(suite).arg("--list-images"))?;
    let names = listed.lines().filter(|name| IMAGES.iter().any(|fragment| name.contains(fragment)));
    stdout(Command::new(root.join("images/conformance/images.sh")).arg(archive).args(names)).map(drop)
}

/// Returns a command that shares its compiled code with every node of the cluster in `data_dir`.
fn coracle(binary: &Path, data_dir: &Path) -> Command {
    let mut command = Command::new(binary);
    command.env("CORACLE_CODE_CACHE_DIR", data_dir.with_file_name("code"));
    command
}

/// Compiles the images in `archive`, pushes them to `mirror`, and configures the cluster to pull from it.
fn mirror_images(binary: &Path, data_dir: &Path, archive: &Path, mirror: SocketAddr) -> Result<()> {
    let image = |subcommand| {
        let mut command = coracle(binary, data_dir);
        command.args(["image", subcommand, "--data-dir"]).arg(data_dir);
        command
    };
    for name in stdout(image("load").arg(archive))?.lines().filter_map(|line| line.split(' ').next()) {
        let (_, repository) = name.split_once('/').with_context(|| format!("invalid image name {name:?}"))?;
        // Nodes compile at a low priority, so a test's hook could time out while the suite keeps the CPUs busy.
        stdout(image("compile").arg(name))?;
        stdout(image("push").args([name, &format!("{mirror}/{repository}")]))?;
    }
    let hosts = data_dir.join("certs.d/_default");
    fs::create_dir_all(&hosts)?;
    let config = format!("[host.\"http://{mirror}\"]\ncapabilities = [\"pull\", \"resolve\"]\n");
    Ok(fs::write(hosts.join("hosts.toml"), config)?)
}

fn start_cluster(binary: &Path, version: &str, data_dir: &Path, reports: &Path) -> Result<Daemon> {
    let mut command = coracle(binary, data_dir);
    // The host port test needs a node address other than 127.0.0.1.
    command.args(["up", "--port=0", "--agents=2", "--node-ip=127.0.0.2", "--emulated-version", version]);
    command.args(cfg!(target_os = "linux").then_some("--workload-isolation=process"));
    // The results must not depend on how full the host's disk is.
    command.args(["--eviction-hard=memory.available<100Mi", "--image-gc-high-threshold=100"]);
    command.args(["--allow-host-path", "--allow-host-network", "--data-dir"]).arg(data_dir);
    let log = reports.join("coracle.log");
    Daemon::start(command, &log, || fs::read_to_string(&log).is_ok_and(|text| text.contains("kubeconfig: ")))
}

/// Runs a command and returns its output.
///
/// # Errors
/// If the command fails.
pub fn stdout(command: &mut Command) -> Result<String> {
    let output =
        command.stderr(Stdio::inherit()).output().with_context(|| format!("failed to run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed");
    Ok(String::from_utf8(output.stdout)?)
}

/// A background process that is killed on drop.
struct Daemon(Child);

impl Daemon {
    fn start(mut command: Command, log: &Path, is_ready: impl Fn() -> bool) -> Result<Self> {
        let file = File::create(log)?;
        let child = command.stdout(file.try_clone()?).stderr(file).spawn();
        let mut daemon = Self(child.with_context(|| format!("failed to run {command:?}"))?);
        let deadline = Instant::now() + START_TIMEOUT;
        while !is_ready() {
            let is_starting = daemon.0.try_wait()?.is_none() && Instant::now() < deadline;
            ensure!(
                is_starting,
                anyhow!("{command:?} did not become ready").hint(format!("see {}", log.display()))
            );
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(daemon)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn cluster_version_follows_the_suite() {
        assert_eq!(super::minor_version("v1.36.2\n").as_deref(), Some("1.36"));
        assert_eq!(super::minor_version("v0.0.0-master"), None);
    }
}
