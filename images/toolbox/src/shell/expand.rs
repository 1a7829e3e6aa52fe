//! Word expansion.

use brush_parser::ParserOptions;
use brush_parser::ast::Word;
use brush_parser::word::{
    self, Parameter, ParameterExpr, ParameterTestType, SpecialParameter, SubstringMatchKind, TildeExpr,
    WordPiece, WordPieceWithSource,
};

use super::pattern::Pattern;
use super::test::MATCHES;
use super::{Shell, braces};
use crate::io::Io;
use crate::{accounts, paths};

/// An expanded part of a word.
struct Piece {
    text: String,
    /// Quoted text is never treated as a pattern.
    quoted: bool,
    /// Whether field splitting applies, which is true only for unquoted expansions.
    splits: bool,
}

impl Piece {
    fn plain(text: impl Into<String>) -> Self {
        Self { text: text.into(), quoted: false, splits: false }
    }

    fn quoted(text: impl Into<String>) -> Self {
        Self { text: text.into(), quoted: true, splits: false }
    }

    fn expanded(text: String, quoted: bool) -> Self {
        Self { text, quoted, splits: !quoted }
    }
}

/// A command argument under construction.
#[derive(Default)]
struct Field {
    text: String,
    pattern: Pattern,
    /// Whether the field is kept, even if it is empty.
    exists: bool,
    /// Whether pathname expansion applies.
    is_pattern: bool,
}

impl Field {
    fn push(&mut self, text: &str, quoted: bool) {
        self.text.push_str(text);
        self.pattern.push(text, quoted);
        self.exists |= quoted || !text.is_empty();
        self.is_pattern |= !quoted && Pattern::has_wildcards(text);
    }
}

fn is_all_args(piece: &WordPiece) -> bool {
    matches!(
        piece,
        WordPiece::ParameterExpansion(ParameterExpr::Parameter {
            parameter: Parameter::Special(SpecialParameter::AllPositionalParameters { concatenate: false }),
            ..
        })
    )
}

impl Shell {
    /// Expands words into arguments. Each word yields zero or more fields.
    pub(super) fn expand(&mut self, words: &[&Word], io: &mut Io) -> Result<Vec<String>, String> {
        let mut texts = Vec::new();
        for word in words {
            if self.options.braceexpand {
                texts.extend(braces::expand(&word.value)?);
            } else {
                texts.push(word.value.clone());
            }
        }

        let mut all = Vec::new();
        for text in &texts {
            let mut fields = vec![Field::default()];
            for piece in self.parsed(text)? {
                self.add(&piece.piece, &mut fields, io)?;
            }
            for field in fields.into_iter().filter(|field| field.exists) {
                let files = if field.is_pattern && !self.options.noglob {
                    self.matching(&field.pattern)
                } else {
                    Vec::new()
                };
                if files.is_empty() { all.push(field.text) } else { all.extend(files) }
            }
        }
        Ok(all)
    }

    fn parsed(&self, word: &str) -> Result<Vec<WordPieceWithSource>, String> {
        word::parse(word, &ParserOptions::default()).map_err(|error| error.to_string())
    }

    fn add(&mut self, piece: &WordPiece, fields: &mut Vec<Field>, io: &mut Io) -> Result<(), String> {
        // "$@" yields one field per argument. Surrounding text joins the first and last fields.
        if let WordPiece::DoubleQuotedSequence(inner) = piece
            && inner.iter().any(|one| is_all_args(&one.piece))
        {
            for one in inner {
                if !is_all_args(&one.piece) {
                    let text = self.piece(&one.piece, true, io)?.text;
                    fields.last_mut().into_iter().for_each(|field| field.push(&text, true));
                    continue;
                }
                for (index, arg) in self.args.iter().enumerate() {
                    if index > 0 {
                        fields.push(Field::default());
                    }
                    fields.last_mut().into_iter().for_each(|field| field.push(arg, true));
                }
            }
            return Ok(());
        }
        if is_all_args(piece) {
            for (index, arg) in self.args.clone().iter().enumerate() {
                if index > 0 {
                    fields.push(Field::default());
                }
                self.split(arg, fields);
            }
            return Ok(());
        }
        let Piece { text, quoted, splits } = self.piece(piece, false, io)?;
        if splits {
            self.split(&text, fields);
        } else {
            fields.last_mut().into_iter().for_each(|field| field.push(&text, quoted));
        }
        Ok(())
    }

