//! Authentication: client certificates, ServiceAccount tokens, bootstrap tokens, or anonymous.
//!
//! A client certificate takes precedence over a bearer token; one bound to a Node is valid only while that
//! Node exists. A ServiceAccount token needs this server as an audience, and its account and bound object
//! must still exist with the same UID. Administrators may add a static token file, OpenID Connect issuers and
//! a webhook. Verified tokens are cached for [`TOKEN_CACHE_TTL`]. A request without credentials is
//! `system:anonymous`, which the default roles allow to read only health and version. Impersonation is
//! handled here too.
//!
//! A token that cannot be checked, for example without a quorum, gets 503. Clients discard a token that gets 401.
//!
//! Objects are read through a [`Lister`]. The only write goes through a [`TokenUseRecorder`].

mod bootstrap;
mod external_tokens;
mod impersonate;
mod nodes;
mod oidc;
mod settings;
mod tokens;

use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_pki::tokens::unverified_issuer;
use coracle_util::lru::{self, LruCache};
use http::header::AUTHORIZATION;
use http::request::Parts;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use crate::audit::AuditContext;
use crate::authorization::Authorizer;
use crate::outbound::{Outbound, ReviewWebhook};
use crate::request::Peer;
use crate::resources::Lister;
use bootstrap::BootstrapTokenError;
use external_tokens::{ReviewError, StaticTokens};
use oidc::{Anonymous, Issuer, IssuerTokenError};
use tokens::AccountTokenError;

pub(crate) use nodes::{BOUND_NODE_UID, BoundNode, certificate_user};
pub use oidc::{Configuration, IssuerConfig};
pub use settings::{Authentication, SettingsError, TokenAuthenticator};
pub(crate) use tokens::{Freshness, ServiceAccountTokens, TokenUseRecorder, user_of};

/// How long a verified token is cached, and so may outlive its ServiceAccount. As in kube-apiserver.
pub(crate) const TOKEN_CACHE_TTL: Duration = Duration::from_secs(10);
/// Name of the user without credentials.
pub(crate) const ANONYMOUS: &str = "system:anonymous";

/// Maximum number of cached tokens. The oldest is evicted.
const CACHED_TOKENS_MAX: usize = 10_000;

