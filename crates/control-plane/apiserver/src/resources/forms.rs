//! The forms that an object has between a client and the store.
//!
//! | form | who sees it |
//! |---|---|
//! | [`ServedObject`] | clients, in the requested version |
//! | [`InternalObject`] | the server: defaults, admission and rules |
//! | [`Stored`](crate::storage::Stored) | the store |
//!
//! [`ResourceRow`](crate::resources::ResourceRow) converts between them. For most resources they are
//! identical. The internal form of a built-in resource is its storage version; that of a custom resource is
//! the served version, since each version has its own schema and defaults.

use std::borrow::Cow;
use std::ops::{Deref, DerefMut};

use serde_json::Value;

/// An object as clients of one version read and write it.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ServedObject(pub(crate) Value);

/// An object in the form used for defaulting, admission and validation.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct InternalObject(pub(crate) Value);

/// A read-only served object, borrowed if no conversion was needed.
pub(crate) struct ServedView<'a>(pub(super) Cow<'a, Value>);

impl Deref for ServedObject {
    type Target = Value;

    fn deref(&self) -> &Value {
        &self.0
    }
}

impl DerefMut for ServedObject {
    fn deref_mut(&mut self) -> &mut Value {
        &mut self.0
    }
}

impl Deref for InternalObject {
    type Target = Value;

    fn deref(&self) -> &Value {
        &self.0
    }
}

impl DerefMut for InternalObject {
    fn deref_mut(&mut self) -> &mut Value {
        &mut self.0
    }
}

impl Deref for ServedView<'_> {
    type Target = Value;

    fn deref(&self) -> &Value {
        &self.0
    }
}
