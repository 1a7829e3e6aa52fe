//! Access to input records, fields and variables.

use std::rc::Rc;

use regex::Regex;

use super::interpreter::{EvalResult, Interpreter};
use super::streams::{Reader, Separator};
use super::syntax::{Expr, Place, Variable};
use super::value::{ArrayRef, Value};
use super::{describe_error, pattern};

/// The built-in variables, in index order.
pub const SPECIAL: [&str; 16] = [
    "NF", "NR", "FNR", "FS", "OFS", "ORS", "RS", "SUBSEP", "CONVFMT", "OFMT", "FILENAME", "RSTART",
    "RLENGTH", "ENVIRON", "ARGC", "ARGV",
];
pub const NF: usize = 0;
pub const NR: usize = 1;
pub const FNR: usize = 2;
pub const FS: usize = 3;
pub const OFS: usize = 4;
pub const ORS: usize = 5;
pub const RS: usize = 6;
pub const SUBSEP: usize = 7;
pub const CONVFMT: usize = 8;
pub const OFMT: usize = 9;
pub const FILENAME: usize = 10;
pub const RSTART: usize = 11;
pub const RLENGTH: usize = 12;
pub const ENVIRON: usize = 13;
pub const ARGC: usize = 14;
pub const ARGV: usize = 15;

/// Maximum field count when a program assigns to a field or to `NF`.
const FIELDS_MAX: usize = 1 << 20;

/// The storage of a variable.
#[derive(Clone)]
pub enum Cell {
    Value(Value),
    Array(ArrayRef),
}

impl<'a> Interpreter<'a> {
    /// Reads the next record from the input files or stdin, and increments `NR` and `FNR`.
    pub fn next_record(&mut self) -> EvalResult<Option<String>> {
        let separator = self.separator()?;
        loop {
            if let Some(reader) = &mut self.input {
                if let Some(record) = reader.record(&separator, &mut self.output)? {
                    self.count(true);
                    return Ok(Some(record));
                }
                self.input = None;
            }
            if !self.open_next()? {
                return Ok(None);
            }
        }
    }

    pub fn count(&mut self, in_file: bool) {
        for number in if in_file { &[NR, FNR][..] } else { &[NR] } {
            let count = self.get(Variable::Global(*number)).number() + 1.0;
            self.globals[*number] = Cell::Value(Value::Number(count));
        }
    }

    /// Opens the next input file, applying any `NAME=VALUE` arguments before it.
    fn open_next(&mut self) -> EvalResult<bool> {
        let count = self.get(Variable::Global(ARGC)).number() as usize;
        while self.operand < count {
            let arg =
                self.array(Variable::Global(ARGV))?.borrow_mut().get(self.operand.to_string().into()).clone();
            self.operand += 1;
            let arg = arg.to_text("%.6g");
            if arg.is_empty() {
                continue;
            }
            let is_name = |name: &str| {
                name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
                    && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
            };
            if let Some((name, value)) = arg.split_once('=').filter(|(name, _)| is_name(name)) {
                self.assign(name, value);
                continue;
            }
            self.has_read_file = true;
            self.open_input(&arg)?;
            return Ok(true);
        }
        if std::mem::replace(&mut self.has_read_file, true) {
            return Ok(false);
        }
        self.open_input("-")?;
        Ok(true)
    }

    fn open_input(&mut self, name: &str) -> EvalResult<()> {
        self.input = Some(Reader::file(name).map_err(|error| format!("{name}: {}", describe_error(&error)))?);
        self.globals[FILENAME] = Cell::Value(Value::text(if name == "-" { "" } else { name }));
        self.globals[FNR] = Cell::Value(Value::Number(0.0));
        Ok(())
    }

    pub fn separator(&mut self) -> EvalResult<Separator> {
        let text = self.setting(RS);
        Ok(match text.as_bytes() {
            [] => Separator::Paragraph,
            [byte] => Separator::Byte(*byte),
            _ => Separator::Pattern((*self.regex(&text)?).clone()),
        })
    }

