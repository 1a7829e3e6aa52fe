//! Label and field selectors: the query-string languages of lists and watches, and the
//! `LabelSelector` objects in specs.

use std::fmt;

use serde_json::{Map, Value};

use crate::field::{FieldError, FieldErrors, FieldPath};
use crate::names;

/// Maximum length of a selector string. Longer ones are rejected.
pub const TEXT_BYTES_MAX: usize = 64 * 1024;

/// An invalid selector string. The messages are those of kube-apiserver's 400 responses.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum SelectorError {
    /// The selector exceeds [`TEXT_BYTES_MAX`].
    #[error("selector is longer than {} bytes", TEXT_BYTES_MAX)]
    TooLong,
    /// A token is not allowed at its position.
    #[error("found '{found}', expected: {expected}")]
    Unexpected {
        /// The token, which is empty at the end of the selector.
        found: String,
        /// What is allowed there.
        expected: &'static str,
    },
    /// `in` or `notin` is not followed by a list.
    #[error("found '{found}' expected: '('")]
    MissingList {
        /// The token, which is empty at the end of the selector.
        found: String,
    },
    /// A label key or value is invalid.
    #[error("{0}")]
    Label(FieldError),
    /// The error is within one requirement of a label selector.
    #[error("unable to parse requirement: {0}")]
    Requirement(Box<SelectorError>),
    /// A term of a field selector is malformed.
    #[error("invalid selector: '{selector}'; can't understand '{term}'")]
    Term {
        /// The whole selector.
        selector: String,
        /// The malformed term.
        term: String,
    },
}

/// How a label must relate to the values of a requirement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    /// The label is there and is the value.
    Equals,
    /// The label is absent or not the value.
    NotEquals,
    /// The label is there and is one of the values.
    In,
    /// The label is absent or none of the values.
    NotIn,
    /// The label is there.
    Exists,
    /// The label is absent.
    DoesNotExist,
    /// The label is an integer greater than the value.
    GreaterThan,
    /// The label is an integer less than the value.
    LessThan,
}

impl Operator {
    /// Parses an operator name from `matchExpressions`.
    pub fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "In" => Self::In,
            "NotIn" => Self::NotIn,
            "Exists" => Self::Exists,
            "DoesNotExist" => Self::DoesNotExist,
            "Gt" => Self::GreaterThan,
            "Lt" => Self::LessThan,
            _ => return None,
        })
    }

    /// Parses an operator name of a `LabelSelector`, which has no `Gt` and `Lt`.
    pub fn from_set_based_name(name: &str) -> Option<Self> {
        Self::from_name(name).filter(|operator| !matches!(operator, Self::GreaterThan | Self::LessThan))
    }

    /// Whether a label (or its absence) relates to the values in this way.
    pub fn matches(self, label: Option<&str>, values: &[String]) -> bool {
        self.matches_iter(label, values.iter().map(String::as_str))
    }

    /// As [`Operator::matches`], for values that are borrowed from elsewhere, such as a JSON array.
    pub fn matches_iter<'a>(self, label: Option<&str>, mut values: impl Iterator<Item = &'a str>) -> bool {
        let Some(label) = label else {
            return matches!(self, Self::NotEquals | Self::NotIn | Self::DoesNotExist);
        };
        let compared = |bound: &str| Some((label.parse::<i64>().ok()?, bound.parse::<i64>().ok()?));
        match self {
            Self::Equals | Self::In => values.any(|value| value == label),
            Self::NotEquals | Self::NotIn => values.all(|value| value != label),
            Self::Exists => true,
            Self::DoesNotExist => false,
            Self::GreaterThan => values.next().and_then(compared).is_some_and(|(label, bound)| label > bound),
            Self::LessThan => values.next().and_then(compared).is_some_and(|(label, bound)| label < bound),
        }
    }
}

/// One condition on one label.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requirement {
    /// The label's key.
    pub key: String,
    /// The condition.
    pub operator: Operator,
    /// What the label is compared with.
    pub values: Vec<String>,
}

impl Requirement {
    /// Whether a label (or its absence) meets the condition.
    pub fn matches(&self, label: Option<&str>) -> bool {
        self.operator.matches(label, &self.values)
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = &self.key;
        let first = self.values.first().map(String::as_str).unwrap_or_default();
        let sorted = || {
            let mut values: Vec<&str> = self.values.iter().map(String::as_str).collect();
            values.sort_unstable();
            values.join(",")
        };
        match self.operator {
            Operator::Equals => write!(f, "{key}={first}"),
            Operator::NotEquals => write!(f, "{key}!={first}"),
            Operator::In => write!(f, "{key} in ({})", sorted()),
            Operator::NotIn => write!(f, "{key} notin ({})", sorted()),
            Operator::Exists => f.write_str(key),
            Operator::DoesNotExist => write!(f, "!{key}"),
            Operator::GreaterThan => write!(f, "{key}>{first}"),
            Operator::LessThan => write!(f, "{key}<{first}"),
        }
    }
}

