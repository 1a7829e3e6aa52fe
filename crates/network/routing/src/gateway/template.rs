//! Text with nginx variables, such as `https://$host/login?rd=$escaped_request_uri`.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};

/// Maximum variables per template, each of which can expand to a whole URL. A template with more is invalid.
const VARIABLES_MAX: usize = 12;
/// All but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Visible ASCII in which every `$name` or `${name}` is a supported variable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template(String);

/// The request that variables refer to, before any rewrite.
#[derive(Debug, Clone, Copy, Default)]
pub struct Variables<'a> {
    /// `http` or `https`.
    pub scheme: &'a str,
    /// In lower case, without a port.
    pub host: &'a str,
    /// The `Host` header.
    pub authority: &'a str,
    /// Such as `GET`.
    pub method: &'a str,
    /// The path and query.
    pub uri: &'a str,
    /// The client's IP address.
    pub client: &'a str,
}

impl Template {
    /// Returns `None` if the text is not a valid template.
    pub fn parse(text: &str) -> Option<Self> {
        let is_known = |piece| Variables::default().get(split_name(piece).0).is_some();
        let is_valid = text.bytes().all(|byte| byte.is_ascii_graphic())
            && text.matches('$').count() <= VARIABLES_MAX
            && text.split('$').skip(1).all(is_known);
        is_valid.then(|| Self(text.to_owned()))
    }

    /// Replaces the variables. Their values are not expanded again.
    pub fn expand(&self, variables: &Variables<'_>) -> String {
        let mut pieces = self.0.split('$');
        let mut expanded = pieces.next().unwrap_or_default().to_owned();
        for (name, rest) in pieces.map(split_name) {
            expanded.extend([&*variables.get(name).unwrap_or_default(), rest]);
        }
        expanded
    }
}

impl<'a> Variables<'a> {
    fn get(&self, name: &str) -> Option<Cow<'a, str>> {
        Some(match name {
            "scheme" | "pass_access_scheme" => self.scheme.into(),
            "host" => self.host.into(),
            "http_host" | "best_http_host" => self.authority.into(),
            "request_method" => self.method.into(),
            "request_uri" => self.uri.into(),
            "escaped_request_uri" => utf8_percent_encode(self.uri, ESCAPED).into(),
            "remote_addr" => self.client.into(),
            _ => return None,
        })
    }
}

/// Splits what follows a `$` into the variable's name and the text after it.
fn split_name(piece: &str) -> (&str, &str) {
    let braced = piece.strip_prefix('{').and_then(|rest| rest.split_once('}'));
    let end = piece
        .find(|character: char| !character.is_ascii_alphanumeric() && character != '_')
        .unwrap_or(piece.len());
    braced.unwrap_or_else(|| piece.split_at(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expands_only_known_variables() {
        let variables = Variables { host: "a.test", uri: "/p?q=$host&r", ..Variables::default() };
        for (text, expected) in [
            ("https://$host/in?rd=$escaped_request_uri", Some("https://a.test/in?rd=%2Fp%3Fq%3D%24host%26r")),
            ("${host}x$request_uri", Some("a.testx/p?q=$host&r")),
            ("$hostx", None),
            ("${host", None),
            ("/a$", None),
            ("/a\r\nb", None),
            (&"$host".repeat(VARIABLES_MAX + 1), None),
        ] {
            assert_eq!(
                Template::parse(text).map(|template| template.expand(&variables)).as_deref(),
                expected,
                "{text}"
            );
        }
    }
}
