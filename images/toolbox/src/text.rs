//! Text and byte processing: `grep`, `sort`, `hexdump`, `cmp` and checksums.

use std::io::{BufRead as _, BufReader, Read as _};

use regex_lite::{Regex, RegexBuilder};

use crate::CommandResult;
use crate::files::{inputs, options, read_all, values};
use crate::io::{Input, Io};
use crate::paths::{absolute, error_message, is_dir, list, resolve};

/// Translates a POSIX basic regular expression to `regex_lite` syntax, which inverts the escaping of
/// `(){}|+?`.
pub fn translate_basic_regex(pattern: &str) -> String {
    let mut text = String::new();
    let mut rest = pattern.chars().peekable();
    let mut is_first = true;
    while let Some(next) = rest.next() {
        match next {
            '\\' => match rest.next() {
                Some(special @ ('(' | ')' | '{' | '}' | '|' | '+' | '?')) => text.push(special),
                Some('<' | '>') => text.push_str("\\b"),
                Some(other) => text.extend(['\\', other]),
                None => text.push_str("\\\\"),
            },
            '[' => {
                // A leading `]` is literal.
                text.push('[');
                if rest.peek() == Some(&'^') {
                    text.extend(rest.next());
                }
                if rest.peek() == Some(&']') {
                    rest.next();
                    text.push_str("\\]");
                }
                let mut depth = 1;
                while let (Some(inner), true) = (rest.peek().copied(), depth > 0) {
                    rest.next();
                    match inner {
                        '[' if rest.peek() == Some(&':') => depth += 1,
                        ']' => depth -= 1,
                        '\\' | '[' => text.push('\\'),
                        _ => {}
                    }
                    text.push(inner);
                }
            }
            '(' | ')' | '{' | '}' | '|' | '+' | '?' => text.extend(['\\', next]),
            '*' if is_first => text.push_str("\\*"),
            '^' if !is_first && !text.ends_with(['(', '|']) => text.push_str("\\^"),
            '$' if rest.peek().is_some()
                && !matches!(rest.clone().collect::<String>().as_str(), s if s.starts_with("\\)") || s.starts_with("\\|")) =>
            {
                text.push_str("\\$");
            }
            other => text.push(other),
        }
        is_first = false;
    }
    text
}

/// Parsed `grep` options.
struct Search {
    pattern: Regex,
    flags: String,
    /// Maximum number of matching lines per file.
    max_count: usize,
    before: usize,
    after: usize,
    has_names: bool,
}

/// `grep [-EFGHLRacehilnoqrsvwx] [-A N] [-B N] [-C N] [-m N] [-e] PATTERN [FILE…]`
pub fn grep(args: &[String], io: &mut Io) -> CommandResult {
    let mut flags = String::new();
    let mut patterns = Vec::new();
    let mut rest = Vec::new();
    let mut max_count = usize::MAX;
    let mut before = 0;
    let mut after = 0;
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let Some(options) = arg.strip_prefix('-').filter(|options| !options.is_empty()) else {
            rest.push(arg.as_str());
            continue;
        };
        // Accept `--color` for compatibility. Output is never colored.
        if options.starts_with("-color") {
            continue;
        }
        if options == "-" {
            rest.extend(args.by_ref().map(String::as_str));
            break;
        }
        let mut options = options.char_indices();
        while let Some((at, letter)) = options.next() {
            let joined = &arg[1 + at + letter.len_utf8()..];
            if matches!(letter, 'e' | 'A' | 'B' | 'C' | 'm' | 'f') {
                let value = if joined.is_empty() {
                    args.next().ok_or(format!("-{letter} requires a value"))?
                } else {
                    joined
                };
                let number = || value.parse::<usize>().map_err(|_| format!("{value}: invalid number"));
                match letter {
                    'e' => patterns.push(value.to_owned()),
                    'f' => patterns.extend(read_file_to_string(value)?.lines().map(str::to_owned)),
                    'A' => after = number()?,
                    'B' => before = number()?,
                    'C' => (before, after) = (number()?, number()?),
                    _ => max_count = number()?,
                }
                break;
            }
            if !"EFGHLRachilnoqrsvwx".contains(letter) {
                return Err(format!("invalid option -- '{letter}'"));
            }
            flags.push(letter);
        }
    }
    if patterns.is_empty() {
        if rest.is_empty() {
            return Err("missing pattern".to_owned());
        }
        patterns.extend(rest.remove(0).lines().map(str::to_owned));
    }
    let has = |letter| flags.contains(letter);
    let translated = patterns.iter().map(|pattern| match () {
        () if has('F') => regex_lite::escape(pattern),
        () if has('E') => pattern.clone(),
        () => translate_basic_regex(pattern),
    });
    let mut pattern = translated.map(|one| format!("(?:{one})")).collect::<Vec<_>>().join("|");
    if has('w') {
        pattern = format!(r"\b(?:{pattern})\b");
    }
    if has('x') {
        pattern = format!("^(?:{pattern})$");
    }
    let pattern =
        RegexBuilder::new(&pattern).case_insensitive(has('i')).build().map_err(|error| error.to_string())?;
    let recursive = has('r') || has('R');
    if recursive && rest.is_empty() {
        rest.push(".");
    }
    let mut files = Vec::new();
    for path in &rest {
        if recursive { add_files(&absolute(path), path, &mut files)? } else { files.push((*path).to_owned()) }
    }
    let has_names = (files.len() > 1 || recursive || has('H')) && !has('h');
    let search = Search { pattern, flags: flags.clone(), max_count, before, after, has_names };
    let mut found = false;
    let mut code = 1;
    let names: Vec<Option<&str>> =
        if files.is_empty() { vec![None] } else { files.iter().map(|name| Some(name.as_str())).collect() };
    for name in names {
        match inputs(name.as_slice(), io) {
            Ok(opened) => {
                for (_, input) in opened {
                    found |= search.run(name.unwrap_or("(standard input)"), input, io)?;
                }
            }
            Err(reason) => {
                if !has('s') {
                    io.eprintln(&format!("grep: {reason}"));
                }
                code = 2;
            }
        }
        if found && has('q') {
            return Ok(0);
        }
    }
    Ok(if found && code != 2 { 0 } else { code })
}

