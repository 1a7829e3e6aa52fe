//! `sh`: a POSIX shell with the bash extensions common in container scripts: `local`, `[[`, `((`, here
//! strings and `$RANDOM`. `brush-parser` parses scripts, and this module executes them.
//!
//! WASI has no `fork`. Pipeline stages, `$(…)` and background jobs run in a new shell process, which receives
//! the serialized [`state`] of its parent.

mod arithmetic;
mod braces;
mod builtins;
mod expand;
mod pattern;
mod read;
mod redirect;
mod run;
mod settings;
mod state;
pub mod test;

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, Write as _};
use std::rc::Rc;
use std::time::Instant;

use brush_parser::{ParseError, ParserOptions, ast};

use crate::CommandResult;
use crate::host::{self, Pollable, Process};
use crate::io::{Input, Io};
use crate::{accounts, paths, signal};

pub use pattern::Pattern;
pub use settings::columns;

/// The default `PATH`.
const PATH_DEFAULT: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The state of a shell.
pub struct Shell {
    /// The working directory.
    pub dir: String,
    /// The exit code, set when the shell must exit.
    pub exit: Option<u8>,
    variables: BTreeMap<String, Variable>,
    functions: BTreeMap<String, Function>,
    /// Variables shadowed by `local`, per function call. The innermost call is last.
    locals: Vec<BTreeMap<String, Option<Variable>>>,
    args: Vec<String>,
    name: String,
    status: u8,
    /// Whether the current simple command has run a command substitution, which set `status`.
    has_substituted: bool,
    options: Options,
    /// Number of enclosing conditions. `set -e` is suspended while it is nonzero.
    conditions: usize,
    /// Whether commands are read from a terminal.
    is_interactive: bool,
    unwind: Option<Unwind>,
    /// The script being executed.
    source: Rc<Source>,
    jobs: Vec<Job>,
    last_job: Option<u32>,
    traps: Traps,
    /// Redirections made by `exec`, held until they have propagated to all enclosing commands.
    exec_io: Option<Io>,
    getopts_state: read::GetoptsState,
    start_time: Instant,
}

/// Options controlled by `set`.
#[derive(Clone, Copy, Default)]
struct Options {
    /// `-e`: exit when a command fails outside a condition.
    errexit: bool,
    /// `-x`: print commands before running them.
    xtrace: bool,
    /// `-u`: treat unset variables as errors.
    nounset: bool,
    /// `-f`: disable pathname expansion.
    noglob: bool,
    /// `-a`: export variables on assignment.
    allexport: bool,
    /// `-B`: expand braces. This is the default only under the name `bash`.
    braceexpand: bool,
    /// `-o pipefail`: fail a pipeline if any stage fails.
    pipefail: bool,
}

/// A pending `break`, `continue` or `return`.
#[derive(Clone, Copy, PartialEq)]
enum Unwind {
    /// The number of loops to unwind, and whether the outermost one continues.
    Loops { count: usize, continues: bool },
    /// A return from a function or sourced file.
    Function,
}

#[derive(Clone)]
struct Variable {
    value: String,
    exported: bool,
    readonly: bool,
}

#[derive(Clone)]
struct Function {
    /// The script that defines the function. `number` is the definition's node index.
    source: Rc<Source>,
    number: usize,
}

/// A script and its syntax tree.
struct Source {
    text: String,
    program: ast::Program,
}

/// A background process.
struct Job {
    process: Process,
    command: String,
}

/// Handlers registered with `trap`.
#[derive(Default)]
struct Traps {
    exit: Option<String>,
    /// The `TERM` handler and the stop notification that triggers it. An empty command ignores the signal.
    term: Option<(String, Rc<Pollable>)>,
    /// Whether a stop request is pending.
    is_stopped: bool,
}

/// A failure to parse a script.
enum ScriptError {
    /// More input may complete the script.
    Incomplete(String),
    Syntax(String),
}

impl Source {
    fn new(text: &str) -> Result<Rc<Self>, ScriptError> {
        let options = ParserOptions::default();
        let program = brush_parser::uncached_tokenize_str(text, &options.tokenizer_options())
            .map_err(|inner| ParseError::Tokenizing { inner, position: None })
            .and_then(|tokens| brush_parser::parse_tokens(&tokens, &options));
        let program = program.map_err(|error| match &error {
            ParseError::ParsingAtEndOfInput => ScriptError::Incomplete(error.to_string()),
            ParseError::Tokenizing { inner, .. } if inner.is_incomplete() => {
                ScriptError::Incomplete(error.to_string())
            }
            _ => ScriptError::Syntax(error.to_string()),
        })?;
        Ok(Rc::new(Self { text: text.to_owned(), program }))
    }

    fn empty() -> Rc<Self> {
        Rc::new(Self { text: String::new(), program: ast::Program { complete_commands: Vec::new() } })
    }
}

/// Returns `argv[0]` if it names a shell, and `sh` otherwise.
fn own_name() -> String {
    let is_shell = |word: &String| matches!(word.rsplit('/').next(), Some("sh" | "ash" | "bash"));
    std::env::args().next().filter(is_shell).unwrap_or_else(|| "sh".to_owned())
}

