//! Shell builtins: commands that modify shell state or are too small to justify a process.

use std::rc::Rc;

use super::{ScriptError, Shell, Unwind, settings};
use crate::CommandResult;
use crate::host::stop;
use crate::io::Io;
use crate::{paths, printf, process, signal};

/// Names of the builtins.
pub(super) const BUILTINS: [&str; 37] = [
    ".", ":", "[", "break", "cd", "command", "continue", "echo", "eval", "exec", "exit", "export", "false",
    "getopts", "hash", "help", "jobs", "kill", "let", "local", "printf", "pwd", "read", "readonly", "return",
    "set", "shift", "source", "test", "trap", "true", "type", "ulimit", "umask", "unset", "wait", "which",
];

pub fn is_builtin(name: &str) -> bool {
    BUILTINS.contains(&name)
}

/// Parses an optional numeric argument.
fn number(args: &[String]) -> Result<Option<i64>, String> {
    args.first().map(|arg| arg.parse().map_err(|_| format!("invalid number '{arg}'"))).transpose()
}

impl Shell {
    pub(super) fn builtin(&mut self, name: &str, args: &[String], io: &mut Io) -> u8 {
        self.dispatch_builtin(name, args, io).unwrap_or_else(|reason| {
            io.eprintln(&format!("{name}: {reason}"));
            if matches!(name, "printf" | "echo" | "kill" | "ulimit") { 1 } else { 2 }
        })
    }

    fn dispatch_builtin(&mut self, name: &str, args: &[String], io: &mut Io) -> CommandResult {
        match name {
            ":" | "true" => {}
            "false" => return Ok(1),
            "echo" => return printf::echo(args, io),
            "printf" => return printf::printf(args, io),
            "pwd" => io.println(&self.dir)?,
            "test" => return Ok(u8::from(!self.eval_test(args)?)),
            "[" => match args.split_last() {
                Some((last, words)) if last == "]" => return Ok(u8::from(!self.eval_test(words)?)),
                _ => return Err("missing ]".to_owned()),
            },
            "let" => {
                let mut value = 0;
                for arg in args {
                    value = self.calculate(arg, io)?;
                }
                return Ok(u8::from(value == 0));
            }
            "cd" => self.change_directory(args, io)?,
            "exit" => {
                let code = number(args)?.map_or(self.status, |code| code as u8);
                self.exit = Some(code);
                return Ok(code);
            }
            "return" => {
                self.unwind = Some(Unwind::Function);
                return Ok(number(args)?.map_or(self.status, |code| code as u8));
            }
            "break" | "continue" => {
                let count = usize::try_from(number(args)?.unwrap_or(1)).unwrap_or(1).max(1);
                self.unwind = Some(Unwind::Loops { count, continues: name == "continue" });
            }
            "shift" => {
                let count = usize::try_from(number(args)?.unwrap_or(1)).map_err(|error| error.to_string())?;
                if count > self.args.len() {
                    return Ok(1);
                }
                self.args.drain(..count);
            }
            "eval" => match self.run(&args.join(" "), io) {
                Ok(status) => return Ok(status),
                Err(ScriptError::Incomplete(reason) | ScriptError::Syntax(reason)) => return Err(reason),
            },
            "." | "source" => return self.read_file(args, io),
            "exec" => {
                // Emulate `exec` by running the command and then exiting without traps.
                let code = process::run(args, self.environment(), &self.dir, io);
                self.traps.exit = None;
                self.exit = Some(code);
                return Ok(code);
            }
            "command" => return self.command_named(args, io),
            "type" | "which" | "hash" => return self.describe_commands(name, args, io),
            "export" | "readonly" | "local" => self.declare(name, args, io)?,
            "unset" => {
                for name in args.iter().filter(|name| !name.starts_with('-')) {
                    self.variables.remove(name);
                    self.functions.remove(name);
                }
            }
            "set" => self.set_options(args, io)?,
            "read" => return self.read(args, io),
            "getopts" => return self.getopts(args, io),
            "umask" => return self.umask(args, io),
            "ulimit" => return self.ulimit(args, io),
            "help" => return settings::help(io),
            "trap" => self.trap(args, io)?,
            "wait" => return Ok(self.wait_for(args, io)),
            "jobs" => {
                let (flags, _) = crate::files::options(args, "lp")?;
                for (index, job) in self.jobs.iter().enumerate() {
                    if flags.contains('p') {
                        io.println(&job.process.id().to_string())?;
                        continue;
                    }
                    let state = if job.process.exit_code().is_some() { "Done" } else { "Running" };
                    io.println(&format!("[{}] {state:<8} {}", index + 1, job.command))?;
                }
            }
            "kill" => return self.kill(args, io),
            _ => return Err("not available".to_owned()),
        }
        Ok(0)
    }

