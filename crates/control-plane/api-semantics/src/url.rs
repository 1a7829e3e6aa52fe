//! Parses URLs as Go's `net/url` does. Unlike a browser, it does not normalize anything.

/// The characters other than letters and digits that a host may contain.
const HOST_PUNCTUATION: &str = "-._~!$&'()*+,;=:[]<>\"%";

/// The parts of a URL, as they are written.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Url {
    pub(crate) scheme: String,
    /// With the port.
    pub(crate) host: String,
    pub(crate) path: String,
    pub(crate) query: String,
}

/// Whether a text is an absolute URL or an absolute path.
pub(crate) fn is_request_uri(text: &str) -> bool {
    Url::parse(text, true).is_ok()
}

impl Url {
    pub(crate) fn parse_request(text: &str) -> Result<Self, String> {
        Self::parse(text, true).map_err(|cause| format!("parse {text:?}: {cause}"))
    }

    /// In the URI of a request, a leading `//` is part of the path.
    pub(crate) fn parse(text: &str, is_request: bool) -> Result<Self, &'static str> {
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

pub(crate) fn split_port(host: &str) -> (&str, &str) {
    host.rsplit_once(':').filter(|(_, port)| !port.contains(']')).unwrap_or((host, ""))
}

/// Returns `None` if a percent sign is not followed by two hexadecimal digits.
pub(crate) fn unescape(text: &str) -> Option<Vec<u8>> {
    let mut bytes = text.bytes();
    let mut unescaped = Vec::new();
    while let Some(byte) = bytes.next() {
        let mut digit = || u8::try_from(char::from(bytes.next()?).to_digit(16)?).ok();
        unescaped.push(if byte == b'%' { digit()? * 16 + digit()? } else { byte });
    }
    Some(unescaped)
}
