//! Parses the structure of a pattern: groups, flags, alternatives and repetitions. The grammar and the error
//! messages are those of Go's `regexp/syntax` package. Groups do not capture, since no caller reads them.

use std::collections::HashMap;

use regex_syntax::hir::{ClassUnicode, Look};

use super::PatternError;
use super::class::{Scanner, range};

const INVALID_COUNT: &str = "invalid repeat count";
const TOO_DEEP: &str = "expression nests too deeply";
/// Go's limit on a repeat count, and on the product of nested ones.
const COPIES_MAX: u32 = 1000;
/// The nesting limit of groups and of the syntax tree, which is compiled recursively. A deeper pattern is
/// rejected.
const HEIGHT_MAX: usize = 250;
/// The limit on a pattern's characters, classes and operators once repetitions are expanded. It bounds memory
/// and the time to match a character. A larger pattern is rejected.
const SIZE_MAX: usize = 32_768;

/// A parsed pattern.
pub(super) struct Parsed {
    pub(super) root: Node,
    /// The distinct classes. A literal character is a class too.
    pub(super) classes: Vec<ClassUnicode>,
}

/// A node of the syntax tree.
pub(super) enum Node {
    /// An index into [`Parsed::classes`].
    Class(usize),
    Look(Look),
    Concat(Vec<Node>),
    Alternation(Vec<Node>),
    Repeat {
        min: u32,
        max: Option<u32>,
        greedy: bool,
        node: Box<Node>,
    },
}

/// Parses a pattern.
pub(super) fn parse(source: &str) -> Result<Parsed, PatternError> {
    let mut parser = Parser {
        scanner: Scanner::new(source),
        flags: Flags::default(),
        group: Group::default(),
        enclosing: Vec::new(),
        classes: Vec::new(),
        class_indexes: HashMap::new(),
        size: 0,
    };
    let mut previous_repeat = None;
    while !parser.scanner.rest.is_empty() {
        let start = parser.scanner.rest;
        let is_repeat = parser.repetition(previous_repeat)?;
        if !is_repeat {
            parser.token()?;
        }
        previous_repeat = is_repeat.then_some(start);
    }
    if !parser.enclosing.is_empty() {
        return Err(PatternError::new("missing closing )", source));
    }
    let root = parser.group.finish();
    if root.height > HEIGHT_MAX {
        return Err(PatternError::new(TOO_DEEP, source));
    }
    Ok(Parsed { root: root.node, classes: parser.classes })
}

struct Parser<'a> {
    scanner: Scanner<'a>,
    flags: Flags,
    /// The innermost open group.
    group: Group,
    /// The other open groups, each with the flags to restore when its child is closed.
    enclosing: Vec<(Group, Flags)>,
    classes: Vec<ClassUnicode>,
    class_indexes: HashMap<Vec<(char, char)>, usize>,
    /// How much of [`SIZE_MAX`] is used.
    size: usize,
}

#[derive(Clone, Copy, Default)]
struct Flags {
    fold_case: bool,
    multi_line: bool,
    dot_matches_newline: bool,
    ungreedy: bool,
}

#[derive(Default)]
struct Group {
    alternatives: Vec<Term>,
    /// The terms of the current alternative.
    terms: Vec<Term>,
}

/// A node, with the measures that limits apply to.
struct Term {
    node: Node,
    height: usize,
    size: usize,
    /// The largest product of nested repeat counts.
    copies: u32,
}

