//! Process listing tools: `ps`, `top` and `uptime`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::CommandResult;
use crate::accounts::user_name;
use crate::host::permissions;
use crate::host::processes::{self, ProcessInfo};
use crate::io::Io;
use crate::list::format_size;
use crate::time::{format_time, now_s};

/// Returns a process's command line without the leading module name.
pub fn command(process: &ProcessInfo) -> String {
    let words = process.arguments.as_slice();
    let is_module = |name: &String| name == "toolbox" || name == "coreutils";
    let words = if words.len() > 1 && words.first().is_some_and(is_module) { &words[1..] } else { words };
    words.join(" ")
}

/// `ps`. Options are ignored, because all processes are always listed.
pub fn ps(_: &[String], io: &mut Io) -> CommandResult {
    let user = user_name(permissions::own_identity().user);
    io.println("PID   PPID  USER     TIME  COMMAND")?;
    for process in processes::processes() {
        let seconds = process.cpu_nanoseconds / 1_000_000_000;
        let time = format!("{}:{:02}", seconds / 60, seconds % 60);
        io.println(&format!(
            "{:<5} {:<5} {user:<8} {time:<5} {}",
            process.id,
            process.parent,
            command(&process)
        ))?;
    }
    Ok(0)
}

/// `uptime`, for the container. There is no load average.
pub fn uptime(args: &[String], io: &mut Io) -> CommandResult {
    if let Some(arg) = args.first() {
        return Err(format!("{arg}: invalid option"));
    }
    let now = now_s();
    let started = processes::processes().iter().map(|process| process.started_seconds).min();
    let minutes = now.saturating_sub(started.unwrap_or(now)) / 60;
    io.println(&format!(" {} up {minutes} min,  0 users", format_time(now, 0, "%T")?)).map(|()| 0)
}

/// `top [-b] [-d SECONDS] [-n TIMES]`
pub fn top(args: &[String], io: &mut Io) -> CommandResult {
    let mut period = Duration::from_secs(5);
    let mut times = usize::MAX;
    let mut is_batch = false;
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let mut number = || {
            args.next().and_then(|text| text.parse::<f64>().ok()).ok_or(format!("{arg} requires a number"))
        };
        match arg.as_str() {
            "-b" => is_batch = true,
            "-d" => period = Duration::try_from_secs_f64(number()?).map_err(|error| error.to_string())?,
            "-n" => times = number()? as usize,
            "-bn1" => (is_batch, times) = (true, 1),
            other => return Err(format!("{other}: invalid option")),
        }
    }
    let mut known: Option<(Instant, BTreeMap<u32, u64>)> = None;
    for round in 0..times {
        if round > 0 {
            io.flush();
            std::thread::sleep(period);
        }
        let now = Instant::now();
        let all = processes::processes();
        // CPU usage since the previous sample, or since process start for the first sample.
        let share = |process: &ProcessInfo| {
            let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
            let (before, elapsed) = match &known {
                Some((then, used)) => {
                    (used.get(&process.id).copied().unwrap_or(0), now.duration_since(*then).as_secs_f64())
                }
                None => (0, now_s.saturating_sub(process.started_seconds).max(1) as f64),
            };
            process.cpu_nanoseconds.saturating_sub(before) as f64 / 1e7 / elapsed
        };
        let mut rows: Vec<(f64, &ProcessInfo)> =
            all.iter().map(|process| (share(process), process)).collect();
        rows.sort_by(|one, other| other.0.total_cmp(&one.0));
        if !is_batch {
            io.println("\x1b[H\x1b[J")?;
        }
        let total: u64 = all.iter().map(|process| process.memory_bytes).sum();
        io.println(&format!("Mem: {} used by {} processes", format_size(total), all.len()))?;
        io.println("  PID  PPID    VSZ  %CPU COMMAND")?;
        for (share, process) in rows {
            let size = format_size(process.memory_bytes);
            io.println(&format!(
                "{:5} {:5} {size:>6} {share:5.1} {}",
                process.id,
                process.parent,
                command(process)
            ))?;
        }
        known = Some((now, all.iter().map(|process| (process.id, process.cpu_nanoseconds)).collect()));
    }
    Ok(0)
}
