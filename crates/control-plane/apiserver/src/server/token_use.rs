//! Writes the last-used label of legacy tokens for authentication, which has no access to the registry.

use coracle_api::meta;
use serde_json::Value;

use crate::authentication::TokenUseRecorder;
use crate::loopback::{self, ResourcePath};
use crate::registry::Registry;

/// Updates a token's Secret through the loopback client.
pub(super) struct LoopbackRecorder(pub(super) Registry);

impl TokenUseRecorder for LoopbackRecorder {
    fn record(&self, secret: Value) {
        let registry = self.0.clone();
        tokio::spawn(async move {
            let path = ResourcePath::core("secrets")
                .in_namespace(meta::namespace(&secret))
                .named(meta::name(&secret));
            // On a conflict, the next use tries again.
            if let Err(status) = loopback::update(&registry, path, &secret).await {
                tracing::debug!(%status, "failed to record token last-used date");
            }
        });
    }
}
