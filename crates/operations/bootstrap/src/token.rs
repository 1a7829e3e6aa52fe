//! Join tokens: `c1.<CA hash>.<id>.<secret>`.
//!
//! The CA hash is the SHA-256 of the cluster CA's public key (base64url, no padding), so that the client can
//! authenticate the server before sending the secret. The rest is a Kubernetes bootstrap token, backed by a
//! Secret in `kube-system`.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use coracle_objects::node_grant::NodeGrant;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::api::ObjectMeta;
use rand::RngExt as _;

/// The group granted to server join tokens.
pub const SERVERS_GROUP: &str = "system:bootstrappers:coracle:servers";
/// The group granted to agent join tokens.
pub const AGENTS_GROUP: &str = "system:bootstrappers:coracle:agents";
/// The type of the Secret that backs a token.
pub const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
/// The hint for an agent that has no valid token.
pub const NODE_TOKEN_HINT: &str = "run `coracle join-token create --device` on a server, or \
    `coracle join-token create --agent` for a trusted machine that may run any pod";

const VERSION: &str = "c1";
const ALPHABET: &[u8; 36] = b"abcdefghijklmnopqrstuvwxyz0123456789";
const ID_CHARS: usize = 6;
const SECRET_CHARS: usize = 16;

/// A token; shown in full by `Display`, never by `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// SHA-256 of the cluster CA's public key.
    pub ca_fingerprint: [u8; 32],
    /// The public token ID.
    pub id: String,
    /// The token secret.
    secret: String,
}

/// Why a string is not a valid join token.
#[derive(Debug, thiserror::Error)]
pub enum InvalidToken {
    /// The version prefix or the number of parts is wrong.
    #[error("invalid join token: expected the format c1.<CA hash>.<id>.<secret>")]
    Format,
    /// A part is truncated or has invalid characters.
    #[error("invalid join token: truncated or contains invalid characters")]
    Incomplete,
}

impl JoinToken {
    /// Generates a token without storing it.
    pub fn random(ca_fingerprint: [u8; 32]) -> Self {
        Self { ca_fingerprint, id: random_text(ID_CHARS), secret: random_text(SECRET_CHARS) }
    }

    /// Builds the bootstrap token Secret that authenticates this token's holders as members of `group`.
    /// The nodes that join with it get `grant`.
    #[must_use]
    pub fn to_secret(
        &self,
        group: &str,
        grant: &NodeGrant,
        description: &str,
        expires_at: Timestamp,
    ) -> Secret {
        let expiration = coracle_api::time::format_seconds(expires_at);
        let data = [
            ("token-id", self.id.as_str()),
            ("token-secret", &self.secret),
            ("usage-bootstrap-authentication", "true"),
            ("auth-extra-groups", group),
            ("description", description),
            ("expiration", &expiration),
        ];
        let data = data.map(|(key, value)| (key, value.to_owned())).into_iter().chain(grant.to_fields());
        Secret {
            metadata: ObjectMeta {
                name: Some(format!("bootstrap-token-{}", self.id)),
                ..ObjectMeta::default()
            },
            type_: Some(SECRET_TYPE.to_owned()),
            string_data: Some(data.map(|(key, value)| (key.to_owned(), value)).collect()),
            ..Secret::default()
        }
    }

    /// The bearer token to send to the API server.
    pub fn bearer(&self) -> String {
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
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let parts: Vec<&str> = text.trim().split('.').collect();
        let [VERSION, ca_fingerprint, id, secret] = parts[..] else { return Err(InvalidToken::Format) };
        let ca_fingerprint =
            URL_SAFE_NO_PAD.decode(ca_fingerprint).ok().and_then(|bytes| bytes.try_into().ok());
        let plain = |text: &str| text.bytes().all(|b| ALPHABET.contains(&b));
        if id.len() != ID_CHARS || secret.len() != SECRET_CHARS || !plain(id) || !plain(secret) {
            return Err(InvalidToken::Incomplete);
        }
        Ok(Self {
            ca_fingerprint: ca_fingerprint.ok_or(InvalidToken::Incomplete)?,
            id: id.to_owned(),
            secret: secret.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_round_trips_and_debug_hides_secret() {
        let token = JoinToken::random([7; 32]);
        assert_eq!(token.to_string().parse::<JoinToken>().unwrap(), token);
        assert!(!format!("{token:?}").contains(&token.secret));
    }

    #[test]
    fn rejects_malformed_tokens() {
        let token = JoinToken::random([7; 32]).to_string();
        for broken in ["", "abcdef.0123456789abcdef", &token[..token.len() - 1], &token.replace("c1.", "c2.")]
        {
            assert!(broken.parse::<JoinToken>().is_err(), "{broken}");
        }
    }
}
