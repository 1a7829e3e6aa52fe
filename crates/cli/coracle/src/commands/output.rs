//! Prints tables and JSON on stdout.

use std::io::Write as _;

use anyhow::Result;
use serde::Serialize;

use crate::cli::AppOutput;

/// Prints `value` as JSON, or else `text`, which has no final line break.
pub(crate) fn print(output: AppOutput, value: &impl Serialize, text: &str) -> Result<()> {
    match output {
        AppOutput::Json => write(format!("{}\n", serde_json::to_string_pretty(value)?).as_bytes()),
        AppOutput::Text if text.is_empty() => Ok(()),
        AppOutput::Text => write(format!("{text}\n").as_bytes()),
    }
}

/// Prints one item per line, or a JSON list.
#[cfg(feature = "server")]
pub(super) fn print_items(output: AppOutput, items: &[String]) -> Result<()> {
    let lines: Vec<_> = items.iter().map(|item| printable(item)).collect();
    print(output, &serde_json::json!({"items": items}), &lines.join("\n"))
}

/// Unlike `print!`, does not panic if stdout is closed.
pub(crate) fn write(bytes: &[u8]) -> Result<()> {
    let mut out = std::io::stdout().lock();
    out.write_all(bytes)?;
    Ok(out.flush()?)
}

/// Aligns cells in columns. `header` may be empty.
pub(crate) fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    /// Longer cells do not widen their column.
    const WIDTH_MAX: usize = 80;
    let header = header.iter().map(ToString::to_string).collect::<Vec<_>>();
    let rows = std::iter::once(header).chain(rows).filter(|row| !row.is_empty());
    let rows: Vec<Vec<_>> = rows.map(|row| row.iter().map(|cell| printable(cell)).collect()).collect();
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0).min(WIDTH_MAX)
    };
    let widths: Vec<usize> = (0..rows.first().map_or(0, Vec::len)).map(width).collect();
    let lines = rows.iter().map(|row| {
        let cells: Vec<_> = row.iter().zip(&widths).map(|(cell, &width)| format!("{cell:width$}")).collect();
        cells.join("   ").trim_end().to_owned()
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Formats a time in UTC, or `-`.
#[cfg(feature = "server")]
pub(super) fn time(time: Option<jiff::Timestamp>) -> String {
    time.map_or_else(|| "-".to_owned(), |time| format!("{time:.0}"))
}

/// Escapes control characters, with which an application's visitors could otherwise control the terminal.
pub(crate) fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() && character != '\t' {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    #[test]
    fn aligns_columns_and_escapes_control_characters() {
        let row = vec!["é\n".to_owned(), "\x1b[2J".to_owned()];
        assert_eq!(super::table(&["A", "B"], [row]), "A     B\né\\n   \\u{1b}[2J");
    }
}
