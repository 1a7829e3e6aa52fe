//! File viewing tools: `cat`, `head`, `tail`, `wc`, `more`, `less`, `tac` and `rev`.

use std::collections::VecDeque;
use std::fs::{self, File, Metadata};
use std::io::{BufRead as _, BufReader, IsTerminal as _, Read, Seek as _, SeekFrom, Write as _};
use std::rc::Rc;
use std::time::Duration;

use crate::CommandResult;
use crate::files::{copy, inputs, options, read_all, values};
use crate::io::{Input, Io, Output};
use crate::paths::{absolute, error_message};

/// Default polling interval for `tail -f`.
const FOLLOW_PERIOD: Duration = Duration::from_millis(200);
/// Lines per page. WASI does not report the terminal height.
const PAGE_LINES: usize = 23;

/// Runs `act` on each file, or on stdin if `paths` is empty. Reports and skips files that cannot be opened.
fn each(
    tool: &str,
    paths: &[&str],
    io: &mut Io,
    mut act: impl FnMut(&str, Input, &mut Io) -> Result<(), String>,
) -> CommandResult {
    let mut code = 0;
    for path in if paths.is_empty() { &["-"] } else { paths } {
        match inputs(&[path], io) {
            Ok(mut opened) => act(path, opened.remove(0).1, io)?,
            Err(reason) => {
                io.eprintln(&format!("{tool}: {reason}"));
                code = 1;
            }
        }
    }
    Ok(code)
}

/// Calls `act` with each line, including its newline, until it returns `false`.
fn lines(input: Input, mut act: impl FnMut(&[u8]) -> Result<bool, String>) -> Result<(), String> {
    let mut reader = BufReader::new(input);
    let mut line = Vec::new();
    loop {
        line.clear();
        let count = reader.read_until(b'\n', &mut line).map_err(error_message)?;
        if count == 0 || !act(&line)? {
            return Ok(());
        }
    }
}

fn write(io: &mut Io, bytes: &[u8]) -> Result<(), String> {
    io.output.write_all(bytes).map_err(error_message)
}

/// `cat [-nbvteAu] [FILE…]`
pub fn cat(args: &[String], io: &mut Io) -> CommandResult {
    let (flags, paths) = options(args, "nbvteAu")?;
    if flags.chars().all(|letter| letter == 'u') {
        return each("cat", &paths, io, |_, mut input, io| copy(&mut input, &mut io.output).map(drop));
    }
    let has = |letter| flags.contains(letter);
    let visible = has('v') || has('t') || has('e') || has('A');
    let tabs = has('t') || has('A');
    let ends = has('e') || has('A');
    let mut number = 0;
    each("cat", &paths, io, |_, input, io| {
        lines(input, |line| {
            let (text, end) = line.strip_suffix(b"\n").map_or((line, ""), |text| (text, "\n"));
            if has('n') && !has('b') || has('b') && !text.is_empty() {
                number += 1;
                write(io, format!("{number:6}\t").as_bytes())?;
            }
            let mut shown = Vec::new();
            for byte in text {
                match byte {
                    b'\t' if !tabs => shown.push(b'\t'),
                    _ if visible => shown.extend(visible_byte(*byte).bytes()),
                    _ => shown.push(*byte),
                }
            }
            write(io, &shown)?;
            write(io, if ends && !end.is_empty() { b"$\n" } else { end.as_bytes() })?;
            Ok(true)
        })
    })
}

/// Formats non-printing bytes in `^A` and `M-a` notation.
fn visible_byte(byte: u8) -> String {
    match byte {
        0x80.. => format!("M-{}", visible_byte(byte - 0x80)),
        0x7f => "^?".to_owned(),
        0..0x20 => format!("^{}", char::from(byte + 0x40)),
        _ => char::from(byte).to_string(),
    }
}

