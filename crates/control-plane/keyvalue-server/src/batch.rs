//! Applies an application's writes to the values that they affect, and accounts for their size. This does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use coracle_hint::Message;
use coracle_keyvalue_protocol::{Operation, Response, Swap, add_to_counter};
use http::StatusCode;

use super::Failure;

/// What a key costs the datastore besides its name and value, in bytes.
pub(crate) const ENTRY_BYTES: u64 = 128;
/// What an application with any data counts as besides that data, in bytes. It bounds the number of applications.
const APPLICATION_BYTES: u64 = 64 << 10;

/// Writes that are committed together.
pub(crate) struct Batch {
    values: BTreeMap<Bytes, Bytes>,
    changed: BTreeSet<Bytes>,
    /// The size of all the application's keys and values.
    data_bytes: u64,
}

impl Batch {
    /// `values` has those of the affected keys that exist, and `bytes` is the application's usage.
    pub(crate) fn new(values: BTreeMap<Bytes, Bytes>, bytes: u64) -> Self {
        Self { values, changed: BTreeSet::new(), data_bytes: bytes.saturating_sub(APPLICATION_BYTES) }
    }

    /// The application's usage after the writes so far.
    pub(crate) fn bytes(&self) -> u64 {
        usage(self.data_bytes)
    }

    /// The size of the values that it holds, in bytes.
    pub(crate) fn value_bytes(&self) -> u64 {
        self.values.values().map(|value| value.len() as u64).sum()
    }

    /// The changed keys, with `None` for deleted ones.
    pub(crate) fn changes(&self) -> impl Iterator<Item = (Bytes, Option<Bytes>)> {
        self.changed.iter().map(|key| (key.clone(), self.values.get(key).cloned()))
    }

    /// Applies a write, unless it would increase the usage beyond `bytes_max`.
    pub(crate) fn apply(
        &mut self,
        key: &Bytes,
        operation: &Operation,
        bytes_max: u64,
    ) -> Result<Response, Failure> {
        let current = self.values.get(key);
        let mut response = Response::default();
        let value = match operation {
            Operation::Set(value) => Some(value.clone()),
            Operation::Delete(()) if current.is_some() => None,
            Operation::Increment(delta) => {
                let sum = add_to_counter(current.map(|value| &value[..]), *delta);
                response.sum = sum.map_err(|error| (StatusCode::UNPROCESSABLE_ENTITY, error.to_string()))?;
                Some(response.sum.to_string().into())
            }
            Operation::Swap(Swap { expected, value }) if expected.as_ref() == current => {
                response.is_true = true;
                Some(value.clone())
            }
            _ => return Ok(response),
        };
        let size =
            |value: Option<&Bytes>| value.map_or(0, |value| ENTRY_BYTES + (key.len() + value.len()) as u64);
        let data_bytes = self.data_bytes.saturating_sub(size(current)) + size(value.as_ref());
        if usage(data_bytes) > bytes_max.max(self.bytes()) {
            let message = Message::new("the key-value store has reached its size quota")
                .hint("delete keys, or use Redis for this store");
            return Err((StatusCode::INSUFFICIENT_STORAGE, message.to_string()));
        }
        match value {
            Some(value) => self.values.insert(key.clone(), value),
            None => self.values.remove(key),
        };
        self.changed.insert(key.clone());
        self.data_bytes = data_bytes;
        Ok(response)
    }
}

fn usage(data_bytes: u64) -> u64 {
    if data_bytes == 0 { 0 } else { APPLICATION_BYTES + data_bytes }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: Bytes = Bytes::from_static(b"k");

    fn swap(expected: Option<&'static str>, value: &'static str) -> Operation {
        Operation::Swap(Swap { expected: expected.map(Bytes::from), value: value.into() })
    }

    #[test]
    fn writes_see_earlier_writes() {
        let mut batch = Batch::new(BTreeMap::new(), 0);
        let mut apply = |operation| batch.apply(&KEY, &operation, u64::MAX);
        assert!(!apply(swap(Some(""), "1")).unwrap().is_true);
        assert!(apply(swap(None, "1")).unwrap().is_true);
        assert!(!apply(swap(None, "7")).unwrap().is_true);
        assert_eq!(apply(Operation::Increment(41)).unwrap().sum, 42);
        assert!(apply(Operation::Increment(i64::MAX)).is_err());
        assert!(apply(swap(Some("42"), "text")).unwrap().is_true);
        assert!(apply(Operation::Increment(1)).is_err());
        assert_eq!(batch.changes().collect::<Vec<_>>(), [(KEY, Some("text".into()))]);
        assert_eq!(batch.bytes(), APPLICATION_BYTES + ENTRY_BYTES + 5);
    }

    // Threat model: Key-value data in the store; Key-value isolation
    #[test]
    fn full_store_can_shrink_but_not_grow() {
        let mut batch = Batch::new([(KEY, "large".into())].into(), APPLICATION_BYTES + ENTRY_BYTES + 6);
        assert_eq!(batch.apply(&KEY, &Operation::Set("larger".into()), 0).unwrap_err().0, 507);
        assert_eq!(batch.changes().count(), 0);
        batch.apply(&KEY, &Operation::Set("tiny".into()), 0).unwrap();
        batch.apply(&KEY, &Operation::Delete(()), 0).unwrap();
        assert_eq!((batch.bytes(), batch.changes().collect::<Vec<_>>()), (0, vec![(KEY, None)]));
    }
}