fn read_file_to_string(path: &str) -> Result<String, String> {
    std::fs::read_to_string(absolute(path)).map_err(crate::files::failed(path))
}

fn add_files(full_path: &str, path: &str, files: &mut Vec<String>) -> Result<(), String> {
    if !is_dir(full_path) {
        files.push(path.to_owned());
        return Ok(());
    }
    let path = path.trim_end_matches('/');
    list(full_path)?
        .iter()
        .try_for_each(|name| add_files(&resolve(full_path, name), &format!("{path}/{name}"), files))
}

impl Search {
    /// Searches one input and returns whether any line was selected.
    fn run(&self, name: &str, input: Input, io: &mut Io) -> Result<bool, String> {
        let has = |letter| self.flags.contains(letter);
        let prefix = if self.has_names { name } else { "" };
        let mut count = 0;
        let mut number = 0;
        let mut context_left = 0;
        let mut last = std::collections::VecDeque::new();
        let mut reader = BufReader::new(input);
        let mut line = Vec::new();
        while count < self.max_count || context_left > 0 {
            line.clear();
            if reader.read_until(b'\n', &mut line).map_err(error_message)? == 0 {
                break;
            }
            number += 1;
            let text = String::from_utf8_lossy(&line);
            let text = text.trim_end_matches('\n');
            let print_row = |io: &mut Io, number: usize, sign: char, text: &str| {
                let name = if prefix.is_empty() { String::new() } else { format!("{prefix}{sign}") };
                let number = if has('n') { format!("{number}{sign}") } else { String::new() };
                io.println(&format!("{name}{number}{text}"))
            };
            if count < self.max_count && self.pattern.is_match(text) != has('v') {
                count += 1;
                match () {
                    () if has('q') => return Ok(true),
                    () if has('c') || has('l') || has('L') => {}
                    () if has('o') => {
                        for part in self.pattern.find_iter(text).filter(|part| !part.is_empty()) {
                            print_row(io, number, ':', part.as_str())?;
                        }
                    }
                    () => {
                        for (number, text) in last.drain(..) {
                            print_row(io, number, '-', &String::clone(&text))?;
                        }
                        print_row(io, number, ':', text)?;
                        context_left = self.after;
                    }
                }
            } else if context_left > 0 {
                print_row(io, number, '-', text)?;
                context_left -= 1;
            } else if self.before > 0 {
                last.push_back((number, text.to_owned()));
                if last.len() > self.before {
                    last.pop_front();
                }
            }
        }
        if has('c') {
            io.println(&if prefix.is_empty() { count.to_string() } else { format!("{prefix}:{count}") })?;
        }
        if has('l') && count > 0 || has('L') && count == 0 {
            io.println(name)?;
        }
        Ok(count > 0)
    }
}

