//! Parses the start commands of a Procfile, which are lines for a shell, in images that have none.
//!
//! The syntax is the part of POSIX sh that such lines commonly use: quotes, `$NAME`, `${NAME:-default}`, assignments,
//! `cd`, `exec` and `export`, in commands that `&&` or `;` separates. Anything else is an error. This module does no I/O.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::ops::Range;
use std::str::CharIndices;

/// The directory with one file for each process type, such as `web`, that holds its start command.
pub const DIRECTORY: &str = "/etc/coracle/processes";
/// The process type that a container without arguments runs.
pub const DEFAULT_PROCESS: &str = "web";
/// As a prefix of the last command, this makes the runtime call the module's HTTP handler instead of running it once.
pub const SERVE: &str = "coracle-serve";
/// The length of a start command. A longer one is rejected.
pub const BYTES_MAX: usize = 16 << 10;
/// The size of all values that it inserts. More are rejected.
const EXPANDED_BYTES_MAX: usize = 64 << 10;
/// The number of programs that a start command runs. More are rejected.
const STEPS_MAX: usize = 16;
/// Words that start a compound command, or that need a real shell.
const RESERVED: [&str; 10] = ["!", ".", "case", "eval", "for", "if", "source", "until", "while", "{"];
/// The length of a process type, which is part of an application's name.
const NAME_BYTES_MAX: usize = 63;

/// A start command cannot be run.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum Error {
    /// It uses this syntax.
    #[error("{0} needs a shell, which WebAssembly containers do not have")]
    Unsupported(String),
    /// A quote or a brace is not closed.
    #[error("expected a closing {0}")]
    Unclosed(char),
    /// It runs no program, or `&&` has no command on one side.
    #[error("expected a program to run")]
    Empty,
    /// It is too long, before or after its variables are expanded.
    #[error(
        "expected at most {BYTES_MAX} bytes and {STEPS_MAX} programs, and {EXPANDED_BYTES_MAX} bytes of values"
    )]
    TooLarge,
}

/// One program to run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Step {
    /// The program and its arguments. Never empty.
    pub args: Vec<String>,
    /// The variables that the command has set for it.
    pub variables: BTreeMap<String, String>,
    /// The directory that `cd` has selected, if any. It is absolute or relative to the container's.
    pub directory: Option<String>,
    /// Whether it follows `&&`, and so is skipped after a failure.
    pub needs_success: bool,
    /// The byte offset of the program's name in the command.
    pub offset: usize,
    /// Where its words are in the command, including the assignments before the program.
    pub words: Vec<Range<usize>>,
}

