//! Key-value stores.

mod store;

use serde::Deserialize;

pub use store::{Error, KeyPage, Store, add_to_counter};

/// A `[key_value_store.NAME]` table.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum StoreConfig {
    Redis { url: String },
}

#[derive(Default)]
pub(crate) struct Stores {}
