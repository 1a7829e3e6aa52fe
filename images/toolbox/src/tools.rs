//! Miscellaneous small tools.

use std::fs::OpenOptions;
use std::io::{Read as _, Write as _};
use std::thread;
use std::time::Duration;

use crate::files::{failed, options};
use crate::io::Io;
use crate::paths::{absolute, error_message, exists};
use crate::shell::columns;
use crate::{CommandResult, modes, process};

/// `printenv [NAME…]`
pub fn printenv(args: &[String], io: &mut Io) -> CommandResult {
    if args.is_empty() {
        return crate::launch::env(args, io);
    }
    let mut code = 0;
    for name in args {
        match std::env::var(name) {
            Ok(value) => io.println(&value)?,
            Err(_) => code = 1,
        }
    }
    Ok(code)
}

pub fn pwd(_: &[String], io: &mut Io) -> CommandResult {
    io.println(&absolute(".")).map(|()| 0)
}

/// `sleep N[.N][s|m|h|d]…`
pub fn sleep(args: &[String], io: &mut Io) -> CommandResult {
    io.flush();
    if args.iter().any(|arg| arg == "infinity") {
        loop {
            thread::sleep(Duration::from_secs(86400));
        }
    }
    let times: Result<Vec<u64>, _> = args.iter().map(|arg| parse_millis(arg)).collect();
    let total = times?.into_iter().fold(0, u64::saturating_add);
    thread::sleep(Duration::from_millis(total));
    Ok(0)
}

/// Parses a duration such as `1.5` or `2m` into milliseconds.
pub fn parse_millis(text: &str) -> Result<u64, String> {
    let unit = match text.as_bytes().last() {
        Some(b'm') => 60,
        Some(b'h') => 3600,
        Some(b'd') => 86400,
        _ => 1,
    };
    let number = text.trim_end_matches(['s', 'm', 'h', 'd']);
    let (whole, part) = number.split_once('.').unwrap_or((number, ""));
    let part = format!("{part:0<3.3}");
    let millis = format!("{whole}{part}").parse::<u64>();
    millis.map(|millis| millis.saturating_mul(unit)).map_err(|_| format!("invalid number '{text}'"))
}

/// `hostname [-sfdi]`. The address and fully qualified name come from `/etc/hosts`.
pub fn hostname(args: &[String], io: &mut Io) -> CommandResult {
    let (flags, names) = options(args, "sfdi")?;
    if !names.is_empty() {
        return Err("the host name cannot be changed".to_owned());
    }
    let host = std::env::var("HOSTNAME").unwrap_or_default();
    let text = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
    let mut lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let line = lines.find(|words| words.iter().skip(1).any(|name| *name == host)).unwrap_or_default();
    let whole = line.get(1).copied().unwrap_or(&host);
    let text = match flags.chars().next_back() {
        None => &host,
        Some('s') => host.split('.').next().unwrap_or(&host),
        Some('f') => whole,
        Some('d') => whole.split_once('.').map_or("", |(_, domain)| domain),
        Some(_) => line.first().ok_or("pod address not found in /etc/hosts")?,
    };
    io.println(text).map(|()| 0)
}

/// `seq [-w] [-s TEXT] [FIRST [STEP]] LAST`. Accepts decimal numbers.
pub fn seq(args: &[String], io: &mut Io) -> CommandResult {
    let mut wide = false;
    let mut between = "\n".to_owned();
    let mut numbers = Vec::new();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "-w" => wide = true,
            "-s" => between.clone_from(args.next().ok_or("-s requires a separator")?),
            number => numbers.push(number),
        }
    }
    let (first, step, last) = match numbers.as_slice() {
        [last] => ("1", "1", *last),
        [first, last] => (*first, "1", *last),
        [first, step, last] => (*first, *step, *last),
        _ => return Err("usage: seq [FIRST [STEP]] LAST".to_owned()),
    };
    // Use fixed-point arithmetic to avoid rounding errors.
    let decimals = |text: &str| text.split_once('.').map_or(0, |(_, part)| part.len());
    let places = decimals(first).max(decimals(step));
    let scaled = |text: &str| {
        let (whole, part) = text.split_once('.').unwrap_or((text, ""));
        let digits = format!("{whole}{part:0<places$.places$}");
        digits.parse::<i64>().map_err(|_| format!("invalid number '{text}'"))
    };
    let shown = |number: i64, width: usize| {
        let digits = format!("{:0width$}", number.unsigned_abs(), width = places + 1);
        let (whole, part) = digits.split_at(digits.len() - places);
        let sign = if number < 0 { "-" } else { "" };
        let text = if places == 0 { whole.to_owned() } else { format!("{whole}.{part}") };
        format!("{sign}{text:0>width$}", width = width.saturating_sub(sign.len()))
    };
    let first = scaled(first)?;
    let step = scaled(step)?;
    let last = scaled(last)?;
    if step == 0 {
        return Err("step must not be zero".to_owned());
    }
    let width = if wide { shown(first, 0).len().max(shown(last, 0).len()) } else { 0 };
    let numbers = std::iter::successors(Some(first), |number| number.checked_add(step));
    let mut is_first = true;
    for number in numbers.take_while(|number| if step > 0 { *number <= last } else { *number >= last }) {
        let before = if std::mem::take(&mut is_first) { "" } else { &between };
        write!(io.output, "{before}{}", shown(number, width)).map_err(error_message)?;
    }
    if is_first { Ok(0) } else { io.println("").map(|()| 0) }
}

