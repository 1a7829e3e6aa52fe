//! Runs commands.

use std::rc::Rc;

use brush_parser::ast::{
    AndOrList, ArithmeticForClauseCommand, AssignmentName, AssignmentValue, CaseItemPostAction, Command,
    CommandPrefixOrSuffixItem, CompoundCommand, CompoundList, IoRedirect, Pipeline, PipelineOperator,
    SeparatorOperator, SimpleCommand, Word,
};

use super::state::Task;
use super::{Function, Job, Leaving, Shell};
use crate::host::{Pipe, Process};
use crate::io::{Input, Io, Output};
use crate::{modes, paths, process};

/// The components of a simple command.
struct Parts<'a> {
    assignments: Vec<(&'a str, &'a Word, bool)>,
    words: Vec<&'a Word>,
    redirects: Vec<&'a IoRedirect>,
}

impl<'a> Parts<'a> {
    fn new(simple: &'a SimpleCommand) -> Result<Self, String> {
        let mut parts = Self { assignments: Vec::new(), words: Vec::new(), redirects: Vec::new() };
        let prefix = simple.prefix.iter().flat_map(|prefix| &prefix.0);
        let suffix = simple.suffix.iter().flat_map(|suffix| &suffix.0);
        prefix.into_iter().try_for_each(|item| parts.add(item, true))?;
        parts.words.extend(&simple.word_or_name);
        suffix.into_iter().try_for_each(|item| parts.add(item, false))?;
        Ok(parts)
    }

    fn add(&mut self, item: &'a CommandPrefixOrSuffixItem, is_before: bool) -> Result<(), String> {
        match item {
            CommandPrefixOrSuffixItem::IoRedirect(redirect) => self.redirects.push(redirect),
            CommandPrefixOrSuffixItem::Word(word) => self.words.push(word),
            // After the command name, an assignment is an ordinary argument, as in `export A=b`.
            CommandPrefixOrSuffixItem::AssignmentWord(_, word) if !is_before => self.words.push(word),
            CommandPrefixOrSuffixItem::AssignmentWord(assignment, _) => {
                match (&assignment.name, &assignment.value) {
                    (AssignmentName::VariableName(name), AssignmentValue::Scalar(value)) => {
                        self.assignments.push((name, value, assignment.append));
                    }
                    _ => return Err("arrays are not available".to_owned()),
                }
            }
            CommandPrefixOrSuffixItem::ProcessSubstitution(..) => {
                return Err("process substitution is not available".to_owned());
            }
        }
        Ok(())
    }
}

impl Shell {
    pub(super) fn list(&mut self, list: &CompoundList, io: &mut Io) {
        for item in &list.0 {
            match item.1 {
                SeparatorOperator::Sequence => self.and_or(&item.0, io),
                SeparatorOperator::Async => self.background(&item.0, io),
            }
            if let Some(lasting) = &self.lasting {
                *io = lasting.clone();
            }
            self.run_traps(io);
            if self.is_leaving() {
                return;
            }
        }
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.exit.is_some() || self.leaving.is_some()
    }

    fn background(&mut self, list: &AndOrList, io: &mut Io) {
        // Without job control, background jobs get an empty stdin.
        let own = Io { input: Input::Empty, ..io.clone() };
        let (words, environment) = self.handed_over(&Task::List(list), &own);
        match process::spawn(&words, environment, &self.dir, &own) {
            Ok(process) => {
                let id = process.id();
                if self.has_user {
                    io.complain(&format!("[{}] {id}", self.jobs.len() + 1));
                }
                self.jobs.push(Job { process, command: list.to_string() });
                (self.last_job, self.status) = (Some(id), 0);
            }
            Err((code, why)) => {
                self.complain(&why, io);
                self.status = code;
            }
        }
    }

    pub(super) fn and_or(&mut self, list: &AndOrList, io: &mut Io) {
        let mut pipelines = list.iter().enumerate().peekable();
        while let Some((index, (operator, pipeline))) = pipelines.next() {
            if index > 0 && (operator == PipelineOperator::And) != (self.status == 0) {
                continue;
            }
            // `set -e` applies only to the last pipeline, and only if it is not negated.
            let is_condition = pipelines.peek().is_some() || pipeline.bang;
            self.conditions += usize::from(is_condition);
            self.pipeline(pipeline, io);
            self.conditions -= usize::from(is_condition);
            if self.is_leaving() {
                return;
            }
            if self.status != 0 && self.options.errexit && self.conditions == 0 && !is_condition {
                self.exit = Some(self.status);
                return;
            }
        }
    }

