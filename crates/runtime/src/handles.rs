//! Handles of guests whose type in wasmtime-wasi's bindings is not what they lead to here.
//!
//! The bindings' resource types are tags of wasmtime-wasi's own sockets and files, which cannot be made
//! outside of it. A handle is only a number with such a tag, so entries of other types are kept in the
//! table under those numbers.

use wasmtime::component::Resource;

/// The same handle under the type that its entry in the table really has.
pub(crate) fn retag<From: 'static, To: 'static>(handle: &Resource<From>) -> Resource<To> {
    Resource::new_borrow(handle.rep())
}

/// Hands an entry to the guest under the bindings' type, or takes it back.
pub(crate) fn retag_owned<From: 'static, To: 'static>(handle: &Resource<From>) -> Resource<To> {
    Resource::new_own(handle.rep())
}