/// A sort key (`-k`).
struct Key {
    first: usize,
    last: Option<usize>,
    flags: String,
}

/// `sort [-bfghnruV] [-t C] [-k N[,M][OPTIONS]] [-o FILE] [FILE…]`
pub fn sort(args: &[String], io: &mut Io) -> CommandResult {
    let mut flags = String::new();
    let mut separator = None;
    let mut keys = Vec::new();
    let mut output = None;
    let mut paths = Vec::new();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let Some(options) = arg.strip_prefix('-').filter(|options| !options.is_empty()) else {
            paths.push(arg.as_str());
            continue;
        };
        match options.split_at(1) {
            (letter @ ("t" | "k" | "o"), joined) => {
                let value = if joined.is_empty() {
                    args.next().ok_or(format!("-{letter} requires a value"))?
                } else {
                    joined
                };
                match letter {
                    "t" => separator = value.chars().next(),
                    "o" => output = Some(value.to_owned()),
                    _ => keys.push(key(value)?),
                }
            }
            _ => match options.chars().find(|letter| !"bfghnrusV".contains(*letter)) {
                Some(letter) => return Err(format!("invalid option -- '{letter}'")),
                None => flags.push_str(options),
            },
        }
    }
    let mut lines = Vec::new();
    for (_, input) in inputs(&paths, io)? {
        let text = String::from_utf8_lossy(&read_all(input)?).into_owned();
        lines.extend(text.lines().map(str::to_owned));
    }
    let order = |one: &String, other: &String| {
        for key in &keys {
            let flags = if key.flags.is_empty() { &flags } else { &key.flags };
            let of = |line| field(line, separator, key);
            let order = compare(of(one), of(other), flags);
            if order.is_ne() {
                return order;
            }
        }
        if keys.is_empty() { compare(one, other, &flags) } else { std::cmp::Ordering::Equal }
    };
    lines.sort_by(|one, other| {
        order(one, other)
            .then_with(|| if flags.contains(['s', 'u']) { std::cmp::Ordering::Equal } else { one.cmp(other) })
    });
    if flags.contains('u') {
        lines.dedup_by(|one, other| order(one, other).is_eq());
    }
    if let Some(path) = output {
        let text = lines.iter().fold(String::new(), |text, line| text + line + "\n");
        return std::fs::write(absolute(&path), text).map_err(crate::files::failed(&path)).map(|()| 0);
    }
    lines.iter().try_for_each(|line| io.println(line)).map(|()| 0)
}

fn key(text: &str) -> Result<Key, String> {
    let (first, last) = text.split_once(',').map_or((text, None), |(first, last)| (first, Some(last)));
    let number = |text: &str| {
        let digits = text.split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default();
        digits.parse::<usize>().ok().filter(|number| *number > 0).ok_or(format!("{text}: invalid field"))
    };
    let flags = text.chars().filter(char::is_ascii_alphabetic).collect();
    Ok(Key { first: number(first)?, last: last.map(number).transpose()?, flags })
}

/// Returns the part of a line selected by `key`.
fn field<'a>(line: &'a str, separator: Option<char>, key: &Key) -> &'a str {
    let mut starts = vec![0];
    match separator {
        Some(separator) => {
            starts.extend(line.match_indices(separator).map(|(at, found)| at + found.len()));
        }
        // A field includes its leading whitespace.
        None => {
            let chars: Vec<(usize, char)> = line.char_indices().collect();
            let begins = chars.windows(2).filter(|two| !two[0].1.is_whitespace() && two[1].1.is_whitespace());
            starts.extend(begins.map(|two| two[1].0));
        }
    }
    let Some(begin) = starts.get(key.first - 1) else { return "" };
    let end = key.last.and_then(|last| starts.get(last)).copied().unwrap_or(line.len());
    let text = &line[*begin..end.max(*begin)];
    separator.map_or(text, |separator| text.strip_suffix(separator).unwrap_or(text))
}

fn compare(one: &str, other: &str, flags: &str) -> std::cmp::Ordering {
    let order = match () {
        () if flags.contains(['n', 'g', 'h']) => {
            let human = flags.contains('h');
            amount(one, human).total_cmp(&amount(other, human))
        }
        () if flags.contains('V') => by_version(one, other),
        () if flags.contains('f') => one.to_lowercase().cmp(&other.to_lowercase()),
        () if flags.contains('b') => one.trim_start().cmp(other.trim_start()),
        () => one.cmp(other),
    };
    if flags.contains('r') { order.reverse() } else { order }
}

