//! Bounds the work that one API object can cause.
//!
//! An object is at most a few megabytes, but the product of two of its lists, or of a list and the cluster's
//! pods, is not. Code that computes such a product charges it to a [`WorkLimit`] before doing the work.

use std::io;

use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};

/// The memory that a decoded JSON object takes beyond its text, in bytes. Kubernetes structs have many
/// optional fields.
const OBJECT_BYTES: usize = 256;
/// The same for a field, a map entry or a list item.
const MEMBER_BYTES: usize = 32;

/// The work that an object may still cause, in a unit that its user defines.
#[derive(Debug, Clone)]
pub struct WorkLimit {
    /// `None` once the limit was exceeded.
    remaining: Option<usize>,
}

impl WorkLimit {
    /// A limit of `units`.
    #[must_use]
    pub const fn new(units: usize) -> Self {
        Self { remaining: Some(units) }
    }

    /// Charges `units`, and returns whether the work may be done. After one refusal, all work is refused.
    #[must_use]
    pub fn charge(&mut self, units: usize) -> bool {
        self.remaining = self.remaining.and_then(|remaining| remaining.checked_sub(units));
        self.remaining.is_some()
    }

    /// Whether any work was refused.
    #[must_use]
    pub fn is_exceeded(&self) -> bool {
        self.remaining.is_none()
    }
}

/// Estimates the memory that a copy of `value` takes, in bytes. It takes linear time and does not allocate.
#[must_use]
pub fn decoded_size(value: &impl Serialize) -> usize {
    let mut counter = ByteCounter(0);
    let written = value.serialize(&mut Serializer::with_formatter(&mut counter, Padded));
    written.map_or(usize::MAX, |()| counter.0)
}

struct ByteCounter(usize);

impl io::Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 = self.0.saturating_add(bytes.len());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes padding in place of punctuation.
struct Padded;

impl Formatter for Padded {
    fn begin_object<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        writer.write_all(&[0; OBJECT_BYTES])
    }

    fn begin_object_key<W: ?Sized + io::Write>(&mut self, writer: &mut W, _: bool) -> io::Result<()> {
        writer.write_all(&[0; MEMBER_BYTES])
    }

    fn begin_array_value<W: ?Sized + io::Write>(&mut self, writer: &mut W, _: bool) -> io::Result<()> {
        writer.write_all(&[0; MEMBER_BYTES])
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn refuses_all_work_once_exceeded() {
        let mut limit = WorkLimit::new(10);
        assert!(limit.charge(6) && !limit.is_exceeded());
        assert!(!limit.charge(5) && !limit.charge(0) && limit.is_exceeded());
    }

    #[test]
    fn small_objects_count_for_more_than_their_text() {
        assert_eq!(decoded_size(&"abc"), 5);
        assert!(decoded_size(&json!([{}, {}])) > 2 * OBJECT_BYTES);
    }
}
