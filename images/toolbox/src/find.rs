//! `find`: searches directory trees.

use std::fs::{self, Metadata};
use std::io::Write as _;
use std::time::{Duration, SystemTime};

use crate::accounts::{group_id, user_id};
use crate::files::failed;
use crate::host::permissions;
use crate::io::Io;
use crate::modes::apply_symbolic_mode;
use crate::paths::{absolute, list, resolve};
use crate::shell::Pattern;
use crate::xargs::Batches;
use crate::{CommandResult, process};

/// A test, action or operator in a `find` expression.
enum Test {
    Name(Pattern, bool),
    Path(Pattern),
    Kind(char),
    /// Comparison, amount and unit size in bytes.
    Size(std::cmp::Ordering, u64, u64),
    /// Time since modification: comparison, amount and unit length in seconds.
    Age(std::cmp::Ordering, u64, u64),
    Newer(SystemTime),
    Empty,
    User(u32),
    Group(u32),
    /// Matches the mode exactly, all of its bits (`-`) or any of them (`/`).
    Mode(Option<char>, u32),
    Executable,
    Regex(regex_lite::Regex),
    Print(&'static str),
    Delete,
    Prune,
    Quit,
    /// A command, and whether to batch paths (`-exec … +`).
    Exec(Vec<String>, bool),
    Not(Box<Test>),
    All(Vec<Test>),
    Any(Vec<Test>),
}

struct Search {
    depth: std::ops::RangeInclusive<usize>,
    contents_first: bool,
    /// Whether to follow symlinks.
    follows: bool,
    /// Commands and paths collected for `-exec … +`.
    batched: Vec<(Vec<String>, Vec<String>)>,
    code: u8,
    is_done: bool,
}

struct Parser<'a> {
    words: std::iter::Peekable<std::slice::Iter<'a, String>>,
    search: Search,
    has_action: bool,
}

