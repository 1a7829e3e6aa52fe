//! Sends the requests of a [`Session`], and responds to authentication challenges.
//!
//! A registry can refer the client to other hosts. Credentials go only to the registry and to the token server that the
//! registry itself names. Other hosts are accessed anonymously, and a token goes only to the host that asked for it.

use coracle_dialer::http_client::Incoming;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::auth::{Challenge, Credentials, TokenResponse};
use super::hosts::host_of;
use super::http::{Payload, REDIRECTS_MAX};
use super::{RESPONSE_BYTES_MAX, RegistryError, Session, referral};

impl Session {
    /// Sends a request, follows redirects, and authenticates at most once with each host. A denial is an error.
    pub(super) async fn send(
        &self,
        method: &Method,
        uri: &Uri,
        headers: HeaderMap,
        payload: &Payload,
    ) -> Result<Response<Incoming>, RegistryError> {
        let (_, response) = self.send_and_locate(method, uri, headers, payload).await?;
        Ok(response)
    }

    /// Like [`Session::send`], but also returns the URL that responded.
    pub(super) async fn send_and_locate(
        &self,
        method: &Method,
        uri: &Uri,
        headers: HeaderMap,
        payload: &Payload,
    ) -> Result<(Uri, Response<Incoming>), RegistryError> {
        let headers_for = |uri: &Uri| Ok(self.with_credentials(headers.clone(), &host_of(uri)));
        let mut target = uri.clone();
        let mut authenticated = Vec::new();
        loop {
            let sent = self.http.send(self.endpoint.source, method, &target, &headers_for, payload).await;
            let (reached, response) =
                sent.map_err(|reason| RegistryError::Unreachable { host: self.host(), reason })?;
            if !matches!(response.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
                return Ok((reached, response));
            }

            let host = host_of(&reached);
            let may_retry = response.status() == StatusCode::UNAUTHORIZED
                && !authenticated.contains(&host)
                && authenticated.len() <= REDIRECTS_MAX;
            let challenge = Challenge::from_headers(response.headers());
            let authorization = match challenge {
                Some(challenge) if may_retry => self.authenticate(&reached, challenge).await?,
                _ => None,
            };
            let Some(authorization) = authorization else {
                return Err(self.unauthorized(&host, response).await);
            };

            self.authorizations.lock().insert(host.clone(), authorization);
            authenticated.push(host);
            target = reached;
        }
    }

    /// Adds what `host` may see.
    fn with_credentials(&self, mut headers: HeaderMap, host: &str) -> HeaderMap {
        if host == self.own_host {
            headers.extend(self.endpoint.headers.clone());
        }
        if let Some(authorization) = self.authorizations.lock().get(host) {
            headers.insert(AUTHORIZATION, authorization.clone());
        }
        headers
    }

    /// Returns the `Authorization` header for a challenge of `challenger`; `None` for basic auth without credentials.
    async fn authenticate(
        &self,
        challenger: &Uri,
        challenge: Challenge,
    ) -> Result<Option<HeaderValue>, RegistryError> {
        let host = host_of(challenger);
        let anonymous = Credentials::default();
        let credentials = if host == self.own_host { &self.credentials } else { &anonymous };
        let Challenge::Token { realm, service, scope } = challenge else {
            return Ok(credentials.basic_header());
        };

        let request = TokenRequest::new(&realm, &service, &self.scopes(&host, &scope), credentials);
        let uri =
            request.url.parse::<Uri>().ok().filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
        let uri = uri.ok_or_else(|| self.invalid(format!("invalid token server URL {realm:?}")))?;
        if !referral::is_allowed(self.endpoint.source, challenger, &uri) {
            return Err(self.invalid(format!("token server {realm:?} must use HTTPS")));
        }

        let server = host_of(&uri);
        let headers_for = |uri: &Uri| request.headers_for(&server, &host_of(uri));
        let sent =
            self.http.send(self.endpoint.source, &request.method, &uri, &headers_for, &request.payload).await;
        let (_, response) =
            sent.map_err(|reason| RegistryError::Unreachable { host: server.clone(), reason })?;
        if response.status().is_client_error() {
            return Err(self.unauthorized(&host, response).await);
        }

        let response = self.expect_status(response, &[StatusCode::OK], "token endpoint").await?;
        let body = self.read_body(response, RESPONSE_BYTES_MAX).await?;
        let token: TokenResponse =
            serde_json::from_slice(&body).map_err(|_| self.invalid("the token server returned no token"))?;
        token.header().map(Some).ok_or_else(|| self.invalid("the token server returned no token"))
    }

    /// The scopes to request for `host`. After a redirect, the repository can have another name, which only the
    /// challenge reveals.
    fn scopes(&self, host: &str, challenged: &str) -> Vec<String> {
        let repository = format!("repository:{}:", self.repository);
        let mut scopes: Vec<String> = challenged.split_whitespace().map(str::to_owned).collect();
        if host == self.own_host || scopes.is_empty() {
            scopes.retain(|scope| !scope.starts_with(&repository));
            scopes.insert(0, format!("{repository}{}", self.actions));
        }
        scopes
    }
}

/// A request to a token server: an OAuth 2 refresh if there is an identity token, otherwise a GET.
struct TokenRequest {
    method: Method,
    url: String,
    headers: HeaderMap,
    payload: Payload,
}

impl TokenRequest {
    fn new(realm: &str, service: &str, scopes: &[String], credentials: &Credentials) -> Self {
        let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        let service = encode(service);
        let mut headers = HeaderMap::new();
        if credentials.identity_token.is_empty() {
            if let Some(basic) = credentials.basic_header() {
                headers.insert(AUTHORIZATION, basic);
            }
            let separator = if realm.contains('?') { '&' } else { '?' };
            let scopes: Vec<String> = scopes.iter().map(|scope| encode(scope)).collect();
            let url = format!("{realm}{separator}service={service}&scope={}", scopes.join("&scope="));
            return Self { method: Method::GET, url, headers, payload: Payload::Empty };
        }

        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"));
        let token = encode(&credentials.identity_token);
        let query = format!("service={service}&scope={}", encode(&scopes.join(" ")));
        let form = format!("grant_type=refresh_token&client_id=coracle&refresh_token={token}&{query}");
        Self { method: Method::POST, url: realm.to_owned(), headers, payload: Payload::Bytes(form.into()) }
    }

    /// The headers for `host`, which is the token `server` or the target of its redirect.
    fn headers_for(&self, server: &str, host: &str) -> Result<HeaderMap, String> {
        if host == server {
            Ok(self.headers.clone())
        } else if self.method == Method::GET {
            Ok(HeaderMap::new())
        } else {
            Err(format!("the token server redirects to {host}, which must not get the identity token"))
        }
    }
}