    pub fn setting(&self, number: usize) -> Rc<str> {
        match &self.globals[number] {
            Cell::Value(value) => value.to_text("%.6g"),
            Cell::Array(_) => "".into(),
        }
    }

    /// Converts a value to a string using `CONVFMT`.
    pub fn text(&self, value: &Value) -> Rc<str> {
        match value {
            Value::Number(_) => value.to_text(&self.setting(CONVFMT)),
            value => value.to_text(""),
        }
    }

    pub fn set_record(&mut self, record: String) {
        (self.record, self.is_split, self.is_joined) = (record.into(), false, true);
    }

    pub fn record(&mut self) -> Rc<str> {
        if !std::mem::replace(&mut self.is_joined, true) {
            let texts: Vec<Rc<str>> = self.fields.iter().map(|field| self.text(field)).collect();
            self.record = texts.join(&*self.setting(OFS)).into();
        }
        Rc::clone(&self.record)
    }

    fn split_record(&mut self) -> EvalResult<()> {
        if !std::mem::replace(&mut self.is_split, true) {
            let record = Rc::clone(&self.record);
            let separator = self.setting(FS);
            self.fields = self.split(&record, &separator)?.iter().map(|field| Value::input(field)).collect();
        }
        Ok(())
    }

    /// Splits `text` into fields, interpreting `separator` like `FS`.
    pub fn split(&mut self, text: &str, separator: &str) -> EvalResult<Vec<String>> {
        if text.is_empty() {
            return Ok(Vec::new());
        }
        let owned = |parts: Vec<&str>| parts.into_iter().map(str::to_owned).collect();
        // In paragraph mode, newlines also separate fields.
        let is_paragraph = self.setting(RS).is_empty();
        Ok(match separator {
            " " => owned(text.split_ascii_whitespace().collect()),
            "" => text.chars().map(String::from).collect(),
            one if one.chars().count() == 1 && one != "\\" => {
                owned(text.split(|c| one.starts_with(c) || is_paragraph && c == '\n').collect())
            }
            pattern => {
                let pattern = self.regex(pattern)?;
                let mut parts = Vec::new();
                let mut at = 0;
                for found in pattern.find_iter(text).filter(|found| !found.is_empty()) {
                    parts.push(&text[at..found.start()]);
                    at = found.end();
                }
                parts.push(&text[at..]);
                owned(parts)
            }
        })
    }

    /// Compiles and caches a regex.
    pub fn regex(&mut self, text: &str) -> EvalResult<Rc<Regex>> {
        if let Some(regex) = self.regexes.get(text) {
            return Ok(Rc::clone(regex));
        }
        let regex = pattern::compile(text)?;
        let regex = Rc::new(regex);
        self.regexes.insert(text.into(), Rc::clone(&regex));
        Ok(regex)
    }

    /// Evaluates an argument as a regex.
    pub fn pattern(&mut self, expr: &'a Expr) -> EvalResult<Rc<Regex>> {
        match expr {
            Expr::Regex(text) => self.regex(text),
            expr => {
                let value = self.eval(expr)?;
                let text = self.text(&value);
                self.regex(&text)
            }
        }
    }

    pub fn cell(&mut self, variable: Variable) -> &mut Cell {
        match (variable, self.frames.last_mut()) {
            (Variable::Local(number), Some(frame)) => &mut frame[number],
            (Variable::Local(number) | Variable::Global(number), _) => &mut self.globals[number],
        }
    }

    pub fn get(&mut self, variable: Variable) -> Value {
        if variable == Variable::Global(NF) {
            let _ = self.split_record();
            return Value::Number(self.fields.len() as f64);
        }
        match self.cell(variable) {
            Cell::Value(value) => value.clone(),
            Cell::Array(_) => Value::None,
        }
    }

