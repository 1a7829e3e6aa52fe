//! Resource usage and limits: `du`, `df`, `free` and `nproc`.

use std::fs;

use crate::Outcome;
use crate::files::{failed, options};
use crate::io::Io;
use crate::list::human;
use crate::paths::{full, is_dir, list, resolve};

/// The directory that exposes the container's resource limits.
const CGROUP: &str = "/sys/fs/cgroup";

fn of_cgroup(name: &str) -> Result<String, String> {
    let path = format!("{CGROUP}/{name}");
    fs::read_to_string(&path).map(|text| text.trim().to_owned()).map_err(failed(&path))
}

/// `du [-a] [-s] [-k] [-m] [-h] [PATH…]`, in KiB.
pub fn du(args: &[String], io: &mut Io) -> Outcome {
    let (letters, mut paths) = options(args, "ashkm")?;
    if paths.is_empty() {
        paths.push(".");
    }
    for path in paths {
        let total = usage(&full(path), path, &letters, io)?;
        if letters.contains('s') || !is_dir(&full(path)) {
            say_usage(total, path, &letters, io)?;
        }
    }
    Ok(0)
}

fn usage(whole: &str, path: &str, letters: &str, io: &mut Io) -> Result<u64, String> {
    let data = fs::symlink_metadata(whole).map_err(failed(path))?;
    if !data.is_dir() {
        return Ok(data.len());
    }
    let mut total = 0;
    for name in list(whole)? {
        let (inner, shown) = (resolve(whole, &name), format!("{}/{name}", path.trim_end_matches('/')));
        let size = usage(&inner, &shown, letters, io)?;
        if letters.contains('a') && !letters.contains('s') && !is_dir(&inner) {
            say_usage(size, &shown, letters, io)?;
        }
        total += size;
    }
    if !letters.contains('s') {
        say_usage(total, path, letters, io)?;
    }
    Ok(total)
}

fn say_usage(bytes: u64, path: &str, letters: &str, io: &mut Io) -> Result<(), String> {
    let size = match () {
        () if letters.contains('h') => human(bytes),
        () if letters.contains('m') => bytes.div_ceil(1 << 20).to_string(),
        () => bytes.div_ceil(1024).to_string(),
    };
    io.say(&format!("{size}\t{path}"))
}

/// `df`: always fails, because WASI has no file system statistics.
pub fn df(_: &[String], _: &mut Io) -> Outcome {
    Err("the size of file systems cannot be seen from a container here; 'du' shows what files take"
        .to_owned())
}

/// `free [-bkmgh]`: shows the container's memory usage. The total is unknown if there is no memory limit.
pub fn free(args: &[String], io: &mut Io) -> Outcome {
    let (letters, _) = options(args, "bkmgh")?;
    let shown = |bytes: u64| match letters.chars().next_back() {
        Some('b') => bytes.to_string(),
        Some('m') => (bytes >> 20).to_string(),
        Some('g') => (bytes >> 30).to_string(),
        Some('h') => human(bytes),
        _ => (bytes >> 10).to_string(),
    };
    let used: u64 = of_cgroup("memory.current")?.parse().unwrap_or(0);
    let total: Option<u64> = of_cgroup("memory.max")?.parse().ok();
    let left = total.map(|total| total.saturating_sub(used));
    let shown_or_none = |bytes: Option<u64>| bytes.map_or("-".to_owned(), shown);
    let row = |name: &str, cells: [String; 6]| {
        format!("{name:<7}{}", cells.iter().map(|cell| format!("{cell:>12}")).collect::<String>())
    };
    let titles = ["total", "used", "free", "shared", "buff/cache", "available"].map(str::to_owned);
    let [total, left] = [total, left].map(shown_or_none);
    io.say(&row("", titles))?;
    io.say(&row("Mem:", [total, shown(used), left.clone(), shown(0), shown(0), left]))?;
    io.say(
        row("Swap:", [shown(0), shown(0), shown(0), String::new(), String::new(), String::new()]).trim_end(),
    )?;
    Ok(0)
}

/// `nproc [--all] [--ignore=N]`: prints the container's CPU limit, rounded up. Without a limit it prints 1,
/// because guests are single-threaded.
pub fn nproc(args: &[String], io: &mut Io) -> Outcome {
    let mut ignored = 0;
    for arg in args {
        match arg.strip_prefix("--ignore=") {
            Some(number) => ignored = number.parse().map_err(|_| format!("invalid number '{number}'"))?,
            None if arg == "--all" => {}
            None => return Err(format!("{arg}: invalid option")),
        }
    }
    let text = of_cgroup("cpu.max")?;
    let mut numbers = text.split(' ').map(|word| word.parse::<u64>().ok());
    let count = match (numbers.next().flatten(), numbers.next().flatten()) {
        (Some(quota), Some(period)) => quota.div_ceil(period.max(1)),
        _ => 1,
    };
    io.say(&count.saturating_sub(ignored).max(1).to_string()).map(|()| 0)
}
