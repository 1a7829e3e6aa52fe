//! Replaces the values that a server chooses, so that two servers can return equal objects.

use std::sync::LazyLock;

use jiff::{SignedDuration, Timestamp};
use regex::{Captures, Regex};
use serde_json::Value;

/// A time that is closer than this to the present is one that a server has set.
const RECENT: SignedDuration = SignedDuration::from_hours(24);
/// The ports that servers allocate to Services.
const NODE_PORTS: std::ops::RangeInclusive<u64> = 30_000..=32_767;

/// Each pattern, and its replacement.
const GENERATED: [(&str, &str); 6] = [
    ("[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "UID"),
    ("kube-api-access-[a-z0-9]{5}", "kube-api-access-SUFFIX"),
    ("case[0-9]{7}", "case"),
    // Cluster IPs.
    (r"\b10\.0\.[0-9]+\.[0-9]+\b", "10.0.X.X"),
    // The addresses of webhooks and of the servers.
    (r"\b127\.255\.[0-9]+\.[0-9]+(:[0-9]+)?", "LOOPBACK"),
    (r"\b127\.0\.0\.1:[0-9]{5}\b", "LOOPBACK"),
];

#[expect(clippy::unwrap_used, reason = "the patterns are constants")]
static PATTERNS: LazyLock<[(Regex, &str); GENERATED.len()]> =
    LazyLock::new(|| GENERATED.map(|(pattern, replacement)| (Regex::new(pattern).unwrap(), replacement)));
#[expect(clippy::unwrap_used, reason = "the pattern is a constant")]
static TIME: LazyLock<Regex> = LazyLock::new(|| Regex::new("[0-9-]{10}T[0-9:.]{8,18}Z").unwrap());

/// Replaces identifiers, versions, current times, and allocated names, addresses and ports.
pub fn normalize(value: Value) -> Value {
    match value {
        Value::String(text) => normalize_text(text).into(),
        Value::Array(items) => items.into_iter().map(normalize).collect(),
        Value::Object(fields) => {
            let fields = fields.into_iter().map(|(name, value)| normalize_field(name, value));
            Value::Object(fields.collect())
        }
        other => other,
    }
}

fn normalize_field(name: String, value: Value) -> (String, Value) {
    let is_node_port = value.as_u64().is_some_and(|port| NODE_PORTS.contains(&port));
    let value = match name.as_str() {
        "resourceVersion" => "VERSION".into(),
        "nodePort" | "healthCheckNodePort" if is_node_port => "PORT".into(),
        _ => normalize(value),
    };
    (normalize_text(name), value)
}

fn normalize_text(mut text: String) -> String {
    // This is the length of the shortest match.
    if text.len() < "10.0.0.1".len() {
        return text;
    }
    for (pattern, replacement) in &*PATTERNS {
        text = pattern.replace_all(&text, *replacement).into_owned();
    }
    let replace_recent = |found: &Captures<'_>| match found[0].parse::<Timestamp>() {
        Ok(time) if time.duration_until(Timestamp::now()).abs() < RECENT => "NOW".to_owned(),
        _ => found[0].to_owned(),
    };
    TIME.replace_all(&text, replace_recent).into_owned()
}