    fn change_directory(&mut self, args: &[String], io: &mut Io) -> Result<(), String> {
        let goes_back = args.first().is_some_and(|arg| arg == "-");
        let dir = match args.iter().find(|arg| !matches!(arg.as_str(), "-P" | "-L" | "--")) {
            Some(_) if goes_back => self.get("OLDPWD").ok_or("OLDPWD is not set")?,
            Some(dir) => dir.clone(),
            // If `HOME` is unset, stay in the current directory.
            None => self.get("HOME").unwrap_or_default(),
        };
        let path = paths::resolve(&self.dir, &dir);
        if path != "/" && !paths::is_dir(&path) {
            return Err(format!("can't cd to {dir}: No such file or directory"));
        }
        if goes_back {
            io.println(&path)?;
        }
        let before = std::mem::replace(&mut self.dir, path.clone());
        self.export("OLDPWD", &before);
        self.export("PWD", &path);
        Ok(())
    }

    fn read_file(&mut self, args: &[String], io: &mut Io) -> CommandResult {
        let name = args.first().ok_or("missing file operand")?;
        let path = paths::resolve(&self.dir, name);
        let text = std::fs::read_to_string(path)
            .map_err(|error| format!("{name}: {}", paths::describe_error(&error)))?;
        let outer = (args.len() > 1).then(|| std::mem::replace(&mut self.args, args[1..].to_vec()));
        let status = self.run_whole(&text, io);
        if let Some(outer) = outer {
            self.args = outer;
        }
        if self.unwind == Some(Unwind::Function) {
            self.unwind = None;
        }
        Ok(status)
    }

    /// `command [-v] NAME [ARGUMENT…]`
    fn command_named(&mut self, args: &[String], io: &mut Io) -> CommandResult {
        match args {
            [option, rest @ ..] if option == "-v" => self.describe_commands("command", rest, io),
            [option, rest @ ..] if option == "-V" => self.describe_commands("type", rest, io),
            [name, rest @ ..] if is_builtin(name) => Ok(self.builtin(name, rest, io)),
            command => Ok(process::run(command, self.environment(), &self.dir, io)),
        }
    }

    /// Describes command names for `type`, `which`, `hash` and `command -v`.
    fn describe_commands(&self, how: &str, names: &[String], io: &mut Io) -> CommandResult {
        let mut code = 0;
        for name in names.iter().filter(|name| !name.starts_with('-')) {
            let is_tool = crate::find(name).is_some() || process::is_coreutil(name);
            let text = match () {
                () if how != "which" && self.functions.contains_key(name) => {
                    Some((name.clone(), "a function"))
                }
                () if how != "which" && is_builtin(name) => Some((name.clone(), "a shell builtin")),
                () if is_tool => Some((format!("/bin/{name}"), "")),
                () if process::is_tool_path(name) => Some((name.clone(), "")),
                () => self.in_path(name).map(|path| (path, "")),
            };
            match text {
                Some((text, kind)) if how == "type" => {
                    io.println(&format!("{name} is {}", if kind.is_empty() { &text } else { kind }))?;
                }
                Some((text, _)) if how != "hash" => io.println(&text)?,
                Some(_) => {}
                None => {
                    if how == "type" || how == "hash" {
                        io.eprintln(&format!("{name}: not found"));
                    }
                    code = if how == "which" { 1 } else { 127 };
                }
            }
        }
        Ok(code)
    }

    /// Searches `PATH` for `name` or `name.wasm`.
    fn in_path(&self, name: &str) -> Option<String> {
        let search = self.get("PATH").unwrap_or_else(|| "/usr/local/bin:/usr/bin:/bin".to_owned());
        let dirs: Vec<&str> = if name.contains('/') { vec![""] } else { search.split(':').collect() };
        let paths = dirs.into_iter().flat_map(|dir| ["", ".wasm"].map(|end| format!("{dir}/{name}{end}")));
        paths.map(|path| paths::resolve(&self.dir, &path)).find(|path| std::fs::metadata(path).is_ok())
    }

    /// `export`, `readonly` and `local`: `NAME[=VALUE]…`
    fn declare(&mut self, how: &str, args: &[String], io: &mut Io) -> Result<(), String> {
        if args.is_empty() || args == ["-p"] {
            let wanted = self
                .variables
                .iter()
                .filter(|(_, one)| if how == "readonly" { one.readonly } else { one.exported });
            return wanted
                .into_iter()
                .try_for_each(|(name, one)| io.println(&format!("{how} {name}={}", quote(&one.value))));
        }
        for arg in args.iter().filter(|arg| !arg.starts_with('-')) {
            let (name, value) =
                arg.split_once('=').map_or((arg.as_str(), None), |(name, value)| (name, Some(value)));
            if how == "local" {
                let before = self.variables.get(name).cloned();
                let frame = self.locals.last_mut().ok_or("not in a function")?;
                frame.entry(name.to_owned()).or_insert(before);
            }
            match value {
                Some(value) => self.set(name, value)?,
                None if how == "local" => self.set(name, "")?,
                None if !self.variables.contains_key(name) => self.set(name, "")?,
                None => {}
            }
            if let Some(variable) = self.variables.get_mut(name) {
                variable.exported |= how == "export";
                variable.readonly |= how == "readonly";
            }
        }
        Ok(())
    }