impl Parser<'_> {
    /// Reads a repetition operator, if one is next. `previous` is where the preceding token began, if that was
    /// one too.
    fn repetition(&mut self, previous: Option<&str>) -> Result<bool, PatternError> {
        let start = self.scanner.rest;
        let Some((min, max, rest)) = repeat_operator(start) else { return Ok(false) };
        self.scanner.rest = rest;
        let count = max.unwrap_or(min);
        if count > COPIES_MAX || min > count {
            return Err(self.scanner.error(INVALID_COUNT, start));
        }
        let greedy = self.scanner.eat("?") == self.flags.ungreedy;
        if let Some(previous) = previous {
            return Err(self.scanner.error("invalid nested repetition operator", previous));
        }
        let Some(term) = self.group.terms.pop() else {
            return Err(self.scanner.error("missing argument to repetition operator", start));
        };
        if max == Some(0) {
            return self.push_leaf(Node::Concat(Vec::new())).map(|()| true);
        }
        let copies = term.copies * count.max(1);
        if copies > COPIES_MAX {
            return Err(self.scanner.error(INVALID_COUNT, start));
        }
        let size = (term.size + 1) * count.max(1) as usize;
        self.charge(size - term.size)?;
        let node = Node::Repeat { min, max, greedy, node: Box::new(term.node) };
        self.push(Term { node, height: term.height + 1, size, copies })?;
        Ok(true)
    }

    /// Reads anything but a repetition operator.
    fn token(&mut self) -> Result<(), PatternError> {
        if let Some(look) = self.assertion() {
            return self.push_leaf(Node::Look(look));
        }
        let scanner = &mut self.scanner;
        if scanner.rest.starts_with("(?") {
            self.named_group_or_flags()
        } else if scanner.eat("(") {
            self.open_group()
        } else if scanner.eat(")") {
            self.close_group()
        } else if scanner.eat("|") {
            self.group.end_alternative();
            self.charge(1)
        } else if scanner.eat(".") {
            let newline = u32::from('\n');
            let mut class =
                if self.flags.dot_matches_newline { ClassUnicode::empty() } else { range(newline, newline) };
            class.negate();
            self.push_class(class)
        } else if scanner.eat(r"\Q") {
            self.quoted()
        } else {
            let class = scanner.class(self.flags.fold_case)?;
            self.push_class(class)
        }
    }

    fn assertion(&mut self) -> Option<Look> {
        let (start, end) =
            if self.flags.multi_line { (Look::StartLF, Look::EndLF) } else { (Look::Start, Look::End) };
        let all = [
            ("^", start),
            ("$", end),
            (r"\A", Look::Start),
            (r"\z", Look::End),
            (r"\b", Look::WordAscii),
            (r"\B", Look::WordAsciiNegate),
        ];
        all.into_iter().find(|(text, _)| self.scanner.eat(text)).map(|(_, look)| look)
    }

    /// Reads the literal text after `\Q`.
    fn quoted(&mut self) -> Result<(), PatternError> {
        let (text, rest) = self.scanner.rest.split_once(r"\E").unwrap_or((self.scanner.rest, ""));
        self.scanner.rest = rest;
        text.chars().map(u32::from).try_for_each(|code| {
            let class = self.scanner.finish(range(code, code), self.flags.fold_case, false)?;
            self.push_class(class)
        })
    }

    /// Reads `(?P<name>`, `(?<name>`, `(?flags:` or `(?flags)`.
    fn named_group_or_flags(&mut self) -> Result<(), PatternError> {
        const INVALID_NAME: &str = "invalid named capture";
        let start = self.scanner.rest;
        let named = start.strip_prefix("(?P<").or_else(|| start.strip_prefix("(?<"));
        if let Some(named) = named.filter(|named| !named.is_empty()) {
            let (name, rest) = named.split_once('>').ok_or_else(|| PatternError::new(INVALID_NAME, start))?;
            self.scanner.rest = rest;
            if name.is_empty() || !name.bytes().all(|byte| byte == b'_' || byte.is_ascii_alphanumeric()) {
                return Err(self.scanner.error(INVALID_NAME, start));
            }
            return self.open_group();
        }
        self.scanner.eat("(?");
        let mut flags = self.flags;
        let mut enable = true;
        let mut previous = None;
        loop {
            let letter = self.scanner.next();
            match letter {
                Some('i') => flags.fold_case = enable,
                Some('m') => flags.multi_line = enable,
                Some('s') => flags.dot_matches_newline = enable,
                Some('U') => flags.ungreedy = enable,
                Some('-') if enable => enable = false,
                Some(end @ (':' | ')')) if previous != Some('-') => {
                    if end == ':' {
                        self.open_group()?;
                    }
                    self.flags = flags;
                    return Ok(());
                }
                _ => return Err(self.scanner.error("invalid or unsupported Perl syntax", start)),
            }
            previous = letter;
        }
    }

    fn open_group(&mut self) -> Result<(), PatternError> {
        if self.enclosing.len() >= HEIGHT_MAX {
            return Err(PatternError::new(TOO_DEEP, self.scanner.source));
        }
        self.enclosing.push((std::mem::take(&mut self.group), self.flags));
        self.charge(1)
    }

    fn close_group(&mut self) -> Result<(), PatternError> {
        let Some((outer, flags)) = self.enclosing.pop() else {
            return Err(PatternError::new("unexpected )", self.scanner.source));
        };
        self.flags = flags;
        let term = std::mem::replace(&mut self.group, outer).finish();
        self.push(term)
    }

    fn push_class(&mut self, class: ClassUnicode) -> Result<(), PatternError> {
        let key = class.iter().map(|range| (range.start(), range.end())).collect();
        let index = *self.class_indexes.entry(key).or_insert(self.classes.len());
        if index == self.classes.len() {
            self.classes.push(class);
        }
        self.push_leaf(Node::Class(index))
    }

    fn push_leaf(&mut self, node: Node) -> Result<(), PatternError> {
        self.charge(1)?;
        self.push(Term { node, height: 1, size: 1, copies: 1 })
    }

    fn push(&mut self, term: Term) -> Result<(), PatternError> {
        if term.height > HEIGHT_MAX {
            return Err(PatternError::new(TOO_DEEP, self.scanner.source));
        }
        self.group.terms.push(term);
        Ok(())
    }

    fn charge(&mut self, size: usize) -> Result<(), PatternError> {
        self.size += size;
        if self.size > SIZE_MAX { Err(PatternError::too_large(self.scanner.source)) } else { Ok(()) }
    }
}

