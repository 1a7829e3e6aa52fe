//! The names of images and of their contents, for crates that neither store nor pull images.
//!
//! `coracle-images` re-exports these types, because its interface consists of them.

pub mod builtin;
mod digest;
mod reference;

pub use digest::{Digest, Hasher, InvalidDigest};
pub use reference::{CLUSTER_REGISTRY, InvalidReference, Reference};
