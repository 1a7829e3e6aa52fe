//! Process lookup and signals: `kill`, `killall`, `pkill`, `pgrep` and `pidof`.

use regex_lite::Regex;

use crate::CommandResult;
use crate::files::{options, values};
use crate::host::Signal;
use crate::host::processes::{self, ProcessInfo};
use crate::io::Io;
use crate::ps::command;

/// Parses a signal name or number. Returns `None` for signal 0, which only checks that a process exists.
pub fn signal(name: &str) -> Result<Option<Signal>, String> {
    Ok(Some(match name.trim_start_matches("SIG") {
        "TERM" | "15" => Signal::Terminate,
        "KILL" | "9" => Signal::Kill,
        "INT" | "2" => Signal::Interrupt,
        "0" => return Ok(None),
        other => return Err(format!("invalid signal '{other}': expected TERM, INT or KILL")),
    }))
}

fn send(id: u32, signal: Option<Signal>) -> Result<(), String> {
    let is_present = match signal {
        Some(signal) => processes::send_signal(id, signal).is_ok(),
        None => processes::processes().iter().any(|process| process.id == id),
    };
    if is_present { Ok(()) } else { Err(format!("can't kill pid {id}: No such process")) }
}

/// `kill [-SIGNAL | -s SIGNAL] PROCESS…` or `kill -l`. `job` resolves `%N` to a process ID.
pub fn kill(args: &[String], io: &mut Io, job: impl Fn(usize) -> Option<u32>) -> CommandResult {
    if args.first().is_some_and(|arg| arg == "-l") {
        return io.println(" 2) INT\n 9) KILL\n15) TERM").map(|()| 0);
    }
    let (signal, ids) = signal_first(args)?;
    if ids.is_empty() {
        return Err("usage: kill [-SIGNAL] PROCESS…".to_owned());
    }
    let mut code = 0;
    for arg in ids {
        let id = match arg.strip_prefix('%') {
            Some(number) => number.parse().ok().and_then(&job),
            None => arg.parse().ok(),
        };
        if let Err(reason) = id.ok_or(format!("invalid number '{arg}'")).and_then(|id| send(id, signal)) {
            io.eprintln(&format!("kill: {reason}"));
            code = 1;
        }
    }
    Ok(code)
}

/// Splits off a leading signal option, defaulting to TERM.
fn signal_first(args: &[String]) -> Result<(Option<Signal>, &[String]), String> {
    Ok(match args {
        [option, name, rest @ ..] if option == "-s" => (signal(name)?, rest),
        [option, rest @ ..] if option == "--" => (Some(Signal::Terminate), rest),
        [option, rest @ ..] if option.starts_with('-') => {
            (signal(&option[1..])?, rest.strip_prefix(&["--".to_owned()]).unwrap_or(rest))
        }
        rest => (Some(Signal::Terminate), rest),
    })
}

/// Returns the base name of a process's command.
fn name(process: &ProcessInfo) -> String {
    let command = command(process);
    let first = command.split(' ').next().unwrap_or_default();
    first.rsplit('/').next().unwrap_or_default().to_owned()
}

/// Returns the parent process ID.
pub fn parent() -> u32 {
    let own = processes::own_id();
    processes::processes().iter().find(|process| process.id == own).map_or(0, |process| process.parent)
}

/// Returns all processes except this one.
fn others() -> impl Iterator<Item = ProcessInfo> {
    let own = processes::own_id();
    processes::processes().into_iter().filter(move |process| process.id != own)
}

/// Returns whether `killall` and `pkill` skip a process. As on Linux, PID 1 ignores signals that it does not
/// handle, and the shell is the only tool that handles them.
fn ignores_signals(process: &ProcessInfo) -> bool {
    const MAIN: u32 = 1;
    let name = name(process);
    process.id == MAIN && name != "sh" && crate::find(&name).is_some()
}

