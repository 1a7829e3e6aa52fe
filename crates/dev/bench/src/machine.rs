//! The machine that runs the benchmarks: its hardware, its free memory, disk use, and loopback addresses.

use std::io::{ErrorKind, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Instant;

use anyhow::{Context as _, Result};
use walkdir::os::unix::MetadataExt as _;

use crate::statistics::{elapsed_ms, median};

/// Ports for servers. They are below the ephemeral range, so that a server can restart on the same port.
const FIRST_PORT: u16 = 12_000;
const PORTS: u16 = 8_000;

pub fn describe() -> Result<String> {
    let cpus = read("/proc/cpuinfo")?;
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':'));
    Ok(format!(
        "{} × {}, {:.0} GB of memory, Linux {}, {:.2} ms per fsync",
        std::thread::available_parallelism()?,
        model.map_or(std::env::consts::ARCH, |(_, model)| model.trim()),
        field(&read("/proc/meminfo")?, "MemTotal:")? * 1024.0 / 1e9,
        rustix::system::uname().release().to_string_lossy(),
        fsync_ms().context("failed to measure fsync latency")?,
    ))
}

/// Whether less than an eighth of the memory is available, on the machine or in the enclosing container.
pub fn is_memory_low() -> Result<bool> {
    let memory = read("/proc/meminfo")?;
    if field(&memory, "MemAvailable:")? < field(&memory, "MemTotal:")? / 8.0 {
        return Ok(true);
    }
    // Outside a container the file is missing, and without a limit it contains `max`.
    match read("/sys/fs/cgroup/memory.max").ok().and_then(|text| text.trim().parse::<f64>().ok()) {
        Some(limit) => Ok(field(&read("/sys/fs/cgroup/memory.stat")?, "anon")? > limit * 7.0 / 8.0),
        None => Ok(false),
    }
}

/// Returns an unused port on a loopback address that is specific to this process, so that concurrent runs do not
/// collide.
pub fn free_address() -> Result<SocketAddr> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let ip = Ipv4Addr::from_bits(Ipv4Addr::new(127, 255, 0, 1).to_bits() + std::process::id() % 65_000);
    (0..PORTS)
        .map(|_| SocketAddr::from((ip, FIRST_PORT + NEXT.fetch_add(1, Ordering::Relaxed) % PORTS)))
        .find(|address| TcpListener::bind(address).is_ok())
        .with_context(|| format!("failed to find a free port on {ip}"))
}

/// The disk space that the files below `dir` occupy, in megabytes.
pub fn disk_use_mb(dir: &Path) -> Result<f64> {
    let mut blocks = 0;
    for entry in walkdir::WalkDir::new(dir) {
        match entry.and_then(|entry| entry.metadata()) {
            Ok(metadata) => blocks += metadata.blocks(),
            // Files are deleted during the walk.
            Err(error)
                if error.depth() > 0
                    && error.io_error().is_some_and(|error| error.kind() == ErrorKind::NotFound) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(blocks as f64 * 512.0 / 1e6)
}

pub fn read(path: &str) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("failed to read {path}"))
}

/// Returns the number that follows `name` in a file with one field per line, such as `/proc/meminfo`.
pub fn field(text: &str, name: &str) -> Result<f64> {
    let value = text.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        (words.next()? == name).then(|| words.next()?.parse().ok())?
    });
    value.with_context(|| format!("failed to find the field {name}"))
}

/// The median latency of a durable 4 KiB append in the temporary directory, where all servers store their data.
fn fsync_ms() -> std::io::Result<f64> {
    let mut file = tempfile::tempfile()?;
    let mut times = Vec::new();
    for _ in 0..15 {
        let started_at = Instant::now();
        file.write_all(&[1; 4096])?;
        file.sync_data()?;
        times.push(elapsed_ms(started_at));
    }
    Ok(median(&times))
}
