//! Storage's interface to a kind: its key prefix and its decoder.

use coracle_store::KeyValue;

use crate::storage::cache::SelectionAttributes;
use crate::storage::envelope::{EnvelopeError, Stored};

/// The objects of one kind, as storage sees them.
pub(crate) trait Codec: Send + Sync + 'static {
    /// `<group>/<plural>`: the kind's name among the caches, see [`crate::storage::key::split`].
    fn path(&self) -> &str;

    /// The kind's key prefix.
    fn prefix(&self) -> &str;

    /// Decodes a stored value into the object, upgraded to the current schema, and its selection attributes.
    ///
    /// # Errors
    /// [`EnvelopeError`] when it cannot be read.
    fn decode(&self, kv: &KeyValue) -> Result<(Stored, SelectionAttributes), EnvelopeError>;
}
