//! Registry authentication: basic, or a bearer token from a token server (the distribution project's "token
//! authentication", used by Docker Hub, GitHub and most others).

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use http::header::{HeaderMap, WWW_AUTHENTICATE};
use serde::Deserialize;

/// Registry credentials. Empty means anonymous.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Credentials {
    /// User name for basic authentication and for token servers.
    pub username: String,
    /// Its password, or an access token that stands for one.
    pub password: String,
    /// A refresh token of the token server, in place of a password.
    pub identity_token: String,
    /// A token for the registry itself.
    pub registry_token: String,
}

impl Credentials {
    /// Name and password.
    #[must_use]
    pub fn basic(username: impl Into<String>, password: impl Into<String>) -> Self {
        Self { username: username.into(), password: password.into(), ..Self::default() }
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The header of basic authentication, if there is a name or a password.
    pub(super) fn basic_header(&self) -> Option<HeaderValue> {
        if self.username.is_empty() && self.password.is_empty() {
            return None;
        }
        let pair = STANDARD.encode(format!("{}:{}", self.username, self.password));
        authorization_header("Basic", &pair)
    }
}

/// Names only: secrets never reach a log.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("username", &self.username).finish_non_exhaustive()
    }
}

/// Builds an `Authorization` value; `None` if the secret is not valid in a header.
pub(super) fn authorization_header(scheme: &str, secret: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::try_from(format!("{scheme} {secret}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// A `WWW-Authenticate` challenge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Challenge {
    /// Name and password.
    Basic,
    /// A token from the server at `realm`.
    Token { realm: String, service: String, scope: String },
}

impl Challenge {
    /// Parses the strongest supported challenge of a 401 response, if any.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let mut basic = None;
        for value in headers.get_all(WWW_AUTHENTICATE) {
            let text = value.to_str().unwrap_or_default();
            let (scheme, rest) = text.trim().split_once(' ').unwrap_or((text.trim(), ""));
            if scheme.eq_ignore_ascii_case("bearer") {
                let param = |name: &str| parameter(rest, name).unwrap_or_default();
                if !param("realm").is_empty() {
                    let realm = param("realm");
                    let service = param("service");
                    let scope = param("scope");
                    return Some(Self::Token { realm, service, scope });
                }
            } else if scheme.eq_ignore_ascii_case("basic") {
                basic = Some(Self::Basic);
            }
        }
        basic
    }
}

/// The parameter `name` of `a="1",b="2"`. Quoted values may hold commas.
fn parameter(text: &str, name: &str) -> Option<String> {
    let mut rest = text;
    while let Some((key, value)) = rest.split_once('=') {
        let (value, after) = match value.strip_prefix('"') {
            Some(quoted) => unquote(quoted),
            None => {
                let (value, after) = value.split_once(',').unwrap_or((value, ""));
                (value.trim().to_owned(), after)
            }
        };
        if key.trim_matches([' ', ',']).eq_ignore_ascii_case(name) {
            return Some(value);
        }
        rest = after;
    }
    None
}

/// Parses a quoted string after its opening quote. Returns the value and the remaining text.
fn unquote(text: &str) -> (String, &str) {
    let mut value = String::new();
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '"' => return (value, &text[at + 1..]),
            '\\' => value.extend(chars.next().map(|(_, escaped)| escaped)),
            c => value.push(c),
        }
    }
    (value, "")
}

/// A token server's response.
#[derive(Deserialize)]
pub(super) struct TokenResponse {
    #[serde(default)]
    token: String,
    #[serde(default)]
    access_token: String,
}

impl TokenResponse {
    pub(super) fn header(&self) -> Option<HeaderValue> {
        let token = if self.token.is_empty() { &self.access_token } else { &self.token };
        if token.is_empty() { None } else { authorization_header("Bearer", token) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn challenge(values: &[&str]) -> Option<Challenge> {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(WWW_AUTHENTICATE, value.parse().unwrap());
        }
        Challenge::from_headers(&headers)
    }

    #[test]
    fn parses_auth_challenges() {
        let token = Challenge::Token {
            realm: "https://auth.example/token".into(),
            service: "reg, \"x\"".into(),
            scope: "repository:a/b:pull,push".into(),
        };
        let text = r#"Bearer realm="https://auth.example/token", service="reg, \"x\"",scope="repository:a/b:pull,push""#;
        assert_eq!(challenge(&[text]), Some(token.clone()));
        assert_eq!(challenge(&["Basic realm=x", text]), Some(token));
        assert_eq!(challenge(&["basic realm=\"x\""]), Some(Challenge::Basic));
        for odd in ["", "Bearer", "Bearer realm=", "Negotiate", "Bearer realm=\"", "Bearer ="] {
            assert_eq!(challenge(&[odd]), None, "{odd}");
        }
    }

    #[test]
    fn redacts_secrets() {
        let credentials = Credentials::basic("me", "hidden");
        assert!(!format!("{credentials:?}").contains("hidden"));
        assert_eq!(credentials.basic_header().unwrap(), "Basic bWU6aGlkZGVu");
        assert!(Credentials::default().basic_header().is_none());
    }
}
