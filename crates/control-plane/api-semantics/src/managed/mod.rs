//! Field management: which manager owns which fields of an object, for every write.
//!
//! `metadata.managedFields` has an entry per manager, operation, version and subresource with the set of
//! paths that it owns. [`update`] maintains it for creates, updates and patches; [`apply`] is server-side
//! apply (KEP-555), which relies on it; [`update_scale`] and [`apply_scale`] do the same for the `scale`
//! subresource. The schema decides how values merge (list types, map keys, atomic and granular maps);
//! built-in kinds and custom resources share the code. An entry stays in the version that its manager wrote,
//! so a write is diffed in each of those versions.
//!
//! Fields are tracked after decoding and defaulting, and before admission and the kind's strategy. Fields set
//! by those two have no owner.

mod apply;
mod atomics;
mod changes;
mod check;
mod compare;
mod conflict;
mod element;
mod entries;
mod last_applied;
mod merge;
mod owned;
mod prune;
mod reset;
mod scale;
mod set;
mod shape;
mod text;
mod update;

pub use apply::{apply, check_applied, conversion_failure};
pub use atomics::atomic_paths;
pub use entries::{EntryError, check_entries};
pub use reset::ResetFields;
pub use scale::{apply_scale, update_scale};
pub use text::{format_fields_v1, parse_fields_v1, parse_stored};
pub use update::{Writer, equal_ignoring_times, update};

#[cfg(test)]
mod tests;