impl Shell {
    pub fn new() -> Self {
        let variable = |value| Variable { value, exported: true, readonly: false };
        let dir = std::env::var("PWD").ok().filter(|dir| dir.starts_with('/'));
        let mut variables: BTreeMap<_, _> =
            std::env::vars().map(|(name, value)| (name, variable(value))).collect();
        // Like container runtimes, default `HOME` to the passwd entry, or to `/`.
        variables.entry("HOME".to_owned()).or_insert_with(|| {
            let home = accounts::home(None).filter(|home| paths::is_dir(home));
            variable(home.unwrap_or_else(|| "/".to_owned()))
        });
        variables.entry("PATH".to_owned()).or_insert_with(|| variable(PATH_DEFAULT.to_owned()));
        // Always set these, because scripts save and restore them.
        for (name, value) in [("OPTIND", "1"), ("IFS", " \t\n")] {
            let own = Variable { value: value.to_owned(), exported: false, readonly: false };
            variables.insert(name.to_owned(), own);
        }
        Self {
            dir: dir.unwrap_or_else(|| "/".to_owned()),
            exit: None,
            variables,
            functions: BTreeMap::new(),
            locals: Vec::new(),
            args: Vec::new(),
            name: own_name(),
            status: 0,
            has_substituted: false,
            options: Options::default(),
            conditions: 0,
            is_interactive: false,
            unwind: None,
            source: Source::empty(),
            jobs: Vec::new(),
            last_job: None,
            traps: Traps::default(),
            exec_io: None,
            getopts_state: read::GetoptsState::default(),
            start_time: Instant::now(),
        }
    }

    /// Creates an in-process subshell with a copy of this shell's state.
    fn copy(&self) -> Self {
        Self {
            dir: self.dir.clone(),
            exit: None,
            variables: self.variables.clone(),
            functions: self.functions.clone(),
            locals: Vec::new(),
            args: self.args.clone(),
            name: self.name.clone(),
            unwind: None,
            source: Rc::clone(&self.source),
            jobs: Vec::new(),
            traps: Traps::default(),
            exec_io: None,
            ..*self
        }
    }

    pub fn get(&self, name: &str) -> Option<String> {
        match name {
            "?" => Some(self.status.to_string()),
            "#" => Some(self.args.len().to_string()),
            "@" => Some(self.args.join(" ")),
            // Join with the first character of `IFS`, if any.
            "*" => {
                let separators = self.get("IFS").unwrap_or_else(|| " ".to_owned());
                Some(self.args.join(&separators.chars().take(1).collect::<String>()))
            }
            "$" => Some(host::processes::own_id().to_string()),
            "PPID" => Some(signal::parent().to_string()),
            "!" => self.last_job.map(|id| id.to_string()),
            "0" => Some(self.name.clone()),
            "-" => Some(self.options.letters()),
            "RANDOM" => Some((wasip2::random::random::get_random_u64() % 32_768).to_string()),
            "SECONDS" => Some(self.start_time.elapsed().as_secs().to_string()),
            _ => match name.parse::<usize>() {
                Ok(number) => self.args.get(number.checked_sub(1)?).cloned(),
                Err(_) => self.variables.get(name).map(|variable| variable.value.clone()),
            },
        }
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let known = self.variables.get(name);
        if known.is_some_and(|variable| variable.readonly) {
            return Err(format!("{name}: is read only"));
        }
        let exported = self.options.allexport || known.is_some_and(|variable| variable.exported);
        let variable = Variable { value: value.to_owned(), exported, readonly: false };
        self.variables.insert(name.to_owned(), variable);
        Ok(())
    }

    pub fn export(&mut self, name: &str, value: &str) {
        let variable = Variable { value: value.to_owned(), exported: true, readonly: false };
        self.variables.insert(name.to_owned(), variable);
    }

    /// Returns the exported variables.
    pub fn environment(&self) -> Vec<(String, String)> {
        let exported = self.variables.iter().filter(|(_, variable)| variable.exported);
        exported.map(|(name, variable)| (name.clone(), variable.value.clone())).collect()
    }

    /// Prints an error prefixed with `$0`.
    fn report_error(&self, reason: &str, io: &mut Io) {
        io.eprintln(&format!("{}: {reason}", self.name));
    }

    /// Runs a script and returns its last exit code.
    fn run(&mut self, text: &str, io: &mut Io) -> Result<u8, ScriptError> {
        let source = Source::new(text)?;
        self.run_source(&source, io);
        Ok(self.status)
    }

    fn run_source(&mut self, source: &Rc<Source>, io: &mut Io) {
        let outer = std::mem::replace(&mut self.source, Rc::clone(source));
        for list in &source.program.complete_commands {
            if self.is_unwinding() {
                break;
            }
            self.list(list, io);
            self.exec_io = None;
        }
        self.source = outer;
    }

