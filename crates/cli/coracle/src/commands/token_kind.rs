//! Parses the `--token` of a machine that joins a cluster.

use anyhow::{Result, anyhow};
use coracle_bootstrap::token::{JoinToken, NODE_TOKEN_HINT};
use coracle_hint::WithHint as _;

/// The role in which a token allows a machine to join.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TokenKind {
    Agent,
    #[cfg(feature = "server")]
    Server,
}

impl TokenKind {
    /// Parses a `--token` value. The error explains how to create a token of this kind.
    pub(super) fn parse(self, text: &str) -> Result<JoinToken> {
        let hint = match self {
            Self::Agent => NODE_TOKEN_HINT,
            #[cfg(feature = "server")]
            Self::Server => "run `coracle join-token create` on an existing server to create a server token",
        };
        text.parse().map_err(|error| anyhow!("{error}").hint(hint))
    }
}
