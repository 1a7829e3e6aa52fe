//! Canary Ingresses, as in ingress-nginx. A canary has no routes or certificates. It adds a second backend to
//! the paths that a primary Ingress in its namespace also has, and the primary's annotations apply to both.

use k8s_openapi::api::networking::v1::Ingress;

use super::reader::{Problem, Reader, token};
use crate::gateway::pattern::Patterns;
use crate::gateway::table::{Canary, ValueMatch};

/// The default total weight. Lower totals count as this, as in ingress-nginx.
const WEIGHT_TOTAL_MIN: u32 = 100;

/// Reads which requests a canary gets. Its other annotations are not reported: deployment tools copy them from
/// the primary Ingress.
pub(super) fn parse(ingress: &Ingress) -> (Option<Canary>, Vec<Problem>) {
    let mut reader = Reader::new(&ingress.metadata);
    // Charts and deployment tools leave unused settings empty.
    reader.take_names(|name, value| name != "canary" && value.is_empty());
    let is_valid = reader.flag("canary").is_some();
    let mut number = |name| reader.take(name, "a non-negative integer", |text| text.parse::<u32>().ok());
    let weight = number("canary-weight");
    let weight_total = number("canary-weight-total");
    let behavior = |text: &str| matches!(text, "sticky" | "legacy").then(|| text == "sticky");
    let (header, header_value) = header(&mut reader).unzip();
    let canary = Canary {
        keeps_sessions: reader.take("affinity-canary-behavior", "sticky or legacy", behavior).unwrap_or(true),
        header,
        header_value: header_value.flatten(),
        cookie: reader.take("canary-by-cookie", "a cookie name", token),
        weight: weight.unwrap_or(0),
        weight_total: weight_total.unwrap_or(0).max(WEIGHT_TOTAL_MIN),
    };
    (is_valid.then_some(canary), reader.problems)
}

/// The header and its value. If the value is invalid, the header is ignored.
fn header(reader: &mut Reader<'_>) -> Option<(String, Option<ValueMatch>)> {
    const VALUE: &str = "canary-by-header-value";
    const PATTERN: &str = "canary-by-header-pattern";
    let name = reader.take("canary-by-header", "a header name", token)?.to_ascii_lowercase();
    let value = if reader.has(VALUE) {
        Some(ValueMatch::Exact(reader.take(VALUE, "text", |text| Some(text.to_owned()))?))
    } else if let Some(pattern) = reader.take_text(PATTERN) {
        Patterns::default()
            .check(pattern)
            .map_err(|error| reader.ignore(PATTERN, &error.to_string()))
            .ok()?;
        Some(ValueMatch::Regex(pattern.to_owned()))
    } else {
        None
    };
    Some((name, value))
}
