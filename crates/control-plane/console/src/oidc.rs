//! Signing in by OpenID Connect: the authorization code flow with PKCE (RFC 7636).
//!
//! The page holds `state` and the code verifier, so the server is stateless and any server can exchange the
//! code. The ID token is returned unverified: the API server validates it on each request, as for kubectl.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_api::status::Status;
use form_urlencoded::Serializer;
use http::request::Parts;
use http::uri::Authority;
use http::{Request, header};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::OnceCell;

use crate::outbound::Outbound;
use crate::wire;

/// The path of the redirect URI.
const CALLBACK: &str = "/ui/oidc/callback";

/// The issuer that users sign in with.
#[derive(Clone)]
pub struct Oidc {
    /// The `iss` of its tokens.
    pub issuer: String,
    /// The URL of its discovery document.
    pub discovery_url: String,
    /// Its CAs as PEM; empty to use the system's.
    pub ca_pem: String,
    /// The console's client ID, which must be an audience that the API server accepts.
    pub client_id: String,
    /// For issuers that have no public clients.
    pub client_secret: Option<String>,
    /// Scopes to request besides `openid`.
    pub scopes: Vec<String>,
}

/// The page's request for an authorization URL.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AuthorizationRequest {
    redirect_uri: String,
    state: String,
    code_challenge: String,
}

/// The page's request to exchange an authorization code.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TokenRequest {
    redirect_uri: String,
    code: String,
    code_verifier: String,
}

/// The fields used from the discovery document.
#[derive(Deserialize)]
struct Provider {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    scopes_supported: Option<Vec<String>>,
}

/// The console as a client of the issuer.
pub(crate) struct RelyingParty {
    config: Oidc,
    outbound: Outbound,
    provider: OnceCell<Provider>,
}

impl RelyingParty {
    pub(crate) fn new(config: Oidc) -> Self {
        let outbound = Outbound::new("OIDC issuer", config.ca_pem.clone());
        Self { config, outbound, provider: OnceCell::new() }
    }

    /// Builds the issuer URL at which the browser signs in.
    pub(crate) async fn authorization_url(
        &self,
        parts: &Parts,
        request: &AuthorizationRequest,
    ) -> Result<String, Status> {
        check_redirect(parts, &request.redirect_uri)?;
        let provider = self.provider().await?;
        // Some issuers reject requests with unsupported scopes.
        let is_known =
            |scope: &&String| provider.scopes_supported.as_ref().is_none_or(|all| all.contains(scope));
        let scopes = self.config.scopes.iter().filter(is_known);
        let scope = scopes.fold("openid".to_owned(), |all, scope| format!("{all} {scope}"));
        let query = form(&[
            ("response_type", "code"),
            ("client_id", &self.config.client_id),
            ("redirect_uri", &request.redirect_uri),
            ("scope", &scope),
            ("state", &request.state),
            ("code_challenge", &request.code_challenge),
            ("code_challenge_method", "S256"),
        ]);
        let endpoint = &provider.authorization_endpoint;
        Ok(format!("{endpoint}{}{query}", if endpoint.contains('?') { '&' } else { '?' }))
    }

    /// Exchanges a code for an ID token; 401 with the issuer's reason if it rejects the code.
    pub(crate) async fn exchange_code(
        &self,
        parts: &Parts,
        request: &TokenRequest,
    ) -> Result<String, Status> {
        check_redirect(parts, &request.redirect_uri)?;
        let mut call = Request::post(&self.provider().await?.token_endpoint);
        let mut fields = vec![
            ("grant_type", "authorization_code"),
            ("code", &request.code),
            ("redirect_uri", &request.redirect_uri),
            ("code_verifier", &request.code_verifier),
        ];
        match &self.config.client_secret {
            // RFC 6749, section 2.3.1: every issuer must support HTTP Basic.
            Some(secret) => {
                let encoded =
                    |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
                let pair =
                    STANDARD.encode(format!("{}:{}", encoded(&self.config.client_id), encoded(secret)));
                call = call.header(header::AUTHORIZATION, format!("Basic {pair}"));
            }
            None => fields.push(("client_id", &self.config.client_id)),
        }
        let (status, response) = self.outbound.send::<Value>(call, form(&fields)).await?;
        if let Some(token) = response["id_token"].as_str().filter(|_| status.is_success()) {
            return Ok(token.to_owned());
        }
        if status.is_server_error() {
            return Err(self.outbound.bad_gateway(format_args!("the server responded with status {status}")));
        }
        let reason =
            response["error_description"].as_str().or(response["error"].as_str()).unwrap_or("no ID token");
        Err(Status::failure(
            401,
            "Unauthorized",
            format!("the OIDC issuer rejected the token request: {reason}"),
        ))
    }

    async fn provider(&self) -> Result<&Provider, Status> {
        let discover = async || {
            let request = Request::get(&self.config.discovery_url);
            let (_, provider) = self.outbound.send::<Provider>(request, String::new()).await?;
            if provider.issuer != self.config.issuer {
                return Err(self.outbound.bad_gateway(format_args!(
                    "OIDC discovery document has unexpected issuer {:?}",
                    provider.issuer
                )));
            }
            // The page navigates to the first, so it must not be a `javascript:` URL; the second receives
            // secrets.
            let endpoints = [&provider.authorization_endpoint, &provider.token_endpoint];
            if !endpoints.iter().all(|url| url.starts_with("https://")) {
                return Err(self.outbound.bad_gateway("OIDC provider endpoints must use https"));
            }
            Ok(provider)
        };
        self.provider.get_or_try_init(discover).await
    }
}

fn form(fields: &[(&str, &str)]) -> String {
    Serializer::new(String::new()).extend_pairs(fields).finish()
}

/// Ensures that the client secret is used only for consoles, not for other applications of the same client.
/// The caller controls `Host`, so the protection comes from the path: the issuer accepts only registered
/// redirect URIs, and theirs have a different path.
fn check_redirect(parts: &Parts, uri: &str) -> Result<(), Status> {
    let authority = wire::authority(parts);
    let own = |scheme| format!("{scheme}://{authority}{CALLBACK}");
    if authority.parse::<Authority>().is_ok() && (uri == own("https") || uri == own("http")) {
        return Ok(());
    }
    Err(Status::bad_request(format!("redirectUri must be {CALLBACK} on this server")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_header_cannot_inject_a_path() {
        let passes = |host: &str| {
            let (parts, ()) = Request::get("/").header(header::HOST, host).body(()).unwrap().into_parts();
            check_redirect(&parts, &format!("https://{host}{CALLBACK}")).is_ok()
        };
        assert!(passes("console.example:6443") && passes("[::1]:6443"));
        assert!(
            !["wiki.example/callback#", "wiki.example/callback?", "wiki.example#", ""]
                .into_iter()
                .any(passes)
        );
    }
}