    fn split(&self, text: &str, fields: &mut Vec<Field>) {
        let separators = self.get("IFS").unwrap_or_else(|| " \t\n".to_owned());
        let is_blank = |c: char| c.is_ascii_whitespace();
        let mut was_separator = false;
        for part in text.split_inclusive(|c| separators.contains(c)) {
            let last = part.chars().next_back().filter(|c| separators.contains(*c));
            let word = last.map_or(part, |last| &part[..part.len() - last.len_utf8()]);
            if was_separator && !word.is_empty() && fields.last().is_some_and(|field| field.exists) {
                fields.push(Field::default());
            }
            fields.last_mut().into_iter().for_each(|field| field.push(word, false));
            if let Some(last) = last {
                // Each non-whitespace separator terminates a field, even an empty one.
                if !is_blank(last) {
                    fields.last_mut().into_iter().for_each(|field| field.exists = true);
                    fields.push(Field::default());
                }
                was_separator = true;
            }
        }
        // Trailing whitespace starts a new field.
        if was_separator
            && text.ends_with(|c| separators.contains(c) && is_blank(c))
            && fields.last().is_some_and(|field| field.exists)
        {
            fields.push(Field::default());
        }
    }

    /// Expands a word without field splitting, as in assignments and redirections.
    pub(super) fn text(&mut self, word: &str, io: &mut Io) -> Result<String, String> {
        let pieces = self.parsed(word)?;
        pieces.iter().map(|piece| Ok(self.piece(&piece.piece, false, io)?.text)).collect()
    }

    /// Expands a here document.
    pub(super) fn document(&mut self, text: &str, io: &mut Io) -> Result<String, String> {
        let pieces =
            word::parse_heredoc(text, &ParserOptions::default()).map_err(|error| error.to_string())?;
        pieces.iter().map(|piece| Ok(self.piece(&piece.piece, true, io)?.text)).collect()
    }

    /// Expands a word into a pattern.
    pub(super) fn pattern(&mut self, word: &str, io: &mut Io) -> Result<Pattern, String> {
        let mut pattern = Pattern::default();
        for piece in self.parsed(word)? {
            let Piece { text, quoted, .. } = self.piece(&piece.piece, false, io)?;
            pattern.push(&text, quoted);
        }
        Ok(pattern)
    }

    fn piece(&mut self, piece: &WordPiece, quoted: bool, io: &mut Io) -> Result<Piece, String> {
        Ok(match piece {
            WordPiece::Text(text) if quoted => Piece::quoted(text),
            WordPiece::Text(text) => Piece::plain(text),
            WordPiece::SingleQuotedText(text) => Piece::quoted(text),
            WordPiece::AnsiCQuotedText(text) => {
                Piece::quoted(String::from_utf8_lossy(&crate::printf::unescape(text, false).0))
            }
            WordPiece::DoubleQuotedSequence(inner) | WordPiece::GettextDoubleQuotedSequence(inner) => {
                let texts = inner.iter().map(|one| Ok(self.piece(&one.piece, true, io)?.text));
                Piece::quoted(texts.collect::<Result<String, String>>()?)
            }
            WordPiece::EscapeSequence(text) => {
                let escaped = text.strip_prefix('\\').unwrap_or(text);
                Piece::quoted(if escaped == "\n" { "" } else { escaped })
            }
            WordPiece::TildeExpansion(TildeExpr::Home) => {
                Piece::quoted(self.get("HOME").unwrap_or_else(|| "~".to_owned()))
            }
            WordPiece::TildeExpansion(TildeExpr::WorkingDir) => Piece::quoted(self.dir.clone()),
            WordPiece::TildeExpansion(TildeExpr::OldWorkingDir) => {
                Piece::quoted(self.get("OLDPWD").unwrap_or_default())
            }
            WordPiece::TildeExpansion(TildeExpr::UserHome(name)) => {
                Piece::quoted(accounts::home(Some(name)).unwrap_or_else(|| format!("~{name}")))
            }
            WordPiece::TildeExpansion(_) => {
                return Err("directory stack expansion is not supported".to_owned());
            }
            WordPiece::CommandSubstitution(text) | WordPiece::BackquotedCommandSubstitution(text) => {
                Piece::expanded(self.capture_output(text, io)?, quoted)
            }
            WordPiece::ArithmeticExpression(expression) => {
                Piece::expanded(self.calculate(&expression.value, io)?.to_string(), quoted)
            }
            WordPiece::ParameterExpansion(expression) => {
                Piece::expanded(self.parameter(expression, io)?, quoted)
            }
        })
    }

