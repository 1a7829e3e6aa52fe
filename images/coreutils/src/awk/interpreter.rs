//! The awk interpreter.

use std::collections::HashMap;
use std::io::{self, BufWriter, Write};
use std::rc::Rc;

use regex::Regex;

use super::describe_error;
use super::lexer::unescape;
use super::records::{
    ARGC, ARGV, CONVFMT, Cell, ENVIRON, FNR, FS, NF, NR, OFMT, OFS, ORS, RLENGTH, RS, RSTART, SUBSEP,
};
use super::streams::{Reader, Writer};
use super::syntax::{Block, Expr, Operator, Pattern, Place, Program, Source, Statement, Target, Variable};
use super::value::{ArrayRef, Value};

/// Maximum call depth, to prevent stack overflow.
const CALLS_MAX: usize = 250;

/// An error or non-local jump that interrupts evaluation.
pub enum Interrupt {
    Error(String),
    Exit,
    Next,
    NextFile,
}

impl From<String> for Interrupt {
    fn from(reason: String) -> Self {
        Self::Error(reason)
    }
}

impl From<io::Error> for Interrupt {
    fn from(error: io::Error) -> Self {
        Self::Error(describe_error(&error))
    }
}

pub type EvalResult<T> = Result<T, Interrupt>;

/// Control flow after a statement.
enum Flow {
    Normal,
    Break,
    Continue,
    Return(Value),
}

pub struct Interpreter<'a> {
    pub program: &'a Program,
    pub globals: Vec<Cell>,
    /// Local variables of each active function call.
    pub frames: Vec<Vec<Cell>>,
    pub record: Rc<str>,
    pub fields: Vec<Value>,
    /// Whether `fields` is up to date with `record`.
    pub is_split: bool,
    /// Whether `record` is up to date with `fields`.
    pub is_joined: bool,
    /// Whether each rule's range pattern is currently active.
    ranges: Vec<bool>,
    pub regexes: HashMap<Rc<str>, Rc<Regex>>,
    pub input: Option<Reader>,
    /// Index of the next `ARGV` element to process.
    pub operand: usize,
    pub has_read_file: bool,
    pub output: BufWriter<io::Stdout>,
    pub readers: HashMap<Rc<str>, Reader>,
    pub writers: HashMap<Rc<str>, Writer>,
    pub random: u64,
    pub seed: f64,
    code: i32,
}

impl<'a> Interpreter<'a> {
    pub fn new(program: &'a Program, args: &[String]) -> Self {
        let mut globals = vec![Cell::Value(Value::None); program.globals.len()];
        for (number, text) in [
            (FS, " "),
            (OFS, " "),
            (ORS, "\n"),
            (RS, "\n"),
            (SUBSEP, "\x1c"),
            (CONVFMT, "%.6g"),
            (OFMT, "%.6g"),
        ] {
            globals[number] = Cell::Value(Value::text(text));
        }
        let environ = ArrayRef::default();
        let argv = ArrayRef::default();
        for (name, value) in std::env::vars() {
            *environ.borrow_mut().get(name.into()) = Value::input(&value);
        }
        for (index, arg) in std::iter::once("awk").chain(args.iter().map(String::as_str)).enumerate() {
            *argv.borrow_mut().get(index.to_string().into()) = Value::input(arg);
        }
        (globals[ENVIRON], globals[ARGV]) = (Cell::Array(environ), Cell::Array(argv));
        globals[ARGC] = Cell::Value(Value::Number(args.len() as f64 + 1.0));
        for number in [NR, FNR, RSTART] {
            globals[number] = Cell::Value(Value::Number(0.0));
        }
        globals[RLENGTH] = Cell::Value(Value::Number(-1.0));
        Self {
            program,
            globals,
            frames: Vec::new(),
            record: "".into(),
            fields: Vec::new(),
            is_split: true,
            is_joined: true,
            ranges: vec![false; program.rules.len()],
            regexes: HashMap::new(),
            input: None,
            operand: 1,
            has_read_file: false,
            output: BufWriter::new(io::stdout()),
            readers: HashMap::new(),
            writers: HashMap::new(),
            random: 1,
            seed: 0.0,
            code: 0,
        }
    }

