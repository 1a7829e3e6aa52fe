//! The OpenAPI format `duration`: a Go duration, or amounts with longer units such as `2 days 5min`.

use std::sync::LazyLock;

use coracle_api::time;
use regex::Regex;

const SECOND: i64 = 1_000_000_000;
/// The short names of each unit, what its long names begin with, and its nanoseconds.
const UNITS: [(&[&str], &str, i64); 8] = [
    (&["ns"], "nano", 1),
    (&["us", "µs"], "micro", 1_000),
    (&["ms"], "milli", 1_000_000),
    (&["s"], "sec", SECOND),
    (&["m"], "min", 60 * SECOND),
    (&["h", "hr"], "hour", 3600 * SECOND),
    (&["d"], "day", 86_400 * SECOND),
    (&["w", "wk"], "week", 604_800 * SECOND),
];

/// Parses a duration into nanoseconds. As in kube-apiserver, text around the amounts is ignored.
pub(crate) fn parse_nanos(text: &str) -> Option<i64> {
    static AMOUNT: LazyLock<Option<Regex>> = LazyLock::new(|| Regex::new(r"([0-9]+)\s*([A-Za-zµ]+)").ok());
    time::parse_duration_nanos(text).ok().or_else(|| {
        let amounts = AMOUNT.as_ref()?.captures_iter(text).filter_map(|found| {
            let name = found[2].to_lowercase();
            let unit =
                UNITS.iter().find(|(short, long, _)| short.contains(&&*name) || name.starts_with(long))?;
            Some(found[1].parse::<i64>().ok()?.saturating_mul(unit.2))
        });
        amounts.reduce(i64::saturating_add)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_amounts_with_known_units() {
        let rows = [("-1.5s", Some(-1500)), ("1 day 2min", Some(86_520_000)), ("5 apples", None)];
        for (text, millis) in rows {
            assert_eq!(parse_nanos(text).map(|nanos| nanos / 1_000_000), millis, "{text}");
        }
    }
}
