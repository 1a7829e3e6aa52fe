//! An arm64 virtual machine with Debian's kernel, 512 MB of memory and an ext4 disk.
//!
//! Killing QEMU loses the machine's page cache, but the host would still store every write that the disk has received.
//! Each boot therefore writes to an empty qcow2 overlay. QEMU holds the overlay's block map in memory until the machine
//! flushes the disk, so the overlay behaves like a volatile write cache. Only a block that has already been written
//! and flushed since the boot is overwritten in place.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use coracle_test_support::{isolated, skip, tool};
use tempfile::TempDir;

use crate::harness::{Process, retry, try_stdout, unique_ip};

/// The time limit of each step. Emulation is slower than a small device.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(20 * 60);
/// The address at which the machine reaches the host's `127.0.0.1`.
pub(super) const HOST: &str = "10.0.2.2";

/// The directory that `.ci/arm64-system` has written.
const SYSTEM_VARIABLE: &str = "CORACLE_ARM64_SYSTEM";
/// The release tarball of the agent-only binary.
const AGENT_VARIABLE: &str = "CORACLE_ARM64_AGENT";

pub(super) struct Machine {
    qemu: Option<Process>,
    /// The host's end of the machine's root shell.
    shell_address: SocketAddr,
    system: PathBuf,
    dir: TempDir,
}

impl Machine {
    /// Unpacks the agent. Returns `None` if the test must be skipped.
    pub(super) fn new() -> Option<Self> {
        for program in ["qemu-system-aarch64", "qemu-img", "mke2fs"] {
            tool(program)?;
        }
        let system = path_from(SYSTEM_VARIABLE)?;
        let tarball = path_from(AGENT_VARIABLE)?;
        let machine = Self {
            qemu: None,
            shell_address: SocketAddr::from((unique_ip(), 2323)),
            system,
            dir: tempfile::tempdir().unwrap(),
        };

        let mut unpack = machine.on_host(
            "mkdir -p files/data files/sensor package
             tar -xzf \"$TARBALL\" -C package --strip-components 1
             mv package/coracle files",
        );
        try_stdout(unpack.env("TARBALL", tarball)).unwrap();
        std::fs::write(machine.files().join("boot.sh"), include_str!("boot.sh")).unwrap();
        Some(machine)
    }

    /// The directory whose contents [`Machine::install`] copies to `/disk`.
    pub(super) fn files(&self) -> PathBuf {
        self.dir.path().join("files")
    }

    /// Creates the disk, and boots for the first time.
    pub(super) fn install(&mut self) -> Result<()> {
        try_stdout(&mut self.on_host(
            "mke2fs -q -t ext4 -E lazy_itable_init=0 -d files disk.raw 4G
             qemu-img create -q -f qcow2 -o cluster_size=4096 -b disk.raw -F raw cache.qcow2",
        ))?;
        self.boot()
    }

    /// Starts the machine, and waits until it accepts commands.
    pub(super) fn boot(&mut self) -> Result<()> {
        try_stdout(&mut self.on_host("qemu-img commit -q cache.qcow2"))?;

        // With `cache=unsafe`, a flush still writes the block map, but does not wait for the host's disk.
        let mut qemu = self.on_host(&format!(
            "exec qemu-system-aarch64 -machine virt -cpu cortex-a72 -smp 2 -m 512 \
             -nodefaults -display none -serial stdio -no-reboot \
             -kernel \"$SYSTEM/kernel\" -initrd \"$SYSTEM/initramfs\" -append 'console=ttyAMA0 quiet panic=-1' \
             -drive if=none,id=disk,file=cache.qcow2,format=qcow2,cache=unsafe -device virtio-blk-device,drive=disk \
             -netdev user,id=net,ipv6=off,hostfwd=tcp:{}-:23 -device virtio-net-device,netdev=net \
             -chardev socket,id=sensor,path=sensor.sock,server=on,wait=off \
             -device virtio-serial-device -device virtconsole,chardev=sensor -device virtio-rng-device",
            self.shell_address
        ));
        let qemu = Process::spawn(qemu.env("SYSTEM", &self.system).stdin(Stdio::null()));
        qemu.wait_for_output("machine: booted")?;
        self.qemu = Some(qemu);

        retry("the machine's shell", || self.run("true"));
        Ok(())
    }

    /// Kills QEMU with SIGKILL.
    pub(super) fn cut_power(&mut self) {
        self.qemu = None;
    }

    /// What the kernel and the agent have printed since the boot.
    pub(super) fn console(&self) -> String {
        self.qemu.as_ref().map(Process::output).unwrap_or_default()
    }

    /// Connects to the other end of `/dev/hvc0`.
    pub(super) fn serial_port(&self) -> Result<UnixStream> {
        Ok(UnixStream::connect(self.dir.path().join("sensor.sock"))?)
    }

    /// Runs a script as root up to its first failure, and returns its trimmed output.
    pub(super) fn run(&self, script: &str) -> Result<String> {
        let mut output = String::new();
        self.spawn(script)?.read_to_string(&mut output).with_context(|| format!("failed to run {script}"))?;
        let printed = output.strip_suffix("status 0\n").with_context(|| format!("{script}: {output}"))?;
        Ok(printed.trim().to_owned())
    }

    /// Starts a script as root, and returns its output stream, which ends with the exit status.
    pub(super) fn spawn(&self, script: &str) -> Result<TcpStream> {
        let mut stream = TcpStream::connect(self.shell_address)?;
        stream.set_read_timeout(Some(STEP_TIMEOUT))?;
        let request = format!("(set -e\n{script}\n) < /dev/null 2>&1; echo \"status $?\"; exit\n");
        stream.write_all(request.as_bytes())?;
        Ok(stream)
    }

    fn on_host(&self, script: &str) -> Command {
        let mut command = isolated("sh");
        command.args(["-ec", script]).current_dir(self.dir.path());
        command
    }
}

/// Records a skip if `variable` is not set.
fn path_from(variable: &str) -> Option<PathBuf> {
    let Some(value) = std::env::var_os(variable) else {
        skip("arm64", &format!("{variable} is not set"));
        return None;
    };
    let path = PathBuf::from(value);
    assert!(path.is_absolute() && path.exists(), "invalid {variable}: expected an existing absolute path");
    Some(path)
}
