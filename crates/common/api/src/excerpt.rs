//! Size limits for the text of errors, which often quote their input.
//!
//! [`Status`](crate::Status), [`FieldError`](crate::FieldError) and [`FieldPath`](crate::FieldPath) apply them, so that
//! validation code can quote values freely. Ordinary mistakes stay below them, and get kube-apiserver's exact messages.

use std::borrow::Cow;

/// Maximum size of a quoted name, map key or field path.
pub const NAME_BYTES_MAX: usize = 2 << 10;
/// Maximum size of a quoted string value.
pub const VALUE_BYTES_MAX: usize = 4 << 10;
/// Maximum size of one cause's message, which may show a whole pod template.
pub const CAUSE_BYTES_MAX: usize = 16 << 10;
/// Maximum size of a status message.
pub const MESSAGE_BYTES_MAX: usize = 32 << 10;
/// A status lists no further causes once they have this total size.
pub const CAUSES_BYTES_MAX: usize = 256 << 10;
/// A status lists at most this many causes.
pub const CAUSES_MAX: usize = 2_000;

/// Space for the note that replaces the omitted text.
const NOTE_BYTES_MAX: usize = 48;

/// Omits the middle of a text that is longer than `bytes_max`, since an error has its subject at the start and its
/// explanation at the end. The time does not depend on the length of the text.
pub fn shorten<'a>(text: impl Into<Cow<'a, str>>, bytes_max: usize) -> Cow<'a, str> {
    let text = text.into();
    if text.len() <= bytes_max {
        return text;
    }

    let kept = bytes_max.saturating_sub(NOTE_BYTES_MAX) / 2;
    let start = text.floor_char_boundary(kept);
    let end = text.ceil_char_boundary(text.len() - kept);
    Cow::Owned(format!("{}...({} bytes omitted)...{}", &text[..start], end - start, &text[end..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_both_ends_within_the_limit() {
        assert_eq!(shorten("a".repeat(60), 60), "a".repeat(60));
        assert_eq!(
            shorten(format!("start {} end", "x".repeat(90)), 60),
            "start ...(88 bytes omitted)...xx end"
        );

        for limit in 60..70 {
            let short = shorten("\u{20ac}".repeat(1_000), limit);
            assert!(short.len() <= limit, "{short}");
        }
    }
}
