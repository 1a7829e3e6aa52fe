//! A recursive descent parser for the POSIX awk grammar.

use std::rc::Rc;

use super::lexer::{Token, tokens};
use super::syntax::{
    Block, Expr, Function, Operator, Pattern, Place, Program, Rule, Source, Statement, Target, Variable,
};

/// Names of the built-in functions.
const BUILTINS: [&str; 32] = [
    "and", "atan2", "close", "compl", "cos", "exp", "fflush", "gensub", "gsub", "index", "int", "length",
    "log", "lshift", "match", "mktime", "or", "rand", "rshift", "sin", "split", "sprintf", "sqrt", "srand",
    "strftime", "sub", "substr", "system", "systime", "tolower", "toupper", "xor",
];
/// Maximum nesting depth, to prevent stack overflow.
const DEPTH_MAX: usize = 200;

struct Parser {
    tokens: Vec<(Token, usize)>,
    at: usize,
    program: Program,
    /// Parameter names of the function being parsed.
    locals: Vec<String>,
    /// Set in `print` arguments, where an unparenthesized `>` is a redirection.
    in_print: bool,
    depth: usize,
}

type Parsed<T> = Result<T, String>;

/// Parses a program. The names in `globals` get the first variable indices.
pub fn parse(text: &str, globals: &[&str]) -> Parsed<Program> {
    let program = Program {
        begin: Vec::new(),
        rules: Vec::new(),
        end: Vec::new(),
        functions: Vec::new(),
        globals: globals.iter().map(|name| (*name).to_owned()).collect(),
    };
    let tokens = tokens(text)?;
    let locals = Vec::new();
    let mut parser = Parser { tokens, at: 0, program, locals, in_print: false, depth: 0 };
    parser.program()?;
    match parser.program.functions.iter().find(|function| function.body.is_none()) {
        Some(function) => Err(format!("function {} is not defined", function.name)),
        None => Ok(parser.program),
    }
}

impl Parser {
    fn peek(&self) -> &Token {
        &self.tokens[self.at].0
    }

    fn next(&mut self) -> Token {
        let token = self.peek().clone();
        self.at = (self.at + 1).min(self.tokens.len() - 1);
        token
    }

    fn is(&self, sign: &str) -> bool {
        matches!(self.peek(), Token::Symbol(known) if *known == sign)
    }

    fn take(&mut self, sign: &str) -> bool {
        let is = self.is(sign);
        if is {
            self.next();
        }
        is
    }

