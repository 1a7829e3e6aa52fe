//! Runs commands.

use std::rc::Rc;

use brush_parser::ast::{
    AndOrList, ArithmeticForClauseCommand, AssignmentName, AssignmentValue, CaseItemPostAction, Command,
    CommandPrefixOrSuffixItem, CompoundCommand, CompoundList, IoRedirect, Pipeline, PipelineOperator,
    SeparatorOperator, SimpleCommand, Word,
};

use super::state::Task;
use super::{Function, Job, Shell, Unwind};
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
                    _ => return Err("arrays are not supported".to_owned()),
                }
            }
            CommandPrefixOrSuffixItem::ProcessSubstitution(..) => {
                return Err("process substitution is not supported".to_owned());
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
            if let Some(exec_io) = &self.exec_io {
                *io = exec_io.clone();
            }
            self.run_traps(io);
            if self.is_unwinding() {
                return;
            }
        }
    }

    pub(super) fn is_unwinding(&self) -> bool {
        self.exit.is_some() || self.unwind.is_some()
    }

    fn background(&mut self, list: &AndOrList, io: &mut Io) {
        // Without job control, background jobs get an empty stdin.
        let child_io = Io { input: Input::Empty, ..io.clone() };
        let (words, environment) = self.child_invocation(&Task::List(list), &child_io);
        match process::spawn(&words, environment, &self.dir, &child_io) {
            Ok(process) => {
                let id = process.id();
                if self.is_interactive {
                    io.eprintln(&format!("[{}] {id}", self.jobs.len() + 1));
                }
                self.jobs.push(Job { process, command: list.to_string() });
                (self.last_job, self.status) = (Some(id), 0);
            }
            Err((code, reason)) => {
                self.report_error(&reason, io);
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
            if self.is_unwinding() {
                return;
            }
            if self.status != 0 && self.options.errexit && self.conditions == 0 && !is_condition {
                self.exit = Some(self.status);
                return;
            }
        }
    }

    fn pipeline(&mut self, pipeline: &Pipeline, io: &mut Io) {
        let start_time = std::time::Instant::now();
        match pipeline.seq.as_slice() {
            [command] => self.command(command, io),
            commands => self.status = self.run_stages(commands, io),
        }
        if pipeline.timed.is_some() {
            let seconds = start_time.elapsed().as_secs_f64();
            io.eprintln(&format!("real\t{}m{:.3}s", (seconds / 60.0) as u64, seconds % 60.0));
        }
        if pipeline.bang {
            self.status = u8::from(self.status == 0);
        }
    }

    /// Runs the stages of a pipeline concurrently and returns its exit code.
    fn run_stages(&mut self, commands: &[Command], io: &mut Io) -> u8 {
        io.flush();
        let mut processes = Vec::new();
        let mut input = io.input.clone();
        for (index, command) in commands.iter().enumerate() {
            let mut child_io = Io { input, ..io.clone() };
            input = Input::Empty;
            if index + 1 < commands.len() {
                let pipe = Rc::new(Pipe::new());
                child_io.output = Output::Pipe(Rc::clone(&pipe));
                input = Input::Pipe(pipe);
            }
            let started = self.start(command, &mut child_io);
            processes.push(started.map_err(|(code, reason)| {
                self.report_error(&reason, io);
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
        let failed = |reason| (1, reason);
        if let Command::Simple(simple) = command
            && let Ok(parts) = Parts::new(simple)
            && parts.assignments.is_empty()
        {
            // Expand in a subshell so that side effects do not reach this shell.
            let mut inner = self.copy();
            let words = inner.expand(&parts.words, io).map_err(failed)?;
            if words.first().is_some_and(|name| self.is_external(name)) {
                parts.redirects.iter().try_for_each(|one| inner.redirect(one, io)).map_err(failed)?;
                return process::spawn(&words, self.environment(), &self.dir, io);
            }
        }
        let (words, environment) = self.child_invocation(&Task::Command(command), io);
        process::spawn(&words, environment, &self.dir, io)
    }

    /// Returns whether `name` is an external command rather than a function or builtin.
    fn is_external(&self, name: &str) -> bool {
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
        let mut child_io = io.clone();
        match command {
            Command::Simple(simple) => {
                if let Err(reason) = self.simple(simple, &mut child_io) {
                    self.fail(&reason, io);
                }
            }
            Command::Compound(compound, redirects) => {
                if self.apply_redirects(redirects.as_ref(), &mut child_io) {
                    self.compound(compound, &mut child_io);
                    self.restore(redirects.iter().flat_map(|redirects| &redirects.0), io);
                }
            }
            Command::Function(function) => {
                let source = Rc::clone(&self.source);
                let Some(number) = source.number_of(command) else { return };
                self.functions.insert(function.fname.value.clone(), Function { source, number });
                self.status = 0;
            }
        }
    }

    pub(super) fn fail(&mut self, reason: &str, io: &mut Io) {
        self.report_error(reason, io);
        self.status = 1;
    }

    fn compound(&mut self, compound: &CompoundCommand, io: &mut Io) {
        match compound {
            CompoundCommand::BraceGroup(group) => self.list(&group.list, io),
            CompoundCommand::Subshell(subshell) => {
                let mut inner = self.copy();
                let umask = modes::umask();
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
                    let is_true = condition.is_none_or(|condition| self.eval_condition(condition, io));
                    if self.is_unwinding() {
                        return;
                    }
                    if is_true {
                        return self.list(then, io);
                    }
                }
                self.status = 0;
            }
            CompoundCommand::WhileClause(each) | CompoundCommand::UntilClause(each) => {
                let until = matches!(compound, CompoundCommand::UntilClause(_));
                let mut last = 0;
                while self.eval_condition(&each.0, io) != until && !self.is_unwinding() {
                    self.list(&each.1.list, io);
                    last = self.status;
                    if !self.continues() {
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
                    Err(reason) => return self.fail(&reason, io),
                };
                if values.is_empty() {
                    self.status = 0;
                }
                for value in values {
                    if let Err(reason) = self.set(&each.variable_name, &value) {
                        return self.fail(&reason, io);
                    }
                    self.list(&each.body.list, io);
                    if !self.continues() {
                        break;
                    }
                }
            }
            CompoundCommand::ArithmeticForClause(each) => {
                if let Err(reason) = self.arithmetic_for(each, io) {
                    self.fail(&reason, io);
                }
            }
            CompoundCommand::Arithmetic(arithmetic) => match self.calculate(&arithmetic.expr.value, io) {
                Ok(value) => self.status = u8::from(value == 0),
                Err(reason) => self.fail(&reason, io),
            },
            CompoundCommand::CaseClause(case) => {
                if let Err(reason) = self.case(case, io) {
                    self.fail(&reason, io);
                }
            }
            CompoundCommand::ExtendedTest(test) => match self.eval_extended_test(&test.expr, io) {
                Ok(is_true) => self.status = u8::from(!is_true),
                Err(reason) => {
                    self.fail(&reason, io);
                    self.status = 2;
                }
            },
            CompoundCommand::Coprocess(_) => self.fail("coprocesses are not supported", io),
        }
    }

    /// `for ((…; …; …))`
    fn arithmetic_for(&mut self, each: &ArithmeticForClauseCommand, io: &mut Io) -> Result<(), String> {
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
            if !self.continues() {
                return Ok(());
            }
            if let Some(updater) = &each.updater {
                self.calculate(&updater.value, io)?;
            }
        }
    }

    fn case(&mut self, case: &brush_parser::ast::CaseClauseCommand, io: &mut Io) -> Result<(), String> {
        let text = self.text(&case.value.value, io)?;
        // The first command that runs sees the previous `$?`. If none runs, the status is 0.
        let mut previous_status = Some(std::mem::take(&mut self.status));
        let mut falls_through = false;
        for item in &case.cases {
            let mut matches = falls_through;
            for pattern in &item.patterns {
                matches = matches || self.pattern(&pattern.value, io)?.matches(&text);
            }
            if !matches {
                continue;
            }
            if let Some(list) = &item.cmd {
                self.status = previous_status.take().unwrap_or(self.status);
                self.list(list, io);
            }
            match item.post_action {
                CaseItemPostAction::ExitCase => return Ok(()),
                CaseItemPostAction::UnconditionallyExecuteNextCaseItem => falls_through = true,
                CaseItemPostAction::ContinueEvaluatingCases => falls_through = false,
            }
        }
        Ok(())
    }

    fn eval_condition(&mut self, condition: &CompoundList, io: &mut Io) -> bool {
        self.conditions += 1;
        self.list(condition, io);
        self.conditions -= 1;
        self.status == 0
    }

    /// Handles a pending `break` or `continue`, and returns whether the loop continues.
    fn continues(&mut self) -> bool {
        match self.unwind {
            None => self.exit.is_none(),
            Some(Unwind::Function) => false,
            Some(Unwind::Loops { count: 1, continues }) => {
                self.unwind = None;
                continues
            }
            Some(Unwind::Loops { count, continues }) => {
                self.unwind = Some(Unwind::Loops { count: count - 1, continues });
                false
            }
        }
    }

    fn simple(&mut self, simple: &SimpleCommand, io: &mut Io) -> Result<(), String> {
        let parts = Parts::new(simple)?;
        self.has_substituted = false;
        let command = self.expand(&parts.words, io)?;
        let mut values = Vec::new();
        for (name, value, appends) in &parts.assignments {
            let mut text = if *appends { self.get(name).unwrap_or_default() } else { String::new() };
            text.push_str(&self.text(&value.value, io)?);
            // Assign immediately, because later assignments may use the value.
            if command.is_empty() {
                // A failed assignment exits a non-interactive shell.
                self.set(name, &text).inspect_err(|_| self.exit = (!self.is_interactive).then_some(2))?;
            }
            values.push((*name, text));
        }
        let mut child_io = io.clone();
        parts.redirects.iter().try_for_each(|one| self.redirect(one, &mut child_io))?;
        if self.options.xtrace {
            let set = values.iter().map(|(name, value)| format!("{name}={value}"));
            let words: Vec<String> = set.chain(command.iter().cloned()).collect();
            if !words.is_empty() {
                io.eprintln(&format!("+ {}", words.join(" ")));
            }
        }
        if command.as_slice() == ["exec"] {
            // `exec` without a command makes its redirections permanent.
            self.exec_io = Some(child_io);
            self.status = 0;
            return Ok(());
        }
        let Some(name) = command.first() else {
            // Until here, `$?` had to be the status of the previous command.
            if !self.has_substituted {
                self.status = 0;
            }
            return Ok(());
        };
        if !self.is_external(name) {
            // The assignments apply only to this command.
            let saved: Vec<_> = values
                .iter()
                .map(|(name, _)| ((*name).to_owned(), self.variables.get(*name).cloned()))
                .collect();
            values.iter().for_each(|(name, value)| self.export(name, value));
            self.status = self.call(&command, &mut child_io);
            for (name, variable) in saved {
                match variable {
                    Some(variable) => drop(self.variables.insert(name, variable)),
                    None => drop(self.variables.remove(&name)),
                }
            }
            child_io.flush();
            self.restore(parts.redirects.iter().copied(), io);
            return Ok(());
        }
        let mut environment = self.environment();
        environment.retain(|(name, _)| values.iter().all(|(given, _)| name != given));
        environment.extend(values.into_iter().map(|(name, value)| (name.to_owned(), value)));
        child_io.flush();
        self.status = match process::spawn(&command, environment, &self.dir, &child_io) {
            Ok(process) => {
                drop(child_io);
                self.wait(&process)
            }
            Err((code, reason)) => {
                self.report_error(&reason, io);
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
        let mut child_io = io.clone();
        if self.apply_redirects(definition.body.1.as_ref(), &mut child_io) {
            self.compound(&definition.body.0, &mut child_io);
        }
        for (name, variable) in self.locals.pop().unwrap_or_default() {
            match variable {
                Some(variable) => drop(self.variables.insert(name, variable)),
                None => drop(self.variables.remove(&name)),
            }
        }
        (self.args, self.source) = (outer_args, outer_source);
        if self.unwind == Some(Unwind::Function) {
            self.unwind = None;
        }
        self.status
    }

    /// Performs command substitution, removing trailing newlines.
    pub(super) fn capture_output(&mut self, text: &str, io: &mut Io) -> Result<String, String> {
        self.has_substituted = true;
        // `$(<file)` expands to the file's content.
        let file =
            text.trim().strip_prefix('<').filter(|rest| !rest.contains(['<', '(', '&', ';', '|', '\n']));
        if let Some(file) = file {
            let name = self.text(file.trim(), io)?;
            let bytes = std::fs::read(paths::resolve(&self.dir, &name));
            let bytes = bytes.map_err(|error| format!("{name}: {}", paths::describe_error(&error)))?;
            self.status = 0;
            return Ok(String::from_utf8_lossy(&bytes).trim_end_matches('\n').to_owned());
        }
        io.flush();
        // The child's stdout is a new pipe, so no inherited descriptor may alias it.
        let captured = Io { output: Output::Null, ..io.clone() };
        let (words, environment) = self.child_invocation(&Task::Text(text), &captured);
        let (code, written) =
            process::output(&words, environment, &self.dir, io).map_err(|(_, reason)| reason)?;
        self.status = code;
        Ok(String::from_utf8_lossy(&written).trim_end_matches('\n').to_owned())
    }
}
