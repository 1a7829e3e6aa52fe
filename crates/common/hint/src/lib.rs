//! Hints: remedies that accompany an error or a warning. This crate does no I/O.
//!
//! Hints are links in an error's source chain, so they survive context, boxing and `#[error(transparent)]`, and
//! the code that prints them needs no list of error types.
//!
//! - A `thiserror` type holds [`Hints`] in a `#[source]` field.
//! - An `anyhow` error gets them from [`WithHint::hint`].
//! - A warning, or an error that is sent as text, is a [`Message`].
//! - A reference to the documentation is a [`DocPage`].
//!
//! [`causes`] and [`hints`] separate a chain into its two parts. anyhow's `{:#}` prints both on one line, with the
//! hints at the end.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod doc_page;
mod message;

use std::error::Error;
use std::fmt;
use std::iter::successors;

pub use doc_page::DocPage;
pub use message::Message;

/// One or more remedies, such as `pass --force`. As the source of an error, it ends the chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hints(Vec<String>);

impl From<&str> for Hints {
    fn from(hint: &str) -> Self {
        Self(vec![hint.to_owned()])
    }
}

impl From<String> for Hints {
    fn from(hint: String) -> Self {
        Self(vec![hint])
    }
}

impl<T: Into<String>, const N: usize> From<[T; N]> for Hints {
    fn from(hints: [T; N]) -> Self {
        Self(hints.into_iter().map(Into::into).collect())
    }
}

impl From<Vec<String>> for Hints {
    fn from(hints: Vec<String>) -> Self {
        Self(hints)
    }
}

impl fmt::Display for Hints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        message::write_line(f, "", &self.0)
    }
}

impl Error for Hints {}

/// Adds hints to an `anyhow` error or result.
pub trait WithHint {
    /// Adds `hints` without changing the error's message.
    ///
    /// The error can no longer be downcast. If callers need its type, add context first, and find it in [`causes`].
    #[must_use]
    fn hint(self, hints: impl Into<Hints>) -> Self;
}

impl WithHint for anyhow::Error {
    fn hint(self, hints: impl Into<Hints>) -> Self {
        attach(self, hints.into())
    }
}

impl<T> WithHint for anyhow::Result<T> {
    fn hint(self, hints: impl Into<Hints>) -> Self {
        self.map_err(|error| error.hint(hints))
    }
}

/// Returns an error and its causes, outermost first, without hints.
pub fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    links(error).filter(|link| as_hints(*link).is_none())
}

/// Returns the distinct hints of an error and its causes, outermost first.
#[must_use]
pub fn hints(error: &(dyn Error + 'static)) -> Vec<String> {
    let mut distinct = Vec::new();
    for hint in links(error).filter_map(as_hints).flat_map(|hints| &hints.0) {
        if !distinct.contains(hint) {
            distinct.push(hint.clone());
        }
    }
    distinct
}

fn links<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    successors(Some(error), |&link| match link.downcast_ref::<Attachment>() {
        Some(attachment) => attachment.error.chain().nth(1),
        None => link.source(),
    })
}

fn as_hints<'a>(link: &'a (dyn Error + 'static)) -> Option<&'a Hints> {
    link.downcast_ref::<Hints>()
        .or_else(|| link.downcast_ref::<Attachment>().map(|attachment| &attachment.hints))
}

fn attach(error: anyhow::Error, hints: Hints) -> anyhow::Error {
    anyhow::Error::new(Hinted(Attachment { error, hints }))
}

/// Shows the message of an error that has hints. They are in its source, because boxes and transparent wrappers
/// hide the type of the outermost error.
#[derive(Debug)]
struct Hinted(Attachment);

impl fmt::Display for Hinted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.error)
    }
}

impl Error for Hinted {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&self.0)
    }
}

/// The hints of `error`. It has no source and prints the error's causes itself, so that the hints come last when
/// a chain is printed on one line.
#[derive(Debug)]
struct Attachment {
    error: anyhow::Error,
    hints: Hints,
}

impl fmt::Display for Attachment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&Message::from_error(self), f)
    }
}

impl Error for Attachment {}

#[cfg(test)]
mod tests {
    use std::io;

    use anyhow::anyhow;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    enum LibraryError {
        #[error("a is locked")]
        Locked(#[source] Hints),
        #[error(transparent)]
        Other(Box<dyn Error + Send + Sync>),
    }

    fn locked() -> anyhow::Error {
        LibraryError::Locked("unlock it".into()).into()
    }

    #[test]
    fn hints_survive_wrapping() {
        let sources: [fn() -> anyhow::Error; 2] = [locked, || anyhow!("a is locked").hint("unlock it")];
        let wrappers: [fn(anyhow::Error) -> anyhow::Error; 4] = [
            |error| error,
            |error| anyhow::Error::from_boxed(error.into()),
            |error| LibraryError::Other(error.into()).into(),
            |error| io::Error::other(error).into(),
        ];
        for source in sources {
            for wrap in wrappers {
                assert_eq!(
                    Message::from_error(&*wrap(source())),
                    Message::new("a is locked").hint("unlock it")
                );
                let error = wrap(source()).context("failed to start");
                assert_eq!(
                    Message::from_error(&*error).lines(),
                    "failed to start: a is locked\nhint: unlock it"
                );
                assert_eq!(format!("{error:#}"), "failed to start: a is locked: hint: unlock it");
            }
        }
    }

    #[test]
    fn distinct_hints_follow_all_causes() {
        let error = locked().context("failed to open a").hint(["retry", "wait"]);
        let error = error.context("failed to start").hint("retry");
        assert_eq!(error.to_string(), "failed to start");
        assert_eq!(
            format!("{error:#}"),
            "failed to start: failed to open a: a is locked; hint: retry; hint: wait; hint: unlock it"
        );
        assert!(causes(&*error).last().unwrap().is::<LibraryError>());
    }

    #[test]
    fn hints_are_recovered_from_text() {
        let with_cause = locked().context("failed to open a").hint("retry; then see: docs");
        for error in [anyhow!("a\nb"), locked(), with_cause] {
            let message = Message::from_error(&*error);
            for text in [format!("{error:#}"), message.to_string(), message.lines()] {
                assert_eq!(Message::parse(&text), message, "{text}");
                assert_eq!(Message::from_error(&*Message::parse(&text).into_error()), message, "{text}");
            }
        }
    }
}