/// Compares strings in version order, treating runs of digits as numbers.
fn by_version(one: &str, other: &str) -> std::cmp::Ordering {
    let mut one = one;
    let mut other = other;
    loop {
        let is_digit = |c: char| c.is_ascii_digit();
        let part =
            |text: &'_ str, of_digits: bool| text.find(|c| is_digit(c) != of_digits).unwrap_or(text.len());
        let first = one.split_at(part(one, false));
        let second = other.split_at(part(other, false));
        let number = first.1.split_at(part(first.1, true));
        let second_number = second.1.split_at(part(second.1, true));
        let value = |digits: &str| digits.parse::<u64>().unwrap_or(0);
        let order = first.0.cmp(second.0).then_with(|| value(number.0).cmp(&value(second_number.0)));
        (one, other) = (number.1, second_number.1);
        if order.is_ne() || one.is_empty() || other.is_empty() {
            return order.then_with(|| one.cmp(other));
        }
    }
}

/// Parses the leading number, applying a size suffix if `human` is set.
fn amount(text: &str, human: bool) -> f64 {
    let text = text.trim_start();
    let end = text.char_indices().find(|(at, c)| !(c.is_ascii_digit() || *c == '.' || *at == 0 && *c == '-'));
    let (number, unit) = text.split_at(end.map_or(text.len(), |(at, _)| at));
    let exponent = unit.chars().next().and_then(|unit| "KMGTPE".find(unit.to_ascii_uppercase()));
    let factor = exponent.filter(|_| human).map_or(1.0, |exponent| 1024_f64.powi(exponent as i32 + 1));
    number.parse::<f64>().unwrap_or(0.0) * factor
}

/// `hexdump [-C] [-n N] [-s N] [FILE…]`
pub fn hexdump(args: &[String], io: &mut Io) -> CommandResult {
    let mut canonical = false;
    let mut max_count = u64::MAX;
    let mut skipped = 0;
    let mut paths = Vec::new();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let mut number =
            || args.next().and_then(|text| text.parse().ok()).ok_or(format!("{arg} requires a number"));
        match arg.as_str() {
            "-C" => canonical = true,
            "-n" => max_count = number()?,
            "-s" => skipped = number()?,
            option if option.starts_with('-') && option.len() > 1 => {
                return Err(format!("{option}: invalid option"));
            }
            path => paths.push(path),
        }
    }
    let mut all = Vec::new();
    for (_, input) in inputs(&paths, io)? {
        input.take(skipped.saturating_add(max_count)).read_to_end(&mut all).map_err(error_message)?;
    }
    let begin = usize::try_from(skipped).unwrap_or(usize::MAX).min(all.len());
    let all = &all[begin..];
    let all = &all[..all.len().min(usize::try_from(max_count).unwrap_or(usize::MAX))];
    let mut last: Option<&[u8]> = None;
    let mut is_collapsed = false;
    for (index, row) in all.chunks(16).enumerate() {
        // Collapse repeated rows.
        if last == Some(row) {
            if !std::mem::replace(&mut is_collapsed, true) {
                io.println("*")?;
            }
            continue;
        }
        (last, is_collapsed) = (Some(row), false);
        let at = begin + index * 16;
        if !canonical {
            let words = row
                .chunks(2)
                .map(|two| format!(" {:04x}", u16::from(two[0]) | u16::from(*two.get(1).unwrap_or(&0)) << 8));
            io.println(&format!("{at:07x}{}", words.collect::<String>()))?;
            continue;
        }
        let mut hex = String::new();
        for column in 0..16 {
            hex.push_str(if column % 8 == 0 { "  " } else { " " });
            hex.push_str(&row.get(column).map_or("  ".to_owned(), |byte| format!("{byte:02x}")));
        }
        let text: String =
            row.iter().map(|byte| if (32..127).contains(byte) { char::from(*byte) } else { '.' }).collect();
        io.println(&format!("{at:08x}{hex}  |{text}|"))?;
    }
    let width = if canonical { 8 } else { 7 };
    io.println(&format!("{:0width$x}", begin + all.len())).map(|()| 0)
}

