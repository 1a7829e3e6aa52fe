//! Casts between the resource types of wasmtime-wasi's bindings and our own table entries.
//!
//! The bindings use wasmtime-wasi's own socket and file types, which cannot be constructed outside that
//! crate. A handle is only a table index with a type tag, so we store our own types at those indices.

use wasmtime::component::Resource;

/// Casts a handle to a borrowed handle of its table entry's real type.
pub(crate) fn retag<From: 'static, To: 'static>(handle: &Resource<From>) -> Resource<To> {
    Resource::new_borrow(handle.rep())
}

/// Casts to an owned handle, to pass an entry to the guest or to delete it from the table.
pub(crate) fn retag_owned<From: 'static, To: 'static>(handle: &Resource<From>) -> Resource<To> {
    Resource::new_own(handle.rep())
}
