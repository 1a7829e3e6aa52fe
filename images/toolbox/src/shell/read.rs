//! The `read` and `getopts` builtins.

use std::io::Read as _;
use std::time::Duration;

use wasip2::cli::stdin;
use wasip2::clocks::monotonic_clock;
use wasip2::io::poll::{Pollable, poll};

use super::Shell;
use crate::CommandResult;
use crate::io::{Input, Io};

/// Parsed `read` options.
struct Options<'a> {
    names: Vec<&'a str>,
    /// Treat backslashes literally (`-r`).
    raw: bool,
    /// Maximum number of bytes to read.
    max_count: usize,
    end: u8,
    limit: Option<Duration>,
    input: Input,
}

/// An input byte and whether it was escaped. Escaped bytes never act as separators.
type Letter = (u8, bool);

/// The position of `getopts`: the last `OPTIND` it set, and the offset within the current argument.
#[derive(Clone, Copy, Default)]
pub(super) struct GetoptsState {
    index: usize,
    letters: usize,
}

impl Shell {
    /// `read [-rs] [-p PROMPT] [-t SECONDS] [-n CHARACTERS] [-d END] [-u NUMBER] [NAME…]`
    pub(super) fn read(&mut self, args: &[String], io: &mut Io) -> CommandResult {
        let mut request = parse_options(args, io)?;
        io.flush();
        let Some((line, is_whole)) = request.line() else { return Ok(1) };
        let separators = self.get("IFS").unwrap_or_else(|| " \t\n".to_owned()).into_bytes();
        if request.names.is_empty() {
            self.set("REPLY", &text(&line))?;
        }
        for (name, value) in request.names.iter().zip(fields(&line, &separators, request.names.len())) {
            self.set(name, &value)?;
        }
        Ok(u8::from(!is_whole))
    }

    /// `getopts OPTIONS NAME [ARGUMENT…]`
    pub(super) fn getopts(&mut self, args: &[String], io: &mut Io) -> CommandResult {
        let [known, name, args @ ..] = args else { return Err("usage: getopts OPTIONS NAME".to_owned()) };
        let args = if args.is_empty() { self.args.clone() } else { args.to_vec() };
        let mut index = self.get("OPTIND").and_then(|text| text.parse().ok()).unwrap_or(1).max(1);
        // Changing OPTIND resets the position.
        let mut done = if index == self.getopts_state.index { self.getopts_state.letters } else { 0 };
        // Within a group of options, OPTIND already points to the next argument.
        index -= usize::from(done > 0);
        self.variables.remove("OPTARG");
        let word = args.get(index - 1).map(String::as_str).unwrap_or_default();
        let Some(letters) = word.strip_prefix('-').filter(|letters| !letters.is_empty() && *letters != "-")
        else {
            self.set("OPTIND", &(index + usize::from(word == "--")).to_string())?;
            self.set(name, "?")?;
            return Ok(1);
        };
        let letter = letters[done..].chars().next().unwrap_or('?');
        done += letter.len_utf8();
        let is_silent = known.starts_with(':');
        let joined = &letters[done.min(letters.len())..];
        let takes_value = match known.find(letter).filter(|_| letter != ':') {
            Some(at) => Some(known[at + letter.len_utf8()..].starts_with(':')),
            None => None,
        };
        let ends = takes_value == Some(true) || joined.is_empty();
        index += usize::from(ends);
        let mut found = letter.to_string();
        let mut value = None;
        match takes_value {
            Some(false) => {}
            Some(true) if !joined.is_empty() => value = Some(joined.to_owned()),
            Some(true) if index <= args.len() => {
                value = args.get(index - 1).cloned();
                index += 1;
            }
            wrong if is_silent => {
                value =
                    Some(std::mem::replace(&mut found, if wrong.is_some() { ":" } else { "?" }.to_owned()));
            }
            wrong => {
                io.eprintln(&match wrong {
                    Some(_) => format!("No arg for -{letter} option"),
                    None => format!("Illegal option -{letter}"),
                });
                found = "?".to_owned();
            }
        }
        index += usize::from(!ends);
        self.getopts_state = GetoptsState { index, letters: if ends { 0 } else { done } };
        self.set("OPTIND", &index.to_string())?;
        if let Some(value) = value {
            self.set("OPTARG", &value)?;
        }
        self.set(name, &found).map(|()| 0)
    }
}