/// Conditions on labels that must all hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LabelSelector {
    /// The requirements. An empty list matches everything.
    pub requirements: Vec<Requirement>,
    /// Whether nothing matches, whatever the conditions (an absent `LabelSelector` object).
    pub nothing: bool,
}

impl LabelSelector {
    /// Matches everything.
    pub fn everything() -> Self {
        Self::default()
    }

    /// Matches nothing.
    pub fn nothing() -> Self {
        Self { requirements: Vec::new(), nothing: true }
    }

    /// Parses the form `a=b,c in (d,e),!f`.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(SelectorError::TooLong);
        }
        let requirements = Parser { tokens: tokens(text), at: 0 }.selector()?;
        Ok(Self { requirements, nothing: false })
    }

    /// Converts a `LabelSelector` object; `Null` matches nothing, `{}` everything.
    pub fn from_json(selector: &Value) -> Result<Self, FieldErrors> {
        let Some(object) = selector.as_object() else { return Ok(Self::nothing()) };
        let mut errors = Vec::new();
        let mut requirements = Vec::new();
        if let Some(labels) = object.get("matchLabels").and_then(Value::as_object) {
            requirements.extend(equalities(labels));
        }
        let list = FieldPath::new("matchExpressions");
        for (i, item) in
            object.get("matchExpressions").and_then(Value::as_array).into_iter().flatten().enumerate()
        {
            match expression(item, &list.index(i)) {
                Ok(requirement) => requirements.push(requirement),
                Err(error) => errors.push(error),
            }
        }
        if errors.is_empty() { Ok(Self { requirements, nothing: false }) } else { Err(errors) }
    }

    /// An equality selector from a label map, as in a ReplicationController or Service.
    pub fn from_labels(labels: &Map<String, Value>) -> Self {
        Self { requirements: equalities(labels).collect(), nothing: false }
    }

    /// Whether everything matches.
    pub fn is_everything(&self) -> bool {
        !self.nothing && self.requirements.is_empty()
    }

    /// Whether an object with these labels matches.
    pub fn matches(&self, labels: &Map<String, Value>) -> bool {
        self.matches_with(|key| labels.get(key).and_then(Value::as_str))
    }

    /// Whether the `metadata.labels` of `object` match.
    pub fn matches_object(&self, object: &Value) -> bool {
        let labels = crate::meta::labels(object);
        self.matches_with(|key| labels.and_then(|l| l.get(key)).and_then(Value::as_str))
    }

    /// Whether labels that `get` looks up match.
    pub fn matches_with<'a>(&self, get: impl Fn(&str) -> Option<&'a str>) -> bool {
        !self.nothing && self.requirements.iter().all(|r| r.matches(get(&r.key)))
    }
}

/// Formats the requirements sorted by key, as shown in a `Scale` and in Tables.
impl fmt::Display for LabelSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut sorted: Vec<&Requirement> = self.requirements.iter().collect();
        sorted.sort_by(|a, b| a.key.cmp(&b.key));
        for (i, requirement) in sorted.into_iter().enumerate() {
            if i > 0 {
                f.write_str(",")?;
            }
            requirement.fmt(f)?;
        }
        Ok(())
    }
}

fn equalities(labels: &Map<String, Value>) -> impl Iterator<Item = Requirement> + '_ {
    labels.iter().map(|(key, value)| Requirement {
        key: key.clone(),
        operator: Operator::Equals,
        values: vec![value.as_str().unwrap_or_default().to_owned()],
    })
}