    fn pipeline(&mut self, pipeline: &Pipeline, io: &mut Io) {
        let begun = std::time::Instant::now();
        match pipeline.seq.as_slice() {
            [command] => self.command(command, io),
            commands => self.status = self.piped(commands, io),
        }
        if pipeline.timed.is_some() {
            let seconds = begun.elapsed().as_secs_f64();
            io.complain(&format!("real\t{}m{:.3}s", (seconds / 60.0) as u64, seconds % 60.0));
        }
        if pipeline.bang {
            self.status = u8::from(self.status == 0);
        }
    }

    /// Runs the stages of a pipeline concurrently and returns its exit code.
    fn piped(&mut self, commands: &[Command], io: &mut Io) -> u8 {
        io.flush();
        let (mut processes, mut input) = (Vec::new(), io.input.clone());
        for (index, command) in commands.iter().enumerate() {
            let mut own = Io { input, ..io.clone() };
            input = Input::Empty;
            if index + 1 < commands.len() {
                let pipe = Rc::new(Pipe::new());
                own.output = Output::Pipe(Rc::clone(&pipe));
                input = Input::Pipe(pipe);
            }
            let started = self.start(command, &mut own);
            processes.push(started.map_err(|(code, why)| {
                self.complain(&why, io);
                code
            }));
        }
        let code = |started: &Result<Process, u8>| match started {
            Ok(process) => self.wait(process),
            Err(code) => *code,
        };
        let codes: Vec<u8> = processes.iter().map(code).collect();
        let failed = codes.iter().rfind(|code| **code != 0).filter(|_| self.options.pipefail);
        failed.or(codes.last()).copied().unwrap_or(0)
    }

    /// Spawns a pipeline stage.
    fn start(&mut self, command: &Command, io: &mut Io) -> Result<Process, (u8, String)> {
        let failed = |why| (1, why);
        if let Command::Simple(simple) = command
            && let Ok(parts) = Parts::new(simple)
            && parts.assignments.is_empty()
        {
            // Expand in a subshell so that side effects do not reach this shell.
            let mut inner = self.copy();
            let words = inner.expand(&parts.words, io).map_err(failed)?;
            if words.first().is_some_and(|name| self.is_program(name)) {
                parts.redirects.iter().try_for_each(|one| inner.redirect(one, io)).map_err(failed)?;
                return process::spawn(&words, self.environment(), &self.dir, io);
            }
        }
        let (words, environment) = self.handed_over(&Task::Command(command), io);
        process::spawn(&words, environment, &self.dir, io)
    }

    /// Returns whether `name` is an external command rather than a function or builtin.
    fn is_program(&self, name: &str) -> bool {
        !self.functions.contains_key(name) && !super::builtins::is_builtin(name)
    }

    /// Waits for a process. A stop request is recorded, and its trap runs after the process exits.
    pub(super) fn wait(&mut self, process: &Process) -> u8 {
        if let Some((_, stop)) = &self.traps.term
            && !self.traps.is_stopped
        {
            self.traps.is_stopped = !process::wait_or(process, stop);
        }
        process::wait(process)
    }

    /// Runs the `TERM` trap if a stop request has been received.
    pub(super) fn run_traps(&mut self, io: &mut Io) {
        let Some((command, stop)) = &self.traps.term else { return };
        if !self.traps.is_stopped && !stop.ready() {
            return;
        }
        let command = command.clone();
        (self.traps.term, self.traps.is_stopped) = (None, false);
        if !command.is_empty() {
            let status = self.status;
            self.run_whole(&command, io);
            self.status = status;
        }
    }

    pub(super) fn command(&mut self, command: &Command, io: &mut Io) {
        let mut own = io.clone();
        match command {
            Command::Simple(simple) => {
                if let Err(why) = self.simple(simple, &mut own) {
                    self.fail(&why, io);
                }
            }
            Command::Compound(compound, redirects) => {
                if self.redirected(redirects.as_ref(), &mut own) {
                    self.compound(compound, &mut own);
                    self.restore(redirects.iter().flat_map(|redirects| &redirects.0), io);
                }
            }
            Command::Function(function) => {
                let source = Rc::clone(&self.source);
                let Some(number) = source.number_of(command) else { return };
                self.functions.insert(function.fname.value.clone(), Function { source, number });
                self.status = 0;
            }
            Command::ExtendedTest(test, redirects) => {
                if self.redirected(redirects.as_ref(), &mut own) {
                    match self.holds_extended(&test.expr, &mut own) {
                        Ok(holds) => self.status = u8::from(!holds),
                        Err(why) => {
                            self.fail(&why, io);
                            self.status = 2;
                        }
                    }
                }
            }
        }
    }

    pub(super) fn fail(&mut self, why: &str, io: &mut Io) {
        self.complain(why, io);
        self.status = 1;
    }

