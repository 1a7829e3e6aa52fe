//! Tools that start a command: `env`, `nohup`, `timeout` and `watch`.

use std::fs::OpenOptions;
use std::io::IsTerminal as _;
use std::thread;
use std::time::Duration;

use wasip2::clocks::monotonic_clock::subscribe_duration;

use crate::files::{failed, values};
use crate::host::{Process, Signal, processes};
use crate::io::{Io, Output};
use crate::paths::{absolute, error_message};
use crate::signal::signal;
use crate::tools::parse_millis;
use crate::{CommandResult, process};

/// Polling interval for `timeout`. Process and timer pollables come from different bindings and cannot be
/// polled together.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// `env [-i] [-0] [-u NAME]… [NAME=VALUE]… [COMMAND…]`
pub fn env(args: &[String], io: &mut Io) -> CommandResult {
    let mut all: Vec<(String, String)> = std::env::vars().collect();
    let mut end = "\n";
    let mut args = args;
    while let [option, rest @ ..] = args
        && option.starts_with('-')
    {
        args = rest;
        match option.as_str() {
            "-" | "-i" => all.clear(),
            "-0" => end = "\0",
            "-u" => {
                let name = args.split_off_first().ok_or("-u requires a name")?;
                all.retain(|(known, _)| known != name);
            }
            "--" => break,
            other => return Err(format!("invalid option '{other}'")),
        }
    }
    while let Some((name, value)) = args.first().and_then(|arg| arg.split_once('=')) {
        all.retain(|(known, _)| known != name);
        all.push((name.to_owned(), value.to_owned()));
        args = &args[1..];
    }
    match args {
        [] => {
            let text: String = all.iter().map(|(name, value)| format!("{name}={value}{end}")).collect();
            std::io::Write::write_all(&mut io.output, text.as_bytes()).map_err(error_message)?;
            Ok(0)
        }
        command => Ok(process::run(command, all, &absolute("."), io)),
    }
}

/// `nohup COMMAND…`. SIGHUP does not exist here, so this only redirects terminal output to `nohup.out`.
pub fn nohup(args: &[String], io: &mut Io) -> CommandResult {
    const FILE: &str = "nohup.out";
    if args.is_empty() {
        return Err("usage: nohup COMMAND…".to_owned());
    }
    if matches!(io.output, Output::Standard) && std::io::stdout().is_terminal() {
        io.eprintln(&format!("nohup: appending output to {FILE}"));
        let path = absolute(FILE);
        let file = OpenOptions::new().append(true).create(true).open(&path).map_err(failed(FILE))?;
        io.output = Output::File { file: file.into(), path: path.into() };
    }
    Ok(process::run(args, std::env::vars().collect(), &absolute("."), io))
}

/// Waits up to `limit_ms` for a process. Returns its exit code, or `None` on timeout.
fn wait_timeout(process: &Process, limit_ms: u64) -> Option<u8> {
    let limit = subscribe_duration(limit_ms.saturating_mul(1_000_000));
    while process.exit_code().is_none() && !limit.ready() {
        thread::sleep(POLL_INTERVAL);
    }
    process.exit_code()
}

/// `timeout [-s SIGNAL] [-k SECONDS] SECONDS COMMAND…`. Exits with 124 on timeout.
pub fn timeout(args: &[String], io: &mut Io) -> CommandResult {
    // Arguments after the duration belong to the command.
    let mut count = 0;
    while args.get(count).is_some_and(|arg| arg.starts_with('-') && arg.len() > 1) {
        count += if args[count].len() == 2 { 2 } else { 1 };
    }
    let (options, rest) = args.split_at(count.min(args.len()));
    let (given, unknown) = values(options, "sk")?;
    if let Some(option) = unknown.first() {
        return Err(format!("invalid option '{option}'"));
    }
    let value = |letter: char| given.iter().rfind(|(one, _)| *one == letter).map(|(_, value)| value.as_str());
    let timeout_signal = value('s').map_or(Ok(Some(Signal::Terminate)), signal)?;
    let kill_after = value('k').map(parse_millis).transpose()?;
    let [limit, command @ ..] = rest else { return Err("usage: timeout SECONDS COMMAND…".to_owned()) };
    let limit = parse_millis(limit)?;
    let process = match process::spawn(command, std::env::vars().collect(), &absolute("."), io) {
        Ok(process) => process,
        Err((code, reason)) => {
            io.eprintln(&reason);
            return Ok(code);
        }
    };
    // A duration of zero disables the timeout.
    if limit == 0 {
        return Ok(process::wait(&process));
    }
    if let Some(code) = wait_timeout(&process, limit) {
        return Ok(code);
    }
    if let Some(timeout_signal) = timeout_signal {
        let _ = processes::send_signal(process.id(), timeout_signal);
    }
    if let Some(kill_after) = kill_after
        && wait_timeout(&process, kill_after).is_none()
    {
        let _ = processes::send_signal(process.id(), Signal::Kill);
    }
    process::wait(&process);
    Ok(124)
}

/// `watch [-n SECONDS] [-t] COMMAND…`
pub fn watch(args: &[String], io: &mut Io) -> CommandResult {
    let mut period = 2000;
    let mut has_title = true;
    let mut args = args;
    while let [option, rest @ ..] = args
        && let Some(flags) = option.strip_prefix('-')
    {
        args = rest;
        match flags.split_at_checked(1) {
            Some(("n", "")) => period = parse_millis(args.split_off_first().ok_or("-n requires a number")?)?,
            Some(("n", joined)) => period = parse_millis(joined)?,
            Some(("t", "")) => has_title = false,
            _ => return Err(format!("invalid option '{option}'")),
        }
    }
    if args.is_empty() {
        return Err("usage: watch [-n SECONDS] [-t] COMMAND…".to_owned());
    }
    let text = args.join(" ");
    let command = ["sh".to_owned(), "-c".to_owned(), text.clone()];
    loop {
        std::io::Write::write_all(&mut io.output, b"\x1b[H\x1b[J").map_err(error_message)?;
        if has_title {
            let time = crate::time::format_time(crate::time::now_s(), 0, "%F %T")?;
            io.println(&format!("Every {}s: {text}  {time}\n", period as f64 / 1000.0))?;
        }
        process::run(&command, std::env::vars().collect(), &absolute("."), io);
        thread::sleep(Duration::from_millis(period));
    }
}
