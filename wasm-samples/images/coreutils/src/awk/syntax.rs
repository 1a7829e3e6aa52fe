//! Programs of awk as trees. Variables have numbers in place of their names.

use std::rc::Rc;

pub struct Program {
    pub begin: Vec<Block>,
    pub rules: Vec<Rule>,
    pub end: Vec<Block>,
    pub functions: Vec<Function>,
    /// The names of the variables, by their numbers.
    pub globals: Vec<String>,
}

pub type Block = Vec<Statement>;

pub struct Rule {
    pub pattern: Pattern,
    /// None prints the record.
    pub action: Option<Block>,
}

pub enum Pattern {
    Always,
    If(Expr),
    /// From a record for which the first holds to one for which the second does.
    Range(Expr, Expr),
}

#[derive(Default)]
pub struct Function {
    pub name: String,
    pub parameters: usize,
    /// None while it was only called.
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
    /// An element, or the whole array.
    Delete(Variable, Option<Vec<Expr>>),
}

/// Where `print` writes to.
pub enum Target {
    File(Expr),
    Append(Expr),
    Command(Expr),
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Variable {
    Global(usize),
    /// Of the function that runs.
    Local(usize),
}

/// What can be assigned to.
pub enum Place {
    Variable(Variable),
    Element(Variable, Vec<Expr>),
    Field(Box<Expr>),
}

pub enum Expr {
    Number(f64),
    Text(Rc<str>),
    /// Alone it asks whether the record fits.
    Regex(Rc<str>),
    Place(Place),
    Assign(Place, Box<Expr>),
    /// `+=` and its like.
    Change(Place, Operator, Box<Expr>),
    /// `++` and `--`; whether the value is that before.
    Step(Place, f64, bool),
    Not(Box<Expr>),
    Minus(Box<Expr>),
    Plus(Box<Expr>),
    Binary(Operator, Box<Expr>, Box<Expr>),
    Compare(&'static str, Box<Expr>, Box<Expr>),
    Concat(Box<Expr>, Box<Expr>),
    And(Box<Expr>, Box<Expr>),
    Or(Box<Expr>, Box<Expr>),
    If(Box<Expr>, Box<Expr>, Box<Expr>),
    /// Whether a text fits a pattern, or does not.
    Match(Box<Expr>, Box<Expr>, bool),
    In(Vec<Expr>, Variable),
    Call(usize, Vec<Expr>),
    Builtin(&'static str, Vec<Expr>),
    GetLine(Source, Option<Place>),
    /// What stood in parentheses.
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