impl Group {
    fn end_alternative(&mut self) {
        self.alternatives.push(Term::join(std::mem::take(&mut self.terms), Node::Concat));
    }

    fn finish(mut self) -> Term {
        self.end_alternative();
        Term::join(self.alternatives, Node::Alternation)
    }
}

impl Term {
    fn join(mut terms: Vec<Self>, node: fn(Vec<Node>) -> Node) -> Self {
        if terms.len() == 1 {
            return terms.remove(0);
        }
        Self {
            height: 1 + terms.iter().map(|term| term.height).max().unwrap_or(0),
            size: terms.iter().map(|term| term.size).sum::<usize>().max(1),
            copies: terms.iter().map(|term| term.copies).max().unwrap_or(1),
            node: node(terms.into_iter().map(|term| term.node).collect()),
        }
    }
}

/// Splits a repetition operator off `text`, as its minimum, maximum and the rest. A brace that does not begin
/// `{3}`, `{3,}` or `{3,5}` is a literal.
fn repeat_operator(text: &str) -> Option<(u32, Option<u32>, &str)> {
    let (operator, rest) = text.split_at_checked(1)?;
    match operator {
        "*" => Some((0, None, rest)),
        "+" => Some((1, None, rest)),
        "?" => Some((0, Some(1), rest)),
        "{" => {
            let (min, rest) = count(rest)?;
            let (max, rest) = match rest.strip_prefix(',') {
                None => (Some(min), rest),
                Some(rest) => count(rest).map_or((None, rest), |(max, rest)| (Some(max), rest)),
            };
            Some((min, max, rest.strip_prefix('}')?))
        }
        _ => None,
    }
}

/// Splits off a number without leading zeros.
fn count(text: &str) -> Option<(u32, &str)> {
    let (digits, rest) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let is_valid = digits == "0" || digits.starts_with(|first| first != '0');
    is_valid.then(|| (digits.parse().unwrap_or(u32::MAX), rest))
}
