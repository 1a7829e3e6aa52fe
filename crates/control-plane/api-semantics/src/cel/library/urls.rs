//! The functions for URLs, which parse as Go's `net/url` does. Unlike a browser, it does not normalize anything.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::NO_OVERLOAD;
use crate::cel::value::{Map, MapKind, Opaque, Outcome, Value};

/// The characters other than letters and digits that a host may contain.
const HOST_PUNCTUATION: &str = "-._~!$&'()*+,;=:[]<>\"%";
/// The characters other than letters and digits that are not escaped in a path.
const PATH_PUNCTUATION: &[u8] = b"-._~$&+,/:;=@";
/// The characters that remain unescaped if the path needs no escaping otherwise.
const RAW_PATH_PUNCTUATION: &[u8] = b"!'()*[]%";

/// The parts of a URL, as they are written.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Url {
    scheme: String,
    /// With the port.
    host: String,
    path: String,
    query: String,
}

pub(super) fn call(name: &str, arguments: &[Value]) -> Outcome {
    let [argument] = arguments else { return NO_OVERLOAD };
    Ok(match (name, argument, argument.as_opaque()) {
        ("isURL", Value::String(text), _) => is_request_uri(text).into(),
        ("url", Value::String(text), _) => {
            let without_fragment = text.split('#').next().unwrap_or_default();
            let url = Url::parse_request(text).and_then(|_| Ok(Url::parse(without_fragment, false)?));
            Opaque::Url(
                url.map_err(|cause| format!("URL parse error during conversion from string: {cause}"))?,
            )
            .into()
        }
        ("getScheme", _, Some(Opaque::Url(url))) => url.scheme.as_str().into(),
        ("getHost", _, Some(Opaque::Url(url))) => url.host.as_str().into(),
        ("getHostname", _, Some(Opaque::Url(url))) => {
            split_port(&url.host).0.trim_start_matches('[').trim_end_matches(']').into()
        }
        ("getPort", _, Some(Opaque::Url(url))) => split_port(&url.host).1.into(),
        ("getEscapedPath", _, Some(Opaque::Url(url))) => escape_path(&url.path).into(),
        ("getQuery", _, Some(Opaque::Url(url))) => parse_query(&url.query),
        _ => return NO_OVERLOAD,
    })
}

/// Whether a text is an absolute URL or an absolute path.
#[must_use]
pub fn is_request_uri(text: &str) -> bool {
    Url::parse(text, true).is_ok()
}

impl Url {
    pub(super) fn parse_request(text: &str) -> Result<Self, String> {
        Self::parse(text, true).map_err(|cause| format!("parse {text:?}: {cause}"))
    }

    /// In the URI of a request, a leading `//` is part of the path.
    fn parse(text: &str, is_request: bool) -> Result<Self, &'static str> {
        if text.is_empty() {
            return Err("empty url");
        }
        if text.bytes().any(|byte| byte.is_ascii_control()) {
            return Err("net/url: invalid control character in URL");
        }
        if text.starts_with(':') {
            return Err("missing protocol scheme");
        }
        let (scheme, rest) =
            text.split_once(':').filter(|(scheme, _)| is_scheme(scheme)).unwrap_or(("", text));
        let (mut path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let mut url =
            Self { scheme: scheme.to_ascii_lowercase(), query: query.to_owned(), ..Self::default() };
        if !path.starts_with('/') && text != "*" {
            return if scheme.is_empty() { Err("invalid URI for request") } else { Ok(url) };
        }

        if let Some(after) = path.strip_prefix("//")
            && (!scheme.is_empty() || (!is_request && !after.starts_with('/')))
        {
            let (authority, rest) = after.split_at(after.find('/').unwrap_or(after.len()));
            let host = authority.rsplit('@').next().unwrap_or_default();
            if !split_port(host).1.bytes().all(|byte| byte.is_ascii_digit()) {
                return Err("invalid port after host");
            }
            let is_allowed = |letter: char| {
                !letter.is_ascii() || letter.is_alphanumeric() || HOST_PUNCTUATION.contains(letter)
            };
            if !host.chars().all(is_allowed) || authority.contains(' ') {
                return Err("invalid character in host name");
            }
            url.host = host.to_owned();
            path = rest;
        }
        unescape(path).ok_or("invalid URL escape")?;
        url.path = path.to_owned();
        Ok(url)
    }
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|letter: char| letter.is_ascii_alphabetic())
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "+-.".contains(letter))
}

fn split_port(host: &str) -> (&str, &str) {
    host.rsplit_once(':').filter(|(_, port)| !port.contains(']')).unwrap_or((host, ""))
}

/// Returns `None` if a percent sign is not followed by two hexadecimal digits.
fn unescape(text: &str) -> Option<Vec<u8>> {
    let mut bytes = text.bytes();
    let mut unescaped = Vec::new();
    while let Some(byte) = bytes.next() {
        let mut digit = || u8::try_from(char::from(bytes.next()?).to_digit(16)?).ok();
        unescaped.push(if byte == b'%' { digit()? * 16 + digit()? } else { byte });
    }
    Some(unescaped)
}

fn escape_path(path: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || PATH_PUNCTUATION.contains(&byte);
    if path.bytes().all(|byte| is_plain(byte) || RAW_PATH_PUNCTUATION.contains(&byte)) {
        return path.to_owned();
    }
    let mut escaped = String::new();
    for byte in unescape(path).unwrap_or_default() {
        if is_plain(byte) {
            escaped.push(byte.into());
        } else {
            // Writing to a string cannot fail.
            let _ = write!(escaped, "%{byte:02X}");
        }
    }
    escaped
}

/// Returns the values of each parameter, and skips malformed ones.
fn parse_query(query: &str) -> Value {
    let decode = |text: &str| Some(String::from_utf8_lossy(&unescape(&text.replace('+', " "))?).into_owned());
    let mut parameters: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty() && !pair.contains(';')) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        if let (Some(name), Some(value)) = (decode(name), decode(value)) {
            parameters.entry(name).or_default().push(value);
        }
    }
    let entries =
        parameters.into_iter().map(|(name, values)| (name.as_str().into(), values.into_iter().collect()));
    Map { entries: entries.collect(), kind: MapKind::Plain }.into()
}
