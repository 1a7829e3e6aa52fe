//! The functions for URLs.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::NO_OVERLOAD;
use crate::cel::value::{Map, MapKind, Opaque, Outcome, Value};
use crate::url::{Url, is_request_uri, split_port, unescape};

/// The characters other than letters and digits that are not escaped in a path.
const PATH_PUNCTUATION: &[u8] = b"-._~$&+,/:;=@";
/// The characters that remain unescaped if the path needs no escaping otherwise.
const RAW_PATH_PUNCTUATION: &[u8] = b"!'()*[]%";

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
