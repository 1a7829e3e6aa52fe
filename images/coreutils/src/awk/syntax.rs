//! The awk syntax tree. Variables are resolved to indices.

use std::rc::Rc;

pub struct Program {
    pub begin: Vec<Block>,
    pub rules: Vec<Rule>,
    pub end: Vec<Block>,
    pub functions: Vec<Function>,
    /// Global variable names, by index.
    pub globals: Vec<String>,
}

pub type Block = Vec<Statement>;

pub struct Rule {
    pub pattern: Pattern,
    /// `None` is the default action, which prints the record.
    pub action: Option<Block>,
}

pub enum Pattern {
    Always,
    If(Expr),
    /// Matches from a record that satisfies the first expression through one that satisfies the second.
    Range(Expr, Expr),
}

#[derive(Default)]
pub struct Function {
    pub name: String,
    pub parameters: usize,
    /// `None` until the function's definition is parsed.
    pub body: Option<Rc<Block>>,
}

pub enum Statement {
    Expr(Expr),
    Print(Vec<Expr>, Option<Target>),
    Printf(Vec<Expr>, Option<Target>),
    If(Expr, Block, Block),
    While(Expr, Block),
    DoWhile(Block, Expr),
    For(Option<Box<Statement>>, Option<Expr>, Option<Box<Statement>>, Block),
    ForIn(Variable, Variable, Block),
    Block(Block),
    Break,
    Continue,
    Next,
    NextFile,
    Exit(Option<Expr>),
    Return(Option<Expr>),
    /// Deletes one element or the whole array.
    Delete(Variable, Option<Vec<Expr>>),
}

/// An output redirection.
pub enum Target {
    File(Expr),
    Append(Expr),
    Command(Expr),
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Variable {
    Global(usize),
    /// An index into the current call frame.
    Local(usize),
}

/// An lvalue.
pub enum Place {
    Variable(Variable),
    Element(Variable, Vec<Expr>),
    Field(Box<Expr>),
}

pub enum Expr {
    Number(f64),
    Text(Rc<str>),
    /// A regex literal. As a standalone expression, it matches against `$0`.
    Regex(Rc<str>),
    Place(Place),
    Assign(Place, Box<Expr>),
    /// A compound assignment such as `+=`.
    CompoundAssign(Place, Operator, Box<Expr>),
    /// `++` or `--`. The flag is set for the postfix form.
    Increment(Place, f64, bool),
    Not(Box<Expr>),
    Minus(Box<Expr>),
    Plus(Box<Expr>),
    Binary(Operator, Box<Expr>, Box<Expr>),
    Compare(&'static str, Box<Expr>, Box<Expr>),
    Concat(Box<Expr>, Box<Expr>),
    And(Box<Expr>, Box<Expr>),
    Or(Box<Expr>, Box<Expr>),
    If(Box<Expr>, Box<Expr>, Box<Expr>),
    /// `~`, or `!~` if the flag is set.
    Match(Box<Expr>, Box<Expr>, bool),
    In(Vec<Expr>, Variable),
    Call(usize, Vec<Expr>),
    Builtin(&'static str, Vec<Expr>),
    GetLine(Source, Option<Place>),
    /// A parenthesized expression.
    Group(Box<Expr>),
}

pub enum Source {
    Input,
    File(Box<Expr>),
    Command(Box<Expr>),
}

#[derive(Clone, Copy)]
pub enum Operator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Power,
}