fn expression(item: &Value, path: &FieldPath<'_>) -> Result<Requirement, FieldError> {
    let name = crate::meta::text(item, "operator");
    let Some(operator) = Operator::from_set_based_name(name) else {
        return Err(FieldError::invalid(path.child("operator"), name, "not a valid selector operator"));
    };
    let values: Vec<String> = item
        .get("values")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .filter_map(|v| v.as_str().map(str::to_owned))
        .collect();
    match (operator, values.is_empty()) {
        (Operator::In | Operator::NotIn, true) => Err(FieldError::required(
            path.child("values"),
            "must be specified when `operator` is 'In' or 'NotIn'",
        )),
        (Operator::Exists | Operator::DoesNotExist, false) => Err(FieldError::forbidden(
            path.child("values"),
            "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
        )),
        _ => Ok(Requirement { key: crate::meta::text(item, "key").to_owned(), operator, values }),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token<'a> {
    Word(&'a str),
    Not,
    Equals,
    DoubleEquals,
    NotEquals,
    Greater,
    Less,
    Comma,
    Open,
    Close,
    End,
}

impl Token<'_> {
    fn text(&self) -> &str {
        match self {
            Token::Word(word) => word,
            Token::Not => "!",
            Token::Equals => "=",
            Token::DoubleEquals => "==",
            Token::NotEquals => "!=",
            Token::Greater => ">",
            Token::Less => "<",
            Token::Comma => ",",
            Token::Open => "(",
            Token::Close => ")",
            Token::End => "",
        }
    }

    fn unexpected(self, expected: &'static str) -> SelectorError {
        SelectorError::Unexpected { found: self.text().to_owned(), expected }
    }
}

fn tokens(text: &str) -> Vec<Token<'_>> {
    let bytes = text.as_bytes();
    let mut out = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        let doubled = bytes.get(at + 1) == Some(&b'=');
        let token = match bytes[at] {
            b' ' | b'\t' | b'\r' | b'\n' => {
                at += 1;
                continue;
            }
            b'!' if doubled => Token::NotEquals,
            b'!' => Token::Not,
            b'=' if doubled => Token::DoubleEquals,
            b'=' => Token::Equals,
            b'>' => Token::Greater,
            b'<' => Token::Less,
            b',' => Token::Comma,
            b'(' => Token::Open,
            b')' => Token::Close,
            _ => {
                let rest = &text[at..];
                let end = rest
                    .find([' ', '\t', '\r', '\n', '!', '=', '>', '<', ',', '(', ')'])
                    .unwrap_or(rest.len());
                Token::Word(&rest[..end])
            }
        };
        at += token.text().len();
        out.push(token);
    }
    out
}

struct Parser<'a> {
    tokens: Vec<Token<'a>>,
    at: usize,
}

impl<'a> Parser<'a> {
    fn peek(&self) -> Token<'a> {
        self.tokens.get(self.at).copied().unwrap_or(Token::End)
    }

    fn next(&mut self) -> Token<'a> {
        let token = self.peek();
        self.at += 1;
        token
    }

    fn selector(&mut self) -> Result<Vec<Requirement>, SelectorError> {
        let mut out = Vec::new();
        loop {
            match self.peek() {
                Token::Word(_) | Token::Not => out.push(self.requirement()?),
                Token::End => return Ok(out),
                other => return Err(other.unexpected("!, identifier, or 'end of string'")),
            }
            match self.next() {
                Token::End => return Ok(out),
                Token::Comma => match self.peek() {
                    Token::Word(_) | Token::Not => {}
                    other => return Err(other.unexpected("identifier after ','")),
                },
                other => return Err(other.unexpected("',' or 'end of string'")),
            }
        }
    }

    fn requirement(&mut self) -> Result<Requirement, SelectorError> {
        let parse_error = |error: SelectorError| SelectorError::Requirement(Box::new(error));
        let negated = self.peek() == Token::Not;
        if negated {
            self.at += 1;
        }
        let key = match self.next() {
            Token::Word(word) => word.to_owned(),
            other => return Err(parse_error(other.unexpected("identifier"))),
        };
        if let Some(message) = names::qualified_name(&key).into_iter().next() {
            return Err(parse_error(SelectorError::Label(FieldError::invalid("", key, message))));
        }
        let is_bare = matches!(self.peek(), Token::End | Token::Comma);
        if negated || is_bare {
            let operator = if negated { Operator::DoesNotExist } else { Operator::Exists };
            return Ok(Requirement { key, operator, values: Vec::new() });
        }
        let (operator, values) = match self.next() {
            Token::Equals | Token::DoubleEquals => {
                (Operator::Equals, vec![self.value().map_err(parse_error)?])
            }
            Token::NotEquals => (Operator::NotEquals, vec![self.value().map_err(parse_error)?]),
            Token::Greater => (Operator::GreaterThan, vec![self.value().map_err(parse_error)?]),
            Token::Less => (Operator::LessThan, vec![self.value().map_err(parse_error)?]),
            Token::Word("in") => (Operator::In, self.values().map_err(parse_error)?),
            Token::Word("notin") => (Operator::NotIn, self.values().map_err(parse_error)?),
            other => return Err(parse_error(other.unexpected("in, notin, =, ==, !=, gt, lt"))),
        };
        check_values(&key, operator, &values).map_err(parse_error)?;
        Ok(Requirement { key, operator, values })
    }

    /// Parses a single value. A missing one is the empty string.
    fn value(&mut self) -> Result<String, SelectorError> {
        match self.peek() {
            Token::Word(word) => {
                self.at += 1;
                Ok(word.to_owned())
            }
            Token::End | Token::Comma => Ok(String::new()),
            other => Err(other.unexpected("identifier")),
        }
    }

    fn values(&mut self) -> Result<Vec<String>, SelectorError> {
        match self.next() {
            Token::Open => {}
            other => return Err(SelectorError::MissingList { found: other.text().to_owned() }),
        }
        let mut out = Vec::new();
        loop {
            match self.peek() {
                Token::Word(word) => {
                    self.at += 1;
                    out.push(word.to_owned());
                }
                Token::Comma | Token::Close => out.push(String::new()),
                other => return Err(other.unexpected("',', or identifier")),
            }
            match self.next() {
                Token::Comma => {}
                Token::Close => {
                    out.sort();
                    out.dedup();
                    return Ok(out);
                }
                other => return Err(other.unexpected("',' or ')'")),
            }
        }
    }
}

