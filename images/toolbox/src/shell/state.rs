//! Serializes shell state for the child shells that run pipeline stages, background jobs and `$(…)`.
//!
//! A command is passed as the whole script plus a node index, because here documents make its source text
//! non-contiguous.

use std::fs::{File, OpenOptions};
use std::io::{Seek as _, SeekFrom};
use std::rc::Rc;

use brush_parser::ast::{AndOrList, Command, CompoundCommand, CompoundList};

use super::{Function, Options, Shell, Source, Variable};
use crate::io::{Input, Io, Output, Stream};

/// The environment variable that holds the serialized state.
const STATE: &str = "CORACLE_SH_STATE";

/// The work assigned to a child shell.
pub enum Task<'a> {
    /// A whole script.
    Text(&'a str),
    /// A command in the current script.
    Command(&'a Command),
    /// An AND-OR list in the current script.
    List(&'a AndOrList),
}

/// A syntax tree node that can be referenced by index.
#[derive(Clone, Copy)]
enum Node<'a> {
    List(&'a AndOrList),
    Command(&'a Command),
}

/// Lists a script's nodes in a deterministic order.
fn nodes(source: &Source) -> Vec<Node<'_>> {
    let mut all = Vec::new();
    source.program.complete_commands.iter().for_each(|list| add_list(list, &mut all));
    all
}

fn add_list<'a>(list: &'a CompoundList, all: &mut Vec<Node<'a>>) {
    for item in &list.0 {
        all.push(Node::List(&item.0));
        for (_, pipeline) in &item.0 {
            pipeline.seq.iter().for_each(|command| add_command(command, all));
        }
    }
}

fn add_command<'a>(command: &'a Command, all: &mut Vec<Node<'a>>) {
    all.push(Node::Command(command));
    match command {
        Command::Compound(compound, _) => add_compound(compound, all),
        Command::Function(function) => add_compound(&function.body.0, all),
        Command::Simple(_) => {}
    }
}

fn add_compound<'a>(compound: &'a CompoundCommand, all: &mut Vec<Node<'a>>) {
    match compound {
        CompoundCommand::BraceGroup(group) => add_list(&group.list, all),
        CompoundCommand::Subshell(subshell) => add_list(&subshell.list, all),
        CompoundCommand::ForClause(each) => add_list(&each.body.list, all),
        CompoundCommand::ArithmeticForClause(each) => add_list(&each.body.list, all),
        CompoundCommand::WhileClause(each) | CompoundCommand::UntilClause(each) => {
            add_list(&each.0, all);
            add_list(&each.1.list, all);
        }
        CompoundCommand::CaseClause(case) => {
            case.cases.iter().filter_map(|one| one.cmd.as_ref()).for_each(|list| add_list(list, all));
        }
        CompoundCommand::IfClause(conditional) => {
            add_list(&conditional.condition, all);
            add_list(&conditional.then, all);
            for otherwise in conditional.elses.iter().flatten() {
                otherwise.condition.iter().for_each(|list| add_list(list, all));
                add_list(&otherwise.body, all);
            }
        }
        CompoundCommand::Arithmetic(_) | CompoundCommand::Coprocess(_) | CompoundCommand::ExtendedTest(_) => {
        }
    }
}

impl Source {
    /// Returns the node index of `command`.
    pub(super) fn number_of(&self, command: &Command) -> Option<usize> {
        nodes(self).iter().position(|node| matches!(node, Node::Command(one) if std::ptr::eq(*one, command)))
    }

    pub(super) fn command(&self, number: usize) -> Option<&Command> {
        match nodes(self).get(number)? {
            Node::Command(command) => Some(command),
            Node::List(_) => None,
        }
    }

    fn number_of_list(&self, list: &AndOrList) -> Option<usize> {
        nodes(self).iter().position(|node| matches!(node, Node::List(one) if std::ptr::eq(*one, list)))
    }
}

/// Encodes a sequence of length-prefixed strings.
#[derive(Default)]
struct Writer(String);

impl Writer {
    fn add(&mut self, text: &str) {
        self.0.push_str(&format!("{}:{text}", text.len()));
    }

    fn number(&mut self, number: usize) {
        self.add(&number.to_string());
    }
}

struct Reader<'a>(&'a str);

impl<'a> Reader<'a> {
    fn next(&mut self) -> Option<&'a str> {
        let (length, rest) = self.0.split_once(':')?;
        let (text, rest) = rest.split_at_checked(length.parse().ok()?)?;
        self.0 = rest;
        Some(text)
    }

    fn number(&mut self) -> Option<usize> {
        self.next()?.parse().ok()
    }
}

/// Encodes an output for a child shell: `1` or `2` for its standard streams, `-` for discarded output, or a
/// file path. A pipe that the child does not inherit is encoded as closed (empty).
fn output_name(output: Option<&Output>, io: &Io) -> String {
    let Some(output) = output else { return String::new() };
    let is_same = |other: &Output| match (output, other) {
        (Output::Standard, Output::Standard) | (Output::Stderr, Output::Stderr) => true,
        (Output::Pipe(one), Output::Pipe(other)) => Rc::ptr_eq(one, other),
        _ => false,
    };
    match output {
        Output::Null => "-".to_owned(),
        Output::File { path, .. } => path.to_string(),
        _ if is_same(&io.output) => "1".to_owned(),
        _ if is_same(&io.errors) => "2".to_owned(),
        _ => String::new(),
    }
}