    /// Applies a command-line variable assignment.
    pub fn assign(&mut self, name: &str, value: &str) {
        // Ignore variables that the program never references.
        if let Some(number) = self.program.globals.iter().position(|global| global == name) {
            let _ = self.set(Variable::Global(number), Value::input(&unescape(value)));
        }
    }

    /// Runs the program and returns its exit code.
    pub fn run(&mut self) -> Result<i32, String> {
        let mut done = self.begin();
        if !matches!(done, Err(Interrupt::Error(_))) {
            // END rules still run after `exit`. An `exit` inside one skips the rest.
            let ended = self.program.end.iter().try_for_each(|block| self.block(block).map(drop));
            done = if matches!(ended, Err(Interrupt::Error(_))) { ended } else { Ok(()) };
        }
        let mut flushed = self.output.flush();
        for (_, writer) in self.writers.drain() {
            flushed = flushed.and(writer.close().map(drop));
        }
        // Report the first error, since later ones usually follow from it.
        match done {
            Err(Interrupt::Error(reason)) => Err(reason),
            _ => flushed.map(|()| self.code).map_err(|error| describe_error(&error)),
        }
    }

    fn begin(&mut self) -> EvalResult<()> {
        let program = self.program;
        program.begin.iter().try_for_each(|block| self.block(block).map(drop))?;
        if program.rules.is_empty() && program.end.is_empty() {
            return Ok(());
        }
        while let Some(record) = self.next_record()? {
            self.set_record(record);
            match self.rules() {
                Err(Interrupt::Next) => {}
                Err(Interrupt::NextFile) => self.input = None,
                done => done?,
            }
        }
        Ok(())
    }