fn check_values(key: &str, operator: Operator, values: &[String]) -> Result<(), SelectorError> {
    for (i, value) in values.iter().enumerate() {
        let path = format!("values[{i}][{key}]");
        if matches!(operator, Operator::GreaterThan | Operator::LessThan) && value.parse::<i64>().is_err() {
            let message = "for 'Gt', 'Lt' operators, the value must be an integer";
            return Err(SelectorError::Label(FieldError::invalid(path, value.as_str(), message)));
        }
        if let Some(message) = names::label_value(value).into_iter().next() {
            return Err(SelectorError::Label(FieldError::invalid(path, value.as_str(), message)));
        }
    }
    Ok(())
}

/// One term of a field selector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldTerm {
    /// The field, as `metadata.name`.
    pub field: String,
    /// The value to compare with.
    pub value: String,
    /// Whether the operator is `!=`.
    pub negated: bool,
}

/// Terms on fields that must all hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSelector {
    /// The terms. An empty list matches everything.
    pub terms: Vec<FieldTerm>,
}

impl FieldSelector {
    /// Parses the form `a=b,c!=d`.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(SelectorError::TooLong);
        }
        let mut terms = Vec::new();
        for term in split_terms(text) {
            if term.is_empty() {
                continue;
            }
            let term = field_term(term)
                .ok_or_else(|| SelectorError::Term { selector: text.to_owned(), term: term.to_owned() })?;
            // Ignore a term whose field and value are both empty.
            if !term.field.is_empty() || !term.value.is_empty() {
                terms.push(term);
            }
        }
        Ok(Self { terms })
    }

    /// Whether everything matches.
    pub fn is_everything(&self) -> bool {
        self.terms.is_empty()
    }

    /// Whether fields that `get` looks up match; a field that is not there is the empty string.
    pub fn matches_with<'a>(&self, get: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.terms.iter().all(|t| (get(&t.field).unwrap_or_default() == t.value) != t.negated)
    }

    /// The exact value that a term requires for `field`, if any.
    pub fn required_value(&self, field: &str) -> Option<&str> {
        self.terms.iter().find(|t| !t.negated && t.field == field).map(|t| t.value.as_str())
    }
}

/// Splits at unescaped commas.
fn split_terms(text: &str) -> Vec<&str> {
    let mut out = Vec::new();
    let mut start = 0;
    let mut escaped = false;
    for (i, c) in text.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            ',' => {
                out.push(&text[start..i]);
                start = i + 1;
            }
            _ => {}
        }
    }
    out.push(&text[start..]);
    out
}

fn field_term(term: &str) -> Option<FieldTerm> {
    let mut escaped = false;
    for (i, c) in term.char_indices() {
        if escaped {
            escaped = false;
            continue;
        }
        let rest = &term[i..];
        let (negated, skip) = match c {
            '\\' => {
                escaped = true;
                continue;
            }
            '!' if rest.starts_with("!=") => (true, 2),
            '=' if rest.starts_with("==") => (false, 2),
            '=' => (false, 1),
            _ => continue,
        };
        return Some(FieldTerm { field: term[..i].to_owned(), value: unescape(&rest[skip..])?, negated });
    }
    None
}

fn unescape(text: &str) -> Option<String> {
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next()? {
                c @ ('\\' | ',' | '=') => out.push(c),
                _ => return None,
            },
            ',' | '=' => return None,
            c => out.push(c),
        }
    }
    Some(out)
}

#[cfg(test)]
mod tests;