/// Why a bearer token was not accepted. This is for the log; clients get [`TokenError::status`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum TokenError {
    #[error(transparent)]
    Bootstrap(#[from] BootstrapTokenError),
    #[error(transparent)]
    Account(#[from] AccountTokenError),
    #[error(transparent)]
    Issuer(#[from] IssuerTokenError),
    #[error(transparent)]
    Webhook(#[from] ReviewError),
    #[error(transparent)]
    Session(Status),
}

impl TokenError {
    /// 503 if the token could not be checked, and otherwise 401.
    pub(crate) fn status(&self) -> Status {
        let cause = match self {
            Self::Bootstrap(BootstrapTokenError::Lookup(status))
            | Self::Account(AccountTokenError::Lookup(status))
            | Self::Session(status)
                if is_read_failure(status) =>
            {
                status.to_string()
            }
            Self::Issuer(error @ IssuerTokenError::KeysUnavailable) => error.to_string(),
            // The cause would reveal the webhook's address to unauthenticated clients.
            Self::Webhook(ReviewError::Call(_)) => "the token webhook is unavailable".to_owned(),
            _ => return Status::unauthorized(),
        };
        Status::service_unavailable(format!("failed to verify the token: {cause}"))
    }

    /// Whether the token could not be checked, and so may be valid.
    pub(crate) fn is_inconclusive(&self) -> bool {
        self.status().code == 503
    }
}

/// Whether a lookup failed without showing that the object is missing.
fn is_read_failure(status: &Status) -> bool {
    status.code >= 500
}

/// A token's digest, and how it was verified, so that a check against the watch cache never satisfies a request
/// that needs a consistent one.
type CacheKey = ([u8; 32], Freshness);

/// The users of recently verified tokens, in order of expiry.
struct TokenCache(LruCache<CacheKey, (UserInfo, Instant)>);

impl Default for TokenCache {
    fn default() -> Self {
        Self(lru::new(CACHED_TOKENS_MAX))
    }
}

impl TokenCache {
    fn get(&self, key: &CacheKey, now: Instant) -> Option<&UserInfo> {
        self.0.peek(key).filter(|(_, expiry)| now < *expiry).map(|(user, _)| user)
    }

    fn insert(&mut self, key: CacheKey, user: UserInfo, now: Instant) {
        // Every pod has a new token, so remove the expired ones before the cache grows.
        while self.0.iter().next().is_some_and(|(_, (_, expiry))| *expiry <= now) {
            self.0.remove_lru();
        }
        self.0.insert(key, (user, now + TOKEN_CACHE_TTL));
    }
}

/// Determines the user of a request.
pub(crate) struct Authenticator {
    lister: Lister,
    outbound: Outbound,
    tokens: ServiceAccountTokens,
    static_tokens: StaticTokens,
    issuers: Vec<Issuer>,
    webhook: Option<ReviewWebhook>,
    sessions: Option<Arc<dyn TokenAuthenticator>>,
    anonymous: Option<Anonymous>,
    cache: Mutex<TokenCache>,
}

impl Authenticator {
    /// # Errors
    /// If a configuration file is invalid.
    pub(crate) fn new(
        config: &Authentication,
        tokens: ServiceAccountTokens,
        lister: Lister,
        outbound: Outbound,
    ) -> Result<Self, SettingsError> {
        let static_tokens = config.tokens.as_deref().map(StaticTokens::parse).transpose();
        let mut settings = config.configuration.clone();
        let anonymous = settings.as_mut().and_then(|settings| settings.anonymous.take());
        let issuers = settings.map(Configuration::issuers).transpose();
        let webhook =
            config.webhook.as_ref().map(|file| ReviewWebhook::from_kubeconfig(&file.text, &file.directory));
        Ok(Self {
            lister,
            outbound,
            tokens,
            static_tokens: static_tokens.map_err(SettingsError::Tokens)?.unwrap_or_default(),
            issuers: issuers.map_err(SettingsError::Configuration)?.unwrap_or_default(),
            webhook: webhook.transpose().map_err(SettingsError::Webhook)?,
            sessions: config.sessions.clone(),
            anonymous,
            cache: Mutex::default(),
        })
    }

    /// Authenticates a request and applies impersonation.
    ///
    /// # Errors
    /// 401 for invalid credentials, 503 if they cannot be checked, and 403 for unauthorized impersonation.
    pub(crate) async fn identify(&self, parts: &Parts, authorizer: &Authorizer) -> Result<UserInfo, Status> {
        let user = self.authenticate(parts).await?;
        if let Some(audit) = AuditContext::from_parts(parts) {
            audit.set_actor(&user);
        }
        impersonate::apply(user, &parts.headers, authorizer).await
    }

    /// The ServiceAccount token signer and verifier, for TokenRequest and TokenReview.
    pub(crate) fn tokens(&self) -> &ServiceAccountTokens {
        &self.tokens
    }

    async fn authenticate(&self, parts: &Parts) -> Result<UserInfo, Status> {
        if let Some(user) = parts.extensions.get::<UserInfo>() {
            return Ok(user.clone());
        }
        if let Some(user) = parts.extensions.get::<Peer>().and_then(|peer| peer.certificate.as_ref()) {
            if let Some(node) = BoundNode::of(parts) {
                node.check(&self.lister).await?;
            }
            return Ok(UserInfo::clone(user));
        }
        let Some(token) = bearer_token(parts) else {
            // No anonymous access over plain HTTP: any web site can make a browser send that to loopback.
            let allows_anonymous = !parts.extensions.get::<Peer>().is_some_and(|peer| peer.is_plain)
                && self.anonymous.as_ref().is_none_or(|rule| rule.allows(parts.uri.path()));
            return if allows_anonymous { Ok(UserInfo::anonymous()) } else { Err(Status::unauthorized()) };
        };
        self.authenticate_token(token, required_freshness(parts)).await.map_err(|why| {
            tracing::debug!(reason = %why, "rejected bearer token");
            why.status()
        })
    }

    /// Authenticates a bearer token of any type whose audience is this server.
    ///
    /// # Errors
    /// Why it was rejected, for the log.
    pub(crate) async fn authenticate_token(
        &self,
        token: &str,
        freshness: Freshness,
    ) -> Result<UserInfo, TokenError> {
        if let Some((id, secret)) = bootstrap::parse(token) {
            return Ok(Box::pin(bootstrap::authenticate(&self.lister, id, secret)).await?);
        }
        if let Some(user) = self.static_tokens.user(token) {
            return Ok(user.clone());
        }
        if let Some(user) = self.sessions.as_ref().and_then(|sessions| sessions.user_of(token)) {
            return user.await.map_err(TokenError::Session);
        }
        let key: CacheKey = (Sha256::digest(token.as_bytes()).into(), freshness);
        if let Some(user) = self.cache.lock().get(&key, Instant::now()) {
            return Ok(user.clone());
        }
        // Boxed: a cache miss is rare, and its future is large because it may make remote calls.
        let user = Box::pin(self.verify_token(token, freshness)).await?;
        if !is_access_token(&user) {
            self.cache.lock().insert(key, user.clone(), Instant::now());
        }
        Ok(user)
    }

    /// Verifies a token, uncached: with its OIDC issuer, else as a ServiceAccount token, else by webhook.
    async fn verify_token(&self, token: &str, freshness: Freshness) -> Result<UserInfo, TokenError> {
        let claimed = if self.issuers.is_empty() { None } else { unverified_issuer(token) };
        let issuer = self.issuers.iter().find(|issuer| claimed.as_deref() == Some(issuer.url()));
        let outbound = &self.outbound;
        if let Some(issuer) = issuer {
            return Ok(issuer.authenticate(token, outbound).await?);
        }
        let error = match self.tokens.authenticate(token, freshness).await {
            Ok(user) => return Ok(user),
            Err(error) => TokenError::from(error),
        };
        match &self.webhook {
            Some(webhook) if !error.is_inconclusive() => {
                Ok(external_tokens::review_token(webhook, outbound, token).await?)
            }
            _ => Err(error),
        }
    }
}

/// Whether the user is a token of the applications API. Revoking one takes effect at once, and its name can be reused.
fn is_access_token(user: &UserInfo) -> bool {
    user.service_account().is_some_and(|(_, name)| name.starts_with("access-token-"))
}

/// A server must remain observable without a quorum, so its own metrics do not depend on a consistent read.
fn required_freshness(parts: &Parts) -> Freshness {
    if parts.uri.path() == "/metrics" { Freshness::Cached } else { Freshness::Latest }
}

/// The token of `Authorization: Bearer …`. Other schemes are ignored.
pub(crate) fn bearer_token(parts: &Parts) -> Option<&str> {
    let value = parts.headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.trim().split_once(' ')?;
    let token = token.trim();
    (scheme.eq_ignore_ascii_case("bearer") && !token.is_empty()).then_some(token)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Request;

    #[test]
    fn expired_tokens_do_not_accumulate() {
        let mut cache = TokenCache::default();
        let mut now = Instant::now();
        let key = |index: u32| (Sha256::digest(index.to_be_bytes()).into(), Freshness::Cached);
        for index in 0..1000 {
            now += TOKEN_CACHE_TTL / 10;
            cache.insert(key(index), UserInfo::default(), now);
        }
        assert!(cache.0.len() < 100, "{} tokens are cached", cache.0.len());
        let valid: Vec<_> = (0..1000).filter(|index| cache.get(&key(*index), now).is_some()).collect();
        assert_eq!(valid, Vec::from_iter(990..1000));
    }

    #[test]
    fn only_a_checked_token_is_unauthorized() {
        let lookups: [fn(Status) -> TokenError; 3] = [
            |status| BootstrapTokenError::Lookup(status).into(),
            |status| AccountTokenError::Lookup(status).into(),
            TokenError::Session,
        ];
        for lookup in lookups {
            assert_eq!(lookup(Status::not_found("", "secrets", "a")).status(), Status::unauthorized());
            for failure in [
                Status::service_unavailable("no leader"),
                Status::timeout("read", 1),
                Status::internal("disk"),
            ] {
                assert_eq!(lookup(failure).status().code, 503);
            }
        }

        let code = |error: TokenError| error.status().code;
        assert_eq!(code(IssuerTokenError::KeysUnavailable.into()), 503);
        assert_eq!(code(IssuerTokenError::EmailNotVerified.into()), 401);
        assert_eq!(
            code(ReviewError::Call(crate::outbound::CallError::Timeout { call: String::new() }).into()),
            503
        );
        assert_eq!(code(ReviewError::Refused { message: String::new() }.into()), 401);
    }

    #[test]
    fn only_bearer_tokens_are_credentials() {
        let table: &[(&str, Option<&str>)] = &[
            ("Bearer abc", Some("abc")),
            ("bearer  abc ", Some("abc")),
            ("Basic YTpi", None),
            ("Bearer", None),
            ("Bearer ", None),
            ("", None),
        ];
        for (header, want) in table {
            let (parts, ()) =
                Request::builder().header(AUTHORIZATION, *header).body(()).unwrap().into_parts();
            assert_eq!(bearer_token(&parts), *want, "{header:?}");
        }
    }
}
