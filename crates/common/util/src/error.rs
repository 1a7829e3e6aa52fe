//! Messages of nested errors.

/// The innermost error's message, which is the most specific.
#[must_use]
pub fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.last().unwrap_or(error).to_string()
}
