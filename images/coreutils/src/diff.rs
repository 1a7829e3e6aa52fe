//! `diff [-abBiNqrsuw] [-U LINES] [-L NAME]… OLD NEW`, built on the `similar` crate.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::path::Path;

use similar::{Algorithm, DiffOp, DiffTag, capture_diff_slices, group_diff_ops};

/// Default number of context lines.
const CONTEXT: usize = 3;

struct Options {
    flags: String,
    /// Context lines for unified output. `None` selects the normal POSIX format.
    context: Option<usize>,
    labels: Vec<String>,
}

/// Runs `diff`. Returns 1 if the inputs differ and 2 on error.
pub fn main(args: impl Iterator<Item = String>) -> i32 {
    run(args).unwrap_or_else(|reason| {
        eprintln!("diff: {reason}");
        2
    })
}

fn run(mut args: impl Iterator<Item = String>) -> Result<i32, String> {
    let mut options = Options { flags: String::new(), context: None, labels: Vec::new() };
    let mut paths = Vec::new();
    while let Some(arg) = args.next() {
        let Some(flags) = arg.strip_prefix('-').filter(|flags| !flags.is_empty()) else {
            paths.push(arg);
            continue;
        };
        for (at, letter) in flags.char_indices() {
            match letter {
                'u' => options.context = options.context.or(Some(CONTEXT)),
                'U' | 'L' => {
                    let joined = flags[at + 1..].to_owned();
                    let value = if joined.is_empty() { args.next() } else { Some(joined) };
                    let value = value.ok_or(format!("-{letter} requires a value"))?;
                    if letter == 'L' {
                        options.labels.push(value);
                    } else {
                        options.context =
                            Some(value.parse().map_err(|_| format!("-U: invalid number '{value}'"))?);
                    }
                    break;
                }
                letter if "abBiNqrsw".contains(letter) => options.flags.push(letter),
                other => return Err(format!("invalid option -- '{other}'")),
            }
        }
    }
    let [old, new] = paths.as_slice() else { return Err("expected two file operands".to_owned()) };
    // If only one operand is a directory, compare against the file of the same name inside it.
    let within = |dir: &str, file: &str| format!("{dir}/{}", file.rsplit('/').next().unwrap_or(file));
    let (old, new) = match (Path::new(old).is_dir(), Path::new(new).is_dir()) {
        (true, false) => (within(old, new), new.clone()),
        (false, true) => (old.clone(), within(new, old)),
        _ => (old.clone(), new.clone()),
    };
    let differ = options.compare(&old, &new, true)?;
    Ok(i32::from(differ))
}

fn bytes(path: &str) -> Result<Vec<u8>, String> {
    if path == "-" {
        let mut all = Vec::new();
        return io::stdin().read_to_end(&mut all).map(|_| all).map_err(|error| error.to_string());
    }
    fs::read(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => format!("{path}: No such file or directory"),
        _ => format!("{path}: {error}"),
    })
}

fn print_line(text: &str) -> Result<(), String> {
    writeln!(io::stdout(), "{text}").map_err(|error| error.to_string())
}

impl Options {
    fn has(&self, letter: char) -> bool {
        self.flags.contains(letter)
    }

    /// Compares two files or directories and returns whether they differ.
    fn compare(&self, old: &str, new: &str, is_first: bool) -> Result<bool, String> {
        let old_dir = Path::new(old).is_dir();
        let new_dir = Path::new(new).is_dir();
        if old_dir && new_dir {
            if !is_first && !self.has('r') {
                print_line(&format!("Common subdirectories: {old} and {new}"))?;
                return Ok(false);
            }
            return self.compare_directories(old, new);
        }
        if old_dir != new_dir && !(self.has('N') && !(Path::new(old).exists() && Path::new(new).exists())) {
            let kind = |is_dir: bool| if is_dir { "directory" } else { "regular file" };
            print_line(&format!(
                "File {old} is a {} while file {new} is a {}",
                kind(old_dir),
                kind(new_dir)
            ))?;
            return Ok(true);
        }
        let read = |path: &str| {
            if self.has('N') && !Path::new(path).exists() { Ok(Vec::new()) } else { bytes(path) }
        };
        let old_bytes = read(old)?;
        let new_bytes = read(new)?;
        let [old_lines, new_lines] = [&old_bytes, &new_bytes]
            .map(|all| all.split_inclusive(|byte| *byte == b'\n').collect::<Vec<_>>());
        let [old_keys, new_keys] =
            [&old_lines, &new_lines].map(|lines| lines.iter().map(|line| self.key(line)).collect::<Vec<_>>());
        let is_binary = !self.has('a')
            && [&old_bytes, &new_bytes].iter().any(|all| all.iter().take(8192).any(|byte| *byte == 0));
        let mut changes =
            if is_binary { Vec::new() } else { capture_diff_slices(Algorithm::Myers, &old_keys, &new_keys) };
        if self.has('B') {
            self.ignore_blank_changes(&mut changes, &old_keys, &new_keys);
        }
        let differ = if is_binary {
            old_bytes != new_bytes
        } else {
            changes.iter().any(|op| op.tag() != DiffTag::Equal)
        };
        match differ {
            false if self.has('s') => print_line(&format!("Files {old} and {new} are identical"))?,
            false => {}
            true if self.has('q') || is_binary => print_line(&format!("Files {old} and {new} differ"))?,
            true => {
                if !is_first {
                    print_line(&format!(
                        "diff -{}{} {old} {new}",
                        self.flags,
                        if self.context.is_some() { "u" } else { "" }
                    ))?;
                }
                match self.context {
                    Some(context) => {
                        self.print_unified(changes, context, (old, &old_lines), (new, &new_lines))?
                    }
                    None => print_normal(&changes, &old_lines, &new_lines)?,
                }
            }
        }
        Ok(differ)
    }

