//! The text forms of a message with hints. No other module writes or parses them.

use std::error::Error;
use std::fmt;

use crate::{Hints, attach, causes};

/// What precedes a hint on a separate line.
const LINE_PREFIX: &str = "\nhint: ";
/// What precedes a hint on the message's line.
const INLINE_PREFIX: &str = "; hint: ";
/// What precedes the first hint if anyhow's `{:#}` prints it directly after the last cause.
const CHAIN_PREFIX: &str = ": hint: ";

/// A warning, or an error reduced to text. It is displayed on one line, for logs and API errors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// What happened.
    pub text: String,
    /// The remedies, if any.
    pub hints: Vec<String>,
}

impl Message {
    /// Creates a message without hints.
    #[must_use]
    pub fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), hints: Vec::new() }
    }

    /// Appends hints.
    #[must_use]
    pub fn hint(mut self, hints: impl Into<Hints>) -> Self {
        let hints: Hints = hints.into();
        self.hints.extend(hints.0);
        self
    }

    /// Joins an error and its causes, and collects their hints.
    #[must_use]
    pub fn from_error(error: &(dyn Error + 'static)) -> Self {
        let mut texts: Vec<String> = causes(error).map(ToString::to_string).collect();
        // Some errors print their source themselves.
        texts.dedup_by(|cause, outer| outer.ends_with(cause.as_str()));
        Self { text: texts.join(": "), hints: crate::hints(error) }
    }

    /// Recovers the hints of an error that another Coracle process has printed, in any of the text forms.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let text = text.trim_end().replace(INLINE_PREFIX, LINE_PREFIX).replace(CHAIN_PREFIX, LINE_PREFIX);
        let mut parts = text.split(LINE_PREFIX).map(str::to_owned);
        Self { text: parts.next().unwrap_or_default(), hints: parts.collect() }
    }

    /// Converts the message to an error with the same hints.
    #[must_use]
    pub fn into_error(self) -> anyhow::Error {
        let error = anyhow::Error::msg(self.text);
        if self.hints.is_empty() { error } else { attach(error, Hints(self.hints)) }
    }

    /// Formats the message for people, with each hint on its own line.
    #[must_use]
    pub fn lines(&self) -> String {
        self.hints.iter().fold(self.text.clone(), |text, hint| text + LINE_PREFIX + hint.as_str())
    }
}

impl<T: Into<String>> From<T> for Message {
    fn from(text: T) -> Self {
        Self::new(text)
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_line(f, &self.text, &self.hints)
    }
}

pub(crate) fn write_line(f: &mut fmt::Formatter<'_>, text: &str, hints: &[String]) -> fmt::Result {
    f.write_str(text)?;
    for (index, hint) in hints.iter().enumerate() {
        let prefix = if index == 0 && text.is_empty() { "hint: " } else { INLINE_PREFIX };
        write!(f, "{prefix}{hint}")?;
    }
    Ok(())
}