    fn take_any(&mut self, signs: &[&'static str]) -> Option<&'static str> {
        signs.iter().copied().find(|sign| self.take(sign))
    }

    fn expect(&mut self, sign: &str) -> Parsed<()> {
        if self.take(sign) { Ok(()) } else { Err(self.unexpected()) }
    }

    fn unexpected(&self) -> String {
        let (token, line) = &self.tokens[self.at];
        let token = match token {
            Token::Number(number) => number.to_string(),
            Token::Text(text) => format!("\"{text}\""),
            Token::Regex(text) => format!("/{text}/"),
            Token::Name(name, _) => name.clone(),
            Token::Symbol(sign) => (*sign).to_owned(),
            Token::Newline => "end of line".to_owned(),
            Token::End => "end".to_owned(),
        };
        format!("line {line}: unexpected {token}")
    }

    fn skip_newlines(&mut self) {
        while *self.peek() == Token::Newline {
            self.next();
        }
    }

    fn skip_ends(&mut self) {
        while *self.peek() == Token::Newline || self.is(";") {
            self.next();
        }
    }

    fn program(&mut self) -> Parsed<()> {
        self.skip_ends();
        while *self.peek() != Token::End {
            if self.take_any(&["function", "func"]).is_some() {
                self.function()?;
            } else if self.take("BEGIN") {
                let block = self.block()?;
                self.program.begin.push(block);
            } else if self.take("END") {
                let block = self.block()?;
                self.program.end.push(block);
            } else {
                let pattern = self.pattern()?;
                let action = if self.is("{") { Some(self.block()?) } else { None };
                self.program.rules.push(Rule { pattern, action });
            }
            self.skip_ends();
        }
        Ok(())
    }

    fn pattern(&mut self) -> Parsed<Pattern> {
        if self.is("{") {
            return Ok(Pattern::Always);
        }
        let first = self.expr()?;
        if !self.take(",") {
            return Ok(Pattern::If(first));
        }
        self.skip_newlines();
        Ok(Pattern::Range(first, self.expr()?))
    }

    fn function(&mut self) -> Parsed<()> {
        let Token::Name(name, _) = self.next() else { return Err(self.unexpected()) };
        self.expect("(")?;
        while let Token::Name(parameter, _) = self.peek().clone() {
            self.next();
            self.locals.push(parameter);
            if !self.take(",") {
                break;
            }
            self.skip_newlines();
        }
        self.expect(")")?;
        self.skip_newlines();
        let number = self.function_number(&name);
        let body = self.block()?;
        let parameters = std::mem::take(&mut self.locals).len();
        if self.program.functions[number].body.is_some() {
            return Err(format!("function {name} is defined twice"));
        }
        self.program.functions[number] = Function { name, parameters, body: Some(Rc::new(body)) };
        Ok(())
    }

    fn function_number(&mut self, name: &str) -> usize {
        let functions = &mut self.program.functions;
        functions.iter().position(|function| function.name == name).unwrap_or_else(|| {
            functions.push(Function { name: name.to_owned(), ..Function::default() });
            functions.len() - 1
        })
    }

    fn variable(&mut self, name: &str) -> Variable {
        if let Some(number) = self.locals.iter().position(|local| local == name) {
            return Variable::Local(number);
        }
        let globals = &mut self.program.globals;
        Variable::Global(globals.iter().position(|global| global == name).unwrap_or_else(|| {
            globals.push(name.to_owned());
            globals.len() - 1
        }))
    }

    fn block(&mut self) -> Parsed<Block> {
        self.expect("{")?;
        let mut statements = Vec::new();
        self.skip_ends();
        while !self.take("}") {
            statements.push(self.statement()?);
            self.skip_ends();
        }
        Ok(statements)
    }

    /// Parses the body of a conditional or loop.
    fn body(&mut self) -> Parsed<Block> {
        self.skip_newlines();
        if self.take(";") {
            return Ok(Vec::new());
        }
        if self.is("{") { self.block() } else { Ok(vec![self.statement()?]) }
    }

    fn condition(&mut self) -> Parsed<Expr> {
        self.expect("(")?;
        let condition = self.expr()?;
        self.expect(")")?;
        Ok(condition)
    }

    fn statement(&mut self) -> Parsed<Statement> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err("the program is nested too deeply".to_owned());
        }
        let statement = self.statement_inside();
        self.depth -= 1;
        statement
    }

    fn statement_inside(&mut self) -> Parsed<Statement> {
        if self.is("{") {
            return Ok(Statement::Block(self.block()?));
        }
        if self.take("if") {
            let condition = self.condition()?;
            let then = self.body()?;
            let before = self.at;
            self.skip_ends();
            if self.take("else") {
                return Ok(Statement::If(condition, then, self.body()?));
            }
            self.at = before;
            return Ok(Statement::If(condition, then, Vec::new()));
        }
        if self.take("while") {
            return Ok(Statement::While(self.condition()?, self.body()?));
        }
        if self.take("for") {
            return self.for_loop();
        }
        if self.take("do") {
            let body = self.body()?;
            self.skip_ends();
            self.expect("while")?;
            let condition = self.condition()?;
            return self.expect_terminator(Statement::DoWhile(body, condition));
        }
        let statement = self.simple()?;
        self.expect_terminator(statement)
    }

    fn expect_terminator(&mut self, statement: Statement) -> Parsed<Statement> {
        match self.peek() {
            Token::Newline | Token::End => {}
            Token::Symbol(";") => drop(self.next()),
            Token::Symbol("}") => {}
            _ => return Err(self.unexpected()),
        }
        Ok(statement)
    }