/// `killall [-q] [-SIGNAL] NAME…`
pub fn killall(args: &[String], io: &mut Io) -> CommandResult {
    let is_quiet = args.first().is_some_and(|arg| arg == "-q");
    let (signal, names) = signal_first(&args[usize::from(is_quiet)..])?;
    let mut code = 0;
    for wanted in names {
        let ids: Vec<u32> = others()
            .filter(|process| name(process) == *wanted && !ignores_signals(process))
            .map(|process| process.id)
            .collect();
        if ids.is_empty() {
            code = 1;
            if !is_quiet {
                io.eprintln(&format!("killall: {wanted}: no process killed"));
            }
        }
        ids.into_iter().try_for_each(|id| send(id, signal))?;
    }
    Ok(code)
}

/// `pidof [-s] NAME…`
pub fn pidof(args: &[String], io: &mut Io) -> CommandResult {
    let (flags, names) = options(args, "s")?;
    let found = others().filter(|process| names.contains(&name(process).as_str()));
    let mut ids: Vec<String> = found.map(|process| process.id.to_string()).collect();
    ids.reverse();
    ids.truncate(if flags.contains('s') { 1 } else { usize::MAX });
    if ids.is_empty() { Ok(1) } else { io.println(&ids.join(" ")).map(|()| 0) }
}

/// Selects processes for `pgrep` and `pkill`: `[-fnovx] [-P PARENT] PATTERN`.
fn select_processes(
    flags: &str,
    given: &[(char, String)],
    patterns: &[&str],
) -> Result<Vec<ProcessInfo>, String> {
    let parent = given
        .last()
        .map(|(_, id)| id.parse::<u32>().map_err(|_| format!("invalid number '{id}'")))
        .transpose()?;
    let pattern = match patterns {
        [pattern] if flags.contains('x') => format!("^(?:{pattern})$"),
        [pattern] => (*pattern).to_owned(),
        [] if parent.is_some() => String::new(),
        _ => return Err("expected exactly one pattern".to_owned()),
    };
    let pattern = Regex::new(&pattern).map_err(|error| error.to_string())?;
    let matches = |process: &ProcessInfo| {
        let text = if flags.contains('f') { command(process) } else { name(process) };
        (pattern.is_match(&text) && parent.is_none_or(|parent| process.parent == parent))
            != flags.contains('v')
    };
    let mut found: Vec<ProcessInfo> = others().filter(matches).collect();
    if flags.contains('n') {
        found.drain(..found.len().saturating_sub(1));
    } else if flags.contains('o') {
        found.truncate(1);
    }
    Ok(found)
}

/// `pgrep [-aflnovx] [-P PARENT] PATTERN`
pub fn pgrep(args: &[String], io: &mut Io) -> CommandResult {
    let (given, rest) = values(args, "P")?;
    let (flags, patterns) = options(&rest, "aflnovx")?;
    let found = select_processes(&flags, &given, &patterns)?;
    for process in &found {
        let id = process.id;
        match () {
            () if flags.contains('a') => io.println(&format!("{id} {}", command(process)))?,
            () if flags.contains('l') => io.println(&format!("{id} {}", name(process)))?,
            () => io.println(&id.to_string())?,
        }
    }
    Ok(u8::from(found.is_empty()))
}

/// `pkill [-SIGNAL] [-fnovx] [-P PARENT] PATTERN`
pub fn pkill(args: &[String], _: &mut Io) -> CommandResult {
    let is_signal = |arg: &&String| {
        arg.len() > 2 && arg.starts_with('-') && arg[1..].chars().all(|c| c.is_ascii_uppercase())
            || arg.strip_prefix('-').is_some_and(|number| number.parse::<u8>().is_ok())
    };
    let (signal, args) = match args.first().filter(is_signal) {
        Some(name) => (signal(&name[1..])?, &args[1..]),
        None => (Some(Signal::Terminate), args),
    };
    let (given, rest) = values(args, "P")?;
    let (flags, patterns) = options(&rest, "fnovx")?;
    let mut found = select_processes(&flags, &given, &patterns)?;
    found.retain(|process| !ignores_signals(process));
    found.iter().try_for_each(|process| send(process.id, signal))?;
    Ok(u8::from(found.is_empty()))
}
