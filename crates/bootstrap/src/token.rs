//! Join tokens: `c1.<authority>.<id>.<secret>`.
//!
//! `authority` is the SHA-256 of the cluster's CA certificate (base64url, no padding), so that the client can
//! authenticate the server before sending the secret. The rest is a Kubernetes bootstrap token, backed by a
//! Secret in `kube-system`.

use std::fmt;
use std::str::FromStr;

use anyhow::{Context as _, Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rand::RngExt as _;

/// The group granted to server join tokens.
pub(crate) const SERVERS_GROUP: &str = "system:bootstrappers:coracle:masters";
const VERSION: &str = "c1";
const ALPHABET: &[u8; 36] = b"abcdefghijklmnopqrstuvwxyz0123456789";
const ID_CHARS: usize = 6;
const SECRET_CHARS: usize = 16;

/// A token; shown in full by `Display`, never by `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// SHA-256 of the cluster's CA certificate.
    pub(crate) ca_fingerprint: [u8; 32],
    /// The public token ID.
    pub(crate) id: String,
    /// The token secret.
    pub(crate) secret: String,
}

impl JoinToken {
    /// Generates a token without storing it.
    pub(crate) fn random(ca_fingerprint: [u8; 32]) -> Self {
        Self { ca_fingerprint, id: random_text(ID_CHARS), secret: random_text(SECRET_CHARS) }
    }

    /// The bearer token to send to the API server.
    pub(crate) fn bearer(&self) -> String {
        format!("{}.{}", self.id, self.secret)
    }
}

fn random_text(chars: usize) -> String {
    let mut rng = rand::rng();
    (0..chars).map(|_| char::from(ALPHABET[rng.random_range(0..ALPHABET.len())])).collect()
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{VERSION}.{}.{}", URL_SAFE_NO_PAD.encode(self.ca_fingerprint), self.bearer())
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken").field("id", &self.id).finish_non_exhaustive()
    }
}

impl FromStr for JoinToken {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let parts: Vec<&str> = text.trim().split('.').collect();
        let [VERSION, ca_fingerprint, id, secret] = parts[..] else {
            bail!("this is no token for joining; `coracle token` on a server prints one")
        };
        let ca_fingerprint =
            URL_SAFE_NO_PAD.decode(ca_fingerprint).ok().and_then(|bytes| bytes.try_into().ok());
        let plain = |text: &str| text.bytes().all(|b| ALPHABET.contains(&b));
        if id.len() != ID_CHARS || secret.len() != SECRET_CHARS || !plain(id) || !plain(secret) {
            bail!("the token is not whole");
        }
        Ok(Self {
            ca_fingerprint: ca_fingerprint.context("the token is not whole")?,
            id: id.to_owned(),
            secret: secret.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_as_it_was_written() {
        let token = JoinToken::random([7; 32]);
        assert_eq!(token.to_string().parse::<JoinToken>().unwrap(), token);
        assert!(!format!("{token:?}").contains(&token.secret));
    }

    #[test]
    fn what_is_no_token_says_so() {
        let token = JoinToken::random([7; 32]).to_string();
        for broken in ["", "abcdef.0123456789abcdef", &token[..token.len() - 1], &token.replace("c1.", "c2.")]
        {
            assert!(broken.parse::<JoinToken>().is_err(), "{broken}");
        }
    }
}