    /// Like [`Self::run`], but prints parse errors and returns 2 for them.
    fn run_whole(&mut self, text: &str, io: &mut Io) -> u8 {
        match self.run(text, io) {
            Ok(status) => status,
            Err(ScriptError::Incomplete(reason) | ScriptError::Syntax(reason)) => {
                self.report_error(&reason, io);
                self.status = 2;
                2
            }
        }
    }

    /// Reads and runs commands until EOF or `exit`.
    fn interact(&mut self, io: &mut Io) -> u8 {
        let is_interactive = matches!(io.input, Input::Standard) && std::io::stdin().is_terminal();
        self.is_interactive = is_interactive;
        let mut text = String::new();
        while self.exit.is_none() {
            if is_interactive {
                let prompt = if text.is_empty() { format!("{} $ ", self.dir) } else { "> ".to_owned() };
                let _ = write!(io.output, "{prompt}");
                io.flush();
            }
            if io.input.read_line(&mut text) == 0 {
                if !text.trim().is_empty() {
                    self.run_whole(&text, io);
                }
                break;
            }
            // Line continuation.
            if text.ends_with("\\\n") {
                continue;
            }
            match self.run(&text, io) {
                Err(ScriptError::Incomplete(_)) => continue,
                Err(ScriptError::Syntax(reason)) => {
                    self.report_error(&reason, io);
                    self.status = 2;
                    if !is_interactive {
                        break;
                    }
                }
                Ok(_) => {}
            }
            text.clear();
            io.flush();
        }
        self.exit.unwrap_or(self.status)
    }

    /// Runs the `EXIT` trap and returns the final exit code.
    fn end(&mut self, code: u8, io: &mut Io) -> u8 {
        let Some(trap) = self.traps.exit.take() else { return code };
        (self.exit, self.unwind, self.status) = (None, None, code);
        self.run_whole(&trap, io);
        self.exit.unwrap_or(code)
    }
}

impl Options {
    const LETTERS: [char; 6] = ['a', 'e', 'x', 'u', 'f', 'B'];

    fn letter(&mut self, letter: char) -> Option<&mut bool> {
        Some(match letter {
            'a' => &mut self.allexport,
            'e' => &mut self.errexit,
            'x' => &mut self.xtrace,
            'u' => &mut self.nounset,
            'f' => &mut self.noglob,
            'B' => &mut self.braceexpand,
            _ => return None,
        })
    }

    fn named(&mut self, name: &str) -> Option<&mut bool> {
        match name {
            "allexport" => self.letter('a'),
            "errexit" => self.letter('e'),
            "xtrace" => self.letter('x'),
            "nounset" => self.letter('u'),
            "noglob" => self.letter('f'),
            "braceexpand" => self.letter('B'),
            "pipefail" => Some(&mut self.pipefail),
            _ => None,
        }
    }

    fn letters(mut self) -> String {
        Self::LETTERS.into_iter().filter(|letter| self.letter(*letter).is_some_and(|set| *set)).collect()
    }
}

/// `sh [-aeufx] [-o OPTION] [-c TEXT [NAME [ARGUMENT…]] | -s | FILE [ARGUMENT…]]`
pub fn main(args: &[String], io: &mut Io) -> CommandResult {
    let mut shell = Shell::new();
    if let Some(code) = shell.resume(io) {
        return Ok(code);
    }
    let mut args = args.iter().peekable();
    let mut is_text = false;
    let mut reads_input = false;
    while let Some(letters) = args.peek().and_then(|arg| arg.strip_prefix(['-', '+'])) {
        let sets = args.next().is_some_and(|arg| arg.starts_with('-'));
        if letters.is_empty() || letters == "-" {
            break;
        }
        for letter in letters.chars() {
            match letter {
                'c' => is_text = true,
                's' => reads_input = true,
                // Accepted for compatibility. Interactive mode is detected from stdin.
                'l' | 'i' => {}
                'o' => {
                    let name = args.next().ok_or("-o requires a name")?;
                    *shell.options.named(name).ok_or(format!("-o {name}: invalid option"))? = sets;
                }
                letter => {
                    *shell.options.letter(letter).ok_or(format!("-{letter}: invalid option"))? = sets;
                }
            }
        }
    }
    let text = match args.next() {
        text if is_text => Some(text.ok_or("-c requires a command")?.clone()),
        Some(file) if !reads_input => {
            let path = paths::resolve(&shell.dir, file);
            let text =
                std::fs::read(path).map_err(|error| format!("{file}: {}", paths::describe_error(&error)))?;
            shell.name.clone_from(file);
            Some(String::from_utf8_lossy(&text).into_owned())
        }
        first => {
            shell.args.extend(first.cloned());
            None
        }
    };
    if is_text {
        shell.name = args.next().cloned().unwrap_or(shell.name);
    }
    shell.args.extend(args.cloned());
    let code = match text {
        Some(text) => {
            let status = shell.run_whole(&text, io);
            shell.exit.unwrap_or(status)
        }
        None => shell.interact(io),
    };
    Ok(shell.end(code, io))
}

/// Runs the same shell with brace expansion.
pub fn bash(args: &[String], io: &mut Io) -> CommandResult {
    main(&[&["-B".to_owned()], args].concat(), io)
}