    fn compound(&mut self, compound: &CompoundCommand, io: &mut Io) {
        match compound {
            CompoundCommand::BraceGroup(group) => self.list(&group.list, io),
            CompoundCommand::Subshell(subshell) => {
                let (mut inner, umask) = (self.copy(), modes::umask());
                inner.list(&subshell.list, io);
                let code = inner.exit.unwrap_or(inner.status);
                self.status = inner.end(code, io);
                modes::set_umask(umask);
            }
            CompoundCommand::IfClause(conditional) => {
                let first = std::iter::once((Some(&conditional.condition), &conditional.then));
                let others =
                    conditional.elses.iter().flatten().map(|one| (one.condition.as_ref(), &one.body));
                for (condition, then) in first.chain(others) {
                    let holds = condition.is_none_or(|condition| self.holds(condition, io));
                    if self.is_leaving() {
                        return;
                    }
                    if holds {
                        return self.list(then, io);
                    }
                }
                self.status = 0;
            }
            CompoundCommand::WhileClause(each) | CompoundCommand::UntilClause(each) => {
                let until = matches!(compound, CompoundCommand::UntilClause(_));
                let mut last = 0;
                while self.holds(&each.0, io) != until && !self.is_leaving() {
                    self.list(&each.1.list, io);
                    last = self.status;
                    if !self.goes_on() {
                        break;
                    }
                }
                self.status = last;
            }
            CompoundCommand::ForClause(each) => {
                let values = match &each.values {
                    None => Ok(self.args.clone()),
                    Some(words) => self.expand(&words.iter().collect::<Vec<_>>(), io),
                };
                let values = match values {
                    Ok(values) => values,
                    Err(why) => return self.fail(&why, io),
                };
                self.status = 0;
                for value in values {
                    if let Err(why) = self.set(&each.variable_name, &value) {
                        return self.fail(&why, io);
                    }
                    self.list(&each.body.list, io);
                    if !self.goes_on() {
                        break;
                    }
                }
            }
            CompoundCommand::ArithmeticForClause(each) => {
                if let Err(why) = self.counted(each, io) {
                    self.fail(&why, io);
                }
            }
            CompoundCommand::Arithmetic(arithmetic) => match self.calculate(&arithmetic.expr.value, io) {
                Ok(value) => self.status = u8::from(value == 0),
                Err(why) => self.fail(&why, io),
            },
            CompoundCommand::CaseClause(case) => {
                if let Err(why) = self.case(case, io) {
                    self.fail(&why, io);
                }
            }
            CompoundCommand::Coprocess(_) => self.fail("coprocesses are not available", io),
        }
    }

    /// `for ((…; …; …))`
    fn counted(&mut self, each: &ArithmeticForClauseCommand, io: &mut Io) -> Result<(), String> {
        if let Some(initializer) = &each.initializer {
            self.calculate(&initializer.value, io)?;
        }
        self.status = 0;
        loop {
            if let Some(condition) = &each.condition
                && self.calculate(&condition.value, io)? == 0
            {
                return Ok(());
            }
            self.list(&each.body.list, io);
            if !self.goes_on() {
                return Ok(());
            }
            if let Some(updater) = &each.updater {
                self.calculate(&updater.value, io)?;
            }
        }
    }

    fn case(&mut self, case: &brush_parser::ast::CaseClauseCommand, io: &mut Io) -> Result<(), String> {
        let text = self.text(&case.value.value, io)?;
        self.status = 0;
        let mut falls_through = false;
        for item in &case.cases {
            let mut fits = falls_through;
            for pattern in &item.patterns {
                fits = fits || self.pattern(&pattern.value, io)?.fits(&text);
            }
            if !fits {
                continue;
            }
            item.cmd.iter().for_each(|list| self.list(list, io));
            match item.post_action {
                CaseItemPostAction::ExitCase => return Ok(()),
                CaseItemPostAction::UnconditionallyExecuteNextCaseItem => falls_through = true,
                CaseItemPostAction::ContinueEvaluatingCases => falls_through = false,
            }
        }
        Ok(())
    }

    fn holds(&mut self, condition: &CompoundList, io: &mut Io) -> bool {
        self.conditions += 1;
        self.list(condition, io);
        self.conditions -= 1;
        self.status == 0
    }

    /// Handles a pending `break` or `continue`, and returns whether the loop continues.
    fn goes_on(&mut self) -> bool {
        match self.leaving {
            None => self.exit.is_none(),
            Some(Leaving::Function) => false,
            Some(Leaving::Loops { count: 1, goes_on }) => {
                self.leaving = None;
                goes_on
            }
            Some(Leaving::Loops { count, goes_on }) => {
                self.leaving = Some(Leaving::Loops { count: count - 1, goes_on });
                false
            }
        }
    }