impl Parser<'_> {
    fn value(&mut self, name: &str) -> Result<String, String> {
        self.words.next().cloned().ok_or(format!("{name} requires a value"))
    }

    /// Parses `N`, `+N` (greater than) or `-N` (less than), with an optional unit suffix.
    fn amount(&mut self, name: &str) -> Result<(std::cmp::Ordering, u64, String), String> {
        let text = self.value(name)?;
        let (order, rest) = match text.split_at_checked(1) {
            Some(("+", rest)) => (std::cmp::Ordering::Greater, rest),
            Some(("-", rest)) => (std::cmp::Ordering::Less, rest),
            _ => (std::cmp::Ordering::Equal, text.as_str()),
        };
        let end = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        let number = rest[..end].parse().map_err(|_| format!("{text}: invalid number"))?;
        Ok((order, number, rest[end..].to_owned()))
    }

    fn any(&mut self) -> Result<Test, String> {
        let mut tests = vec![self.all()?];
        while self.words.next_if(|word| matches!(word.as_str(), "-o" | "-or")).is_some() {
            tests.push(self.all()?);
        }
        Ok(Test::Any(tests))
    }

    fn all(&mut self) -> Result<Test, String> {
        let mut tests = Vec::new();
        while self.words.peek().is_some_and(|word| !matches!(word.as_str(), "-o" | "-or" | ")")) {
            if self.words.next_if(|word| matches!(word.as_str(), "-a" | "-and")).is_none() {
                tests.extend(self.test()?);
            }
        }
        Ok(Test::All(tests))
    }

    fn test(&mut self) -> Result<Option<Test>, String> {
        let Some(word) = self.words.next() else { return Err("expected an expression".to_owned()) };
        let pattern = |text: &str| {
            let mut pattern = Pattern::default();
            pattern.push(text, false);
            pattern
        };
        let test = match word.as_str() {
            "!" | "-not" => Test::Not(Box::new(self.test()?.ok_or("expected an expression after '!'")?)),
            "(" => {
                let inner = self.any()?;
                self.words.next_if(|word| *word == ")").ok_or("missing ')'")?;
                inner
            }
            "-name" => Test::Name(pattern(&self.value(word)?), false),
            "-iname" => Test::Name(pattern(&self.value(word)?.to_lowercase()), true),
            "-path" | "-wholename" => Test::Path(pattern(&self.value(word)?)),
            "-type" => Test::Kind(self.value(word)?.chars().next().unwrap_or('f')),
            "-size" => {
                let (order, number, unit) = self.amount(word)?;
                let unit = match unit.as_str() {
                    "" | "b" => 512,
                    "c" => 1,
                    "k" => 1 << 10,
                    "M" => 1 << 20,
                    "G" => 1 << 30,
                    other => return Err(format!("{other}: invalid unit")),
                };
                Test::Size(order, number, unit)
            }
            "-mtime" | "-mmin" => {
                let (order, number, _) = self.amount(word)?;
                Test::Age(order, number, if word == "-mmin" { 60 } else { 86_400 })
            }
            "-newer" => {
                let path = self.value(word)?;
                let time =
                    fs::metadata(absolute(&path)).and_then(|data| data.modified()).map_err(failed(&path))?;
                Test::Newer(time)
            }
            "-empty" => Test::Empty,
            "-user" => Test::User(user_id(&self.value(word)?)?),
            "-group" => Test::Group(group_id(&self.value(word)?)?),
            "-perm" => {
                let text = self.value(word)?;
                let sign = text.chars().next().filter(|sign| ['-', '/', '+'].contains(sign));
                let mode = text.trim_start_matches(['-', '/', '+']);
                let mode =
                    u32::from_str_radix(mode, 8).or_else(|_| apply_symbolic_mode(0, mode, false, 0))?;
                Test::Mode(sign, mode)
            }
            "-executable" => Test::Executable,
            "-regex" => {
                let pattern = format!("^(?:{})$", crate::text::translate_basic_regex(&self.value(word)?));
                Test::Regex(regex_lite::Regex::new(&pattern).map_err(|error| error.to_string())?)
            }
            "-follow" | "-L" => {
                self.search.follows = true;
                return Ok(None);
            }
            // No effect: all volumes appear as one file system.
            "-xdev" | "-mount" => return Ok(None),
            "-maxdepth" => {
                let max_depth = self.amount(word)?.1 as usize;
                self.search.depth = *self.search.depth.start()..=max_depth;
                return Ok(None);
            }
            "-mindepth" => {
                let min_depth = self.amount(word)?.1 as usize;
                self.search.depth = min_depth..=*self.search.depth.end();
                return Ok(None);
            }
            "-depth" => {
                self.search.contents_first = true;
                return Ok(None);
            }
            "-prune" => Test::Prune,
            action => {
                self.has_action = true;
                match action {
                    "-print" => Test::Print("\n"),
                    "-print0" => Test::Print("\0"),
                    "-quit" => Test::Quit,
                    "-delete" => {
                        self.search.contents_first = true;
                        Test::Delete
                    }
                    "-exec" => {
                        let mut command = Vec::new();
                        loop {
                            match self.value(word)?.as_str() {
                                ";" => break Test::Exec(command, false),
                                "+" if command.last().is_some_and(|last| last == "{}") => {
                                    break Test::Exec(command, true);
                                }
                                other => command.push(other.to_owned()),
                            }
                        }
                    }
                    other => return Err(format!("{other}: not supported")),
                }
            }
        };
        Ok(Some(test))
    }
}

/// `find [PATH…] [TEST…]`
pub fn find(args: &[String], io: &mut Io) -> CommandResult {
    let follows = args.first().is_some_and(|arg| arg == "-L");
    let args = &args[usize::from(follows)..];
    let count = args.iter().take_while(|arg| !arg.starts_with(['-', '(', '!'])).count();
    let (paths, tests) = args.split_at(count);
    let search = Search {
        depth: 0..=usize::MAX,
        contents_first: false,
        follows,
        batched: Vec::new(),
        code: 0,
        is_done: false,
    };
    let mut parser = Parser { words: tests.iter().peekable(), search, has_action: false };
    let mut test = parser.any()?;
    if let Some(word) = parser.words.next() {
        return Err(format!("unexpected {word}"));
    }
    if !parser.has_action {
        test = Test::All(vec![test, Test::Print("\n")]);
    }
    let mut search = parser.search;
    let here = [".".to_owned()];
    for path in if paths.is_empty() { &here } else { paths } {
        search.visit(&absolute(path), path, 0, &test, io);
    }
    for (command, files) in std::mem::take(&mut search.batched) {
        let before = &command[..command.len() - 1];
        search.code |= Batches::new(1).run(before, files, io);
    }
    Ok(search.code)
}

