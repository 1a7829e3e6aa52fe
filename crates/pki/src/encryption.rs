//! The keys of encryption at rest, in the form that kube-apiserver reads them
//! (`apiserver.config.k8s.io/v1 EncryptionConfiguration`). It is written as JSON, which is YAML too.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::Error;

/// Maximum number of keys retained for decryption. The oldest are dropped.
const KEYS_MAX: usize = 10;
/// The JSON pointer to the key list.
const KEYS: &str = "/resources/0/providers/0/aesgcm/keys";

/// A configuration with one new key, for Secrets.
pub(crate) fn new() -> String {
    let configuration = json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "EncryptionConfiguration",
        "resources": [{
            "resources": ["secrets"],
            "providers": [{ "aesgcm": { "keys": [key(1)] } }, { "identity": {} }],
        }],
    });
    format!("{configuration:#}\n")
}

fn key(number: usize) -> Value {
    json!({ "name": format!("key{number}"), "secret": STANDARD.encode(rand::random::<[u8; 32]>()) })
}

/// Returns the configuration with a new key prepended.
pub(crate) fn with_new_key(text: &str) -> Result<String, Error> {
    let unknown = || Error::Pem { what: "key of ours in encryption.yaml; rotate it by hand" };
    let mut configuration: Value = serde_json::from_str(text).map_err(|_| unknown())?;
    let keys = configuration.pointer_mut(KEYS).and_then(Value::as_array_mut).ok_or_else(unknown)?;
    let newest =
        keys.first().and_then(|key| key["name"].as_str()?.strip_prefix("key")?.parse::<usize>().ok());
    keys.insert(0, key(newest.unwrap_or(keys.len()) + 1));
    keys.truncate(KEYS_MAX);
    Ok(format!("{configuration:#}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_key_comes_in_front() {
        let keys = |text: &str| -> Vec<Value> {
            serde_json::from_str::<Value>(text).unwrap().pointer(KEYS).unwrap().as_array().unwrap().clone()
        };
        let first = new();
        let second = with_new_key(&first).unwrap();
        assert_eq!(keys(&second)[0]["name"], "key2");
        assert_eq!(keys(&second)[1], keys(&first)[0]);
        let many = (0..20).fold(second, |text, _| with_new_key(&text).unwrap());
        assert_eq!((keys(&many).len(), &keys(&many)[0]["name"]), (KEYS_MAX, &json!("key22")));
        assert!(with_new_key("kind: EncryptionConfiguration").is_err());
    }
}