    fn compare_directories(&self, old: &str, new: &str) -> Result<bool, String> {
        let names = |path: &str| {
            let entries = fs::read_dir(path).map_err(|error| format!("{path}: {error}"))?;
            let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
            names.collect::<io::Result<Vec<String>>>().map_err(|error| format!("{path}: {error}"))
        };
        let old_names = names(old)?;
        let new_names = names(new)?;
        let mut all: Vec<&String> = old_names.iter().chain(&new_names).collect();
        all.sort();
        all.dedup();
        let mut differ = false;
        for name in all {
            let only = match (old_names.contains(name), new_names.contains(name)) {
                (true, false) => Some(old),
                (false, true) => Some(new),
                _ => None,
            };
            if let Some(dir) = only.filter(|_| !self.has('N')) {
                print_line(&format!("Only in {dir}: {name}"))?;
                differ = true;
                continue;
            }
            differ |= self.compare(&format!("{old}/{name}"), &format!("{new}/{name}"), false)?;
        }
        Ok(differ)
    }

    /// Normalizes a line for comparison according to `-i`, `-w` and `-b`.
    fn key(&self, line: &[u8]) -> Vec<u8> {
        let mut key = line.to_vec();
        if self.has('i') {
            key.make_ascii_lowercase();
        }
        if self.has('w') {
            key.retain(|byte| !byte.is_ascii_whitespace());
        } else if self.has('b') {
            let words = key
                .split(u8::is_ascii_whitespace)
                .filter(|word| !word.is_empty())
                .collect::<Vec<_>>()
                .join(&b' ');
            let begins = key.first().is_some_and(u8::is_ascii_whitespace) && !words.is_empty();
            key = if begins { [b" ", words.as_slice()].concat() } else { words };
        }
        key
    }

    /// Clears `changes` if they affect only blank lines.
    fn ignore_blank_changes(&self, changes: &mut Vec<DiffOp>, old: &[Vec<u8>], new: &[Vec<u8>]) {
        let is_blank = |lines: &[Vec<u8>]| lines.iter().all(|line| line.trim_ascii().is_empty());
        if changes.iter().all(|op| {
            op.tag() == DiffTag::Equal || is_blank(&old[op.old_range()]) && is_blank(&new[op.new_range()])
        }) {
            changes.clear();
        }
    }

    fn print_unified(
        &self,
        changes: Vec<DiffOp>,
        context: usize,
        (old, old_lines): (&str, &[&[u8]]),
        (new, new_lines): (&str, &[&[u8]]),
    ) -> Result<(), String> {
        let label =
            |index: usize, path: &str| self.labels.get(index).cloned().unwrap_or_else(|| path.to_owned());
        print_line(&format!("--- {}\n+++ {}", label(0, old), label(1, new)))?;
        for hunk in group_diff_ops(changes, context) {
            let (Some(first), Some(last)) = (hunk.first(), hunk.last()) else { continue };
            let format_range = |start: usize, end: usize| match end - start {
                0 => format!("{start},0"),
                1 => format!("{}", start + 1),
                count => format!("{},{count}", start + 1),
            };
            let old_range = format_range(first.old_range().start, last.old_range().end);
            let new_range = format_range(first.new_range().start, last.new_range().end);
            print_line(&format!("@@ -{old_range} +{new_range} @@"))?;
            for op in &hunk {
                if op.tag() == DiffTag::Equal {
                    print_lines(" ", &old_lines[op.old_range()])?;
                    continue;
                }
                print_lines("-", &old_lines[op.old_range()])?;
                print_lines("+", &new_lines[op.new_range()])?;
            }
        }
        Ok(())
    }
}

fn print_normal(changes: &[DiffOp], old: &[&[u8]], new: &[&[u8]]) -> Result<(), String> {
    let format_range = |range: std::ops::Range<usize>| match range.len() {
        // An empty range is identified by the preceding line.
        0 => range.start.to_string(),
        1 => (range.start + 1).to_string(),
        _ => format!("{},{}", range.start + 1, range.end),
    };
    for op in changes {
        let sign = match op.tag() {
            DiffTag::Equal => continue,
            DiffTag::Delete => 'd',
            DiffTag::Insert => 'a',
            DiffTag::Replace => 'c',
        };
        print_line(&format!("{}{sign}{}", format_range(op.old_range()), format_range(op.new_range())))?;
        print_lines("< ", &old[op.old_range()])?;
        if op.tag() == DiffTag::Replace {
            print_line("---")?;
        }
        print_lines("> ", &new[op.new_range()])?;
    }
    Ok(())
}

fn print_lines(sign: &str, lines: &[&[u8]]) -> Result<(), String> {
    let mut text = Vec::new();
    for line in lines {
        text.extend(sign.as_bytes());
        text.extend(*line);
        if !line.ends_with(b"\n") {
            text.extend(b"\n\\ No newline at end of file\n");
        }
    }
    io::stdout().write_all(&text).map_err(|error| error.to_string())
}