fn parse_options<'a>(args: &'a [String], io: &mut Io) -> Result<Options<'a>, String> {
    let input = io.input.clone();
    let mut request =
        Options { names: Vec::new(), raw: false, max_count: usize::MAX, end: b'\n', limit: None, input };
    let mut args = args.iter();
    let mut is_silent = false;
    while let Some(arg) = args.next() {
        let Some(letters) = arg.strip_prefix('-').filter(|_| request.names.is_empty()) else {
            request.names.push(arg);
            continue;
        };
        for (at, letter) in letters.char_indices() {
            match letter {
                'r' => request.raw = true,
                's' => is_silent = true,
                'p' | 't' | 'n' | 'd' | 'u' => {
                    let joined = &letters[at + 1..];
                    let value = if joined.is_empty() {
                        args.next().ok_or(format!("-{letter} requires a value"))?
                    } else {
                        joined
                    };
                    request.option(letter, value, io)?;
                    break;
                }
                other => return Err(format!("illegal option -{other}")),
            }
        }
    }
    if is_silent
        && matches!(request.input, Input::Standard)
        && std::io::IsTerminal::is_terminal(&std::io::stdin())
    {
        return Err("-s: disabling terminal echo is not supported".to_owned());
    }
    Ok(request)
}

impl Options<'_> {
    fn option(&mut self, letter: char, value: &str, io: &mut Io) -> Result<(), String> {
        let invalid = || format!("-{letter}: invalid value '{value}'");
        match letter {
            'p' => drop(std::io::Write::write_all(&mut io.errors, value.as_bytes())),
            't' => {
                let seconds = value.parse().map_err(|_| invalid())?;
                self.limit = Some(Duration::try_from_secs_f64(seconds).map_err(|_| invalid())?);
            }
            'n' => self.max_count = value.parse().map_err(|_| invalid())?,
            'd' => self.end = value.bytes().next().unwrap_or(0),
            _ => {
                let stream = value.parse().ok().and_then(|number| io.stream(number));
                self.input = stream.and_then(|stream| stream.input).ok_or_else(invalid)?;
            }
        }
        Ok(())
    }

    /// Reads a line and reports whether it is complete. Returns `None` on timeout. Reads byte by byte to
    /// leave the remaining input for later commands.
    fn line(&mut self) -> Option<(Vec<Letter>, bool)> {
        let deadline = self.limit.map(|limit| {
            monotonic_clock::subscribe_duration(limit.as_nanos().try_into().unwrap_or(u64::MAX))
        });
        let mut line = Vec::new();
        let mut is_escaped = false;
        while line.len() < self.max_count {
            let mut byte = [0];
            if !self.is_readable(deadline.as_ref()) {
                return None;
            }
            if !self.input.read(&mut byte).is_ok_and(|count| count > 0) {
                return Some((line, false));
            }
            match byte[0] {
                // Line continuation.
                b'\n' if is_escaped => {}
                end if end == self.end && !is_escaped => return Some((line, true)),
                b'\\' if !self.raw && !is_escaped => {
                    is_escaped = true;
                    continue;
                }
                other => line.push((other, is_escaped)),
            }
            is_escaped = false;
        }
        Some((line, true))
    }

    /// Returns whether input becomes available before the deadline. Files are always readable.
    fn is_readable(&self, deadline: Option<&Pollable>) -> bool {
        match (deadline, &self.input) {
            (Some(deadline), Input::Standard) => {
                poll(&[&stdin::get_stdin().subscribe(), deadline]).contains(&0)
            }
            _ => true,
        }
    }
}

fn text(letters: &[Letter]) -> String {
    String::from_utf8_lossy(&letters.iter().map(|(byte, _)| *byte).collect::<Vec<_>>()).into_owned()
}

/// Splits a line into `count` fields. The last field gets the remainder.
fn fields(line: &[Letter], separators: &[u8], count: usize) -> Vec<String> {
    let is_separator = |letter: &Letter| !letter.1 && separators.contains(&letter.0);
    let is_blank = |letter: &Letter| is_separator(letter) && letter.0.is_ascii_whitespace();
    let after_blanks = |rest: &[Letter]| rest.iter().take_while(|letter| is_blank(letter)).count();
    let mut rest = &line[after_blanks(line)..];
    let mut words = Vec::new();
    while words.len() < count {
        let end = rest.iter().position(is_separator).unwrap_or(rest.len());
        // A delimiter is at most one non-whitespace separator plus the surrounding whitespace.
        let mut next = end + after_blanks(&rest[end..]);
        if rest.get(next).is_some_and(|letter| is_separator(letter) && !is_blank(letter)) {
            next += 1;
            next += after_blanks(&rest[next..]);
        }
        if words.len() + 1 == count && next < rest.len() {
            let end = rest.iter().rposition(|letter| !is_blank(letter)).map_or(0, |last| last + 1);
            words.push(text(&rest[..end]));
            break;
        }
        words.push(text(&rest[..end]));
        rest = &rest[next..];
    }
    words
}