/// Parsed `head` or `tail` options.
struct Range {
    flags: String,
    paths: Vec<String>,
    /// Count bytes instead of lines.
    count_bytes: bool,
    sign: Option<char>,
    count: usize,
    /// Polling interval in seconds (`-s`).
    period: Option<String>,
}

impl Range {
    /// Parses `-n N`, `-c N` and `-N`. `N` accepts a sign and a `b`, `k` or `m` suffix.
    fn new(args: &[String], known: &str) -> Result<Self, String> {
        let (given, rest) = values(args, "ncs")?;
        let (flags, paths) = options(&rest, &format!("0123456789{known}"))?;
        let digits: String = flags.chars().filter(char::is_ascii_digit).collect();
        let amount = given.iter().rfind(|(letter, _)| *letter != 's');
        let text = match amount {
            Some((_, text)) => text.as_str(),
            None if digits.is_empty() => "10",
            None => &digits,
        };
        let sign = text.chars().next().filter(|sign| ['+', '-'].contains(sign));
        let number = text.trim_start_matches(['+', '-']);
        let (number, unit) = match number.char_indices().next_back() {
            Some((at, 'b')) => (&number[..at], 512),
            Some((at, 'k')) => (&number[..at], 1 << 10),
            Some((at, 'm')) => (&number[..at], 1 << 20),
            _ => (number, 1),
        };
        let count = number.parse::<usize>().map_err(|_| format!("invalid number '{text}'"))?;
        Ok(Self {
            paths: paths.into_iter().map(str::to_owned).collect(),
            count_bytes: amount.is_some_and(|(letter, _)| *letter == 'c'),
            sign,
            count: count.saturating_mul(unit),
            period: given.into_iter().rfind(|(letter, _)| *letter == 's').map(|(_, text)| text),
            flags,
        })
    }

    /// Prints the file name header if there are several files or `-v` is set.
    fn title(&self, path: &str, is_first: &mut bool, io: &mut Io) -> Result<(), String> {
        if self.paths.len() > 1 && !self.flags.contains('q') || self.flags.contains('v') {
            let name = if path == "-" { "standard input" } else { path };
            let before = if std::mem::take(is_first) { "" } else { "\n" };
            io.println(&format!("{before}==> {name} <=="))?;
        }
        Ok(())
    }
}

/// `head [-n N | -c N | -N] [-qv] [FILE…]`. A negative count prints all but the last N lines or bytes.
pub fn head(args: &[String], io: &mut Io) -> CommandResult {
    let range = Range::new(args, "qv")?;
    if range.period.is_some() {
        return Err("invalid option -- 's'".to_owned());
    }
    let paths: Vec<&str> = range.paths.iter().map(String::as_str).collect();
    let mut is_first = true;
    each("head", &paths, io, |path, mut input, io| {
        range.title(path, &mut is_first, io)?;
        match (range.sign, range.count_bytes) {
            (Some('-'), count_bytes) => {
                let all = read_all(input)?;
                write(io, &all[..last_units(&all, count_bytes, range.count)])
            }
            (_, true) => copy(&mut input.take(range.count as u64), &mut io.output).map(drop),
            (_, false) => first_lines(&mut input, range.count, io),
        }
    })
}

/// Prints the first `count` lines and stops reading after the chunk that contains the last one.
fn first_lines(input: &mut Input, count: usize, io: &mut Io) -> Result<(), String> {
    let mut left = count;
    let mut chunk = vec![0; 32 << 10];
    while left > 0 {
        let read = input.read(&mut chunk).map_err(error_message)?;
        if read == 0 {
            break;
        }
        let ends = chunk[..read].iter().enumerate().filter(|(_, byte)| **byte == b'\n').map(|(at, _)| at + 1);
        let ends: Vec<usize> = ends.take(left).collect();
        left -= ends.len();
        write(io, &chunk[..if left == 0 { ends[ends.len() - 1] } else { read }])?;
    }
    Ok(())
}

