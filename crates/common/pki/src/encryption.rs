//! The keys of encryption at rest, in the form that kube-apiserver reads them
//! (`apiserver.config.k8s.io/v1 EncryptionConfiguration`). It is written as JSON, which is YAML too.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

/// A configuration with one new key, for Secrets.
pub(crate) fn new() -> String {
    let key = json!({ "name": "key1", "secret": STANDARD.encode(rand::random::<[u8; 32]>()) });
    let configuration = json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "EncryptionConfiguration",
        "resources": [{
            "resources": ["secrets"],
            "providers": [{ "aesgcm": { "keys": [key] } }, { "identity": {} }],
        }],
    });
    format!("{configuration:#}\n")
}
