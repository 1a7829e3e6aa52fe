//! What is served: the index of resources, built-in and custom, and the forms that their objects have.
//!
//! | concern | module |
//! |---|---|
//! | every resource in every version | [`index`] |
//! | one of them | [`row`] |
//! | schemas | [`schema`] |
//! | the forms of an object | [`forms`] |
//! | what conversions between versions have made | [`version`] |
//! | what only custom resources have | [`custom`] |
//! | reads for decisions about other objects | [`lister`] |
//! | what selectors look at | [`selectable`], [`outline`], [`recent`] |
//! | refusals that name a resource | [`failure`] |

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
pub(crate) use index::StoredKind;
pub(crate) use lister::Lister;
pub use row::ResourceRow;
pub(crate) use row::SCALE;
pub(crate) use selectable::SelectableFields;
