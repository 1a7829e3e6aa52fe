//! Formats numbers for the page and the terminal.

/// Formats a value with about three significant digits.
pub fn number(value: f64) -> String {
    match value {
        99.95.. => integer(value.round() as usize),
        9.995.. | ..=-9.995 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

/// Formats an integer with thousands separators.
pub fn integer(value: usize) -> String {
    if value < 1000 { value.to_string() } else { format!("{},{:03}", integer(value / 1000), value % 1000) }
}