/// `basename PATH [SUFFIX]`
pub fn basename(args: &[String], io: &mut Io) -> CommandResult {
    let path = args.first().ok_or("missing path operand")?.trim_end_matches('/');
    let name = path.rsplit('/').next().filter(|name| !name.is_empty()).unwrap_or("/");
    let end = args.get(1).filter(|end| *end != name).and_then(|end| name.strip_suffix(end.as_str()));
    io.println(end.unwrap_or(name)).map(|()| 0)
}

pub fn dirname(args: &[String], io: &mut Io) -> CommandResult {
    let path = args.first().ok_or("missing path operand")?;
    let dir = match path.trim_end_matches('/').rsplit_once('/') {
        Some(("", _)) => "/",
        Some((dir, _)) => dir.trim_end_matches('/'),
        None if path.starts_with('/') => "/",
        None => ".",
    };
    io.println(dir).map(|()| 0)
}

/// `yes [WORD…]`
pub fn yes(args: &[String], io: &mut Io) -> CommandResult {
    let line = if args.is_empty() { "y".to_owned() } else { args.join(" ") };
    let lines = format!("{line}\n").repeat(1 + 4096 / (line.len() + 1));
    loop {
        io.output.write_all(lines.as_bytes()).map_err(error_message)?;
    }
}

/// `uname [-a] [-s] [-n] [-r] [-m]`
pub fn uname(args: &[String], io: &mut Io) -> CommandResult {
    let (flags, _) = crate::files::options(args, "asnrvmo")?;
    let host = std::env::var("HOSTNAME").unwrap_or_default();
    let all = [('s', "WASI"), ('n', host.as_str()), ('r', "0.2"), ('m', "wasm32")];
    let is_selected =
        |letter| flags.contains(letter) || flags.contains('a') || flags.is_empty() && letter == 's';
    let words: Vec<&str> =
        all.into_iter().filter(|(letter, _)| is_selected(*letter)).map(|(_, word)| word).collect();
    io.println(&words.join(" ")).map(|()| 0)
}

/// Clears the terminal.
pub fn clear(_: &[String], io: &mut Io) -> CommandResult {
    io.output.write_all(b"\x1b[H\x1b[J").map(|()| 0).map_err(error_message)
}

/// `tee [-a] [FILE…]`. `-i` is accepted but has no effect.
pub fn tee(args: &[String], io: &mut Io) -> CommandResult {
    let (flags, paths) = options(args, "ai")?;
    let mut files = Vec::new();
    let mut code = 0;
    let mut chunk = vec![0; 32 << 10];
    for path in paths {
        let whole = absolute(path);
        let created =
            if flags.contains('a') && exists(&whole) { Ok(()) } else { modes::create(&whole).map(drop) };
        match created.and_then(|()| OpenOptions::new().append(true).open(&whole)) {
            Ok(file) => files.push((path, file)),
            Err(error) => {
                io.eprintln(&format!("tee: {}", failed(path)(error)));
                code = 1;
            }
        }
    }
    loop {
        let count = io.input.read(&mut chunk).map_err(error_message)?;
        if count == 0 {
            return Ok(code);
        }
        io.output.write_all(&chunk[..count]).and_then(|()| io.output.flush()).map_err(error_message)?;
        for (path, file) in &mut files {
            file.write_all(&chunk[..count]).map_err(failed(path))?;
        }
    }
}

/// `busybox [--list]`: lists the available tools. `main` handles `busybox COMMAND…`.
pub fn busybox(args: &[String], io: &mut Io) -> CommandResult {
    match args {
        [] => {
            io.println("Coracle toolbox commands:\n")?;
            io.println(&columns(process::tools().into_iter()))?;
            io.println("\nRun 'help' in a shell to list the built-in commands.")?;
        }
        [option] if option == "--list" => process::tools().iter().try_for_each(|name| io.println(name))?,
        [option, ..] => return Err(format!("{option}: applet not found")),
    }
    Ok(0)
}
