//! Error positions, formatted as by cel-go: line and column, the source line, and a caret.
//!
//! Every error repeats its line, so a report limits the number of errors and the length of the lines.

use cel::common::ast::SourceInfo;
use cel::parser::ParseErrors;
use coracle_api::excerpt::shorten;

use super::check::{ERRORS_MAX, TypeError};

/// The prefix of syntax error messages.
const SYNTAX: &str = "Syntax error";
/// Maximum size of an error's message, which can quote tokens of any length.
const MESSAGE_BYTES_MAX: usize = 1024;
/// A source line with more characters is shown only around the error.
const LINE_CHARACTERS_MAX: usize = 1024;
/// How many characters of such a line are shown on each side of the error.
const CONTEXT_CHARACTERS: usize = 60;

/// Line and column, each from 1.
pub(super) type SourcePosition = (usize, usize);

/// Formats an error message with its position, if known.
pub(super) fn format_error(source: &str, position: Option<SourcePosition>, message: &str) -> String {
    let message = shorten(message, MESSAGE_BYTES_MAX);
    let Some((line, column)) = position else { return format!("ERROR: <input>:-1:0: {message}") };
    let text = source.split('\n').nth(line.saturating_sub(1)).unwrap_or_default();
    let (text, offset) = crop(text, column.saturating_sub(1));
    let text = text.replace('\t', " ");

    let is_wide = |letter: char| letter.len_utf8() > 1;
    let mut letters = text.chars();
    let before = letters.by_ref().take(offset);
    let dots: String = before.map(|letter| if is_wide(letter) { '\u{ff0e}' } else { '.' }).collect();
    let mark = if letters.next().is_some_and(is_wide) { '\u{ff3e}' } else { '^' };
    format!("ERROR: <input>:{line}:{column}: {message}\n | {text}\n | {dots}{mark}")
}

/// Returns the part of a line to show for an error at the character `offset`, and the error's offset in that part.
fn crop(line: &str, offset: usize) -> (String, usize) {
    let length = line.chars().count();
    if length <= LINE_CHARACTERS_MAX {
        return (line.to_owned(), offset);
    }

    let start = offset.saturating_sub(CONTEXT_CHARACTERS);
    let end = offset.saturating_add(CONTEXT_CHARACTERS);
    let part: String = line.chars().take(end).skip(start).collect();
    let prefix = if start > 0 { "..." } else { "" };
    let suffix = if end < length { "..." } else { "" };
    (format!("{prefix}{part}{suffix}"), prefix.len() + offset - start)
}

/// Formats the parser's errors. If there are syntax errors, the others follow from them and are left out.
pub(super) fn format_parse_errors(source: &str, errors: &ParseErrors) -> String {
    let is_syntax = errors.errors.iter().any(|error| error.msg.starts_with(SYNTAX));
    let reported = errors.errors.iter().filter(|error| !is_syntax || error.msg.starts_with(SYNTAX));
    let reported = reported.take(ERRORS_MAX).map(|error| {
        let position = (usize::try_from(error.pos.0), usize::try_from(error.pos.1));
        let position = if let (Ok(line @ 1..), Ok(column)) = position { Some((line, column)) } else { None };
        format_error(source, position, &error.msg)
    });
    reported.collect::<Vec<_>>().join("\n")
}

/// Formats the type checker's errors in the order of their positions.
pub(super) fn format_type_errors(source: &str, offsets: &SourceInfo, errors: &[TypeError]) -> String {
    let mut located: Vec<_> =
        errors.iter().map(|error| (from_node_id(source, offsets, error.id), &error.message)).collect();
    located.sort_by_key(|(position, _)| *position);
    let reported: Vec<String> =
        located.into_iter().map(|(position, message)| format_error(source, position, message)).collect();
    reported.join("\n")
}

/// Converts a byte offset to a position.
pub(super) fn from_offset(source: &str, offset: usize) -> Option<SourcePosition> {
    let before = source.get(..offset)?;
    let last_line = before.rsplit('\n').next().unwrap_or_default();
    Some((before.matches('\n').count() + 1, last_line.chars().count() + 1))
}

/// Returns the position of the AST node `id`.
pub(super) fn from_node_id(source: &str, offsets: &SourceInfo, id: u64) -> Option<SourcePosition> {
    let (start, _) = offsets.offset_for(id)?;
    from_offset(source, usize::try_from(start).ok()?)
}

#[cfg(test)]
mod tests {
    use super::super::{Program, Type};

    #[test]
    fn reports_on_long_expressions_are_short() {
        let report = |source: &str| Program::compile(source, &[]).unwrap_err().report;
        let many = |item: &str| format!("[{}]", [item; 400].join(","));
        for source in [
            many("has(a)"),
            many("zed"),
            many("1 1"),
            "z".repeat(20_000),
            format!("1 '{}'", "z".repeat(20_000)),
        ] {
            let report = report(&source);
            assert!(report.len() < 8 << 10, "{} bytes for {source:.20}", report.len());
        }

        let report = report(&format!("{0}zed{0}", " ".repeat(2_000)));
        let lines: Vec<&str> = report.lines().collect();
        assert!(lines[0].starts_with("ERROR: <input>:1:2001: undeclared reference"), "{report}");
        assert_eq!(lines[1].find("zed"), lines[2].find('^'), "{report}");
    }

    #[test]
    fn errors_include_source_position() {
        let rows = [
            ("self.a == 1 && zed.b", "1:16: undeclared reference to 'zed'", "\n | ...............^"),
            ("1 == 'x'", "1:3: found no matching overload for '_==_'", "\n | 1 == 'x'\n | ..^"),
            (
                "true &&\n\t!nope(self)",
                "2:7: undeclared reference to 'nope'",
                "\n |  !nope(self)\n | ......^",
            ),
            ("'é' == 'a' + 1", "1:12: found no matching overload", "\n | .．.........^"),
            ("self.a >", "1:9: Syntax error: ", "\n | self.a >\n | ........^"),
            ("self # 1", "1:6: Syntax error: token recognition error", "\n | self # 1\n | .....^"),
        ];
        for (source, began, marked) in rows {
            let message = Program::compile(source, &[("self", Type::Dyn)]).unwrap_err().to_string();
            assert!(message.starts_with(&format!("compilation failed: ERROR: <input>:{began}")), "{message}");
            assert!(message.ends_with(marked), "{message}");
        }
    }
}