    pub fn set(&mut self, variable: Variable, value: Value) -> EvalResult<()> {
        if variable == Variable::Global(NF) {
            self.split_record()?;
            self.resize(value.number() as usize)?;
            self.is_joined = false;
            return Ok(());
        }
        if variable == Variable::Global(FS) {
            // The current record must be split with the previous `FS`.
            self.split_record()?;
        }
        match self.cell(variable) {
            Cell::Array(_) => return Err("cannot use an array as a scalar".to_owned().into()),
            Cell::Value(known) => *known = value,
        }
        Ok(())
    }

    fn resize(&mut self, count: usize) -> EvalResult<()> {
        if count > FIELDS_MAX {
            return Err(format!("field count exceeds {FIELDS_MAX}").into());
        }
        self.fields.resize(count, Value::None);
        Ok(())
    }

    pub fn array(&mut self, variable: Variable) -> EvalResult<ArrayRef> {
        let cell = self.cell(variable);
        match cell {
            Cell::Array(array) => Ok(Rc::clone(array)),
            Cell::Value(Value::None) => {
                let array = ArrayRef::default();
                *cell = Cell::Array(Rc::clone(&array));
                Ok(array)
            }
            Cell::Value(_) => Err("cannot use a scalar as an array".to_owned().into()),
        }
    }

    /// Evaluates an argument as an array.
    pub fn array_of(&mut self, expr: &'a Expr) -> EvalResult<ArrayRef> {
        match expr {
            Expr::Place(Place::Variable(variable)) => self.array(*variable),
            _ => Err("expected an array argument".to_owned().into()),
        }
    }

    /// Returns the number of elements if `expr` is an array.
    pub fn array_length(&mut self, expr: &'a Expr) -> Option<usize> {
        let Expr::Place(Place::Variable(variable)) = expr else { return None };
        match self.cell(*variable) {
            Cell::Array(array) => Some(array.borrow().len()),
            Cell::Value(_) => None,
        }
    }

    pub fn key(&mut self, indices: &'a [Expr]) -> EvalResult<Rc<str>> {
        let mut parts = Vec::with_capacity(indices.len());
        for index in indices {
            let value = self.eval(index)?;
            parts.push(self.text(&value));
        }
        Ok(if parts.len() == 1 { parts.remove(0) } else { parts.join(&*self.setting(SUBSEP)).into() })
    }

    pub fn read_place(&mut self, place: &'a Place) -> EvalResult<Value> {
        Ok(match place {
            Place::Variable(variable) => self.get(*variable),
            Place::Element(array, indices) => {
                let key = self.key(indices)?;
                let array = self.array(*array)?;
                let value = array.borrow_mut().get(key).clone();
                value
            }
            Place::Field(index) => match self.field_number(index)? {
                0 => Value::input(&self.record()),
                number => {
                    self.split_record()?;
                    self.fields.get(number - 1).cloned().unwrap_or_default()
                }
            },
        })
    }

    fn field_number(&mut self, index: &'a Expr) -> EvalResult<usize> {
        let number = self.eval(index)?.number();
        if number < 0.0 { Err(format!("invalid field ${number}").into()) } else { Ok(number as usize) }
    }

    pub fn write_place(&mut self, place: &'a Place, value: Value) -> EvalResult<()> {
        match place {
            Place::Variable(variable) => self.set(*variable, value)?,
            Place::Element(array, indices) => {
                let key = self.key(indices)?;
                let array = self.array(*array)?;
                *array.borrow_mut().get(key) = value;
            }
            Place::Field(index) => match self.field_number(index)? {
                0 => {
                    let text = self.text(&value).to_string();
                    self.set_record(text);
                }
                number => {
                    self.split_record()?;
                    if number > self.fields.len() {
                        self.resize(number)?;
                    }
                    (self.fields[number - 1], self.is_joined) = (value, false);
                }
            },
        }
        Ok(())
    }
}