/// Like [`output_name`], for an input. A file path is prefixed with the read offset.
fn input_name(input: Option<&Input>, io: &Io) -> String {
    match (input, &io.input) {
        (Some(Input::Empty), _) => "-".to_owned(),
        (Some(Input::File { file, path }), _) => {
            format!("{}{path}", (&**file).stream_position().unwrap_or(0))
        }
        (Some(Input::Standard), Input::Standard) => "0".to_owned(),
        _ => String::new(),
    }
}

fn named_output(name: &str) -> Option<Output> {
    Some(match name {
        "" => return None,
        "-" => Output::Null,
        "1" => Output::Standard,
        "2" => Output::Stderr,
        path => {
            let file = OpenOptions::new().append(true).open(path).ok()?;
            Output::File { file: file.into(), path: path.into() }
        }
    })
}

fn named_input(name: &str) -> Option<Input> {
    Some(match name {
        "" => return None,
        "-" => Input::Empty,
        "0" => Input::Standard,
        name => {
            let (at, path) = name.split_at(name.find('/')?);
            let mut file = File::open(path).ok()?;
            file.seek(SeekFrom::Start(at.parse().ok()?)).ok()?;
            Input::File { file: file.into(), path: path.into() }
        }
    })
}

impl Shell {
    /// Returns the arguments and environment of a child shell that runs `task` with the streams in `io`.
    pub(super) fn child_invocation(&self, task: &Task<'_>, io: &Io) -> (Vec<String>, Vec<(String, String)>) {
        let mut state = Writer::default();
        let (source, number) = match task {
            Task::Text(text) => (*text, None),
            Task::Command(command) => (self.source.text.as_str(), self.source.number_of(command)),
            Task::List(list) => (self.source.text.as_str(), self.source.number_of_list(list)),
        };
        state.add(source);
        state.add(&number.map(|number| number.to_string()).unwrap_or_default());
        state.add(&self.name);
        state.number(self.status.into());
        state.add(&self.options.letters());
        state.number(self.options.pipefail.into());
        state.number(self.args.len());
        self.args.iter().for_each(|arg| state.add(arg));
        let hidden = self.variables.iter().filter(|(_, variable)| !variable.exported || variable.readonly);
        let hidden: Vec<_> = hidden.collect();
        state.number(hidden.len());
        for (name, variable) in hidden {
            state.add(name);
            state.add(&variable.value);
            state.number(variable.exported.into());
            state.number(variable.readonly.into());
        }
        state.number(self.functions.len());
        for (name, function) in &self.functions {
            state.add(name);
            state.number(function.number);
            // Most functions come from the current script, so avoid repeating it.
            state.add(if function.source.text == source { "" } else { &function.source.text });
        }
        state.number(io.others.len());
        for (number, stream) in &io.others {
            state.number(*number as usize);
            state.add(&input_name(stream.input.as_ref(), io));
            state.add(&output_name(stream.output.as_ref(), io));
        }
        let mut environment = self.environment();
        environment.push((STATE.to_owned(), state.0));
        (vec!["sh".to_owned()], environment)
    }

    /// If a parent shell passed a task, runs it and returns the exit code.
    pub(super) fn resume(&mut self, io: &mut Io) -> Option<u8> {
        let state = self.variables.remove(STATE)?.value;
        let done = self.restore_and_run(&mut Reader(&state), io);
        if done.is_none() {
            io.eprintln("sh: failed to decode the parent shell's state");
        }
        Some(done.unwrap_or(2))
    }

    fn restore_and_run(&mut self, state: &mut Reader<'_>, io: &mut Io) -> Option<u8> {
        let text = state.next()?;
        let number = state.next()?;
        self.name = state.next()?.to_owned();
        self.status = u8::try_from(state.number()?).ok()?;
        let mut options = Options::default();
        for letter in state.next()?.chars() {
            *options.letter(letter)? = true;
        }
        options.pipefail = state.number()? == 1;
        self.options = options;
        self.args = (0..state.number()?).map(|_| state.next().map(str::to_owned)).collect::<Option<_>>()?;
        for _ in 0..state.number()? {
            let name = state.next()?.to_owned();
            let value = state.next()?.to_owned();
            let exported = state.number()? == 1;
            let readonly = state.number()? == 1;
            self.variables.insert(name, Variable { value, exported, readonly });
        }
        let Ok(source) = Source::new(text) else {
            // The body of `$(…)` is first parsed here, so report its syntax error.
            return Some(self.run_whole(text, io));
        };
        let mut sources = vec![Rc::clone(&source)];
        for _ in 0..state.number()? {
            let name = state.next()?;
            let number = state.number()?;
            let text = state.next()?;
            let known = sources.iter().find(|source| text.is_empty() || source.text == text).cloned();
            let source = known.or_else(|| Source::new(text).ok())?;
            sources.push(Rc::clone(&source));
            self.functions.insert(name.to_owned(), Function { source, number });
        }
        for _ in 0..state.number()? {
            let number = u32::try_from(state.number()?).ok()?;
            let stream = Stream { input: named_input(state.next()?), output: named_output(state.next()?) };
            // Descriptors that cannot be reopened stay closed.
            if stream.input.is_some() || stream.output.is_some() {
                io.others.insert(number, stream);
            }
        }
        if number.is_empty() {
            self.run_source(&source, io);
        } else {
            self.source = Rc::clone(&source);
            match nodes(&source).get(number.parse::<usize>().ok()?)? {
                Node::List(list) => self.and_or(list, io),
                Node::Command(command) => self.command(command, io),
            }
        }
        let code = self.exit.unwrap_or(self.status);
        Some(self.end(code, io))
    }
}
