//! API semantics: operations on objects as JSON values, from request decoding to table output.
//!
//! One engine over one schema model ([`coracle_api::schema`]): built-in kinds and custom resources are
//! decoded, pruned, defaulted, converted and patched by the same code. What a schema cannot express is in one
//! file per kind under [`kinds`]. All functions are pure: no I/O, no clock, no randomness.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod cel;
mod check;
pub mod convert;
pub mod custom;
pub mod decode;
pub mod defaults;
#[cfg(test)]
mod differential_tests;
mod duration;
pub mod emulation;
mod fit;
mod formats;
pub mod jsonpath;
pub mod kinds;
pub mod managed;
mod metadata;
pub mod paging;
pub mod partial;
pub mod patch;
pub mod pattern;
pub mod protobuf;
pub mod quote;
pub mod table;
pub mod type_checking;

pub use fit::{go_json_type, go_type};
mod url;
mod view;