    fn simple(&mut self, simple: &SimpleCommand, io: &mut Io) -> Result<(), String> {
        let parts = Parts::new(simple)?;
        let before = self.status;
        let command = self.expand(&parts.words, io)?;
        if command.is_empty() && parts.words.is_empty() && self.status == before {
            self.status = 0;
        }
        let mut values = Vec::new();
        for (name, value, appends) in &parts.assignments {
            let mut text = if *appends { self.get(name).unwrap_or_default() } else { String::new() };
            text.push_str(&self.text(&value.value, io)?);
            // Assign immediately, because later assignments may use the value.
            if command.is_empty() {
                // A failed assignment exits a non-interactive shell.
                self.set(name, &text).inspect_err(|_| self.exit = (!self.has_user).then_some(2))?;
            }
            values.push((*name, text));
        }
        let mut own = io.clone();
        parts.redirects.iter().try_for_each(|one| self.redirect(one, &mut own))?;
        if self.options.xtrace {
            let set = values.iter().map(|(name, value)| format!("{name}={value}"));
            let words: Vec<String> = set.chain(command.iter().cloned()).collect();
            if !words.is_empty() {
                io.complain(&format!("+ {}", words.join(" ")));
            }
        }
        if command.as_slice() == ["exec"] {
            // `exec` without a command makes its redirections permanent.
            self.lasting = Some(own);
            return Ok(());
        }
        let Some(name) = command.first() else { return Ok(()) };
        if !self.is_program(name) {
            // The assignments apply only to this command.
            let kept: Vec<_> = values
                .iter()
                .map(|(name, _)| ((*name).to_owned(), self.variables.get(*name).cloned()))
                .collect();
            values.iter().for_each(|(name, value)| self.export(name, value));
            self.status = self.call(&command, &mut own);
            for (name, variable) in kept {
                match variable {
                    Some(variable) => drop(self.variables.insert(name, variable)),
                    None => drop(self.variables.remove(&name)),
                }
            }
            own.flush();
            self.restore(parts.redirects.iter().copied(), io);
            return Ok(());
        }
        let mut environment = self.environment();
        environment.retain(|(name, _)| values.iter().all(|(given, _)| name != given));
        environment.extend(values.into_iter().map(|(name, value)| (name.to_owned(), value)));
        own.flush();
        self.status = match process::spawn(&command, environment, &self.dir, &own) {
            Ok(process) => {
                drop(own);
                self.wait(&process)
            }
            Err((code, why)) => {
                self.complain(&why, io);
                code
            }
        };
        Ok(())
    }

    /// Calls a function or builtin and returns its exit code.
    pub(super) fn call(&mut self, command: &[String], io: &mut Io) -> u8 {
        let Some((name, args)) = command.split_first() else { return 0 };
        let Some(function) = self.functions.get(name).cloned() else {
            return self.builtin(name, args, io);
        };
        let Some(Command::Function(definition)) = function.source.command(function.number) else {
            return 127;
        };
        let outer_args = std::mem::replace(&mut self.args, args.to_vec());
        let outer_source = std::mem::replace(&mut self.source, Rc::clone(&function.source));
        self.locals.push(Default::default());
        self.status = 0;
        let mut own = io.clone();
        if self.redirected(definition.body.1.as_ref(), &mut own) {
            self.compound(&definition.body.0, &mut own);
        }
        for (name, variable) in self.locals.pop().unwrap_or_default() {
            match variable {
                Some(variable) => drop(self.variables.insert(name, variable)),
                None => drop(self.variables.remove(&name)),
            }
        }
        (self.args, self.source) = (outer_args, outer_source);
        if self.leaving == Some(Leaving::Function) {
            self.leaving = None;
        }
        self.status
    }

    /// Performs command substitution, removing trailing newlines.
    pub(super) fn output_of(&mut self, text: &str, io: &mut Io) -> Result<String, String> {
        // `$(<file)` expands to the file's content.
        let file =
            text.trim().strip_prefix('<').filter(|rest| !rest.contains(['<', '(', '&', ';', '|', '\n']));
        if let Some(file) = file {
            let name = self.text(file.trim(), io)?;
            let bytes = std::fs::read(paths::resolve(&self.dir, &name));
            let bytes = bytes.map_err(|error| format!("{name}: {}", paths::why(&error)))?;
            self.status = 0;
            return Ok(String::from_utf8_lossy(&bytes).trim_end_matches('\n').to_owned());
        }
        io.flush();
        // The child's stdout is a new pipe, so no inherited descriptor may alias it.
        let captured = Io { output: Output::Nowhere, ..io.clone() };
        let (words, environment) = self.handed_over(&Task::Text(text), &captured);
        let (code, written) = process::output(&words, environment, &self.dir, io).map_err(|(_, why)| why)?;
        self.status = code;
        Ok(String::from_utf8_lossy(&written).trim_end_matches('\n').to_owned())
    }
}
