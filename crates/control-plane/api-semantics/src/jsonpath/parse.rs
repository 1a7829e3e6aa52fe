//! Parses JSONPath as client-go does. Like it, this finds the end of a bracket first, and then parses the text
//! inside as a path of its own.

use super::{Slice, Step};

/// The nesting limit of brackets, which are parsed and evaluated recursively. A deeper path is invalid.
const DEPTH_MAX: usize = 8;
/// The characters that end a field name or a word.
const TERMINATORS: [char; 12] = [' ', '\t', '\r', '\n', '.', ',', '[', ']', '$', '@', '{', '}'];
const OPERATORS: [char; 4] = ['!', '<', '>', '='];

/// Parses the template `{path}` into its actions. Text between them is skipped.
pub(super) fn actions(path: &str) -> Option<Vec<Vec<Step>>> {
    actions_at(path, 0)
}

fn actions_at(path: &str, depth: usize) -> Option<Vec<Vec<Step>>> {
    if depth > DEPTH_MAX {
        return None;
    }
    let template = format!("{{{path}}}");
    let mut parser = Parser { rest: &template, depth };
    let mut actions = Vec::new();
    while let Some((_, rest)) = parser.rest.split_once('{') {
        parser.rest = rest;
        actions.push(parser.action()?);
    }
    Some(actions)
}

struct Parser<'a> {
    rest: &'a str,
    depth: usize,
}

impl<'a> Parser<'a> {
    /// Reads steps up to the closing brace.
    fn action(&mut self) -> Option<Vec<Step>> {
        let mut steps = Vec::new();
        loop {
            match self.rest.chars().next()? {
                '}' => return self.eat("}").then_some(steps),
                ' ' | '@' | '$' => self.rest = &self.rest[1..],
                '[' if self.eat("[?(") => steps.push(self.filter()?),
                '[' => steps.extend(self.bracket()?),
                '.' if self.eat("..") => {
                    if matches!(steps.last(), Some(Step::Descendants)) {
                        return None;
                    }
                    steps.push(Step::Descendants);
                    if self.rest.starts_with(is_word) {
                        steps.push(self.field());
                    }
                }
                '.' => {
                    self.eat(".");
                    steps.push(self.field());
                }
                quote @ ('"' | '\'') => steps.push(self.quoted(quote)?),
                '+' | '-' | '0'..='9' => steps.push(self.number()?),
                first if is_word(first) => {
                    let word = self.take(self.rest.find(TERMINATORS)?);
                    steps.push(
                        word.parse::<bool>()
                            .map_or(Step::Identifier, |boolean| Step::Literal(boolean.into())),
                    );
                }
                _ => return None,
            }
        }
    }

    /// Reads a name, in which a backslash escapes the next character.
    fn field(&mut self) -> Step {
        let mut is_escaped = false;
        let end = self.rest.find(|one: char| {
            let is_end = !is_escaped && TERMINATORS.contains(&one);
            is_escaped = !is_escaped && one == '\\';
            is_end
        });
        match self.take(end.unwrap_or(self.rest.len())) {
            "*" => Step::Wildcard,
            name => Step::Field(name.replace('\\', "")),
        }
    }

    fn number(&mut self) -> Option<Step> {
        let digits = self.rest[1..].find(|one: char| one != '.' && !one.is_ascii_digit())?;
        let text = self.take(1 + digits);
        let number = text.parse::<i64>().map(Into::into).or_else(|_| text.parse::<f64>().map(Into::into));
        number.ok().map(Step::Literal)
    }

    fn quoted(&mut self, quote: char) -> Option<Step> {
        let mut quotes = self.rest.match_indices(quote).skip(1);
        let (end, _) = quotes.find(|(at, _)| !self.rest[..*at].ends_with('\\'))?;
        let text = &self.take(end + 1)[1..end];
        unquote(text, quote).filter(|_| !text.contains('\n')).map(|text| Step::Literal(text.into()))
    }

