//! `authentication.k8s.io/v1 TokenRequest`.

use serde_json::{Value, json};

use super::Kind;
use crate::view::object_mut;

/// The default token lifetime, in seconds.
const EXPIRATION_S: i64 = 3600;

/// `authentication.k8s.io/v1 TokenRequest`.
pub(super) struct TokenRequest;

impl Kind for TokenRequest {
    fn default(&self, object: &mut Value) {
        let Some(spec) = object_mut(object, "spec") else { return };
        let seconds = spec.entry("expirationSeconds").or_insert(Value::Null);
        if seconds.is_null() {
            *seconds = json!(EXPIRATION_S);
        }
    }
}