    fn rules(&mut self) -> EvalResult<()> {
        for (index, rule) in self.program.rules.iter().enumerate() {
            let matches = match &rule.pattern {
                Pattern::Always => true,
                Pattern::If(condition) => self.eval(condition)?.is_true(),
                Pattern::Range(first, last) => {
                    let matches = self.ranges[index] || self.eval(first)?.is_true();
                    self.ranges[index] = matches && !self.eval(last)?.is_true();
                    matches
                }
            };
            match &rule.action {
                Some(action) if matches => drop(self.block(action)?),
                None if matches => self.print(&[], None)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn block(&mut self, block: &'a Block) -> EvalResult<Flow> {
        for statement in block {
            match self.statement(statement)? {
                Flow::Normal => {}
                flow => return Ok(flow),
            }
        }
        Ok(Flow::Normal)
    }

    /// Runs one loop iteration. Returns `Some` if the loop must terminate.
    fn run_iteration(&mut self, body: &'a Block) -> EvalResult<Option<Flow>> {
        Ok(match self.block(body)? {
            Flow::Normal | Flow::Continue => None,
            Flow::Break => Some(Flow::Normal),
            flow => Some(flow),
        })
    }

    /// Executes a statement. Like [`Self::eval`], it delegates most cases to keep its stack frame small.
    fn statement(&mut self, statement: &'a Statement) -> EvalResult<Flow> {
        match statement {
            Statement::Expr(expr) => drop(self.eval(expr)?),
            Statement::If(condition, then, otherwise) => {
                let is_true = self.eval(condition)?.is_true();
                return self.block(if is_true { then } else { otherwise });
            }
            Statement::Return(value) => {
                let value = value.as_ref().map(|value| self.eval(value)).transpose()?;
                return Ok(Flow::Return(value.unwrap_or_default()));
            }
            Statement::Block(block) => return self.block(block),
            Statement::Break => return Ok(Flow::Break),
            Statement::Continue => return Ok(Flow::Continue),
            Statement::Next => return Err(Interrupt::Next),
            Statement::NextFile => return Err(Interrupt::NextFile),
            statement @ (Statement::While(..)
            | Statement::DoWhile(..)
            | Statement::For(..)
            | Statement::ForIn(..)) => return self.run_loop(statement),
            statement => return self.action(statement),
        }
        Ok(Flow::Normal)
    }

    #[inline(never)]
    fn run_loop(&mut self, statement: &'a Statement) -> EvalResult<Flow> {
        match statement {
            Statement::While(condition, body) => {
                while self.eval(condition)?.is_true() {
                    if let Some(flow) = self.run_iteration(body)? {
                        return Ok(flow);
                    }
                }
            }
            Statement::DoWhile(body, condition) => loop {
                if let Some(flow) = self.run_iteration(body)? {
                    return Ok(flow);
                }
                if !self.eval(condition)?.is_true() {
                    break;
                }
            },
            Statement::For(first, condition, last, body) => {
                if let Some(first) = first {
                    self.statement(first)?;
                }
                while condition
                    .as_ref()
                    .map_or(Ok(true), |condition| self.eval(condition).map(|value| value.is_true()))?
                {
                    if let Some(flow) = self.run_iteration(body)? {
                        return Ok(flow);
                    }
                    if let Some(last) = last {
                        self.statement(last)?;
                    }
                }
            }
            Statement::ForIn(variable, array, body) => {
                let keys = self.array(*array)?.borrow().keys();
                for key in keys {
                    self.set(*variable, Value::input(&key))?;
                    if let Some(flow) = self.run_iteration(body)? {
                        return Ok(flow);
                    }
                }
            }
            statement => return self.statement(statement),
        }
        Ok(Flow::Normal)
    }

    #[inline(never)]
    fn action(&mut self, statement: &'a Statement) -> EvalResult<Flow> {
        match statement {
            Statement::Print(words, target) => self.print(words, target.as_ref())?,
            Statement::Printf(words, target) => {
                let text = self.sprintf(words)?;
                self.write(&text, target.as_ref())?;
            }
            Statement::Exit(code) => {
                if let Some(code) = code {
                    self.code = self.eval(code)?.number() as i32;
                }
                return Err(Interrupt::Exit);
            }
            Statement::Delete(array, indices) => {
                let array = self.array(*array)?;
                match indices {
                    Some(indices) => {
                        let key = self.key(indices)?;
                        array.borrow_mut().remove(&key);
                    }
                    None => array.borrow_mut().clear(),
                }
            }
            statement => return self.statement(statement),
        }
        Ok(Flow::Normal)
    }

    fn print(&mut self, words: &'a [Expr], target: Option<&'a Target>) -> EvalResult<()> {
        let mut text = String::new();
        if words.is_empty() {
            text.push_str(&self.record());
        }
        for (index, word) in words.iter().enumerate() {
            if index > 0 {
                text.push_str(&self.setting(OFS));
            }
            text.push_str(&self.eval(word)?.to_text(&self.setting(OFMT)));
        }
        text.push_str(&self.setting(ORS));
        self.write(&text, target)
    }

    fn write(&mut self, text: &str, target: Option<&'a Target>) -> EvalResult<()> {
        let (Some(Target::File(name) | Target::Append(name) | Target::Command(name)), Some(target)) =
            (target, target)
        else {
            return Ok(self.output.write_all(text.as_bytes())?);
        };
        let name = self.eval(name)?;
        let name = self.text(&name);
        if ["/dev/stdout", "-"].contains(&&*name) && !matches!(target, Target::Command(_)) {
            return Ok(self.output.write_all(text.as_bytes())?);
        }
        if !self.writers.contains_key(&name) {
            // Flush first so that earlier output appears before the command's output.
            self.output.flush()?;
            let writer = match target {
                Target::File(_) => Writer::file(&name, false),
                Target::Append(_) => Writer::file(&name, true),
                Target::Command(_) => Writer::command(&name),
            };
            self.writers.insert(
                Rc::clone(&name),
                writer.map_err(|error| format!("{name}: {}", describe_error(&error)))?,
            );
        }
        if let Some(writer) = self.writers.get_mut(&name) {
            writer
                .write_all(text.as_bytes())
                .map_err(|error| format!("{name}: {}", describe_error(&error)))?;
        }
        Ok(())
    }

    /// Evaluates an expression. This function is on the recursion path, so it delegates larger cases to
    /// [`Self::operation`] to keep its stack frame small.
    pub fn eval(&mut self, expr: &'a Expr) -> EvalResult<Value> {
        Ok(match expr {
            Expr::Number(number) => Value::Number(*number),
            Expr::Text(text) => Value::Text(Rc::clone(text)),
            Expr::Group(inner) => return self.eval(inner),
            Expr::Place(place) => return self.read_place(place),
            Expr::Not(inner) => truth(!self.eval(inner)?.is_true()),
            Expr::Minus(inner) => Value::Number(-self.eval(inner)?.number()),
            Expr::Plus(inner) => Value::Number(self.eval(inner)?.number()),
            Expr::Binary(operator, one, other) => {
                let one = self.eval(one)?.number();
                let other = self.eval(other)?.number();
                Value::Number(apply_operator(*operator, one, other)?)
            }
            Expr::And(one, other) => truth(self.eval(one)?.is_true() && self.eval(other)?.is_true()),
            Expr::Or(one, other) => truth(self.eval(one)?.is_true() || self.eval(other)?.is_true()),
            Expr::If(condition, then, otherwise) => {
                let is_true = self.eval(condition)?.is_true();
                return self.eval(if is_true { then } else { otherwise });
            }
            Expr::Call(function, args) => return self.call(*function, args),
            expr => return self.operation(expr),
        })
    }

    #[inline(never)]
    fn operation(&mut self, expr: &'a Expr) -> EvalResult<Value> {
        Ok(match expr {
            Expr::Regex(text) => {
                let regex = self.regex(text)?;
                let record = self.record();
                truth(regex.is_match(&record))
            }
            Expr::Assign(place, value) => {
                let value = self.eval(value)?;
                self.write_place(place, value.clone())?;
                value
            }
            Expr::CompoundAssign(place, operator, other) => {
                let other = self.eval(other)?.number();
                let value =
                    Value::Number(apply_operator(*operator, self.read_place(place)?.number(), other)?);
                self.write_place(place, value.clone())?;
                value
            }
            Expr::Increment(place, step, is_postfix) => {
                let before = self.read_place(place)?.number();
                self.write_place(place, Value::Number(before + step))?;
                Value::Number(if *is_postfix { before } else { before + step })
            }
            Expr::Compare(sign, one, other) => {
                let one = self.eval(one)?;
                let other = self.eval(other)?;
                let order = one.compare(&other, &self.setting(CONVFMT));
                truth(match *sign {
                    "==" => order.is_some_and(|order| order.is_eq()),
                    "!=" => order.is_none_or(|order| order.is_ne()),
                    "<" => order.is_some_and(|order| order.is_lt()),
                    "<=" => order.is_some_and(|order| order.is_le()),
                    ">" => order.is_some_and(|order| order.is_gt()),
                    _ => order.is_some_and(|order| order.is_ge()),
                })
            }
            Expr::Concat(one, other) => {
                let one = self.eval(one)?;
                let other = self.eval(other)?;
                Value::Text(format!("{}{}", self.text(&one), self.text(&other)).into())
            }
            Expr::Match(text, pattern, negated) => {
                let text = self.eval(text)?;
                let pattern = self.pattern(pattern)?;
                truth(pattern.is_match(&self.text(&text)) != *negated)
            }
            Expr::In(indices, array) => {
                let key = self.key(indices)?;
                let array = self.array(*array)?;
                let is_present = array.borrow().contains(&key);
                truth(is_present)
            }
            Expr::Builtin(name, args) => return self.builtin(name, args),
            Expr::GetLine(source, place) => Value::Number(self.get_line(source, place.as_ref())?),
            expr => return self.eval(expr),
        })
    }

    fn call(&mut self, number: usize, args: &'a [Expr]) -> EvalResult<Value> {
        let function = &self.program.functions[number];
        let Some(body) = &function.body else { return Ok(Value::None) };
        if args.len() > function.parameters {
            return Err(format!(
                "too many arguments to function {}: expected at most {}",
                function.name, function.parameters
            )
            .into());
        }
        if self.frames.len() == CALLS_MAX {
            return Err(format!("function call depth exceeds {CALLS_MAX}").into());
        }
        let (frame, unset) = self.arguments(args, function.parameters)?;
        self.frames.push(frame);
        let done = self.block(body);
        let frame = self.frames.pop().unwrap_or_default();
        for (index, variable) in unset {
            if let array @ Cell::Array(_) = &frame[index] {
                *self.cell(variable) = array.clone();
            }
        }
        match done? {
            Flow::Return(value) => Ok(value),
            _ => Ok(Value::None),
        }
    }

    /// Builds a call frame. Also returns the caller's unset variables, which the callee may turn into arrays.
    #[inline(never)]
    fn arguments(
        &mut self,
        args: &'a [Expr],
        count: usize,
    ) -> EvalResult<(Vec<Cell>, Vec<(usize, Variable)>)> {
        let mut frame = Vec::with_capacity(count);
        let mut unset = Vec::new();
        for (index, arg) in args.iter().enumerate() {
            let cell = match arg {
                Expr::Place(Place::Variable(variable)) if *variable != Variable::Global(NF) => {
                    let cell = self.cell(*variable).clone();
                    if matches!(cell, Cell::Value(Value::None)) {
                        unset.push((index, *variable));
                    }
                    cell
                }
                arg => Cell::Value(self.eval(arg)?),
            };
            frame.push(cell);
        }
        frame.resize(count, Cell::Value(Value::None));
        Ok((frame, unset))
    }

    /// Implements all forms of `getline`. Returns 1 on success, 0 at EOF and -1 on error.
    fn get_line(&mut self, source: &'a Source, place: Option<&'a Place>) -> EvalResult<f64> {
        let record = match source {
            Source::Input => self.next_record()?,
            Source::File(name) | Source::Command(name) => {
                let name = self.eval(name)?;
                let name = self.text(&name);
                let separator = self.separator()?;
                if !self.readers.contains_key(&name) {
                    self.output.flush()?;
                    let reader = match source {
                        Source::Command(_) => Reader::command(&name)?,
                        _ => match Reader::file(&name) {
                            Ok(reader) => reader,
                            Err(_) => return Ok(-1.0),
                        },
                    };
                    self.readers.insert(Rc::clone(&name), reader);
                }
                let Some(reader) = self.readers.get_mut(&name) else { return Ok(-1.0) };
                // A directory can be opened, but not read.
                let Ok(record) = reader.record(&separator, &mut self.output) else { return Ok(-1.0) };
                if record.is_some() && matches!(source, Source::Command(_)) {
                    self.count(false);
                }
                record
            }
        };
        let Some(record) = record else { return Ok(0.0) };
        match place {
            Some(place) => self.write_place(place, Value::input(&record))?,
            None => self.set_record(record),
        }
        Ok(1.0)
    }
}

fn truth(is_true: bool) -> Value {
    Value::Number(f64::from(u8::from(is_true)))
}

fn apply_operator(operator: Operator, one: f64, other: f64) -> EvalResult<f64> {
    Ok(match operator {
        Operator::Add => one + other,
        Operator::Subtract => one - other,
        Operator::Multiply => one * other,
        Operator::Divide | Operator::Modulo if other == 0.0 => {
            return Err("division by zero".to_owned().into());
        }
        Operator::Divide => one / other,
        Operator::Modulo => one % other,
        Operator::Power => one.powf(other),
    })
}
