//! `xargs`: runs a command on batches of arguments, optionally in parallel.

use crate::files::{inputs, options, read_all, values};
use crate::host::{Process, poll};
use crate::io::{Input, Io};
use crate::paths::absolute;
use crate::{CommandResult, process};

/// Default maximum size of the arguments in one batch.
const ARGUMENT_BYTES_MAX: usize = 128 << 10;
/// Exit code when a command has failed.
const FAILED: u8 = 123;

/// Runs a command once per batch of arguments.
pub struct Batches {
    /// Maximum number of arguments per batch.
    pub count_max: usize,
    bytes_max: usize,
    /// Print each command before running it.
    shows: bool,
    /// Maximum number of concurrent commands.
    parallel: usize,
    running: Vec<Process>,
    code: u8,
}

impl Batches {
    pub fn new(parallel: usize) -> Self {
        let count_max = usize::MAX;
        let bytes_max = ARGUMENT_BYTES_MAX;
        Self { count_max, bytes_max, shows: false, parallel, running: Vec::new(), code: 0 }
    }

    /// Runs all batches to completion and returns the combined exit code.
    pub fn run(mut self, command: &[String], args: Vec<String>, io: &mut Io) -> u8 {
        let mut args = args.into_iter().peekable();
        while args.peek().is_some() && self.code <= FAILED {
            let mut words = command.to_vec();
            let mut bytes = 0;
            while let Some(arg) = args.next_if(|arg| {
                words.len() - command.len() < self.count_max
                    && (bytes == 0 || bytes + arg.len() < self.bytes_max)
            }) {
                bytes += arg.len() + 1;
                words.push(arg);
            }
            self.start(&words, io);
        }
        self.end()
    }

    fn start(&mut self, words: &[String], io: &mut Io) {
        while self.running.len() >= self.parallel {
            self.wait();
        }
        if self.shows {
            io.eprintln(&words.join(" "));
        }
        io.flush();
        match process::spawn(words, std::env::vars().collect(), &absolute("."), io) {
            Ok(process) => self.running.push(process),
            Err((code, reason)) => {
                io.eprintln(&format!("xargs: {reason}"));
                self.code = code;
            }
        }
    }

    /// Waits until at least one command exits.
    fn wait(&mut self) {
        {
            // The pollables must be dropped before their processes.
            let events: Vec<_> = self.running.iter().map(Process::subscribe).collect();
            poll(&events.iter().collect::<Vec<_>>());
        }
        self.running.retain(|process| match process.exit_code() {
            Some(code) => {
                self.code = if code == 0 { self.code } else { self.code.max(FAILED) };
                false
            }
            None => true,
        });
    }

    fn end(mut self) -> u8 {
        while !self.running.is_empty() {
            self.wait();
        }
        self.code
    }
}

/// `xargs [-0rt] [-a FILE] [-n N] [-L LINES] [-s BYTES] [-I TEXT] [-P N] [COMMAND…]`
pub fn xargs(args: &[String], io: &mut Io) -> CommandResult {
    // The command starts at the first non-option argument.
    let mut count = 0;
    while let Some(flags) = args.get(count).and_then(|arg| arg.strip_prefix('-')) {
        count += if flags.len() == 1 && "anLsIP".contains(flags) { 2 } else { 1 };
    }
    let (own, command) = args.split_at(count.min(args.len()));
    let (given, rest) = values(own, "anLsIP")?;
    let (flags, _) = options(&rest, "0rt")?;
    let value = |letter: char| given.iter().rfind(|(one, _)| *one == letter).map(|(_, value)| value.as_str());
    let number = |letter: char, otherwise: usize| match value(letter).map(str::parse) {
        Some(Err(_)) => Err(format!("-{letter}: invalid number")),
        Some(Ok(number)) => Ok(number),
        None => Ok(otherwise),
    };
    let mut batches = Batches::new(match number('P', 1)? {
        0 => usize::MAX,
        parallel => parallel,
    });
    batches.shows = flags.contains('t');
    (batches.count_max, batches.bytes_max) =
        (number('n', usize::MAX)?.max(1), number('s', ARGUMENT_BYTES_MAX)?);
    let command = if command.is_empty() { vec!["echo".to_owned()] } else { command.to_vec() };
    let input = match value('a') {
        Some(path) => inputs(&[path], io)?.remove(0).1,
        None => std::mem::replace(&mut io.input, Input::Empty),
    };
    let text = String::from_utf8_lossy(&read_all(input)?).into_owned();
    if let Some(replaced) = value('I') {
        for line in text.lines().map(str::trim_start).filter(|line| !line.is_empty()) {
            batches.start(&command.iter().map(|word| word.replace(replaced, line)).collect::<Vec<_>>(), io);
        }
        return Ok(batches.end());
    }
    if let Some(max_count) = value('L') {
        let max_count =
            max_count.parse::<usize>().ok().filter(|max_count| *max_count > 0).ok_or("-L: invalid number")?;
        let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
        for lines in lines.chunks(max_count) {
            batches.start(&[command.clone(), words(&lines.join("\n"))].concat(), io);
        }
        return Ok(batches.end());
    }
    let items = match flags.contains('0') {
        true => text.split_terminator('\0').map(str::to_owned).collect(),
        false => words(&text),
    };
    if items.is_empty() && !flags.contains('r') {
        batches.start(&command, io);
    }
    Ok(batches.run(&command, items, io))
}

/// Splits on whitespace, honoring quotes and backslashes.
fn words(text: &str) -> Vec<String> {
    let mut all = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(next) = chars.next() {
        match (next, quote) {
            (end, Some(open)) if end == open => quote = None,
            ('\'' | '"', None) => {
                quote = Some(next);
                word.get_or_insert_default();
            }
            ('\\', None) => word.get_or_insert_default().extend(chars.next()),
            (blank, None) if blank.is_whitespace() => all.extend(word.take()),
            (other, _) => word.get_or_insert_default().push(other),
        }
    }
    all.extend(word);
    all
}
