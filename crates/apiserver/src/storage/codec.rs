//! What storage must know of a kind: nothing but its keys and how a stored value is read.

use coracle_store::KeyValue;

use crate::storage::cache::SelectionAttributes;
use crate::storage::envelope::{EnvelopeError, Stored};

/// The objects of one kind, as storage sees them.
pub(crate) trait Codec: Send + Sync + 'static {
    /// `<group>/<plural>`: the kind's name among the caches, see [`crate::storage::key::split`].
    fn path(&self) -> &str;

    /// What the keys of its objects begin with.
    fn prefix(&self) -> &str;

    /// Reads a value of the store: the object in today's form, and what selectors look at.
    ///
    /// # Errors
    /// [`EnvelopeError`] when it cannot be read.
    fn decode(&self, kv: &KeyValue) -> Result<(Stored, SelectionAttributes), EnvelopeError>;
}
