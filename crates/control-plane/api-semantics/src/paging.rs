//! Continue tokens for paginated lists.
//!
//! A token is base64 of a small JSON object, opaque to clients and of bounded size. It carries the first
//! page's revision, so all pages come from one snapshot. Once that revision is compacted, the response is 410
//! with a token that continues at the latest revision; later pages then use that one.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use coracle_api::Status;
use serde::{Deserialize, Serialize};

/// Maximum token length: enough for the longest namespace and name, with a margin.
const TOKEN_BYTES_MAX: usize = 4 * 1024;
/// The value of a token's `v` field.
const TOKEN_VERSION: &str = "meta.k8s.io/v1";

/// The position at which a paginated list continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Continue {
    /// The revision to read at; `None` for the latest, after the original one was compacted.
    pub revision: Option<i64>,
    /// The key suffix at which the page starts, inclusive.
    pub start: String,
}

#[derive(Serialize, Deserialize)]
struct Token {
    v: String,
    rv: i64,
    start: String,
}

impl Continue {
    /// Continues after the key suffix `tail`, at `revision`.
    pub fn after(revision: i64, tail: &str) -> Self {
        Self { revision: Some(revision), start: format!("{tail}\0") }
    }

    /// Encodes the position as a token.
    pub fn encode(&self) -> String {
        let token =
            Token { v: TOKEN_VERSION.to_owned(), rv: self.revision.unwrap_or(-1), start: self.start.clone() };
        URL_SAFE_NO_PAD.encode(serde_json::to_vec(&token).unwrap_or_default())
    }

    /// Reads a token.
    ///
    /// # Errors
    /// 400 if the token is invalid.
    pub fn decode(text: &str) -> Result<Self, Status> {
        let bad = |reason: &str| {
            Status::bad_request(format!("invalid continue token: continue key is not valid: {reason}"))
        };
        if text.len() > TOKEN_BYTES_MAX {
            return Err(bad("token is too long"));
        }
        let bytes = URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).map_err(|e| bad(&e.to_string()))?;
        let token: Token = serde_json::from_slice(&bytes).map_err(|e| bad(&e.to_string()))?;
        if token.v != TOKEN_VERSION {
            return Err(bad(&format!("server does not recognize this encoded version {:?}", token.v)));
        }
        if token.rv == 0 || token.start.is_empty() {
            return Err(bad("incorrect encoded start resourceVersion (version meta.k8s.io/v1)"));
        }
        Ok(Self { revision: (token.rv > 0).then_some(token.rv), start: token.start })
    }

    /// The 410 for a compacted revision, with a token that continues at the latest one.
    pub fn expired_status(&self) -> Status {
        let mut status = Status::expired(
            "The provided continue parameter is too old to display a consistent list result. You can start a new \
             list without the continue parameter, or use the continue token in this response to retrieve the \
             remainder of the results. Continuing with the provided token results in an inconsistent list - objects \
             that were created, modified, or deleted between the time the first chunk was returned and now may show \
             up in the list.",
        );
        let token = Self { revision: None, start: self.start.clone() }.encode();
        status.metadata.insert("continue".to_owned(), token.into());
        status
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continue_tokens_round_trip() {
        let page = Continue::after(7, "a/b");
        assert_eq!(Continue::decode(&page.encode()).unwrap(), page);
        let lost = Continue { revision: None, start: "x".to_owned() };
        assert_eq!(Continue::decode(&lost.encode()).unwrap(), lost);
    }

    #[test]
    fn invalid_token_is_a_bad_request() {
        let other = URL_SAFE_NO_PAD.encode(r#"{"v":"meta.k8s.io/v2","rv":1,"start":"a"}"#);
        for text in ["not-a-token", "{\"rv\":5}", "", &other, &"a".repeat(10_000)] {
            assert_eq!(Continue::decode(text).unwrap_err().code, 400, "{text}");
        }
    }
}