    fn for_loop(&mut self) -> Parsed<Statement> {
        self.expect("(")?;
        if let [
            (Token::Name(name, _), _),
            (Token::Symbol("in"), _),
            (Token::Name(array, _), _),
            (Token::Symbol(")"), _),
            ..,
        ] = &self.tokens[self.at..]
        {
            let name = name.clone();
            let array = array.clone();
            self.at += 4;
            let variable = self.variable(&name);
            let array = self.variable(&array);
            return Ok(Statement::ForIn(variable, array, self.body()?));
        }
        let first = if self.is(";") { None } else { Some(Box::new(self.simple()?)) };
        self.expect(";")?;
        self.skip_newlines();
        let condition = if self.is(";") { None } else { Some(self.expr()?) };
        self.expect(";")?;
        self.skip_newlines();
        let last = if self.is(")") { None } else { Some(Box::new(self.simple()?)) };
        self.expect(")")?;
        Ok(Statement::For(first, condition, last, self.body()?))
    }

    fn simple(&mut self) -> Parsed<Statement> {
        const JUMPS: [(&str, fn() -> Statement); 4] = [
            ("break", || Statement::Break),
            ("continue", || Statement::Continue),
            ("next", || Statement::Next),
            ("nextfile", || Statement::NextFile),
        ];
        if let Some((_, statement)) = JUMPS.iter().find(|(name, _)| self.take(name)) {
            return Ok(statement());
        }
        if let Some(name) = self.take_any(&["exit", "return"]) {
            let is_done = matches!(self.peek(), Token::Newline | Token::End | Token::Symbol(";" | "}"));
            let value = if is_done { None } else { Some(self.expr()?) };
            return Ok(if name == "exit" { Statement::Exit(value) } else { Statement::Return(value) });
        }
        if self.take("delete") {
            let Token::Name(name, _) = self.next() else { return Err(self.unexpected()) };
            let array = self.variable(&name);
            return Ok(Statement::Delete(array, if self.take("[") { Some(self.list("]")?) } else { None }));
        }
        if let Some(name) = self.take_any(&["print", "printf"]) {
            let (words, target) = self.print_arguments()?;
            if name == "printf" && words.is_empty() {
                return Err("printf requires a format".to_owned());
            }
            return Ok(if name == "print" {
                Statement::Print(words, target)
            } else {
                Statement::Printf(words, target)
            });
        }
        Ok(Statement::Expr(self.expr()?))
    }

    /// Parses the arguments and optional redirection of `print` or `printf`.
    fn print_arguments(&mut self) -> Parsed<(Vec<Expr>, Option<Target>)> {
        let ends = |token: &Token| {
            matches!(token, Token::Newline | Token::End | Token::Symbol(";" | "}" | ">" | ">>" | "|"))
        };
        // Try a parenthesized argument list first, and backtrack if the parentheses belong to an expression.
        let before = (self.at, self.in_print, self.depth);
        let mut words = None;
        if self.take("(") {
            words = self.list(")").ok().filter(|_| ends(self.peek()));
            if words.is_none() {
                (self.at, self.in_print, self.depth) = before;
            }
        }
        let words = match words {
            Some(words) => words,
            None if ends(self.peek()) => Vec::new(),
            None => {
                let outer = std::mem::replace(&mut self.in_print, true);
                let mut words = vec![self.expr()?];
                while self.take(",") {
                    self.skip_newlines();
                    words.push(self.expr()?);
                }
                self.in_print = outer;
                words
            }
        };
        let target = match self.take_any(&[">>", ">", "|"]) {
            None => None,
            Some(sign) => {
                let outer = std::mem::replace(&mut self.in_print, true);
                let name = self.concat()?;
                self.in_print = outer;
                Some(match sign {
                    ">" => Target::File(name),
                    ">>" => Target::Append(name),
                    _ => Target::Command(name),
                })
            }
        };
        Ok((words, target))
    }

    /// Parses comma-separated expressions up to the closing delimiter `end`.
    fn list(&mut self, end: &str) -> Parsed<Vec<Expr>> {
        let outer = std::mem::take(&mut self.in_print);
        let mut all = Vec::new();
        self.skip_newlines();
        while !self.is(end) {
            all.push(self.expr()?);
            self.skip_newlines();
            if !self.take(",") {
                break;
            }
            self.skip_newlines();
        }
        self.in_print = outer;
        self.expect(end)?;
        Ok(all)
    }