    /// `set [-aeufx] [+aeufx] [-o NAME] [--] [ARGUMENT…]`
    fn set_options(&mut self, args: &[String], io: &mut Io) -> Result<(), String> {
        if args.is_empty() {
            let all = self.variables.iter();
            return all
                .into_iter()
                .try_for_each(|(name, one)| io.println(&format!("{name}={}", quote(&one.value))));
        }
        let mut args = args.iter().peekable();
        while let Some(flags) = args.peek().and_then(|arg| arg.strip_prefix(['-', '+'])) {
            let sets = args.next().is_some_and(|arg| arg.starts_with('-'));
            if flags == "-" {
                self.args = args.cloned().collect();
                return Ok(());
            }
            for letter in flags.chars() {
                let option = match letter {
                    'o' => self.options.named(args.next().ok_or("-o requires a name")?),
                    letter => self.options.letter(letter),
                };
                *option.ok_or(format!("-{letter}: invalid option"))? = sets;
            }
        }
        if args.peek().is_some() {
            self.args = args.cloned().collect();
        }
        Ok(())
    }

    /// `trap COMMAND SIGNAL…`. Only `EXIT` and `TERM` (container stop) can fire.
    fn trap(&mut self, args: &[String], io: &mut Io) -> Result<(), String> {
        let args = args.strip_prefix(&["--".to_owned()]).unwrap_or(args);
        let Some((command, signals)) = args.split_first() else {
            let term = self.traps.term.as_ref().map(|(command, _)| command);
            let all = [(self.traps.exit.as_ref(), "EXIT"), (term, "TERM")];
            let mut all = all.into_iter().filter_map(|(command, signal)| Some((command?, signal)));
            return all.try_for_each(|(command, signal)| {
                io.println(&format!("trap -- {} {signal}", quote(command)))
            });
        };
        let command = (command != "-").then(|| command.clone());
        for signal in signals {
            match signal.trim_start_matches("SIG") {
                "EXIT" | "0" => self.traps.exit = command.clone(),
                "TERM" | "15" => {
                    let is_stopping = || Rc::new(stop::subscribe());
                    let known = self.traps.term.take().map(|(_, stop)| stop);
                    self.traps.term =
                        command.clone().map(|command| (command, known.unwrap_or_else(is_stopping)));
                }
                // Accepted for compatibility. These traps never fire.
                "INT" | "2" | "HUP" | "1" | "QUIT" | "3" | "PIPE" | "13" | "USR1" | "USR2" => {}
                other => return Err(format!("{other}: invalid signal")),
            }
        }
        Ok(())
    }

    /// `wait [PROCESS…]`. Returns early if a `TERM` trap fires.
    fn wait_for(&mut self, ids: &[String], io: &mut Io) -> u8 {
        const STOPPED: u8 = 143;
        while ids.is_empty() && !self.jobs.is_empty() {
            if self.wait_for_job(0, io).is_none() {
                return STOPPED;
            }
        }
        let mut code = 0;
        for id in ids {
            let place = match id.strip_prefix('%') {
                Some(number) => number.parse::<usize>().ok().and_then(|number| number.checked_sub(1)),
                None => self.jobs.iter().position(|job| job.process.id().to_string() == *id),
            };
            code = match place.filter(|place| *place < self.jobs.len()) {
                Some(place) => match self.wait_for_job(place, io) {
                    Some(code) => code,
                    None => return STOPPED,
                },
                None => 127,
            };
        }
        code
    }

    /// Waits for a job and removes it. Returns its exit code, or `None` if a `TERM` trap fires first.
    fn wait_for_job(&mut self, place: usize, io: &mut Io) -> Option<u8> {
        if let Some((_, stop)) = &self.traps.term
            && !process::wait_or(&self.jobs[place].process, stop)
        {
            self.traps.is_stopped = true;
            self.run_traps(io);
            return None;
        }
        Some(process::wait(&self.jobs.remove(place).process))
    }

    /// `kill`, with support for `%N` job IDs.
    fn kill(&mut self, args: &[String], io: &mut Io) -> CommandResult {
        let jobs: Vec<u32> = self.jobs.iter().map(|job| job.process.id()).collect();
        signal::kill(args, io, |number| jobs.get(number.checked_sub(1)?).copied())
    }
}

/// Quotes `text` as a single shell word.
fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}