/// Returns the offset of the last `count` lines or bytes.
fn last_units(all: &[u8], count_bytes: bool, count: usize) -> usize {
    if count_bytes || count == 0 {
        return all.len() - count.min(all.len());
    }
    // A trailing newline does not start another line.
    let ends =
        all[..all.len().saturating_sub(1)].iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n');
    ends.map(|(at, _)| at + 1).nth(count - 1).unwrap_or(0)
}

/// `tail [-f | -F] [-n N | -c N | -N] [-s SECONDS] [-qv] [FILE…]`. `+N` starts at line or byte N. `-f`
/// follows appended data, and `-F` also follows files that are created or replaced.
pub fn tail(args: &[String], io: &mut Io) -> CommandResult {
    let range = Range::new(args, "fFqv")?;
    let retries = range.flags.contains('F');
    let period = match &range.period {
        Some(text) => text
            .parse()
            .ok()
            .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
            .ok_or("-s requires a number of seconds")?,
        None => FOLLOW_PERIOD,
    };
    let paths: Vec<&str> = range.paths.iter().map(String::as_str).collect();
    let mut is_first = true;
    let mut followed = Vec::new();
    let code = each("tail", &paths, io, |path, mut input, io| {
        range.title(path, &mut is_first, io)?;
        last(&mut input, &range, io)?;
        if let Input::File { file, .. } = &input {
            followed.push((path.to_owned(), Some(Rc::clone(file))));
        }
        Ok(())
    })?;
    if retries {
        let missing = paths.iter().filter(|path| !followed.iter().any(|(known, _)| known == *path));
        let missing: Vec<_> = missing.map(|path| ((*path).to_owned(), None)).collect();
        followed.extend(missing);
    }
    if !retries && !range.flags.contains('f') || followed.is_empty() {
        return Ok(code);
    }
    let mut shown = followed.last().map(|(path, _)| path.clone()).unwrap_or_default();
    loop {
        io.flush();
        std::thread::sleep(period);
        for (path, file) in &mut followed {
            if retries {
                reopen(path, file);
            }
            let Some(file) = file else { continue };
            let mut more = Vec::new();
            (&**file).read_to_end(&mut more).map_err(error_message)?;
            if !more.is_empty() {
                if shown != *path {
                    range.title(path, &mut false, io)?;
                    shown.clone_from(path);
                }
                write(io, &more)?;
            }
        }
    }
}

/// Reopens `path` if the file was created or replaced, judging by its size and modification time.
fn reopen(path: &str, file: &mut Option<Rc<File>>) {
    let state = |data: Metadata| Some((data.len(), data.modified().ok()?));
    let named = || fs::metadata(absolute(path)).ok().and_then(state);
    let before = named();
    let open = file.as_ref().and_then(|file| file.metadata().ok().and_then(state));
    let after = named();
    // Check the path twice so that a concurrent write is not mistaken for a replacement.
    if before.is_some() && before == after && open != before {
        *file = File::open(absolute(path)).ok().map(Rc::new);
    }
}

/// Prints the end of an input.
fn last(input: &mut Input, range: &Range, io: &mut Io) -> Result<(), String> {
    let count = range.count;
    let from_start = range.sign == Some('+');
    if let Input::File { file, .. } = &input
        && range.count_bytes
        && !from_start
        && let Ok(length) = file.metadata().map(|data| data.len())
    {
        let _ = (&**file).seek(SeekFrom::Start(length.saturating_sub(count as u64)));
        return copy(input, &mut io.output).map(drop);
    }
    if range.count_bytes {
        let skipped = if from_start { count.saturating_sub(1) } else { 0 };
        copy(&mut input.by_ref().take(skipped as u64), &mut Output::Null)?;
        if from_start {
            return copy(input, &mut io.output).map(drop);
        }
        let all = read_all(input.clone())?;
        return write(io, &all[last_units(&all, true, count)..]);
    }
    let mut kept = VecDeque::new();
    let mut number = 0;
    lines(input.clone(), |line| {
        number += 1;
        if from_start {
            if number >= count {
                write(io, line)?;
            }
        } else {
            kept.push_back(line.to_vec());
            if kept.len() > count {
                kept.pop_front();
            }
        }
        Ok(true)
    })?;
    kept.iter().try_for_each(|line| write(io, line))
}

