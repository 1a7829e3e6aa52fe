//! The index of served resources, built-in and custom, and conversion between the forms of their objects.
//!
//! | concern | module |
//! |---|---|
//! | every resource in every version | [`index`] |
//! | one resource in one version | [`row`] |
//! | schemas | [`schema`] |
//! | the served and internal forms of an object | [`forms`] |
//! | cached version conversion | [`version`] |
//! | CRD-specific settings | [`custom`] |
//! | internal lookups | [`lister`] |
//! | selectable fields | [`selectable`], [`outline`], [`recent`] |
//! | error statuses | [`failure`] |

pub(crate) mod custom;
pub(crate) mod failure;
mod forms;
mod index;
mod lister;
mod outline;
mod recent;
mod row;
pub(crate) mod schema;
mod selectable;
mod version;

pub(crate) use custom::{CrdInfo, ScalePaths};
pub(crate) use forms::{InternalObject, ServedObject};
pub use index::ResourceIndex;
pub(crate) use index::{NODE_NAME_FIELD, StoredKind};
pub(crate) use lister::Lister;
pub use row::ResourceRow;
pub(crate) use selectable::SelectableFields;