    /// Returns a parameter's name, resolving `${!NAME}` indirection.
    fn named(&self, parameter: &Parameter, indirect: bool) -> Result<String, String> {
        let name = match parameter {
            Parameter::Positional(number) => number.to_string(),
            Parameter::Named(name) => name.clone(),
            Parameter::Special(special) => special.to_string(),
            // The capture groups of `=~`.
            Parameter::NamedWithIndex { name, index } if name == MATCHES => format!("{name}[{index}]"),
            _ => return Err("arrays are not supported".to_owned()),
        };
        if !indirect {
            return Ok(name);
        }
        self.get(&name).filter(|name| !name.is_empty()).ok_or(format!("{name}: invalid indirect expansion"))
    }

    fn value(&self, parameter: &Parameter, indirect: bool) -> Result<String, String> {
        let name = self.named(parameter, indirect)?;
        match self.get(&name) {
            None if self.options.nounset && !matches!(parameter, Parameter::Special(_)) => {
                Err(format!("{name}: parameter not set"))
            }
            value => Ok(value.unwrap_or_default()),
        }
    }

    /// Returns a parameter's value, or `None` if it is unset (or empty, for the `:` forms).
    fn tested(&self, name: &str, test: &ParameterTestType) -> Option<String> {
        let counts = |value: &String| matches!(test, ParameterTestType::Unset) || !value.is_empty();
        self.get(name).filter(counts)
    }

    fn word(&mut self, word: Option<&String>, io: &mut Io) -> Result<String, String> {
        word.map_or(Ok(String::new()), |word| self.text(word, io))
    }

    /// Expands `${…}`.
    fn parameter(&mut self, expression: &ParameterExpr, io: &mut Io) -> Result<String, String> {
        use ParameterExpr as Expr;
        Ok(match expression {
            Expr::Parameter { parameter, indirect } => self.value(parameter, *indirect)?,
            Expr::UseDefaultValues { parameter, indirect, test_type, default_value } => {
                match self.tested(&self.named(parameter, *indirect)?, test_type) {
                    Some(value) => value,
                    None => self.word(default_value.as_ref(), io)?,
                }
            }
            Expr::AssignDefaultValues { parameter, indirect, test_type, default_value } => {
                let name = self.named(parameter, *indirect)?;
                match self.tested(&name, test_type) {
                    Some(value) => value,
                    None => {
                        let value = self.word(default_value.as_ref(), io)?;
                        self.set(&name, &value)?;
                        value
                    }
                }
            }
            Expr::IndicateErrorIfNullOrUnset { parameter, indirect, test_type, error_message } => {
                let name = self.named(parameter, *indirect)?;
                match self.tested(&name, test_type) {
                    Some(value) => value,
                    None => {
                        // An interactive shell does not exit.
                        if !self.is_interactive {
                            self.exit = Some(2);
                        }
                        let reason = self.word(error_message.as_ref(), io)?;
                        let reason = if reason.is_empty() { "parameter not set" } else { &reason };
                        return Err(format!("{name}: {reason}"));
                    }
                }
            }
            Expr::UseAlternativeValue { parameter, indirect, test_type, alternative_value } => {
                match self.tested(&self.named(parameter, *indirect)?, test_type) {
                    Some(_) => self.word(alternative_value.as_ref(), io)?,
                    None => String::new(),
                }
            }
            Expr::ParameterLength { parameter, indirect } => match parameter {
                Parameter::Special(SpecialParameter::AllPositionalParameters { .. }) => {
                    self.args.len().to_string()
                }
                _ => self.value(parameter, *indirect)?.chars().count().to_string(),
            },
            Expr::RemoveSmallestSuffixPattern { parameter, indirect, pattern } => {
                self.remove_affix(parameter, *indirect, pattern.as_ref(), (true, false), io)?
            }
            Expr::RemoveLargestSuffixPattern { parameter, indirect, pattern } => {
                self.remove_affix(parameter, *indirect, pattern.as_ref(), (true, true), io)?
            }
            Expr::RemoveSmallestPrefixPattern { parameter, indirect, pattern } => {
                self.remove_affix(parameter, *indirect, pattern.as_ref(), (false, false), io)?
            }
            Expr::RemoveLargestPrefixPattern { parameter, indirect, pattern } => {
                self.remove_affix(parameter, *indirect, pattern.as_ref(), (false, true), io)?
            }
            Expr::Substring { parameter, indirect, offset, length } => {
                let all: Vec<char> = self.value(parameter, *indirect)?.chars().collect();
                let count = all.len() as i64;
                let at = |number: i64, from: i64| if number < 0 { count + number } else { from + number };
                let start = at(self.calculate(&offset.value, io)?, 0).clamp(0, count);
                let end = match length {
                    Some(length) => at(self.calculate(&length.value, io)?, start).clamp(start, count),
                    None => count,
                };
                all[start as usize..end as usize].iter().collect()
            }
            Expr::UppercasePattern { parameter, indirect, pattern } if is_empty(pattern) => {
                self.value(parameter, *indirect)?.to_uppercase()
            }
            Expr::LowercasePattern { parameter, indirect, pattern } if is_empty(pattern) => {
                self.value(parameter, *indirect)?.to_lowercase()
            }
            Expr::UppercaseFirstChar { parameter, indirect, pattern } if is_empty(pattern) => {
                let value = self.value(parameter, *indirect)?;
                let mut letters = value.chars();
                letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
            }
            Expr::ReplaceSubstring { parameter, indirect, pattern, replacement, match_kind } => {
                let value = self.value(parameter, *indirect)?;
                let pattern = self.pattern(pattern, io)?;
                let replacement = self.word(replacement.as_ref(), io)?;
                replaced(&value, &pattern, &replacement, match_kind)
            }
            _ => return Err("unsupported parameter expansion".to_owned()),
        })
    }