impl Search {
    fn visit(&mut self, full_path: &str, path: &str, depth: usize, test: &Test, io: &mut Io) {
        let followed = fs::metadata(full_path).ok().filter(|_| self.follows);
        let data = match followed.map_or_else(|| fs::symlink_metadata(full_path), Ok) {
            Ok(data) => data,
            Err(error) => {
                io.eprintln(&format!("find: {}", failed(path)(error)));
                self.code = 1;
                return;
            }
        };
        let is_selected = self.depth.contains(&depth);
        let mut enters = data.is_dir() && depth < *self.depth.end();
        if is_selected && !self.contents_first {
            self.evaluate(test, full_path, path, &data, &mut enters, io);
        }
        if enters && !self.is_done {
            let before = path.trim_end_matches('/');
            for name in list(full_path).unwrap_or_default() {
                if self.is_done {
                    return;
                }
                self.visit(&resolve(full_path, &name), &format!("{before}/{name}"), depth + 1, test, io);
            }
        }
        if is_selected && self.contents_first && !self.is_done {
            self.evaluate(test, full_path, path, &data, &mut enters, io);
        }
    }

    fn evaluate(
        &mut self,
        test: &Test,
        full_path: &str,
        path: &str,
        data: &Metadata,
        enters: &mut bool,
        io: &mut Io,
    ) -> bool {
        let name = || path.trim_end_matches('/').rsplit('/').next().unwrap_or(path).to_owned();
        match test {
            Test::Name(pattern, false) => pattern.matches(&name()),
            Test::Name(pattern, true) => pattern.matches(&name().to_lowercase()),
            Test::Path(pattern) => pattern.matches(path),
            Test::Kind(kind) => match kind {
                'd' => data.is_dir(),
                'l' => data.is_symlink(),
                'f' => data.is_file(),
                _ => false,
            },
            Test::Size(order, number, unit) => data.len().div_ceil(*unit).cmp(number) == *order,
            Test::Age(order, number, unit) => {
                let age = data.modified().ok().and_then(|time| time.elapsed().ok()).unwrap_or(Duration::ZERO);
                (age.as_secs() / unit).cmp(number) == *order
            }
            Test::Newer(than) => data.modified().is_ok_and(|time| time > *than),
            Test::Empty if data.is_dir() => list(full_path).is_ok_and(|names| names.is_empty()),
            Test::Empty => data.len() == 0,
            Test::User(_) | Test::Group(_) | Test::Mode(..) | Test::Executable => {
                permissions::get(full_path, self.follows).is_ok_and(|known| match test {
                    Test::User(user) => known.user == *user,
                    Test::Group(group) => known.group == *group,
                    Test::Mode(None, mode) => known.mode == *mode,
                    Test::Mode(Some('-'), mode) => known.mode & mode == *mode,
                    Test::Mode(_, mode) => known.mode & mode != 0 || *mode == 0,
                    _ => known.mode & 0o111 != 0,
                })
            }
            Test::Regex(pattern) => pattern.is_match(path),
            Test::Print(end) => write!(io.output, "{path}{end}").is_ok(),
            Test::Prune => {
                *enters = false;
                true
            }
            Test::Quit => {
                self.is_done = true;
                true
            }
            Test::Delete => {
                let removed =
                    if data.is_dir() { fs::remove_dir(full_path) } else { fs::remove_file(full_path) };
                if let Err(error) = &removed {
                    io.eprintln(&format!("find: {}", failed(path)(std::io::Error::from(error.kind()))));
                    self.code = 1;
                }
                removed.is_ok()
            }
            Test::Exec(command, true) => {
                match self.batched.iter_mut().find(|(known, _)| known == command) {
                    Some((_, files)) => files.push(path.to_owned()),
                    None => self.batched.push((command.clone(), vec![path.to_owned()])),
                }
                true
            }
            Test::Exec(command, false) => {
                let words: Vec<String> = command.iter().map(|word| word.replace("{}", path)).collect();
                process::run(&words, std::env::vars().collect(), &absolute("."), io) == 0
            }
            Test::Not(inner) => !self.evaluate(inner, full_path, path, data, enters, io),
            Test::All(tests) => {
                tests.iter().all(|test| self.evaluate(test, full_path, path, data, enters, io))
            }
            Test::Any(tests) => {
                tests.iter().any(|test| self.evaluate(test, full_path, path, data, enters, io))
            }
        }
    }
}