    fn expr(&mut self) -> Parsed<Expr> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err("an expression is nested too deeply".to_owned());
        }
        let value = self.assignment();
        self.depth -= 1;
        value
    }

    fn assignment(&mut self) -> Parsed<Expr> {
        let target = self.conditional()?;
        let Expr::Place(_) = &target else { return Ok(target) };
        let Some(sign) = self.take_any(&["=", "+=", "-=", "*=", "/=", "%=", "^=", "**="]) else {
            return Ok(target);
        };
        self.skip_newlines();
        let value = Box::new(self.expr()?);
        let Expr::Place(place) = target else {
            return Err(self.unexpected());
        };
        Ok(match sign {
            "=" => Expr::Assign(place, value),
            "+=" => Expr::CompoundAssign(place, Operator::Add, value),
            "-=" => Expr::CompoundAssign(place, Operator::Subtract, value),
            "*=" => Expr::CompoundAssign(place, Operator::Multiply, value),
            "/=" => Expr::CompoundAssign(place, Operator::Divide, value),
            "%=" => Expr::CompoundAssign(place, Operator::Modulo, value),
            _ => Expr::CompoundAssign(place, Operator::Power, value),
        })
    }

    fn conditional(&mut self) -> Parsed<Expr> {
        let condition = self.or()?;
        if !self.take("?") {
            return Ok(condition);
        }
        self.skip_newlines();
        let then = self.expr()?;
        self.skip_newlines();
        self.expect(":")?;
        self.skip_newlines();
        Ok(Expr::If(condition.into(), then.into(), self.expr()?.into()))
    }

    fn or(&mut self) -> Parsed<Expr> {
        let mut value = self.and()?;
        while self.take("||") {
            self.skip_newlines();
            value = Expr::Or(value.into(), self.and()?.into());
        }
        Ok(value)
    }

    fn and(&mut self) -> Parsed<Expr> {
        let mut value = self.membership()?;
        while self.take("&&") {
            self.skip_newlines();
            value = Expr::And(value.into(), self.membership()?.into());
        }
        Ok(value)
    }

    fn membership(&mut self) -> Parsed<Expr> {
        let mut value = self.matching()?;
        while self.take("in") {
            let Token::Name(array, _) = self.next() else { return Err(self.unexpected()) };
            value = Expr::In(vec![value], self.variable(&array));
        }
        Ok(value)
    }

    fn matching(&mut self) -> Parsed<Expr> {
        let mut value = self.comparison()?;
        while let Some(sign) = self.take_any(&["!~", "~"]) {
            value = Expr::Match(value.into(), self.comparison()?.into(), sign == "!~");
        }
        Ok(value)
    }

    fn comparison(&mut self) -> Parsed<Expr> {
        let value = self.piped()?;
        let signs: &[&str] =
            if self.in_print { &["<=", "==", "!=", "<"] } else { &["<=", "==", "!=", ">=", "<", ">"] };
        match self.take_any(signs) {
            Some(sign) => Ok(Expr::Compare(sign, value.into(), self.piped()?.into())),
            None => Ok(value),
        }
    }

    /// `COMMAND | getline`
    fn piped(&mut self) -> Parsed<Expr> {
        let mut value = self.concat()?;
        while self.is("|") && self.tokens[self.at + 1].0 == Token::Symbol("getline") {
            self.at += 2;
            value = Expr::GetLine(Source::Command(value.into()), self.place()?);
        }
        Ok(value)
    }

    fn concat(&mut self) -> Parsed<Expr> {
        let mut value = self.sum()?;
        while matches!(
            self.peek(),
            Token::Number(_)
                | Token::Text(_)
                | Token::Name(..)
                | Token::Symbol("$" | "(" | "!" | "-" | "+" | "++" | "--")
        ) {
            value = Expr::Concat(value.into(), self.sum()?.into());
        }
        Ok(value)
    }

    fn sum(&mut self) -> Parsed<Expr> {
        let mut value = self.product()?;
        while let Some(sign) = self.take_any(&["+", "-"]) {
            let operator = if sign == "+" { Operator::Add } else { Operator::Subtract };
            value = Expr::Binary(operator, value.into(), self.product()?.into());
        }
        Ok(value)
    }

    fn product(&mut self) -> Parsed<Expr> {
        let mut value = self.unary()?;
        while let Some(sign) = self.take_any(&["*", "/", "%"]) {
            let operator = match sign {
                "*" => Operator::Multiply,
                "/" => Operator::Divide,
                _ => Operator::Modulo,
            };
            value = Expr::Binary(operator, value.into(), self.unary()?.into());
        }
        Ok(value)
    }

    fn unary(&mut self) -> Parsed<Expr> {
        Ok(match self.take_any(&["!", "-", "+"]) {
            Some("!") => Expr::Not(self.unary()?.into()),
            Some("-") => Expr::Minus(self.unary()?.into()),
            Some(_) => Expr::Plus(self.unary()?.into()),
            None => self.power()?,
        })
    }

    fn power(&mut self) -> Parsed<Expr> {
        let value = self.step()?;
        if self.take_any(&["^", "**"]).is_none() {
            return Ok(value);
        }
        // Exponentiation is right-associative, and the exponent may be negated.
        let exponent = if self.take("-") { Expr::Minus(self.power()?.into()) } else { self.power()? };
        Ok(Expr::Binary(Operator::Power, value.into(), exponent.into()))
    }

    fn step(&mut self) -> Parsed<Expr> {
        if let Some(sign) = self.take_any(&["++", "--"]) {
            let Expr::Place(place) = self.primary()? else { return Err(self.unexpected()) };
            return Ok(Expr::Increment(place, if sign == "++" { 1.0 } else { -1.0 }, false));
        }
        let value = self.primary()?;
        if !matches!(value, Expr::Place(_)) {
            return Ok(value);
        }
        match (self.take_any(&["++", "--"]), value) {
            (Some(sign), Expr::Place(place)) => {
                Ok(Expr::Increment(place, if sign == "++" { 1.0 } else { -1.0 }, true))
            }
            (_, value) => Ok(value),
        }
    }

    /// Parses an optional lvalue: a variable, array element or field.
    fn place(&mut self) -> Parsed<Option<Place>> {
        if !matches!(self.peek(), Token::Name(_, false) | Token::Symbol("$")) {
            return Ok(None);
        }
        match self.primary()? {
            Expr::Place(place) => Ok(Some(place)),
            _ => Err(self.unexpected()),
        }
    }

    fn primary(&mut self) -> Parsed<Expr> {
        let before = self.at;
        Ok(match self.next() {
            Token::Number(number) => Expr::Number(number),
            Token::Text(text) => Expr::Text(text.into()),
            Token::Regex(text) => Expr::Regex(text.into()),
            Token::Symbol("$") => {
                let field = match self.take_any(&["-", "++", "--"]) {
                    Some("-") => Expr::Minus(self.primary()?.into()),
                    Some(sign) => {
                        let Expr::Place(place) = self.primary()? else { return Err(self.unexpected()) };
                        Expr::Increment(place, if sign == "++" { 1.0 } else { -1.0 }, false)
                    }
                    None => self.primary()?,
                };
                Expr::Place(Place::Field(field.into()))
            }
            Token::Symbol("(") => {
                let mut all = self.list(")")?;
                match all.len() {
                    1 => Expr::Group(all.remove(0).into()),
                    0 => return Err(self.unexpected()),
                    // `(i, j) in array`
                    _ => {
                        self.expect("in")?;
                        let Token::Name(array, _) = self.next() else { return Err(self.unexpected()) };
                        Expr::In(all, self.variable(&array))
                    }
                }
            }
            Token::Symbol("getline") => {
                let place = self.place()?;
                let source =
                    if self.take("<") { Source::File(self.primary()?.into()) } else { Source::Input };
                Expr::GetLine(source, place)
            }
            Token::Name(name, is_call) => return self.named(name, is_call),
            _ => {
                self.at = before;
                return Err(self.unexpected());
            }
        })
    }

    fn named(&mut self, name: String, is_call: bool) -> Parsed<Expr> {
        if let Some(builtin) = BUILTINS.iter().find(|builtin| **builtin == name) {
            let args = if self.take("(") { self.list(")")? } else { Vec::new() };
            return Ok(Expr::Builtin(builtin, args));
        }
        if is_call {
            self.expect("(")?;
            let args = self.list(")")?;
            return Ok(Expr::Call(self.function_number(&name), args));
        }
        let variable = self.variable(&name);
        Ok(Expr::Place(if self.take("[") {
            Place::Element(variable, self.list("]")?)
        } else {
            Place::Variable(variable)
        }))
    }
}