/// Whether `name` is valid as a process type.
#[must_use]
pub fn is_process_type(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// Returns the programs that `command` runs, of which there is at least one. `environment` supplies the variables.
///
/// # Errors
/// See [`Error`].
pub fn parse(command: &str, environment: &[(String, String)]) -> Result<Vec<Step>, Error> {
    if command.len() > BYTES_MAX {
        return Err(Error::TooLarge);
    }
    let mut parser = Parser {
        input: command.char_indices().peekable(),
        length: command.len(),
        environment,
        shell_variables: BTreeMap::new(),
        exported: BTreeMap::new(),
        directory: None,
        expanded_bytes: 0,
    };
    let mut steps = Vec::new();
    let mut needs_success = false;
    loop {
        let (words, separator) = parser.command()?;
        if words.is_empty() && (needs_success || separator == Some(Separator::And)) {
            return Err(Error::Empty);
        }
        if let Some(step) = parser.interpret(words)? {
            steps.push(Step { needs_success, ..step });
            needs_success = separator == Some(Separator::And);
        } else if separator != Some(Separator::And) {
            // A built-in command cannot fail, so the next one depends on the previous program or on nothing.
            needs_success = false;
        }
        if steps.len() > STEPS_MAX {
            return Err(Error::TooLarge);
        }
        if separator.is_none() {
            return if steps.is_empty() { Err(Error::Empty) } else { Ok(steps) };
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Separator {
    And,
    Semicolon,
}

/// A word after expansion.
struct Word {
    offset: usize,
    /// The offset after its last byte.
    end: usize,
    /// The name before an unquoted `=`.
    assigns: Option<String>,
    /// The whole text.
    text: String,
    /// The text after splitting, which applies to unquoted variables. An empty one yields no field.
    fields: Vec<String>,
    /// Whether more text continues the last field.
    is_field_open: bool,
}

impl Word {
    fn push(&mut self, text: &str) {
        self.text.push_str(text);
        self.push_to_field(text);
    }

    fn push_split(&mut self, value: &str) {
        self.text.push_str(value);
        for (index, part) in value.split([' ', '\t', '\n']).enumerate() {
            self.is_field_open &= index == 0;
            if !part.is_empty() {
                self.push_to_field(part);
            }
        }
    }

    fn push_to_field(&mut self, text: &str) {
        match self.fields.last_mut() {
            Some(field) if self.is_field_open => field.push_str(text),
            _ => self.fields.push(text.to_owned()),
        }
        self.is_field_open = true;
    }

    fn assignment(&self) -> Option<(String, String)> {
        let name = self.assigns.as_ref()?;
        Some((name.clone(), self.text.get(name.len() + 1..)?.to_owned()))
    }
}

struct Parser<'a> {
    input: Peekable<CharIndices<'a>>,
    length: usize,
    environment: &'a [(String, String)],
    /// Variables that were assigned but not exported.
    shell_variables: BTreeMap<String, String>,
    exported: BTreeMap<String, String>,
    directory: Option<String>,
    expanded_bytes: usize,
}

impl Parser<'_> {
    /// Applies a built-in command, or returns the step of any other.
    fn interpret(&mut self, mut words: Vec<Word>) -> Result<Option<Step>, Error> {
        let ranges = words.iter().map(|word| word.offset..word.end).collect();
        let assignments: Vec<_> = words.iter().map_while(Word::assignment).collect();
        words.drain(..assignments.len());
        words.retain(|word| !word.fields.is_empty());
        if words.first().is_some_and(|word| word.text == "exec") {
            words.remove(0);
        }
        let Some((program, rest)) = words.split_first() else {
            for (name, value) in assignments {
                self.assign(name, value);
            }
            return Ok(None);
        };

        match (program.text.as_str(), rest) {
            ("cd", [directory]) => self.change_directory(&directory.text),
            ("export", names) => names.iter().for_each(|word| self.export(word)),
            (name, _) if name == "cd" || RESERVED.contains(&name) => {
                return Err(Error::Unsupported(format!("`{name}`")));
            }
            _ => {
                let mut variables = self.exported.clone();
                variables.extend(assignments);
                return Ok(Some(Step {
                    offset: program.offset,
                    words: ranges,
                    args: words.into_iter().flat_map(|word| word.fields).collect(),
                    variables,
                    directory: self.directory.clone(),
                    needs_success: false,
                }));
            }
        }
        Ok(None)
    }

    fn change_directory(&mut self, path: &str) {
        self.directory = Some(match &self.directory {
            Some(current) if !path.starts_with('/') => format!("{current}/{path}"),
            _ => path.to_owned(),
        });
    }

    fn assign(&mut self, name: String, value: String) {
        let is_inherited = self.environment.iter().any(|(other, _)| *other == name);
        if is_inherited || self.exported.contains_key(&name) {
            self.exported.insert(name, value);
        } else {
            self.shell_variables.insert(name, value);
        }
    }

    fn export(&mut self, word: &Word) {
        let earlier = self.shell_variables.remove_entry(word.assigns.as_ref().unwrap_or(&word.text));
        self.exported.extend(word.assignment().or(earlier));
    }

    /// Reads up to the next separator, which is `None` at the end.
    fn command(&mut self) -> Result<(Vec<Word>, Option<Separator>), Error> {
        let mut words = Vec::new();
        while let Some(&(offset, character)) = self.input.peek() {
            match character {
                ' ' | '\t' | '\r' => drop(self.input.next()),
                '#' => while self.input.next_if(|(_, next)| *next != '\n').is_some() {},
                ';' | '\n' => {
                    self.input.next();
                    return Ok((words, Some(Separator::Semicolon)));
                }
                '&' => {
                    self.input.next();
                    if !self.skip('&') {
                        return Err(Error::Unsupported("`&`".to_owned()));
                    }
                    while self.skip(' ') || self.skip('\n') {}
                    return Ok((words, Some(Separator::And)));
                }
                _ => words.push(self.word(offset)?),
            }
        }
        Ok((words, None))
    }

    fn word(&mut self, offset: usize) -> Result<Word, Error> {
        let mut word = Word {
            offset,
            end: offset,
            assigns: None,
            text: String::new(),
            fields: Vec::new(),
            is_field_open: false,
        };
        let name = self.name();
        if !name.is_empty() {
            word.push(&name);
            if self.input.peek().is_some_and(|(_, next)| *next == '=') {
                word.assigns = Some(name);
            }
        }
        while let Some((_, character)) = self.input.next_if(|(_, next)| !" \t\r\n;&".contains(*next)) {
            match character {
                '\'' => word.push(&self.single_quoted()?),
                '"' => word.push(&self.expanded_until('"')?),
                '$' => word.push_split(&self.variable()?),
                '\\' => match self.input.next() {
                    Some((_, '\n')) => {}
                    escaped => word.push(&escaped.map_or('\\', |(_, next)| next).to_string()),
                },
                '|' | '<' | '>' | '(' | ')' | '`' => {
                    return Err(Error::Unsupported(format!("`{character}`")));
                }
                other => word.push(other.encode_utf8(&mut [0; 4])),
            }
        }
        word.end = self.input.peek().map_or(self.length, |(next, _)| *next);
        Ok(word)
    }

    fn single_quoted(&mut self) -> Result<String, Error> {
        let mut text = String::new();
        loop {
            match self.input.next().ok_or(Error::Unclosed('\''))? {
                (_, '\'') => return Ok(text),
                (_, character) => text.push(character),
            }
        }
    }

    /// Reads the rest of a double-quoted string or of a variable's default.
    fn expanded_until(&mut self, end: char) -> Result<String, Error> {
        let mut text = String::new();
        loop {
            match self.input.next().ok_or(Error::Unclosed(end))?.1 {
                character if character == end => return Ok(text),
                // Deeper nesting would need unbounded recursion.
                '$' if end == '}' && self.skip('{') => {
                    return Err(Error::Unsupported("a nested `${`".to_owned()));
                }
                '$' => text.push_str(&self.variable()?),
                '"' | '\'' if end == '}' => return Err(Error::Unsupported("a quote in `${`".to_owned())),
                '`' => return Err(Error::Unsupported("a backquote".to_owned())),
                '\\' => {
                    let escaped = self.input.next_if(|(_, next)| "$`\"\\".contains(*next));
                    text.push(escaped.map_or('\\', |(_, next)| next));
                }
                character => text.push(character),
            }
        }
    }

    /// Reads what follows a `$`, and returns its value.
    fn variable(&mut self) -> Result<String, Error> {
        let has_braces = self.skip('{');
        let name = self.name();
        if name.is_empty() {
            return match self.input.peek() {
                None | Some((_, ' ' | '"')) if !has_braces => Ok("$".to_owned()),
                _ => Err(Error::Unsupported("a `$` that is not followed by a name".to_owned())),
            };
        }
        let inherited = || self.environment.iter().find(|(other, _)| *other == name).map(|(_, value)| value);
        let value = self.shell_variables.get(&name).or(self.exported.get(&name)).or_else(inherited).cloned();
        self.expanded_bytes += value.as_ref().map_or(0, String::len);
        if self.expanded_bytes > EXPANDED_BYTES_MAX {
            return Err(Error::TooLarge);
        }
        if !has_braces || self.skip('}') {
            // Heroku always sets this variable, so commands rely on it.
            let default = if name == "WEB_CONCURRENCY" { "1" } else { "" };
            return Ok(value.unwrap_or_else(|| default.to_owned()));
        }

        let replaces_empty = self.skip(':');
        if !self.skip('-') {
            return Err(Error::Unsupported(format!("this expansion of `${{{name}`")));
        }
        let default = self.expanded_until('}')?;
        Ok(value.filter(|value| !(replaces_empty && value.is_empty())).unwrap_or(default))
    }

    /// Reads a variable's name, which is empty if there is none.
    fn name(&mut self) -> String {
        let mut name = String::new();
        while let Some((_, character)) = self.input.next_if(|(_, next)| {
            next.is_ascii_alphabetic() || *next == '_' || (next.is_ascii_digit() && !name.is_empty())
        }) {
            name.push(character);
        }
        name
    }

    fn skip(&mut self, expected: char) -> bool {
        self.input.next_if(|(_, next)| *next == expected).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(command: &str) -> Result<String, Error> {
        let environment = [("PORT", "80"), ("FLAGS", "-a  -b"), ("EMPTY", "")];
        let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mut text = String::new();
        for step in parse(command, &environment)? {
            text += if step.needs_success { " && " } else { " ; " };
            text.extend(step.directory.map(|directory| format!("({directory}) ")));
            text.extend(step.variables.iter().map(|(name, value)| format!("[{name}={value}] ")));
            text += &step.args.join("|");
        }
        Ok(text.trim_start_matches(" ; ").to_owned())
    }

    #[test]
    fn expands_commands_as_a_shell_does() {
        for (command, expected) in [
            ("app --bind 0.0.0.0:$PORT # comment", "app|--bind|0.0.0.0:80"),
            ("app ${PORT}x ${UNSET:-1} ${EMPTY:-2} ${EMPTY-3} ${UNSET:-$PORT}", "app|80x|1|2|80"),
            (r#"app $FLAGS "$FLAGS" $EMPTY "" '$PORT' \$PORT a#b"#, "app|-a|-b|-a  -b||$PORT|$PORT|a#b"),
            (r#"app 'shop:create("a")' "a\"b\n""#, r#"app|shop:create("a")|a"b\n"#),
            ("app -w $WEB_CONCURRENCY ${WEB_CONCURRENCY:-4}", "app|-w|1|4"),
            ("one; two && three;", "one ; two && three"),
            ("one &&\n  two \\\n -x\nthree", "one && two|-x ; three"),
            ("A=$FLAGS one B=2; two", "[A=-a  -b] one|B=2 ; two"),
            ("A=1; PORT=81; export B=2; one $A", "[B=2] [PORT=81] one|1"),
            ("A=1; export A; exec one", "[A=1] one"),
            ("cd src && one && cd web && two; cd /x; three", "(src) one && (src/web) two ; (/x) three"),
        ] {
            assert_eq!(describe(command).as_deref(), Ok(expected), "{command}");
        }
        assert_eq!(parse("one; A=1 exec two", &[]).unwrap()[1].offset, 14);
        assert_eq!(parse("A=1 one 'a b'; two", &[]).unwrap()[0].words, [0..3, 4..7, 8..13]);
    }

    #[test]
    fn rejects_what_needs_a_shell() {
        let unsupported =
            ["a | b", "a || b", "a & b", "a > log", "a $(b)", "a `b`", "a \"`b`\"", "a ${A%b}", "a $1"];
        for command in unsupported.into_iter().chain(["if a; then b; fi", "a ${A:-${B}}", "cd; a"]) {
            assert!(matches!(describe(command), Err(Error::Unsupported(_))), "{command}");
        }
        for command in ["", "A=1", "a &&", "&& a", "$EMPTY"] {
            assert_eq!(describe(command), Err(Error::Empty), "{command}");
        }
        assert_eq!(describe("a 'b"), Err(Error::Unclosed('\'')));
    }

    #[test]
    fn bounds_the_expansion() {
        let doubling = format!("A=1; {}app", "A=$A$A; ".repeat(40));
        for command in [doubling, "a;".repeat(STEPS_MAX + 1), "a".repeat(BYTES_MAX + 1)] {
            assert_eq!(describe(&command), Err(Error::TooLarge));
        }
    }
}
