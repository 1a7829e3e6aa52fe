//! Applies a rule's access control to a request, in nginx's order: rate limits, source ranges, basic
//! authentication, external authentication.

use std::net::IpAddr;
use std::time::Instant;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use coracle_routing::gateway::htpasswd::Passwords;
use coracle_routing::gateway::private_paths;
use coracle_routing::gateway::table::{Access, BasicAuth};
use coracle_routing::gateway::template::Variables;
use http::header::{AUTHORIZATION, LOCATION, SET_COOKIE, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};

use super::connection::Connection;
use super::exchange::Admission;
use super::external_auth::AuthRequest;
use super::headers::remove_all_spellings;
use super::target::RequestHost;
use crate::access::Login;
use crate::refusal::Refusal;
use crate::routing::{Listener, Router, Rule};

/// The access control of one request.
pub(super) struct Guard<'a> {
    pub(super) connection: &'a Connection,
    pub(super) router: &'a Router,
    pub(super) listener: Option<&'a Listener>,
    pub(super) rule: &'a Rule,
    pub(super) access: &'a Access,
    pub(super) target: &'a RequestHost,
    /// The path and query before any rewrite.
    pub(super) uri: &'a Uri,
}

/// Combines the results of the checks, like nginx's `satisfy`.
#[derive(Default)]
struct Decision {
    satisfies_any: bool,
    is_final: bool,
    denial: Option<StatusCode>,
}

impl Guard<'_> {
    /// Rejects the request, or replaces its credentials with what the backend should see.
    pub(super) async fn admit(&self, head: &mut Parts, admission: &mut Admission) -> Result<(), Refusal> {
        let Self { connection, router, listener, rule, access, .. } = *self;
        let is_private = |uri: &Uri| private_paths::contains(&access.private_paths, uri.path());
        if is_private(self.uri) || (head.uri.path() != self.uri.path() && is_private(&head.uri)) {
            return Err(Refusal::new(StatusCode::FORBIDDEN, "this path is not public"));
        }

        let client = connection.client_address(&head.headers);
        let client = client.ok_or(Refusal::bad_request("invalid X-Forwarded-For header"))?;

        // Without its passwords, the rule rejects every request, even one that another check would admit.
        let users = match &access.basic {
            Some(basic) => {
                let users = connection.gateway.certificates.passwords(&basic.secret);
                Some(users.ok_or(Refusal::misconfigured(StatusCode::SERVICE_UNAVAILABLE))?)
            }
            None => None,
        };

        // Rate limits precede authentication, so that they also count failed logins.
        if let Some(limits) = &access.limits {
            admission.slot =
                connection.gateway.rate_limiter.admit(&rule.source, limits, client, Instant::now())?;
        }

        let mut decision = Decision { satisfies_any: access.satisfies_any, ..Decision::default() };
        if let Some(is_allowed) = access.allows(client) {
            decision.record(if is_allowed { StatusCode::OK } else { StatusCode::FORBIDDEN });
        }
        if let Some(users) = users
            && !decision.is_final
        {
            decision.record(self.check_password(&users, &head.headers, client).await?);
        }

        let client = client.to_string();
        let mut reply = HeaderMap::new();
        if let Some(config) = access.external.as_ref()
            && !decision.is_final
        {
            let variables = self.variables(head, &client);
            let request = AuthRequest { connection, router, listener, rule, config, variables };
            let response = request.send(&head.headers).await?;
            decision.record(response.status);
            reply = response.headers;
            admission.cookies.extend(reply.get_all(SET_COOKIE).iter().cloned());
            admission.always_sets_cookies = config.always_sets_cookies;
        }

        match decision.denial {
            None => self.replace_credentials(&mut head.headers, &reply),
            Some(StatusCode::UNAUTHORIZED) => {
                return Err(self.challenge(&self.variables(head, &client), &reply, admission));
            }
            Some(status) => return Err(Refusal::new(status, "access denied")),
        }
        Ok(())
    }

    async fn check_password(
        &self,
        users: &Passwords,
        headers: &HeaderMap,
        client: IpAddr,
    ) -> Result<StatusCode, Refusal> {
        let Some((user, password)) = basic_credentials(headers) else { return Ok(StatusCode::UNAUTHORIZED) };
        let Some(hash) = users.users.get(&user) else { return Ok(StatusCode::UNAUTHORIZED) };
        let login = Login { namespace: &self.rule.source.namespace, client, password: &password, hash };
        let matches = self.connection.gateway.passwords.check(&login).await?;
        Ok(if matches { StatusCode::OK } else { StatusCode::UNAUTHORIZED })
    }

    /// Removes the password and the client's values for the identity headers, even if their checks were skipped.
    fn replace_credentials(&self, headers: &mut HeaderMap, reply: &HeaderMap) {
        if self.access.basic.is_some() {
            headers.remove(AUTHORIZATION);
        }
        let names = || self.access.external.iter().flat_map(|external| &external.response_headers);
        names().for_each(|name| remove_all_spellings(headers, name));
        for name in names().filter_map(|name| name.parse::<HeaderName>().ok()) {
            for value in reply.get_all(&name) {
                headers.append(&name, value.clone());
            }
        }
    }

    /// The response for a client that has to authenticate.
    fn challenge(&self, variables: &Variables<'_>, reply: &HeaderMap, admission: &mut Admission) -> Refusal {
        let sign_in = self.access.external.as_ref().and_then(|external| external.sign_in.as_ref());
        if let Some(location) = sign_in.and_then(|url| url.expand(variables).parse().ok()) {
            admission.headers.push((LOCATION, location));
            return Refusal::new(StatusCode::FOUND, "sign-in required");
        }
        let basic = self.access.basic.as_ref().and_then(basic_challenge);
        let challenges = basic.into_iter().chain(reply.get_all(WWW_AUTHENTICATE).iter().cloned());
        admission.headers.extend(challenges.map(|challenge| (WWW_AUTHENTICATE, challenge)));
        Refusal::new(StatusCode::UNAUTHORIZED, "authentication required")
    }

    fn variables<'a>(&'a self, head: &'a Parts, client: &'a str) -> Variables<'a> {
        Variables {
            scheme: if self.connection.client_has_tls(&head.headers) { "https" } else { "http" },
            host: self.target.host(),
            authority: self.target.authority.to_str().unwrap_or_default(),
            method: head.method.as_str(),
            uri: self.uri.path_and_query().map_or("/", |path| path.as_str()),
            client,
        }
    }
}

impl Decision {
    /// Records a check that ended with 2xx, 401 or 403. A 401 takes precedence, since the client can act on it.
    fn record(&mut self, status: StatusCode) {
        // With `satisfy any` the first success decides, and with `satisfy all` the first failure does.
        self.is_final = status.is_success() == self.satisfies_any;

        if status.is_success() {
            self.denial = None;
        } else if self.denial != Some(StatusCode::UNAUTHORIZED) {
            self.denial = Some(status);
        }
    }
}

/// The user and password in an `Authorization` header (RFC 7617).
fn basic_credentials(headers: &HeaderMap) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }

    let decoded = STANDARD_NO_PAD.decode(encoded.trim().trim_end_matches('=')).ok()?;
    let mut parts = decoded.splitn(2, |byte| *byte == b':');
    Some((str::from_utf8(parts.next()?).ok()?.to_owned(), parts.next()?.to_vec()))
}

fn basic_challenge(basic: &BasicAuth) -> Option<HeaderValue> {
    let realm = basic.realm.replace('\\', "\\\\").replace('"', "\\\"");
    HeaderValue::from_bytes(format!("Basic realm=\"{realm}\"").as_bytes()).ok()
}