/// Returns the hex digest of an input.
fn sum(name: &str, mut input: Input) -> Result<String, String> {
    fn of<D: sha2::Digest>(input: &mut Input) -> std::io::Result<String> {
        let mut digest = D::new();
        let mut chunk = vec![0; 32 << 10];
        loop {
            match input.read(&mut chunk)? {
                0 => return Ok(digest.finalize().iter().map(|byte| format!("{byte:02x}")).collect()),
                count => digest.update(&chunk[..count]),
            }
        }
    }
    match name {
        "md5sum" => of::<md5::Md5>(&mut input),
        "sha1sum" => of::<sha1::Sha1>(&mut input),
        "sha512sum" => of::<sha2::Sha512>(&mut input),
        _ => of::<sha2::Sha256>(&mut input),
    }
    .map_err(|error| error.to_string())
}

/// `md5sum`, `sha1sum`, `sha256sum` and `sha512sum`: `[-c] [FILE…]`
fn sums(name: &str, args: &[String], io: &mut Io) -> CommandResult {
    let (flags, paths) = options(args, "cbtsw")?;
    if !flags.contains('c') {
        for (path, input) in inputs(&paths, io)? {
            let path = if path.is_empty() { "-" } else { &path };
            io.println(&format!("{}  {path}", sum(name, input)?))?;
        }
        return Ok(0);
    }
    let mut code = 0;
    for (_, input) in inputs(&paths, io)? {
        for line in String::from_utf8_lossy(&read_all(input)?).lines() {
            let (wanted, path) = line
                .split_once([' ', '\t'])
                .ok_or("invalid checksum line: expected a checksum and a file name")?;
            let path = path.trim_start_matches([' ', '*']);
            let found = inputs(&[path], io).and_then(|mut opened| sum(name, opened.remove(0).1));
            let is_same = found.is_ok_and(|found| found == wanted);
            code |= u8::from(!is_same);
            io.println(&format!("{path}: {}", if is_same { "OK" } else { "FAILED" }))?;
        }
    }
    Ok(code)
}

pub fn md5sum(args: &[String], io: &mut Io) -> CommandResult {
    sums("md5sum", args, io)
}

pub fn sha1sum(args: &[String], io: &mut Io) -> CommandResult {
    sums("sha1sum", args, io)
}

pub fn sha256sum(args: &[String], io: &mut Io) -> CommandResult {
    sums("sha256sum", args, io)
}

pub fn sha512sum(args: &[String], io: &mut Io) -> CommandResult {
    sums("sha512sum", args, io)
}

/// `cmp [-ls] [-n BYTES] FILE [FILE]`. Exits with 1 if the files differ.
pub fn cmp(args: &[String], io: &mut Io) -> CommandResult {
    let (given, rest) = values(args, "n")?;
    let (flags, paths) = options(&rest, "ls")?;
    let [one, other] = match paths.as_slice() {
        [one] => [*one, "-"],
        [one, other] => [*one, *other],
        _ => return Err("usage: cmp [-ls] [-n BYTES] FILE [FILE]".to_owned()),
    };
    let max_count = match given.last() {
        Some((_, text)) => text.parse().map_err(|_| format!("invalid number '{text}'"))?,
        None => u64::MAX,
    };
    let mut opened = inputs(&[one, other], io)?
        .into_iter()
        .map(|(_, input)| BufReader::new(input).take(max_count).bytes());
    let (Some(mut first), Some(mut second)) = (opened.next(), opened.next()) else { return Ok(2) };
    let mut at = 0_u64;
    let mut line = 1;
    let mut code = 0;
    loop {
        let next = |bytes: &mut dyn Iterator<Item = std::io::Result<u8>>| bytes.next().transpose();
        let bytes = (next(&mut first), next(&mut second));
        at += 1;
        match bytes {
            (Ok(None), Ok(None)) => return Ok(code),
            (Ok(Some(a)), Ok(Some(b))) if a == b => line += u64::from(a == b'\n'),
            (Ok(Some(a)), Ok(Some(b))) => {
                code = 1;
                match () {
                    () if flags.contains('s') => return Ok(1),
                    () if flags.contains('l') => io.println(&format!("{at} {a:3o} {b:3o}"))?,
                    () => {
                        return io
                            .println(&format!("{one} {other} differ: char {at}, line {line}"))
                            .map(|()| 1);
                    }
                }
            }
            (Ok(ended), Ok(_)) => {
                if !flags.contains('s') {
                    io.eprintln(&format!("cmp: EOF on {}", if ended.is_none() { one } else { other }));
                }
                return Ok(1);
            }
            (Err(error), _) | (_, Err(error)) => return Err(error.to_string()),
        }
    }
}