/// `wc [-clmwL] [FILE…]`
pub fn wc(args: &[String], io: &mut Io) -> CommandResult {
    let (flags, paths) = options(args, "clmwL")?;
    let flags = if flags.is_empty() { "lwc" } else { &flags };
    let mut total = [0; 5];
    let mut count = 0;
    let print_row = |counts: [usize; 5], name: &str, io: &mut Io| {
        let wanted = "lwmcL".chars().zip(counts).filter(|(letter, _)| flags.contains(*letter));
        let numbers: Vec<usize> = wanted.map(|(_, number)| number).collect();
        let width = if numbers.len() > 1 { 9 } else { 0 };
        let text: Vec<String> = numbers.iter().map(|number| format!("{number:width$}")).collect();
        io.println(format!("{} {}", text.join(" "), name).trim_end())
    };
    let code = each("wc", &paths, io, |path, input, io| {
        let mut counts = [0; 5];
        lines(input, |line| {
            let text = String::from_utf8_lossy(line);
            counts[0] += usize::from(line.ends_with(b"\n"));
            counts[1] += text.split_ascii_whitespace().count();
            counts[2] += text.chars().count();
            counts[3] += line.len();
            counts[4] = counts[4].max(text.trim_end_matches('\n').chars().count());
            Ok(true)
        })?;
        for (sum, one) in total.iter_mut().zip(counts).take(4) {
            *sum += one;
        }
        total[4] = total[4].max(counts[4]);
        count += 1;
        print_row(counts, if path == "-" && paths.is_empty() { "" } else { path }, io)
    })?;
    if count > 1 {
        print_row(total, "total", io)?;
    }
    Ok(code)
}

/// `more [FILE…]` and `less [-EFNRX] [FILE…]`. Output is paged only on a terminal. `-E`, `-F`, `-R` and `-X`
/// are always in effect.
pub fn more(args: &[String], io: &mut Io) -> CommandResult {
    let (flags, paths) = options(args, "EFNRX")?;
    // Paging requires a terminal for the prompt.
    let is_interactive = matches!((&io.input, &io.output), (Input::Standard, Output::Standard))
        && std::io::stdin().is_terminal()
        && std::io::stdout().is_terminal()
        && !paths.is_empty();
    let mut number = 0;
    let mut shown = 0;
    let mut is_done = false;
    each("more", &paths, io, |_, input, io| {
        lines(input, |line| {
            if is_done {
                return Ok(false);
            }
            if is_interactive && shown == PAGE_LINES {
                write(io, b"--More-- (Enter, or q)")?;
                io.flush();
                let mut answer = String::new();
                is_done = io.input.read_line(&mut answer) == 0 || answer.trim() == "q";
                shown = 0;
            }
            if is_done {
                return Ok(false);
            }
            (number, shown) = (number + 1, shown + 1);
            if flags.contains('N') {
                write(io, format!("{number:7} ").as_bytes())?;
            }
            write(io, line)?;
            Ok(true)
        })
    })
}

pub fn tac(args: &[String], io: &mut Io) -> CommandResult {
    let (_, paths) = options(args, "")?;
    each("tac", &paths, io, |_, input, io| {
        let all = read_all(input)?;
        all.split_inclusive(|byte| *byte == b'\n').rev().try_for_each(|line| write(io, line))
    })
}

pub fn rev(args: &[String], io: &mut Io) -> CommandResult {
    let (_, paths) = options(args, "")?;
    each("rev", &paths, io, |_, input, io| {
        lines(input, |line| {
            let text = String::from_utf8_lossy(line);
            let text = text.strip_suffix('\n').unwrap_or(&text);
            io.println(&text.chars().rev().collect::<String>()).map(|()| true)
        })
    })
}