    /// Reads `[0]`, `[1:3]`, `[*]`, `['name']` or a union of these.
    fn bracket(&mut self) -> Option<Vec<Step>> {
        let end = self.rest.find(']')?;
        let text = Some(&self.take(end + 1)[1..end]).filter(|text| !text.contains('\n'))?;
        if text.contains(',') {
            let paths = text.split(',').map(|part| self.nested(&format!("[{}]", part.trim_matches(' '))));
            return Some(vec![Step::Union(paths.collect::<Option<_>>()?)]);
        }
        match text.strip_prefix('\'').and_then(|text| text.strip_suffix('\'')) {
            // Dots still separate fields, unless they are escaped.
            Some(name) if !name.contains('\'') => self.nested(&format!(".{name}")),
            _ => Some(vec![Step::Slice(slice(if text == "*" { ":" } else { text })?)]),
        }
    }

    /// Reads what follows `[?(`.
    fn filter(&mut self) -> Option<Step> {
        let text = self.take(filter_length(self.rest)?);
        if text.contains('\n') || !self.eat(")]") {
            return None;
        }
        let (left, rest) = text.split_at(text.find(OPERATORS).unwrap_or(0));
        if left.is_empty() || rest.len() == 1 {
            return self.nested(text).map(Step::Exists);
        }
        let (operator, right) = rest.split_at(rest.find(|one| !OPERATORS.contains(&one))?);
        Some(Step::Compare(self.nested(left)?, operator.to_owned(), self.nested(right)?))
    }

    fn nested(&self, path: &str) -> Option<Vec<Step>> {
        actions_at(path, self.depth + 1)?.into_iter().next()
    }

    fn eat(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        taken
    }
}

fn is_word(one: char) -> bool {
    one == '_' || one.is_alphanumeric()
}

/// The offset of the first closing parenthesis that is not in the filter's first quoted string.
fn filter_length(text: &str) -> Option<usize> {
    let first = text.find([')', '"', '\''])?;
    let quote = text[first..].chars().next()?;
    if quote == ')' {
        return Some(first);
    }
    let (end, _) = text.match_indices(quote).find(|(at, _)| *at > first && !text[..*at].ends_with('\\'))?;
    Some(end + text[end..].find(')')?)
}

fn slice(text: &str) -> Option<Slice> {
    let number = |part: &str| match part {
        "" => Some(None),
        _ => part.parse::<i64>().ok().filter(|_| !part.starts_with('+')).map(Some),
    };
    let parts: Vec<Option<i64>> = text.split(':').map(number).collect::<Option<_>>()?;
    let start = parts.first()?.unwrap_or(0);
    match parts[..] {
        [_] => Some(Slice { start, end: Some(start.wrapping_add(1)).filter(|end| *end != 0), stride: 1 }),
        [_, end] => Some(Slice { start, end, stride: 1 }),
        [_, end, stride] => Some(Slice { start, end, stride: stride.unwrap_or(1) }),
        _ => None,
    }
}

/// Resolves the escapes of a Go string literal.
fn unquote(mut text: &str, quote: char) -> Option<String> {
    let mut bytes = Vec::new();
    while let Some((plain, escape)) = text.split_once('\\') {
        if plain.contains(quote) {
            return None;
        }
        bytes.extend(plain.bytes());
        let number = |digits: std::ops::Range<usize>, radix| {
            let text = escape.get(digits.clone()).filter(|text| !text.starts_with('+'))?;
            Some((u32::from_str_radix(text, radix).ok()?, digits.end))
        };
        let letter = escape.chars().next()?;
        let (code, length) = match letter {
            '0'..='7' => number(0..3, 8)?,
            'x' => number(1..3, 16)?,
            'u' => number(1..5, 16)?,
            'U' => number(1..9, 16)?,
            _ if letter == '\\' || letter == quote => (letter.into(), 1),
            // These letters stand for the control characters 7 to 13.
            _ => (7 + u32::try_from("abtnvfr".find(letter)?).ok()?, 1),
        };
        match letter {
            'u' | 'U' => bytes.extend(char::from_u32(code)?.to_string().bytes()),
            _ => bytes.push(u8::try_from(code).ok()?),
        }
        text = &escape[length..];
    }
    bytes.extend(text.bytes());
    (!text.contains(quote)).then(|| String::from_utf8_lossy(&bytes).into_owned())
}
