//! Resource usage and limits: `du`, `df`, `free` and `nproc`.

use std::fs;

use crate::CommandResult;
use crate::files::{failed, options};
use crate::io::Io;
use crate::list::format_size;
use crate::paths::{absolute, is_dir, list, resolve};
use crate::system::MOUNTS;

/// The directory that exposes the container's resource limits.
const CGROUP: &str = "/sys/fs/cgroup";

fn read_cgroup(name: &str) -> Result<String, String> {
    let path = format!("{CGROUP}/{name}");
    fs::read_to_string(&path).map(|text| text.trim().to_owned()).map_err(failed(&path))
}

/// `du [-a] [-s] [-k] [-m] [-h] [PATH…]`, in KiB.
pub fn du(args: &[String], io: &mut Io) -> CommandResult {
    let (flags, mut paths) = options(args, "ashkm")?;
    if paths.is_empty() {
        paths.push(".");
    }
    for path in paths {
        let total = usage(&absolute(path), path, &flags, io)?;
        if flags.contains('s') || !is_dir(&absolute(path)) {
            print_usage(total, path, &flags, io)?;
        }
    }
    Ok(0)
}

fn usage(full_path: &str, path: &str, flags: &str, io: &mut Io) -> Result<u64, String> {
    let data = fs::symlink_metadata(full_path).map_err(failed(path))?;
    if !data.is_dir() {
        return Ok(data.len());
    }
    let mut total = 0;
    for name in list(full_path)? {
        let inner = resolve(full_path, &name);
        let shown = format!("{}/{name}", path.trim_end_matches('/'));
        let size = usage(&inner, &shown, flags, io)?;
        if flags.contains('a') && !flags.contains('s') && !is_dir(&inner) {
            print_usage(size, &shown, flags, io)?;
        }
        total += size;
    }
    if !flags.contains('s') {
        print_usage(total, path, flags, io)?;
    }
    Ok(total)
}

fn print_usage(bytes: u64, path: &str, flags: &str, io: &mut Io) -> Result<(), String> {
    io.println(&format!("{}\t{path}", format_usage(bytes, flags)))
}

fn format_usage(bytes: u64, flags: &str) -> String {
    match () {
        () if flags.contains('h') => format_size(bytes),
        () if flags.contains('m') => bytes.div_ceil(1 << 20).to_string(),
        () => bytes.div_ceil(1024).to_string(),
    }
}

/// `df [-k] [-m] [-h] [-P]`: shows memory-backed volumes, the only file systems whose size is known. The usage is
/// the size of the files below the mount point.
pub fn df(args: &[String], io: &mut Io) -> CommandResult {
    let (flags, paths) = options(args, "kmhP")?;
    if !paths.is_empty() {
        return Err("paths are not supported; use 'du' to show disk usage".to_owned());
    }
    let blocks = match () {
        () if flags.contains('h') => "Size",
        () if flags.contains('m') => "1M-blocks",
        () => "1K-blocks",
    };
    io.println(&format!("Filesystem {blocks:>10}       Used  Available Use% Mounted on"))?;
    for (path, size) in fs::read_to_string(MOUNTS).map_err(failed(MOUNTS))?.lines().filter_map(sized_mount) {
        let used = usage(&path, &path, "s", io)?;
        let percent = used.saturating_mul(100).div_ceil(size.max(1));
        let [size, used, left] =
            [size, used, size.saturating_sub(used)].map(|bytes| format_usage(bytes, &flags));
        io.println(&format!("tmpfs      {size:>10} {used:>10} {left:>10} {percent:>3}% {path}"))?;
    }
    Ok(0)
}

/// The mount point and the size in bytes, if a line of the mount table has one.
fn sized_mount(line: &str) -> Option<(String, u64)> {
    let [_, path, _, options, ..] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
    let kib: u64 = options.split_once(",size=")?.1.strip_suffix('k')?.parse().ok()?;
    Some((path.replace("\\040", " "), kib.saturating_mul(1024)))
}

/// `free [-bkmgh]`: shows the container's memory usage. The total is unknown if there is no memory limit.
pub fn free(args: &[String], io: &mut Io) -> CommandResult {
    let (flags, _) = options(args, "bkmgh")?;
    let shown = |bytes: u64| match flags.chars().next_back() {
        Some('b') => bytes.to_string(),
        Some('m') => (bytes >> 20).to_string(),
        Some('g') => (bytes >> 30).to_string(),
        Some('h') => format_size(bytes),
        _ => (bytes >> 10).to_string(),
    };
    let used: u64 = read_cgroup("memory.current")?.parse().unwrap_or(0);
    let total: Option<u64> = read_cgroup("memory.max")?.parse().ok();
    let left = total.map(|total| total.saturating_sub(used));
    let shown_or_none = |bytes: Option<u64>| bytes.map_or("-".to_owned(), shown);
    let row = |name: &str, cells: [String; 6]| {
        format!("{name:<7}{}", cells.iter().map(|cell| format!("{cell:>12}")).collect::<String>())
    };
    let titles = ["total", "used", "free", "shared", "buff/cache", "available"].map(str::to_owned);
    let [total, left] = [total, left].map(shown_or_none);
    io.println(&row("", titles))?;
    io.println(&row("Mem:", [total, shown(used), left.clone(), shown(0), shown(0), left]))?;
    io.println(
        row("Swap:", [shown(0), shown(0), shown(0), String::new(), String::new(), String::new()]).trim_end(),
    )?;
    Ok(0)
}

/// `nproc [--all] [--ignore=N]`: prints the container's CPU limit, rounded up. Without a limit it prints 1,
/// because guests are single-threaded.
pub fn nproc(args: &[String], io: &mut Io) -> CommandResult {
    let mut ignored = 0;
    for arg in args {
        match arg.strip_prefix("--ignore=") {
            Some(number) => ignored = number.parse().map_err(|_| format!("invalid number '{number}'"))?,
            None if arg == "--all" => {}
            None => return Err(format!("{arg}: invalid option")),
        }
    }
    let text = read_cgroup("cpu.max")?;
    let mut numbers = text.split(' ').map(|word| word.parse::<u64>().ok());
    let count = match (numbers.next().flatten(), numbers.next().flatten()) {
        (Some(quota), Some(period)) => quota.div_ceil(period.max(1)),
        _ => 1,
    };
    io.println(&count.saturating_sub(ignored).max(1).to_string()).map(|()| 0)
}