    /// Removes the shortest or longest prefix or suffix that matches a pattern.
    fn remove_affix(
        &mut self,
        parameter: &Parameter,
        indirect: bool,
        pattern: Option<&String>,
        (end, longest): (bool, bool),
        io: &mut Io,
    ) -> Result<String, String> {
        let value = self.value(parameter, indirect)?;
        let Some(pattern) = pattern else { return Ok(value) };
        let pattern = self.pattern(pattern, io)?;
        let mut places: Vec<usize> = value.char_indices().map(|(at, _)| at).chain([value.len()]).collect();
        if end != longest {
            places.reverse();
        }
        let parts = places.into_iter().map(|at| value.split_at(at));
        let mut parts = parts.map(|(before, after)| if end { (after, before) } else { (before, after) });
        let found = parts.find(|(removed, _)| pattern.matches(removed)).map(|(_, rest)| rest.to_owned());
        Ok(found.unwrap_or(value))
    }

    /// Performs pathname expansion, one path component at a time.
    fn matching(&self, pattern: &Pattern) -> Vec<String> {
        let mut parts = pattern.parts();
        let is_absolute = parts.first().is_some_and(Pattern::is_empty) && parts.len() > 1;
        if is_absolute {
            parts.remove(0);
        }
        let mut found = vec![if is_absolute { "/".to_owned() } else { String::new() }];
        for (index, part) in parts.iter().enumerate() {
            let is_last = index + 1 == parts.len();
            let mut next = Vec::new();
            for before in &found {
                let dir = paths::resolve(&self.dir, before);
                let join = |name: &str| format!("{before}{name}{}", if is_last { "" } else { "/" });
                if let Some(name) = part.literal() {
                    if name.is_empty() || std::fs::symlink_metadata(paths::resolve(&dir, &name)).is_ok() {
                        next.push(join(&name));
                    }
                    continue;
                }
                let names = crate::process::list_with_tools(&dir).unwrap_or_default().into_iter();
                let names = names
                    .filter(|name| (!name.starts_with('.') || part.starts_with_dot()) && part.matches(name));
                next.extend(names.map(|name| join(&name)));
            }
            found = next;
        }
        found
    }
}

/// Returns whether a case modification has no pattern and therefore applies to all characters.
fn is_empty(pattern: &Option<String>) -> bool {
    pattern.as_ref().is_none_or(String::is_empty)
}

fn replaced(value: &str, pattern: &Pattern, replacement: &str, kind: &SubstringMatchKind) -> String {
    let ends = |from: usize| value[from..].char_indices().map(move |(at, _)| from + at).chain([value.len()]);
    let mut text = String::new();
    let mut at = 0;
    while at < value.len() {
        let is_selected = match kind {
            SubstringMatchKind::Prefix => at == 0,
            SubstringMatchKind::Suffix => pattern.matches(&value[at..]),
            _ => true,
        };
        // Use the longest match.
        let end = ends(at).filter(|end| *end > at && is_selected && pattern.matches(&value[at..*end])).last();
        match end {
            Some(end) => {
                text.push_str(replacement);
                at = end;
                if !matches!(kind, SubstringMatchKind::Anywhere) {
                    break;
                }
            }
            None => {
                let length = value[at..].chars().next().map_or(1, char::len_utf8);
                text.push_str(&value[at..at + length]);
                at += length;
            }
        }
    }
    text.push_str(&value[at..]);
    text
}
